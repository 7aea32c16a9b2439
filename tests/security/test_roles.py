"""Roles: they are enough for the real programs, grant nothing else, and can be revoked one by one."""

from __future__ import annotations

import asyncio
import json
import random
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any

import msgspec
import pytest
from confluent_kafka import KafkaException

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.acls import create_acls, delete_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.roles import grant_role, list_roles
from moldau.client.config import Connection
from moldau.eventstore import Decider, Personal, Recorded, Snapshots, Store, Subscription, Transaction
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.security import roles
from moldau.security.acl import CLUSTER_NAME, AclFilter, AclOperation, AclResourceType, Authorizer
from moldau.security.acl_text import parse
from moldau.streams import App, StateMismatch, count
from moldau.streams.editing.decision import OnEdit
from moldau.streams.runtime.edits.edit_guard import EditPolicy
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.apps.connect_rig import ConnectRig
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.tenants import Site, tenant_broker

GRANTS: list[dict[str, Any]] = [
    {"role": "reader", "topics": ["in"], "groups": ["g-*"]},
    {"role": "writer", "topics": ["out"], "transactional_ids": ["id"]},
    {"role": "stream-program", "name": "app", "reads": ["in"], "writes": ["out"]},
    {"role": "connector", "name": "sink", "reads": ["in"], "dead_letters": ["out"]},
    {"role": "connector", "name": "source", "writes": ["out"]},
    {"role": "connector", "name": "other", "writes": ["out"]},
    {"role": "event-store", "topics": ["shop"]},
]
OWN = "read write create describe describe_configs"
PRODUCE = "write create describe"
READ = "read describe"
WRITE = "write describe"
# By index in GRANTS: all that is allowed on the names of `PROBES`.
ALLOWED = {
    0: {"topic in": READ, "group g-1": READ},
    1: {"topic out": PRODUCE, "transactional_id id": WRITE},
    2: {
        "topic in": READ,
        "topic out": PRODUCE,
        "topic app-1": f"{OWN} delete",
        "group app": READ,
        "transactional_id app-1": WRITE,
    },
    3: {"topic in": READ, "topic out": PRODUCE, "group connect-sink": READ},
    4: {"topic out": PRODUCE, "topic connect-offsets": OWN, "transactional_id connect-source-0": WRITE},
    6: {
        "topic shop": OWN,
        "topic shop-keys": OWN,
        "group shop.subscription.a": READ,
        "transactional_id shop-txn-1": WRITE,
    },
}
PROBES = {CLUSTER_NAME, "in2", "apple", "shop-other", "connect-other-0", "*"} | {
    key.split()[1] for each in ALLOWED.values() for key in each
}


@pytest.mark.parametrize("index", ALLOWED)
def test_a_role_grants_nothing_else(index: int) -> None:
    judge = Authorizer(roles.role_acls("User:a", GRANTS[index]))
    found = {
        (f"{kind.name.lower()} {name}", operation.name.lower())
        for kind in AclResourceType
        for name in PROBES
        for operation in AclOperation
        if judge.allows("User:a", "h", operation, kind, name)
    }
    assert found == {(key, each) for key, operations in ALLOWED[index].items() for each in operations.split()}


@pytest.mark.parametrize("tenant", ["", "red"])
def test_revoking_leaves_exactly_the_other_roles(tenant: str) -> None:
    def acls_of(grants: list[dict[str, Any]]) -> set[Any]:
        return {acl for each in grants for acl in roles.role_acls("User:a", each, tenant)}

    for seed in range(10):
        left = random.Random(seed).sample(GRANTS, len(GRANTS))
        existing = acls_of(left)
        while left:
            grant = left.pop()
            selected = grant if seed % 2 else {key: grant.get(key) for key in ("role", "name")}
            existing -= set(roles.acls_to_delete(roles.parts_to_revoke("User:a", selected, existing), list(existing)))
            assert existing == acls_of(left)


@pytest.mark.parametrize(
    ("grant", "text"),
    [
        ({"role": "boss"}, "use one of reader"),
        ({"role": "reader"}, "needs topics"),
        ({"role": "reader", "topics": ["a"], "writes": ["b"]}, "has no option writes"),
        ({"role": "reader", "topics": ["a,b"]}, "neither a topic name"),
        ({"role": "reader", "topics": 3}, "list of names"),
        ({"role": "event-store", "topics": ["a*"]}, "cannot be a prefix"),
        ({"role": "stream-program", "name": "*", "reads": ["a"]}, "cannot be the name"),
    ],
)
def test_an_invalid_grant_is_rejected_with_a_reason(grant: dict[str, Any], text: str) -> None:
    with pytest.raises(ValueError, match=text):
        roles.role_acls("User:a", grant)


