"""A cluster with everything that the console shows beside it: connectors, a schema registry, entries, an audit log."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple, cast

from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.client.connect_rest import ConnectClient
from moldau.client.groups.group_admin import commit
from moldau.client.net.broker_pool import BrokerPool
from moldau.connect.runtime.api.rest import RestApi as ConnectApi
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.registry.leader.election import LeaderElection
from moldau.registry.rest.auth import allow_all
from moldau.registry.rest.routes import RegistryRestApi
from moldau.registry.store.topic import SchemasTopic
from moldau.serialization.registry_client import RegistryClient
from moldau.worker.rest_server import RestServer
from tests.support.apps.connect_rig import QUICK
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.registry.memory_registry import MemoryLeader, MemoryTopic
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

# Who is not logged in may do everything here, and the broker still has entries to show.
BROKER: Mapping[str, str] = {
    "authorizer.class.name": STANDARD_AUTHORIZER,
    "super.users": "User:ANONYMOUS",
    "moldau.audit.topic": "audit",
    **SMALL_INTERNAL_TOPICS,
}
HOSTILE = "<img src=x onerror=alert(1)>\u202e"
ORDER = '{"type":"record","name":"Order","fields":[{"name":"id","type":"string"}]}'
LARGER = (
    '{"type":"record","name":"Order","fields":[{"name":"id","type":"string"},{"name":"n","type":"int","default":0}]}'
)


class Surroundings(NamedTuple):
    """The addresses, and where a connector of ours reads its lines."""

    bootstrap: str
    connect: str
    registry: str
    lines: Path


@contextmanager
def surroundings(directory: Path, bootstrap: str) -> Iterator[Surroundings]:
    """Connect and the registry run in this process. `bootstrap`: a broker with the settings of BROKER."""
    connection = Connection.build(bootstrap, bootstrap)
    with ExitStack() as stack:
        # This may live until the run ends, and a failure of a restarted task would be in another test's log.
        no_restarts = dict.fromkeys(("moldau.restart.delay.ms", "moldau.restart.delay.max.ms"), "3600000")
        worker = ConnectWorker(WorkerSettings({**QUICK, **no_restarts}), connection)
        stack.callback(worker.close)
        connect: RestServer
        connect = RestServer("127.0.0.1", 0, ConnectApi(worker, lambda: connect.address).routes())
        connect.start()
        stack.callback(connect.close)
        topic = MemoryTopic()
        api = RegistryRestApi(
            cast(SchemasTopic, topic), cast(LeaderElection, MemoryLeader(topic)), allow_all, "the-cluster"
        )
        registry = RestServer("127.0.0.1", 0, api.routes(), keep_alive=True)
        registry.start()
        stack.callback(api.close)
        stack.callback(registry.close)
        lines = directory / "lines"
        lines.write_text("one\ntwo\n")
        yield Surroundings(bootstrap, f"http://{connect.address}", f"http://{registry.address}", lines)


def fill(around: Surroundings) -> None:
    """Some of everything: groups that are behind, a connector that runs and one that failed, two schema versions."""
    make_topic(around.bootstrap, "orders", 3)
    make_topic(around.bootstrap, "lines", 1)
    producer = Producer({"bootstrap.servers": around.bootstrap})
    now_ms = int(time.time() * 1000)
    for number in range(3000):
        producer.produce("orders", f"order {number}", str(number), timestamp=now_ms - 3_600_000 + number * 1000)
    producer.flush()
    with BrokerPool(Connection.build(around.bootstrap, "")) as brokers:
        commit(brokers, "billing", {("orders", part): 400 * part for part in range(3)})
        commit(brokers, HOSTILE, {("orders", 0): 10})
    client = ConnectClient(around.connect)
    lines = {"connector.class": "tests.support.apps.connectors:Lines", "topic": "lines", "file": str(around.lines)}
    client.change("reader", lines)
    database = {"connection.url": f"postgresql://u@127.0.0.1:{free_port()}/shop", "connection.password": "do-not-show"}
    client.change("broken", {"connector.class": "JdbcSink", "topics": "orders", **database})
    wait_until(lambda: client.connector("broken").failed > 0)
    with closing(RegistryClient(around.registry)) as registry:
        registry.register("orders-value", ORDER)
        registry.register("orders-value", LARGER)


@contextmanager
def skipping_sink(around: Surroundings, name: str, directory: Path) -> Iterator[str]:
    """A topic and a sink of this name. The sink has skipped the record at offset 1, whose value is not JSON."""
    make_topic(around.bootstrap, name, 1)
    producer = Producer({"bootstrap.servers": around.bootstrap})
    for value in ("1", "secret, not JSON", "3"):
        producer.produce(name, value)
    producer.flush()
    client = ConnectClient(around.connect)
    written = directory / name
    config = {
        "connector.class": "tests.support.apps.connectors:JsonLines",
        "topics": name,
        "file": str(written),
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
        "errors.tolerance": "all",
    }
    client.change(name, config)
    try:
        wait_until(lambda: written.exists() and written.read_text() == "1\n3\n")
        yield name
    finally:
        client.delete(name)
