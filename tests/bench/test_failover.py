"""One round of each row of failures: the right node fails, the partition goes on, and the node comes back."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from bench.cluster import NODES, ClusterSide, KafkaControlledSide
from bench.failover import failover_rows, kafka_controlled_rows
from bench.rows import Row, Scale

pytestmark = pytest.mark.prove

ONCE = Scale(rounds=1)


@pytest.fixture(scope="module")
def side(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterSide]:
    with closing(ClusterSide("moldau", tmp_path_factory.mktemp("nodes"))) as made:
        made.start()
        yield made


def replaced_processes(side: ClusterSide, row: Row) -> int:
    """Run a round. How many nodes are other processes afterwards."""
    before = {node.pid for node in side.cluster.nodes.values()}
    got = row.measure(side, ONCE, 0)
    assert set(got.values) == set(row.figures)
    assert all(value > 0 for value in got.values.values())
    assert len(side.cluster.running) == NODES
    return len({node.pid for node in side.cluster.nodes.values()} - before)


@pytest.mark.parametrize("row", failover_rows(), ids=lambda row: row.name)
def test_a_failover_run_replaces_a_killed_process_and_not_a_frozen_one(side: ClusterSide, row: Row) -> None:
    assert replaced_processes(side, row) == (0 if "frozen" in row.name else 1)


@pytest.mark.external
def test_a_failover_run_replaces_one_process_under_a_kafka_controller(tmp_path: Path) -> None:
    with closing(KafkaControlledSide("moldau", tmp_path)) as side:
        side.start()
        assert side.cluster.active_controller() == NODES + 1
        assert replaced_processes(side, kafka_controlled_rows()[-1]) == 1
