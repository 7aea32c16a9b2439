"""Draining a broker, with a cluster in memory."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau.cli.cluster import drain as draining
from moldau.cli.cluster import reassign_throttle
from moldau.cli.common.errors import CliError
from moldau.client.admin.metadata import ClusterState
from moldau.client.config import Connection
from moldau.client.model import PartitionInfo, TopicDescription
from moldau.client.reassignment.planning import ClusterLayout
from moldau.client.reassignment.reassignments import PartitionReassignment, target_replicas
from tests.support.cli.fake_cluster import FakeCluster


class DrainableCluster:
    """The reassignments that were asked for. Partitions move at once."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cluster = FakeCluster()
        self.moves: list[dict[tuple[str, int], tuple[int, ...]]] = []
        monkeypatch.setattr(draining, "LOOK_S", 0)
        monkeypatch.setattr(draining, "list_reassignments", lambda _: [])
        monkeypatch.setattr(draining, "read_layout", self.layout)
        monkeypatch.setattr(draining, "_stored_topics", lambda *_: set())
        monkeypatch.setattr(draining, "_cordon", lambda *_: None)
        monkeypatch.setattr(draining, "reassign", self.reassign)

    def layout(self, connection):
        state = ClusterState("id", 1, tuple(self.cluster.description().brokers), tuple(self.cluster.topics()))
        now = {(name, part.id): part.replicas for name, part in state.partitions()}
        return ClusterLayout(state, target_replicas(now, draining.list_reassignments(connection)))

    def hold(self, *replicas: int, leader: int = 1) -> None:
        self.cluster.held["t"] = TopicDescription("t", "id", False, (PartitionInfo(0, leader, replicas, replicas),))

    def reassign(self, _connection: object, targets: dict[tuple[str, int], tuple[int, ...]]) -> None:
        self.moves.append(targets)
        for replicas in targets.values():
            self.hold(*replicas)

    def drain(self, node: int, rate: int | None = None) -> None:
        draining.drain(Connection.build("here:9092", ""), self.cluster, node, yes=True, rate=rate)  # type: ignore[arg-type]


@pytest.fixture
def drainable(monkeypatch: pytest.MonkeyPatch) -> DrainableCluster:
    return DrainableCluster(monkeypatch)


def test_replicas_move_to_other_brokers(drainable: DrainableCluster) -> None:
    drainable.hold(1, 3)
    drainable.drain(3)
    assert [set(targets["t", 0]) for targets in drainable.moves] == [{1, 2}]


def test_a_topic_that_acls_hide_stops_the_drain_but_a_deleted_one_does_not(
    drainable: DrainableCluster, monkeypatch
) -> None:
    drainable.hold(1, 3)
    monkeypatch.setattr(draining, "_stored_topics", lambda *_: {"t", "payroll"})
    denied = KafkaException(KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED))
    monkeypatch.setattr(drainable.cluster, "has_topic", Mock(side_effect=[denied, False, False]), raising=False)
    with pytest.raises(CliError, match="topic payroll may have replicas on node 3"):
        drainable.drain(3)
    assert not drainable.moves
    drainable.drain(3)
    assert drainable.moves


def test_an_interrupted_drain_says_how_to_remove_its_throttle(drainable: DrainableCluster, monkeypatch, capsys) -> None:
    monkeypatch.setattr(draining, "throttle_moves_off", Mock())
    monkeypatch.setattr(draining, "_wait_until_empty", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        drainable.drain(3, rate=1000)
    assert "`moldau reassign wait` removes the throttle" in capsys.readouterr().err


def test_a_second_call_waits_for_the_moves_of_the_first(
    drainable: DrainableCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The partition has two replicas while it moves, and is to have one."""
    drainable.hold(1, 3)
    looks = iter(range(2 * draining.IDLE_LOOKS, -1, -1))

    def under_way(_connection: object) -> list[PartitionReassignment]:
        if not next(looks):
            drainable.hold(1)
        return [PartitionReassignment("t", 0, (1, 3), (1,), (3,))]

    monkeypatch.setattr(draining, "list_reassignments", under_way)
    drainable.drain(3)
    assert drainable.moves == []


def test_a_partition_that_is_not_being_moved_fails_the_wait(
    drainable: DrainableCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    drainable.hold(2)
    monkeypatch.setattr(draining, "reassign", lambda *_: None)
    with pytest.raises(
        CliError, match="node 2 still has t-0: these replicas are new, or their reassignment was cancelled"
    ):
        drainable.drain(2)
    assert capsys.readouterr().err.count("still being copied") == 1


def test_a_second_call_applies_its_rate_to_the_moves_of_the_first(
    drainable: DrainableCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    move = PartitionReassignment("t", 0, (1, 3), (1,), (3,))
    rates = []
    monkeypatch.setattr(reassign_throttle, "list_reassignments", lambda _: [move])
    monkeypatch.setattr(reassign_throttle, "_set", lambda _, moves, rate: rates.append((moves, rate)))
    monkeypatch.setattr(draining, "release_idle", lambda *_: None)
    drainable.drain(3, rate=500)
    assert rates == [([move], 500)]


def test_no_loss_is_suggested_while_a_running_replica_may_be_elected(drainable: DrainableCluster) -> None:
    drainable.hold(1, 3, leader=-1)
    with pytest.raises(CliError, match="no leader has been elected for t-0"):
        drainable.drain(3)
    assert drainable.moves == []


def test_nothing_moves_if_no_other_broker_has_all_records(drainable: DrainableCluster) -> None:
    drainable.hold(3, leader=-1)
    with pytest.raises(CliError, match="no other broker has all records of t-0"):
        drainable.drain(3)
    assert drainable.moves == []
