"""`moldau cluster balancer` and `maintenance` on one broker."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from moldau.cli.cluster import balancer as commands
from moldau.cli.common.errors import Exit
from moldau.client.admin.quorum import ClusterNodes
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.placement.config import MAINTENANCE
from tests.support.balancer_status import status
from tests.support.brokers.in_process import InProcessBroker
from tests.support.cli.commands import Commands

pytestmark = pytest.mark.slow


@pytest.fixture
def moldau(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Commands]:
    with InProcessBroker(tmp_path, {"broker.heartbeat.interval.ms": "100"}) as broker:
        yield Commands(f"127.0.0.1:{broker.port}", capsys)


def test_marks_of_other_nodes_are_kept_and_any_mark_can_be_ended(moldau: Commands) -> None:
    assert "no node is marked" in moldau("cluster maintenance")
    assert "node 9 was not found" in moldau("cluster maintenance 9", Exit.NOT_FOUND)
    moldau("cluster maintenance --end", Exit.USAGE)
    moldau(f"cluster alter --default --set {MAINTENANCE}=9")  # a node that has left since
    for _ in range(2):
        marks = moldau.json("cluster maintenance 1")
        assert marks == [{"node": 1, "broker_state": "active"}, {"node": 9, "broker_state": None}]
    assert "the maintenance of node 9 has ended" in moldau("cluster maintenance 9 --end")
    assert "node 8 was not marked" in moldau("cluster maintenance 8 --end")
    assert moldau.json("cluster balancer")["maintenance_nodes"] == [1]
    assert moldau.json("cluster maintenance 1 --end") == []


def test_a_node_that_is_only_a_controller_can_be_marked(moldau: Commands, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = ClusterNodes(
        cluster_id="id",
        levels={},
        brokers={1: ("a", 1)},
        away=frozenset(),
        controllers={100: ("b", 2)},
        listener="CONTROLLER",
    )
    monkeypatch.setattr(commands, "nodes", lambda _: cluster)
    assert "node 100 is marked" in moldau("cluster maintenance 100")


def test_a_cluster_without_a_balancer_is_explained_and_not_changed(
    moldau: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commands, "balancer_status", lambda _: None)
    for line in ("balancer", "maintenance", "maintenance 1"):
        assert "Apache Kafka or an earlier release" in moldau(f"cluster {line}", Exit.ERROR)
    assert MAINTENANCE not in str(moldau.json("cluster config --default"))


def test_watching_continues_after_an_election(moldau: Commands, monkeypatch: pytest.MonkeyPatch) -> None:
    responses = [status(), KafkaError(ErrorCode.NOT_CONTROLLER), status(), None]

    def respond(_brokers: object) -> object:
        if isinstance(response := responses.pop(0), Exception):
            raise response
        return response

    monkeypatch.setattr(commands, "balancer_status", respond)
    monkeypatch.setattr(commands, "time", SimpleNamespace(time=lambda: 0, sleep=lambda _: None))
    assert "trying again" in moldau("cluster balancer --watch", Exit.ERROR)
    assert moldau.out.count("Balancer idle") == 2