def test_role_markers_have_their_stored_names() -> None:
    assert [acl.name for acl in roles.role_acls("User:red/a", {"role": "reader", "topics": "*"}, "red")] == [
        "red.",
        "red.role:reader::topics:*",
    ]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with tenant_broker(tmp_path_factory.mktemp("roles"), SMALL_INTERNAL_TOPICS, ["red"], plain=True) as running:
        yield running


def test_role_commands_grant_list_and_detect_incomplete_roles(
    site: Site, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    admin = ["--command-config", site.properties("red/admin", tmp_path / "admin")]
    root = ["--command-config", site.properties("root", tmp_path / "root")]

    def listed() -> list[tuple[str, str, str]]:
        capsys.readouterr()
        assert run(["role", "list", "ann", "--output", "json", *admin]) == Exit.OK
        return [(row["role"], row["on"], row["state"]) for row in json.loads(capsys.readouterr().out)]

    assert run(["user", "create", "ann", "--generate", "--role", "writer", *admin]) == Exit.USAGE
    assert run(["user", "create", "ann", "--generate", "--role", "stream-program", "--read", "a", *admin]) == Exit.OK
    assert run(["role", "grant", "reader", "red/ann", "--topic", "a", "--topic", "*", *root]) == Exit.OK
    assert listed() == [("reader", "topics=*,a", "complete"), ("stream-program", "reads=a", "complete")]
    assert run(["role", "revoke", "stream-program", "red/ann", *root]) == Exit.OK
    assert run(["role", "revoke", "reader", "ann", "--topic", "*", *admin]) == Exit.OK
    assert run(["role", "revoke", "writer", "ann", *admin]) == Exit.NOT_FOUND
    assert listed() == [("reader", "topics=a", "complete")]
    assert delete_acls(site.root, [AclFilter(principal="User:red/ann", operation=AclOperation.READ)]) == 1
    assert listed() == [("reader", "topics=a", "incomplete")]


def test_explain_knows_tenants_and_groups(site: Site, tmp_path: Path) -> None:
    admin = ["--command-config", site.properties("red/admin", tmp_path / "admin")]
    root = ["--command-config", site.properties("root", tmp_path / "root")]
    assert run(["role", "grant", "reader", "Group:devs", "--topic", "a", *admin]) == Exit.OK
    for question, login, expected in (
        ("User:admin write topic a", admin, Exit.OK),
        ("User:x read topic a --member-of devs", admin, Exit.OK),
        ("User:red/x read topic red.a --member-of devs", root, Exit.OK),
        ("User:red/x read topic red.a", root, Exit.DENIED),
        ("User:red/admin write topic red.a", root, Exit.OK),
        ("User:red/admin write topic a", root, Exit.DENIED),
    ):
        assert run(["acl", "explain", *question.split(), *login]) == expected, question


def holder(site: Site, tenant: str, name: str, **grant: Any) -> Connection:
    """A new user with one role."""
    user = f"{tenant}/{name}" if tenant else name
    site.add_user(user)
    grant_role(site.connection(f"{tenant}/admin" if tenant else "root"), f"User:{name}", grant)
    assert [each.missing for each in list_roles(site.root, f"User:{user}")] == [[]]
    return site.connection(user)


class View(msgspec.Struct):
    page: str


class Visit(View):
    city: str


@pytest.mark.slow
@pytest.mark.parametrize("tenant", [pytest.param("", marks=pytest.mark.prove), "red"])
def test_the_writer_stream_and_reader_roles_suffice_for_a_pipeline(site: Site, tmp_path: Path, tenant: str) -> None:
    writer = holder(site, tenant, "web", role="writer", topics="views", transactional_ids="web-*")
    Admin(writer).create_topic("views", 1, 1, {})
    producer = writer.producer({"transactional.id": "web-1"})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("views", b'{"page": "home"}')
    producer.commit_transaction(60)

    app = App("totals", settings={"state.dir": str(tmp_path)})
    app.stream("views", value=View).group_by("page").aggregate("n", n=count()).to("counts")
    program = holder(site, tenant, "totals", role="stream-program", reads="views", writes="counts")
    StreamWorker(app.plan(), program, ShutdownFlag(), once=True).run()

    reader = holder(site, tenant, "report", role="reader", topics="counts", groups="report")
    consumer = reader.consumer({"group.id": "report", "auto.offset.reset": "earliest"})
    try:
        consumer.subscribe(["counts"])
        record = consumer.poll(60)
        assert record is not None
        assert json.loads(record.value() or b"")["n"] == 1
        consumer.commit(asynchronous=False)
    finally:
        consumer.close()


@pytest.mark.slow
@pytest.mark.parametrize("tenant", [pytest.param("", marks=pytest.mark.prove), "red"])
def test_the_connector_role_suffices_for_a_source_and_a_sink(site: Site, tmp_path: Path, tenant: str) -> None:
    source = ConnectRig(tmp_path, holder(site, tenant, "lines", role="connector", writes="lines"))
    source.grow(3)
    assert not source.once(source.source()).failure
    sink = ConnectRig(tmp_path, holder(site, tenant, "out", role="connector", reads="lines"))
    assert not sink.once(sink.sink()).failure
    assert len(sink.output.read_text().splitlines()) == 3


class Noted(msgspec.Struct, frozen=True, tag="noted"):
    text: Annotated[str, Personal(mask="-")]


@pytest.mark.slow
@pytest.mark.parametrize("tenant", ["", pytest.param("red", marks=pytest.mark.prove)])
def test_the_event_store_role_suffices_for_all_store_features(
    site: Site, tmp_path: Path, tenant: str, caplog: pytest.LogCaptureFixture
) -> None:
    shop = holder(site, tenant, "shop", role="event-store", topics="shop")
    notes: Decider[str, int] = Decider(
        int, lambda text, _: [Noted(text)], lambda seen, _: seen + 1, snapshots=Snapshots("notes", int, every=1)
    )
    subscription = Subscription("all")
    texts = []

    @subscription.on(Noted)
    async def seen(recorded: Recorded) -> None:
        texts.append(recorded.event.text)

    async def everywhere(tx: Transaction) -> None:
        for stream in "abcd":
            await tx.handle(notes, stream, stream)

    async def case() -> None:
        async with Store("shop", [Noted], log=TopicLog(shop, "shop", 3), keys=f"sqlite:///{tmp_path}/keys") as store:
            await store.atomically(everywhere)
            await store.handle(notes, "b", "e")
            assert await store.load(notes, "b") == (2, 2)
            await store.forget("a")
            await subscription.run(store, once=True)

    asyncio.run(case())
    assert sorted(texts) == list("-bcde")
    assert {"shop-keys", "shop-parked", "shop-snapshots"} <= set(shop.admin().list_topics(timeout=60).topics)
    assert "uthoriz" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("name", ["declared", "routed"])
def test_a_rebuild_names_the_grants_that_the_stream_role_lacks(
    site: Site, tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(row: type, column: str) -> None:
        app = App(name, settings={"state.dir": str(tmp_path)})
        counts = app.table(pages, value=row).group_by(column).aggregate("n", n=count())
        counts.to(output if name == "declared" else lambda *_: output)
        StreamWorker(app.plan(), program, ShutdownFlag(), once=True, edits=EditPolicy(OnEdit.REBUILD)).run()

    pages = f"pages.{name}"
    output = f"counts.{name}"
    admin = Admin(site.root)
    admin.create_topic(output, 1, 1, {})
    admin.create_topic(pages, 1, 1, {})
    producer = site.root.producer({})
    for _ in range(2):
        producer.produce(pages, b'{"page": "home", "city": "Brno"}', b"k")
    assert producer.flush(60) == 0
    program = holder(site, "", name, role="stream-program", reads=pages, writes=output)
    start(View, "page")
    admin.delete_records({(pages, 0): 1})
    admin.alter_topic(pages, {"cleanup.policy": "compact"}, [], validate_only=False)
    for right in (f"describe-configs on topic {pages}", f"read on topic {output}"):
        with monkeypatch.context() as patch:
            patch.setattr("moldau.streams.runtime.worker._ONCE_TRIES", 1)
            with pytest.raises(
                (StateMismatch, KafkaException), match=rf"acl create allow User:\w+ {re.escape(right)}`"
            ):
                start(Visit, "city")
        create_acls(site.root, parse(f"allow User:{name} {right}"))
    start(Visit, "city")
