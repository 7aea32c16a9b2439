"""The rights that docs/reference/security.md names for each kind of program are enough, also at its second start."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from confluent_kafka import KafkaException

from moldau import sql
from moldau.client.admin.acls import create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import TOPIC_RESOURCE, alter_configs
from moldau.client.admin.tenants import create_tenant, share_topic
from moldau.client.admin.users import set_password
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.core.base.errors import MoldauError
from moldau.eventstore import Store
from moldau.security import acl_text
from moldau.security.sasl.scram import ScramMechanism
from moldau.streams import App, count
from moldau.streams.runtime import worker as streams
from moldau.streams.runtime.view_declarations import publish_views
from moldau.worker.shutdown import ShutdownFlag
from tests.support.apps.accounts import EVENTS, Opened
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.connectors import written
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.sasl_logins import SETTINGS
from tests.support.waiting import wait_until

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "security.md"
RIGHT = re.compile(r"`([a-z,-]+ on [^`]+)`")
RULES = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:alice",
    "moldau.durability": "page-cache",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}


def rights(program: str) -> list[str]:
    """What the page says of a kind of program."""
    (item,) = re.findall(rf"^- \*\*An? {program}\*\*(.*(?:\n  .*)*)", PAGE.read_text(), re.MULTILINE)
    return RIGHT.findall(" ".join(item.split()))


@pytest.fixture(scope="module")
def admin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    with InProcessBroker(tmp_path_factory.mktemp("guarded"), {**SETTINGS, **RULES}) as broker:
        yield login(f"127.0.0.1:{broker.port}", "alice", "secret", "PLAIN")


def login(address: str, user: str, password: str, mechanism: str = "SCRAM-SHA-256") -> Connection:
    settings = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism}
    return Connection.build(address, "", "", {**settings, "sasl.username": user, "sasl.password": password})


@pytest.fixture
def tenant(admin: Connection) -> Callable[..., Connection]:
    """The connection of a new user with the rights of a kind of program, whose words are replaced by names."""

    def made(user: str, program: str, **names: str) -> Connection:
        set_password(admin, user, "its-password", [ScramMechanism.SCRAM_SHA_256])
        for line in rights(program):
            for word, name in names.items():
                line = re.sub(rf"\b{word}\b", name, line)
            create_acls(admin, acl_text.entries(["allow", f"User:{user}", *line.split()]))
        return login(admin.bootstrap, user, "its-password")

    return made


def test_connectors_run_with_the_documented_acls(
    tenant: Callable[..., Connection], admin: Connection, tmp_path: Path
) -> None:
    Admin(admin).create_topic("lines", 1, 1, {})
    source = ConnectRig(tmp_path, tenant("source", "source", GROUP="connect", TOPIC="lines", NAME="lines"))
    sink = ConnectRig(tmp_path, tenant("sink", "sink", TOPIC="lines", NAME="out"))
    for start in (1, 2):
        source.grow(5)
        with source.worker() as worker, sink.worker() as other:
            worker.create(source.source())
            other.create(sink.sink())
            wait_until(lambda count=5 * start: len(written(sink.output)) == count)


def test_two_teams_can_run_sources_with_the_same_name(
    tenant: Callable[..., Connection], admin: Connection, tmp_path: Path
) -> None:
    for team in ("red", "blue"):
        Admin(admin).create_topic(team, 1, 1, {})
        rig = ConnectRig(tmp_path, tenant(team, "source", TOPIC=team, NAME="lines", GROUP=team))
        if team == "red":
            rig.grow(3)  # both read this file from its beginning
        with rig.worker(group_id=team) as worker:
            worker.create(rig.source(topic=team))
            wait_until(lambda team=team: len(ConnectRig(tmp_path, admin).values(team)) == 3)
        assert {topic.name for topic in Admin(rig.connection).topics()} == {team, f"{team}-offsets"}


def test_a_source_names_its_denied_transactional_id(tenant: Callable[..., Connection], tmp_path: Path) -> None:
    """What is fatal to its producer comes again when that is closed, and must not take the place of the reason."""
    rig = ConnectRig(tmp_path, tenant("idless", "source", GROUP="connect", TOPIC="lines", NAME="other"))
    with rig.worker() as worker:
        (task,) = worker.create(rig.source()).tasks
        wait_until(lambda: task.failure is not None)
        assert "requires write on transactional-id connect-lines-0" in str(task.failure)


def test_a_stream_program_runs_with_the_documented_acls(tenant: Callable[..., Connection], admin: Connection) -> None:
    for topic in ("words", "counts"):
        Admin(admin).create_topic(topic, 1, 1, {})

    def run(connection: Connection) -> None:
        app = App("totals")
        app.stream("words", value=str).group_by("value").aggregate("total", n=count()).to("counts")
        streams.StreamWorker(app.plan(), connection, ShutdownFlag(), once=True).run()

    producer = admin.producer({})
    connection = tenant("totals", "stream program", INPUT="words", OUTPUT="counts", APP="totals")
    for _ in range(2):
        producer.produce("words", "a")
        assert producer.flush(30) == 0
        run(connection)


def test_a_stream_program_names_its_denied_group(tenant: Callable[..., Connection], admin: Connection) -> None:
    """It waited for its partitions without a word."""
    Admin(admin).create_topic("in", 1, 1, {})
    connection = tenant("groupless", "stream program", INPUT="in", OUTPUT="in", APP="other")
    create_acls(admin, acl_text.entries(["deny", "User:groupless", "all", "on", "group", "other"]))
    app = App("other")
    app.stream("in", value=str).to("in")
    with pytest.raises(KafkaException, match="requires read on group other"):
        streams.StreamWorker(app.plan(), connection, ShutdownFlag(), once=True).run()


def test_an_event_store_works_with_the_documented_acls(tenant: Callable[..., Connection]) -> None:
    connection = tenant("store", "event store", TOPIC="accounts")

    async def case(version: int) -> None:
        settings = dict(connection.settings)
        async with Store("accounts", EVENTS, bootstrap_servers=connection.bootstrap, settings=settings) as store:
            await store.append("a", [Opened("Ann")], expected=version)
            assert len([each async for each in store.read("a")]) == version + 1

    for version in (0, 1):
        asyncio.run(case(version))


def test_a_view_needs_no_rights_beyond_its_topic(tenant: Callable[..., Connection], admin: Connection) -> None:
    Admin(admin).create_topic("items", 1, 1, {})
    Admin(admin).create_topic("stock", 1, 1, {"cleanup.policy": "compact"})
    writer = tenant("shop", "stream program", INPUT="items", OUTPUT="stock", APP="shop")
    reader = tenant("viewer", "sink", TOPIC="stock", NAME="unused")
    app = App("shop")
    app.sql("CREATE TABLE items (day DATE PRIMARY KEY); CREATE MATERIALIZED VIEW stock AS FROM items")
    streams.StreamWorker(app.plan(), writer, ShutdownFlag(), once=True).run()
    with sql.Database(reader, views_as_tables=True) as database:
        result = database.query("FROM stock")
        assert (result.types, result.warnings) == (["DATE"], [])
    for user, configs in (reader, {"moldau.view": "{}"}), (writer, {"moldau.view": "{}", "retention.ms": "1"}):
        with BrokerPool(user) as brokers, pytest.raises(MoldauError, match="authorization failed"):
            alter_configs(brokers.any, TOPIC_RESOURCE, "stock", configs, ())


def test_a_shared_view_has_its_columns_in_the_other_tenant(admin: Connection) -> None:
    for team in ("north", "south"):
        create_tenant(admin, team, {"admins": "User:ann"})
        set_password(admin, f"{team}/ann", "its-password", [ScramMechanism.SCRAM_SHA_256])
    owner, reader = (login(admin.bootstrap, f"{team}/ann", "its-password") for team in ("north", "south"))
    Admin(owner).create_topic("days", 1, 1, {})
    view = ViewDeclaration(
        program="", name="days", topic="days", topic_id="", kind=ViewKind.APPEND_ONLY, columns={"day": "DATE"}
    )
    publish_views(owner, Admin(owner), "calendar", [view], ["days"])
    share_topic(admin, "north", "days", "south", "shared")
    with sql.Database(reader, views_as_tables=True) as database:
        result = database.query("FROM shared")
        assert (list(database.views()), result.types, result.warnings) == (["shared"], ["DATE"], [])
