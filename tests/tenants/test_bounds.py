"""Our programs run within a tenant's bounds, and name the limit that stops them."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from threading import Thread
from typing import NamedTuple

import pytest
from confluent_kafka import KafkaException

from moldau.cli.records.record_writer import CliProducer, ProduceOptions
from moldau.client.admin import tenants
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.table_topics import create_table_topic
from moldau.client.config import Connection
from moldau.client.diagnostics.tenant_limits import limit_note
from moldau.connect.runtime.offsets.offset_store import ensure_offsets_topic
from moldau.console.forms import produce_form
from moldau.core.base.errors import KafkaError
from moldau.eventstore import Recorded, Snapshots, Store, StoreError, Subscription
from moldau.registry.server import RegistryServer, RegistrySettings
from moldau.serialization.registry_client import RegistryClient, RegistryRejected
from moldau.streams import App, count
from moldau.streams.errors import RepartitionedRecordsLost
from moldau.streams.runtime.queries.query_key import QueryKey
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.apps.accounts import ACCOUNTS, EVENTS, Account, Deposit, Deposited, Opened
from tests.support.apps.connect_cluster import ConnectApi, committed_values
from tests.support.scale import only_in_prove, prove_after_first
from tests.support.tenants import PASSWORD, Site, tenant_broker
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import delete_records
from tests.tenants.test_layers import SETTINGS, file_source, local_worker, worker_of

pytestmark = pytest.mark.slow

WEEK_MS = "604800000"
BOUNDS = {
    "topic.max.retention.ms": WEEK_MS,
    "topic.max.retention.bytes": "1000000000",
    "topic.max.segment.bytes": "2000000",
}
CLUSTER = {
    "group.id": "connect",
    **{f"{kind}.storage.topic": kind for kind in ("config", "status", "offset")},
    "offset.storage.partitions": "1",
    "status.storage.partitions": "1",
}


class Tenant(NamedTuple):
    site: Site
    name: str

    def connection(self, user: str = "admin") -> Connection:
        return self.site.connection(f"{self.name}/{user}")

    def limit(self, settings: Mapping[str, str]) -> None:
        tenants.alter_tenant(self.site.root, self.name, settings)


@pytest.fixture(scope="module")
def unused_tenants(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Iterator[Tenant]]:
    names = [f"red{number}" for number in range(100)]
    with tenant_broker(tmp_path_factory.mktemp("data"), SETTINGS, [], plain=True, later=names) as site:
        yield (Tenant(site, name) for name in names)


@pytest.fixture
def tenant(unused_tenants: Iterator[Tenant], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Tenant:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    tenant = next(unused_tenants)
    tenant.site.add_tenant(tenant.name)
    return tenant


@pytest.fixture
def red(tenant: Tenant) -> Connection:
    return tenant.connection()


def write(connection: Connection, topic: str, value: bytes) -> None:
    produce_form.send(connection, topic, None, value, [], 0)


def config_of(connection: Connection, topic: str, key: str) -> str | None:
    return next(config.value for config in Admin(connection).topic_configs(topic) if config.name == key)


def counting(connection: Connection, stopping: ShutdownFlag | None = None) -> StreamWorker:
    """Without `stopping`, it ends with its input."""
    app = App("counting")
    app.stream("words", value=str).group_by("value").aggregate("counts", n=count()).to("counts")
    return StreamWorker(app.plan(), connection, stopping or ShutdownFlag(), once=stopping is None)


@contextmanager
def running(connection: Connection, program: Callable[..., StreamWorker] = counting) -> Iterator[StreamWorker]:
    stopping = ShutdownFlag()
    worker = program(connection, stopping)
    thread = Thread(target=worker.run)
    thread.start()
    try:
        yield worker
    finally:
        stopping.request()
        thread.join()


def test_a_stream_program_runs_within_bounds_and_stops_if_they_cost_it_records(tenant: Tenant, red: Connection) -> None:
    tenant.limit(BOUNDS)
    write(red, "words", b"nut")
    counting(red).run()
    assert [json.loads(row)["n"] for row in committed_values(red, "counts")] == [1]
    (repartition,) = (topic.name for topic in Admin(red).topics() if "repartition" in topic.name)
    assert config_of(red, repartition, "retention.ms") == WEEK_MS

    end = produce_form.send(red, repartition, b"key", b"unprocessed", [], 0).offset + 1
    delete_records(red, {(repartition, 0): end})  # as retention does while the program is stopped
    for _ in range(2):
        with pytest.raises(RepartitionedRecordsLost, match=r"topic\.max\.retention\.ms"):
            counting(red).run()


def noise(records: int) -> list[bytes]:
    """JSON strings that compression hardly shrinks."""
    return [json.dumps(hashlib.sha256(b"%d" % number).hexdigest()).encode() for number in range(records)]


def write_with_cli_producer(connection: Connection, topic: str, lines: list[bytes]) -> None:
    producer = CliProducer(connection, topic, ProduceOptions())
    producer.write(lines)
    producer.flush()


def copying(connection: Connection, stopping: ShutdownFlag | None = None, *, routes: bool = False) -> StreamWorker:
    app = App("copying")
    words = app.stream("words", value=str)
    if routes:
        words.to(lambda _: "copies")
    else:
        words.to("copies")
    return StreamWorker(app.plan(), connection, stopping or ShutdownFlag(), once=stopping is None)


@pytest.mark.parametrize("routes", [True, *only_in_prove(False)])
def test_batches_stay_within_a_bound_on_their_size(tenant: Tenant, red: Connection, routes: bool) -> None:
    tenant.limit({"topic.max.max.message.bytes": "32768"})
    Admin(red).create_topic("copies", 1, 1, {})
    write_with_cli_producer(red, "words", noise(3000))
    worker = copying(red, routes=routes)
    worker.run()
    assert committed_values(red, "copies") == sorted(noise(3000))


def test_a_record_above_a_bound_on_the_size_names_the_bound(tenant: Tenant, red: Connection) -> None:
    tenant.limit({"topic.max.max.message.bytes": "2000"})
    with pytest.raises(KafkaException) as rejected:
        write_with_cli_producer(red, "words", [b"x" * 3000])
    assert "limited by topic.max.max.message.bytes=2000" in limit_note(red, rejected.value.args[0].str())


@pytest.mark.parametrize(("setting", "value"), prove_after_first([("max.partitions", "1"), ("max.storage.bytes", "0")]))
def test_a_stream_program_with_a_backlog_names_the_limit_on_its_output(
    tenant: Tenant, red: Connection, setting: str, value: str
) -> None:
    write_with_cli_producer(red, "words", noise(20_000))
    tenant.limit({setting: value})
    with running(red.with_settings({"transaction.timeout.ms": "3000"}), copying) as worker:
        wait_until(lambda: f"limited by {setting}={value}" in str(worker.retried_error), "it is named")


def test_the_key_for_queries_does_not_expire_under_a_bound(tenant: Tenant, red: Connection) -> None:
    tenant.limit(BOUNDS)
    assert QueryKey(red, "app").is_valid(QueryKey(red, "app").sign("member", "/"), "member", "/")
    assert config_of(red, "app-query-key", "cleanup.policy") == "compact"


def test_a_key_for_queries_in_an_uncompacted_topic_stays_valid(red: Connection) -> None:
    Admin(red).create_topic("app-query-key", 1, 1, {"cleanup.policy": "delete", "retention.ms": "-1"})
    write(red, "app-query-key", b"k" * 32)
    assert QueryKey(red, "app").is_valid(hmac.new(b"k" * 32, b"member\n/", "sha256").hexdigest(), "member", "/")


@pytest.mark.parametrize("setting", ["max.storage.bytes", "max.groups", "max.producer.ids"])
def test_a_stream_program_names_its_limit(tenant: Tenant, red: Connection, setting: str) -> None:
    write(red, "words", b"nut")
    tenant.limit({setting: "0"})
    with running(red) as worker:
        wait_until(lambda: f"limited by {setting}=0" in str(worker.retried_error), "it is named")


def copy_a_line_then_limit(tenant: Tenant, worker: ConnectApi, folder: Path, setting: str) -> object:
    """Run a source within the bounds, set a limit to 0, and return the response to the creation of a sink."""
    red = tenant.connection()
    lines = folder / "in.log"
    lines.write_text("one\n")
    assert worker.put(file_source(lines, "lines")) == 201
    admin = Admin(red)
    wait_until(lambda: admin.has_topic("lines") and bool(committed_values(red, "lines")), "it is copied")
    tenant.limit({setting: "0"})
    lines.write_text("one\ntwo\n")
    sink = {"connector.class": "FileStreamSink", "topics": "lines", "file": str(folder / "out")}
    return worker("PUT", "/connectors/out/config", sink)


@pytest.mark.parametrize(("setting", "connector"), [("max.storage.bytes", "logs"), ("max.groups", "out")])
def test_connectors_run_within_bounds_and_name_their_limit(
    tenant: Tenant, tmp_path: Path, setting: str, connector: str
) -> None:
    tenant.limit(BOUNDS)
    with local_worker(tenant.site, tenant.name, {}) as worker:
        copy_a_line_then_limit(tenant, worker, tmp_path, setting)
        wait_until(lambda: "FAILED" in worker.states(connector), "it fails")
        assert f"limited by {setting}=0" in str(worker("GET", f"/connectors/{connector}/status"))


def test_a_worker_of_a_cluster_names_the_limits_on_its_group_and_a_new_connector(
    tenant: Tenant, tmp_path: Path
) -> None:
    tenant.limit(BOUNDS | {"max.groups": "0"})
    with worker_of(tenant.site, tenant.name, tmp_path, CLUSTER) as worker:
        wait_until(lambda: "limited by max.groups=0" in worker.log.read_text(), "it is named")
        tenant.limit({"max.groups": "10"})
        worker.await_ready()
        assert "limited by max.storage.bytes=0" in str(
            copy_a_line_then_limit(tenant, worker, tmp_path, "max.storage.bytes")
        )


def test_an_offsets_topic_beyond_the_limit_names_its_setting(tenant: Tenant, red: Connection) -> None:
    tenant.limit({"max.partitions": "10"})
    with pytest.raises(KafkaException, match=r"topic offsets .*offset.storage.partitions=25.*max.partitions=10"):
        ensure_offsets_topic(Admin(red), "offsets", 25, -1)


def test_the_event_store_shortens_only_the_retention_of_snapshots(tenant: Tenant, red: Connection) -> None:
    accounts = replace(ACCOUNTS, snapshots=Snapshots("accounts", Account, every=1, timeout=60))

    async def use(topic: str) -> None:
        async with Store(topic, events=EVENTS, settings=red.settings, partitions=1) as store:
            tenant.limit(BOUNDS)
            await store.append("a", [Opened("ann")], expected=0)
            await store.handle(accounts, "a", Deposit(5))
            assert await store.load(accounts, "a") == (Account("ann", 5), 2)

    asyncio.run(use("accounts"))
    assert config_of(red, "accounts-snapshots", "retention.ms") == WEEK_MS
    assert config_of(red, "accounts", "retention.ms") == "-1"
    with pytest.raises(KafkaError, match=r"limited by topic\.max\.retention.* later must keep its records forever"):
        asyncio.run(use("later"))


def test_a_subscription_names_the_limit_on_groups(tenant: Tenant, red: Connection) -> None:
    tenant.limit({"max.groups": "0"})
    emails = Subscription("emails", start="beginning")

    @emails.on(Deposited)
    async def deposited(_: Recorded[Deposited]) -> None:
        pass

    async def subscribe() -> None:
        async with Store("accounts", events=EVENTS, settings=red.settings, partitions=1) as store:
            await emails.run(store, once=True)

    with pytest.raises(StoreError, match=r"limited by max\.groups=0"):
        asyncio.run(subscribe())


def test_a_tenants_registry_runs_within_bounds_and_names_its_limit(tenant: Tenant, red: Connection) -> None:
    tenant.limit(BOUNDS)
    with closing(RegistryServer(red, RegistrySettings(port=0))) as registry:
        registry.start()
        wait_until(lambda: registry.leadership.leads, "it leads")
        with RegistryClient(registry.url, user=f"{tenant.name}/admin", password=PASSWORD, timeout_s=60) as client:
            client.register("first", '"int"')
            tenant.limit({"max.storage.bytes": "0"})
            with pytest.raises(RegistryRejected, match=r"limited by max\.storage\.bytes=0"):
                client.register("second", '"long"')


def test_the_console_names_the_limit_on_storage(tenant: Tenant, red: Connection) -> None:
    write(red, "words", b"nut")
    tenant.limit({"max.storage.bytes": "1"})
    with pytest.raises(KafkaException, match=r"limited by max\.storage\.bytes=1"):
        write(red, "words", b"bolt")


def test_only_limits_that_are_reached_are_named(tenant: Tenant, red: Connection) -> None:
    tenant.limit({"max.storage.bytes": "1000000", "max.groups": "0", "max.partitions": "0"})
    assert "storage" not in limit_note(red, "Broker: Policy violation")
    assert "max.partitions=0" in limit_note(red, "Broker: Unknown topic or partition")
    assert limit_note(red, "Broker: Message size too large") == ""
    assert limit_note(tenant.site.root, "Broker: Policy violation") == ""


def test_a_user_who_may_not_see_the_usage_gets_the_possible_limits(tenant: Tenant) -> None:
    tenant.site.add_user(f"{tenant.name}/app")
    assert "may have reached its max.storage.bytes or" in limit_note(tenant.connection("app"), "POLICY_VIOLATION")


def test_a_captured_tables_topic_gets_the_longest_allowed_retention(tenant: Tenant) -> None:
    tenant.limit(BOUNDS)
    cluster = Admin(tenant.connection())
    create_table_topic(cluster, "shop.public.orders", 1, 1, {})
    cluster.new_topics(["shop.public.orders"])
    configs = {config.name: config.value for config in cluster.topic_configs("shop.public.orders")}
    assert (configs["retention.ms"], configs["retention.bytes"]) == (WEEK_MS, BOUNDS["topic.max.retention.bytes"])
