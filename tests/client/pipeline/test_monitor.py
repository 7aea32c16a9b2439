"""The graph of real workers, programs and projections: it drains to 0, and an error leads to its record."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from urllib.request import urlopen

import pytest

from moldau.client.config import Connection
from moldau.client.groups.group_admin import commit
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.pipeline.model import NodeKind, NodeState, PipelineNode, RecordPosition
from moldau.client.pipeline.monitor import PipelineMonitor
from moldau.connect.runtime.api.rest import RestApi
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.eventstore import Store
from moldau.worker.rest_server import RestServer
from tests.client.pipeline.local_program import run_here, running_here
from tests.support.apps.accounts import EVENTS, Deposited
from tests.support.apps.connect_rig import QUICK, ConnectRig
from tests.support.apps.shop_processes import BROKER, ShopProcess, fill_shop
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.clients.producing import produce
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

JSON = {"value.converter": "org.apache.kafka.connect.json.JsonConverter", "value.converter.schemas.enable": "false"}


@pytest.fixture(scope="module")
def connection(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    with InProcessBroker(tmp_path_factory.mktemp("pipeline"), BROKER) as broker:
        yield Connection.build(f"127.0.0.1:{broker.port}", "")


@pytest.fixture
def worker(connection: Connection) -> Iterator[tuple[ConnectWorker, PipelineMonitor]]:
    with closing(ConnectWorker(WorkerSettings(QUICK), connection)) as started:
        server = RestServer("127.0.0.1", 0, RestApi(started, lambda: "here").routes())
        server.start()
        with closing(server), closing(PipelineMonitor(connection, server.address, timeout_s=30)) as monitor:
            yield started, monitor


def node_when(
    monitor: PipelineMonitor, kind: NodeKind, name: str, holds: Callable[[PipelineNode], object]
) -> PipelineNode:
    seen: list[PipelineNode] = []

    def is_there() -> bool:
        seen.extend(filter(None, [monitor.sample().node(kind, name)]))
        return bool(seen and holds(seen[-1]))

    try:
        wait_until(is_there, name)
    except AssertionError as error:
        raise AssertionError(seen[-1:]) from error
    return seen[-1]


def test_markers_and_aborted_records_are_no_lag(connection: Connection) -> None:
    make_topic(connection.bootstrap, "paid", 1)
    producer = connection.producer({"transactional.id": "payer"})
    producer.init_transactions(60)

    def write(count: int) -> None:
        producer.begin_transaction()
        for _ in range(count):
            producer.produce("paid", b"x")
        assert producer.flush(60) == 0

    with BrokerPool(connection) as brokers, closing(PipelineMonitor(connection, timeout_s=30)) as monitor:
        write(3)
        producer.commit_transaction(60)
        commit(brokers, "reader", {("paid", 0): 2})
        node_when(monitor, NodeKind.GROUP, "reader", lambda node: node.lag == 1)
        commit(brokers, "reader", {("paid", 0): 3})
        assert node_when(monitor, NodeKind.GROUP, "reader", lambda _: True).lag == 0
        write(100)
        assert node_when(monitor, NodeKind.GROUP, "reader", lambda _: True).lag == 100  # they may yet be committed
        producer.abort_transaction(60)
        node_when(monitor, NodeKind.GROUP, "reader", lambda node: node.lag == 0)
        produce(connection, "paid", ["x"])
        assert node_when(monitor, NodeKind.GROUP, "reader", lambda _: True).lag == 1


def test_parts_that_are_down_are_problems(tmp_path: Path) -> None:
    nowhere = f"127.0.0.1:{free_port()}"
    with InProcessBroker(tmp_path, BROKER) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        make_topic(connection.bootstrap, "logs", 1)
        with BrokerPool(connection) as brokers:
            commit(brokers, "reader", {("logs", 0): 0})
        monitor = PipelineMonitor(connection, nowhere, {"job": nowhere}, {"view": nowhere}, timeout_s=30)
        graph = monitor.sample()
    assert len(graph.problems) == 3
    assert [(node.name, node.state, node.lag) for node in graph.nodes] == [
        ("logs", NodeState.RUNNING, None),
        ("job", NodeState.UNREACHABLE, None),
        ("view", NodeState.UNREACHABLE, None),
        ("reader", NodeState.EMPTY, 0),
    ]
    with closing(monitor):
        graph = monitor.sample()
    assert "the cluster cannot be read" in graph.problems[0]
    assert [node.lag for node in graph.nodes] == [None] * 4


@pytest.mark.slow
def test_a_sink_reports_its_skipped_records_and_drains(
    connection: Connection, worker: tuple[ConnectWorker, PipelineMonitor], tmp_path: Path
) -> None:
    connect, monitor = worker
    rig = ConnectRig(tmp_path, connection)
    rig.input.write_text("1\nnot json\n3\n")
    make_topic(connection.bootstrap, "lines", 1)
    connect.create(rig.source(**{"value.converter": "org.apache.kafka.connect.storage.StringConverter"}))
    tolerant = {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead"}
    connect.create(rig.sink(name="tolerant", **JSON, **tolerant))
    sink = node_when(monitor, NodeKind.SINK, "tolerant", lambda node: node.records == 2 and node.lag == 0)
    assert (sink.state, sink.error_count, sink.errors[0].fatal) == (NodeState.RUNNING, 1, False)
    assert sink.errors[0].record == RecordPosition("lines", 0, 1)
    graph = monitor.sample()
    assert graph.node(NodeKind.GROUP, "connect-tolerant") is None
    assert {(edge.source, edge.target, edge.dead_letter) for edge in graph.edges} >= {
        ("source:lines", "topic:lines", False),
        ("topic:lines", "sink:tolerant", False),
        ("sink:tolerant", "topic:dead", True),
    }

    connect.create(rig.sink(name="strict", **JSON))
    sink = node_when(monitor, NodeKind.SINK, "strict", lambda node: node.errors)
    assert (sink.state, sink.errors[0].record) == (NodeState.FAILED, RecordPosition("lines", 0, 1))


def test_a_source_names_the_origin_of_a_skipped_record(
    connection: Connection, worker: tuple[ConnectWorker, PipelineMonitor], tmp_path: Path
) -> None:
    connect, monitor = worker
    rig = ConnectRig(tmp_path, connection)
    rig.input.write_text("x" * 2_000_000 + "\n")
    connect.create(rig.source(name="huge", topic="huge", **{"errors.tolerance": "all"}))
    (error,) = node_when(monitor, NodeKind.SOURCE, "huge", lambda node: node.errors).errors
    assert "too large" in error.message
    assert str(rig.input) in error.origin


@pytest.mark.slow
def test_a_sink_with_its_own_offsets_has_no_lag_after_a_lost_commit(
    connection: Connection, worker: tuple[ConnectWorker, PipelineMonitor], tmp_path: Path
) -> None:
    connect, monitor = worker
    make_topic(connection.bootstrap, "rows", 1)
    produce(connection, "rows", ['{"id": 1}', '{"id": 2}'])
    database = {"connection.url": f"sqlite:///{tmp_path}/rows.db", "auto.create": "true"}
    connect.create({"name": "sql", "connector.class": "JdbcSink", "topics": "rows", **database, **JSON})
    node_when(monitor, NodeKind.SINK, "sql", lambda node: node.records == 2)
    connect.set_state("sql", TaskState.STOPPED)
    with BrokerPool(connection) as brokers:
        commit(brokers, "connect-sql", {("rows", 0): 0})  # as after a kill between the two commits
    connect.set_state("sql", TaskState.RUNNING)
    assert node_when(monitor, NodeKind.SINK, "sql", lambda node: node.lag == 0).records == 0


@pytest.mark.slow
def test_a_program_is_one_node_with_and_without_its_url(connection: Connection, tmp_path: Path) -> None:
    fill_shop(connection)
    sales = ShopProcess("sales", tmp_path, connection.bootstrap)
    with (
        running_here(sales),
        closing(PipelineMonitor(connection, programs={"job": sales.url}, timeout_s=30)) as monitor,
    ):
        node = node_when(monitor, NodeKind.PROGRAM, "job", lambda node: node.lag == 0 and node.error_count == 3)
        graph = monitor.sample()
        with closing(PipelineMonitor(connection, timeout_s=30)) as without_url:
            found = node_when(without_url, NodeKind.PROGRAM, "sales", lambda _: True)
    assert (node.state, node.group) == (NodeState.RUNNING, "sales")
    assert {error.reason: error.record for error in node.errors} == {
        reason: RecordPosition("orders", 0, offset) for reason, offset in (("broken", 4), ("null-key", 5), ("late", 7))
    }
    assert not [each.name for each in graph.nodes if each.name.startswith("sales")]
    assert {edge.source for edge in graph.edges if edge.target == node.id} == {"topic:orders", "topic:cities"}
    assert {edge.target: edge.dead_letter for edge in graph.edges if edge.source == node.id} == {
        "topic:totals": False,
        "topic:large-orders": False,
        "topic:orders-dead": True,
    }
    assert (found.detail, set(found.internal_topics)) == ("Moldau Streams", set(node.internal_topics))


@pytest.mark.slow
def test_the_record_that_stops_a_program_is_reported_until_it_is_passed(connection: Connection, tmp_path: Path) -> None:
    make_topic(connection.bootstrap, "numbers", 1)
    produce(connection, "numbers", ["1", "two", "3"])
    strict = ShopProcess("strict", tmp_path, connection.bootstrap)
    with running_here(strict) as exit_status:
        assert exit_status.result(100) == 1
    monitor = PipelineMonitor(connection, programs={"strict": strict.url}, status_dir=strict.status_dir, timeout_s=30)
    with closing(monitor):
        node = node_when(monitor, NodeKind.PROGRAM, "strict", lambda _: True)
        assert (node.state, node.errors[0].record) == (NodeState.FAILED, RecordPosition("numbers", 0, 1))
        with running_here(strict, SHOP_IS_FIXED="1"):
            # One report can have the counters from before a commit and the state from after it.
            node = node_when(monitor, NodeKind.PROGRAM, "strict", lambda node: node.records == 3)
    assert node.state is not NodeState.FAILED
    assert [error.fatal for error in node.errors] == [False]
    assert list(Path(strict.status_dir).iterdir()) == []


@pytest.mark.slow
def test_the_event_that_stops_a_projection_is_reported_until_it_is_passed(
    connection: Connection, tmp_path: Path
) -> None:
    async def append() -> RecordPosition:
        async with Store("accounts", EVENTS, bootstrap_servers=connection.bootstrap, partitions=2) as store:
            after = (await store.append("ann", [Deposited(5), Deposited(-1), Deposited(2)])).position.offsets
        return RecordPosition("accounts", after.index(3), 1)

    record = asyncio.run(append())
    deposits = ShopProcess("deposits", tmp_path, connection.bootstrap)
    assert run_here(deposits) == 1
    views = {"deposits": deposits.url}
    with closing(PipelineMonitor(connection, None, {}, views, status_dir=deposits.status_dir, timeout_s=30)) as monitor:
        node = node_when(monitor, NodeKind.PROJECTION, "deposits", lambda _: True)
        assert (node.state, node.lag, node.errors[0].record) == (NodeState.FAILED, 3, record)
        assert "ValueError: a deposit of -1" in node.errors[0].message
        with deposits.running(SHOP_IS_FIXED="1"):
            node = node_when(monitor, NodeKind.PROJECTION, "deposits", lambda node: node.records and not node.errors)
            with urlopen(f"{deposits.url}/metrics", timeout=30) as response:
                metrics = response.read().decode()
    assert (node.state, node.lag, node.records) == (NodeState.RUNNING, 0, 3)
    assert 'moldau_projection_events{projection="deposits",topic="accounts"} 3' in metrics
