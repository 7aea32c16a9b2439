"""The rows of three nodes, each for a moment: every topic is on all nodes, and all nodes are counted."""

from __future__ import annotations

from collections.abc import Iterator
from operator import gt

import pytest

from bench.cluster import NODES, ClusterSide, cluster_rows
from bench.rows import Row, Scale
from tests.support.brokers.process import CLOCK_TICKS
from tests.support.waiting import wait_until

pytestmark = pytest.mark.prove

MOMENT = Scale(rounds=1, seconds=0.2, warm_up_seconds=0.1, bulk_bytes=4_000_000, idle_seconds=0.0)
KINDS = ("small-10-page-cache-nodes-3", "bulk-produce-1024-synced-nodes-3")
ONE_OF_EACH_KIND = [row for row in cluster_rows() if row.name in KINDS]


@pytest.fixture(scope="module", params=["moldau", "peer"])
def side(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterSide]:
    made = ClusterSide(request.param, tmp_path_factory.mktemp("nodes"))
    made.cluster.start()
    yield made
    made.close()


def test_partitions_are_on_all_nodes_and_led_in_turn(side: ClusterSide) -> None:
    side.make_topic("spread", 4, "page-cache", first=2)
    found = [side.cluster.partition("spread", index) for index in range(4)]
    assert [each.leader_id for each in found] == [2, 3, 1, 2]
    assert all(sorted(each.isr_nodes) == [1, 2, 3] for each in found)
    assert side.broker is side.cluster.nodes[2]


def test_memory_and_cpu_are_those_of_all_nodes(side: ClusterSide) -> None:
    each = [node.rss_bytes() for node in side.cluster.nodes.values()]
    assert len(each) == NODES
    assert side.memory_bytes() > 2 * min(each)
    nodes = side.cluster.nodes.values()
    with side.usage() as used:
        before = [node.cpu_seconds() for node in nodes]
        wait_until(lambda: all(map(gt, (node.cpu_seconds() for node in nodes), before)), "each node used some CPU")
    assert used.cpu_seconds > (NODES - 0.5) / CLOCK_TICKS  # one tick each


@pytest.mark.parametrize("row", ONE_OF_EACH_KIND, ids=lambda row: row.name)
def test_each_kind_of_row_measures_all_its_figures(side: ClusterSide, row: Row) -> None:
    row.warm_up(side, MOMENT)
    got = row.measure(side, MOMENT, 0)
    assert set(got.values) == set(row.figures)
    assert all(value > 0 for value in got.values.values())
