"""Counts, rates and lag are of records, and internal topics are kept apart, on every page."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.groups.group_admin import commit
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.pipeline.model import NodeKind
from moldau.client.pipeline.monitor import PipelineMonitor, empty_sample
from moldau.console.monitoring.cluster_monitor import ClusterMonitor
from moldau.console.monitoring.findings import HealthFinding, Severity
from moldau.console.pages import pipeline_map
from tests.support.brokers.in_process import InProcessBroker
from tests.support.clients.producing import produce
from tests.support.clients.transactional_topic import TransactionalTopic
from tests.support.console.asgi_client import Web
from tests.support.wire.topic_admin import make_topics

INTERNAL = ["_schemas", "connect-offsets", "sales-totals-changelog"]
SMALL = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}


@pytest.fixture
def connection(tmp_path: Path) -> Iterator[Connection]:
    with InProcessBroker(tmp_path / "data", {**SMALL, "moldau.durability": "page-cache"}) as broker:
        yield Connection.build(f"127.0.0.1:{broker.port}", "")


def add_program(connection: Connection, brokers: BrokerPool) -> None:
    make_topics(connection.bootstrap, [*INTERNAL, "orders", "product-changelog"])
    commit(brokers, "sales", {("orders", 0): 0})


@pytest.mark.slow
def test_pages_count_records_and_mark_upper_bounds(connection: Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = TransactionalTopic(connection)
    topic.commit(3)
    topic.abort(20)
    topic.commit(2)
    with BrokerPool(connection) as brokers:
        commit(brokers, "reader", {topic.key: 1})
    pages = [f"/topics/{topic.name}/partitions", "/topics", "/groups/show?group=reader", "/map?view=table"]

    def texts() -> list[str]:
        with Web({"here": connection}) as web:
            return [" ".join(web.get(page).text.split()) for page in pages]

    partitions, topics, group, table = texts()
    assert "· 5 records ·" in partitions
    assert " 0 28 5" in partitions
    assert f"{topic.name} 1 1 5 " in topics
    assert "Lag 4 " in group
    assert " 4 0 " in table
    monkeypatch.setenv("MOLDAU_COUNT_BYTES_MAX", "0")
    partitions, topics, group, table = texts()
    assert "at most 28 records" in partitions
    assert "≤ 28" in topics
    assert "Lag ≤ 27" in group
    assert "≤ 27" in table


def test_rates_leave_out_markers_and_the_total_leaves_out_internal_topics(connection: Connection) -> None:
    topic = TransactionalTopic(connection)
    now = [time.time()]
    monitor = ClusterMonitor(lambda: now[0])
    sampler = PipelineMonitor(connection, now=lambda: now[0])
    with closing(BrokerPool(connection)) as brokers:
        add_program(connection, brokers)
        commit(brokers, "reader", {topic.key: 0})
        monitor.poll(brokers)
        sampler.graph(sampler.with_cluster(empty_sample(), brokers))
        for _ in range(6):
            topic.commit(1)
        topic.abort(4)
        commit(brokers, "reader", {topic.key: 11})
        for name in INTERNAL:
            produce(connection, name, ["x"])
        now[0] += 2
        assert monitor.poll(brokers).records_per_s == 3
        graph = sampler.graph(sampler.with_cluster(empty_sample(), brokers))
    assert [(node.kind, node.rate) for node in graph.nodes if node.name in (topic.name, "reader")] == [
        (NodeKind.TOPIC, 3),
        (NodeKind.GROUP, 3),
    ]


def test_internal_topics_are_listed_only_on_request(connection: Connection) -> None:
    with BrokerPool(connection) as brokers:
        add_program(connection, brokers)
    with Web({"here": connection}) as web:
        own, everything, overview = (web.get(page).text for page in ("/topics", "/topics?internal=1", "/overview"))
    assert [name for name in INTERNAL if name in own] == []
    assert "product-changelog" in own
    assert "4 internal topics are hidden" in own
    assert all(name in everything for name in INTERNAL)
    assert "Topics 2 Partitions 2" in " ".join(overview.split())


@pytest.mark.slow
@pytest.mark.parametrize(("committed", "is_lagging"), [(0, True), (1, False)])
def test_a_node_without_lag_is_not_lagging(
    connection: Connection, monkeypatch: pytest.MonkeyPatch, committed: int, is_lagging: bool
) -> None:
    topic = TransactionalTopic(connection)
    topic.commit(1)
    with BrokerPool(connection) as brokers:
        commit(brokers, "connect-archive", {topic.key: committed})
    earlier = HealthFinding(Severity.WARNING, "It is behind", "", ("groups", "show"), {"group": "connect-archive"})
    monkeypatch.setattr(pipeline_map, "all_findings", lambda _: [earlier])
    with Web({"here": connection}) as web:
        assert ("lagging" in web.get("/map?view=table").text) == is_lagging
