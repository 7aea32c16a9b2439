"""Metadata under other leaders: what is taken back, what is published, and who is refused."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata import record_serde
from moldau.core.metadata.controller.metadata_writer import RETRY_MS
from moldau.core.metadata.features import DEFAULT_LEVELS, KRAFT_VERSION, FeatureUpdate
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.stored.metadata import (
    AbortTransactionRecord,
    BeginTransactionRecord,
    EndTransactionRecord,
    FeatureLevelRecord,
)
from moldau.core.quorum.config import QuorumConfig
from moldau.core.quorum.entries import ControlType, LogEntry, read_entries
from moldau.core.quorum.snapshot import SnapshotId
from moldau.core.quorum.voters import DYNAMIC_VOTERS, STATIC_VOTERS, ReplicaKey, Voter, VoterHistory, VoterSet
from tests.core.metadata.controller.test_quorum_controller import committed, started
from tests.support.metadata.manual_log import Node


def test_losing_leadership_rolls_back_uncommitted_changes() -> None:
    """What was not committed is taken back; what the other leader committed is published; then this one leads again."""
    node = started()
    other = started()
    committed(other, other.controller.create_topics([NewTopic("theirs")]))
    lost = node.controller.create_topics([NewTopic("lost")])
    node.controller.writer.follow(2, 5)
    assert isinstance(lost.value, Refusal)
    assert lost.value.code == ErrorCode.NOT_CONTROLLER
    node.controller.writer.restore(other.again().quorum.recover())
    assert list(node.controller.image.topics_by_name) == ["theirs"]
    refused = node.controller.create_topics([NewTopic("early")]).value
    assert isinstance(refused, Refusal)
    assert refused.code == ErrorCode.NOT_CONTROLLER
    node.controller.writer.lead(3)
    committed(node, node.controller.create_topics([NewTopic("ours")]))
    assert list(node.controller.image.topics_by_name) == ["theirs", "ours"]


def test_a_transaction_of_another_leader_takes_effect_as_a_whole() -> None:
    node = started()
    node.controller.writer.follow(2, 5)
    level = FeatureLevelRecord(name="some.version", feature_level=1)
    node.controller.writer.replay([_entry(100, BeginTransactionRecord(), level)])
    assert "some.version" not in node.controller.image.features
    node.controller.writer.replay([_entry(101, EndTransactionRecord())])
    assert node.controller.image.features["some.version"] == 1


def test_a_new_leader_aborts_an_open_transaction_until_the_abort_is_committed() -> None:
    """Else all that it writes is held back at the others, as a part of that transaction."""
    node = started()
    writer = node.controller.writer
    writer.follow(2, 5)
    writer.replay([_entry(100, BeginTransactionRecord())])
    for epoch in (3, 5, 7):
        end = node.log.end_offset
        writer.lead(epoch)
        assert _written_since(node, end) == [AbortTransactionRecord]
        if epoch == 7:
            committed(node, node.controller.create_topics([NewTopic("t")]))
        writer.follow(epoch + 1, 5)
    end = node.log.end_offset
    writer.lead(9)
    assert _written_since(node, end) == []


def test_a_transaction_is_ended_once_the_disk_takes_that() -> None:
    node = started()
    writer = node.controller.writer
    writer.follow(2, 5)
    writer.replay([_entry(100, BeginTransactionRecord())])
    end = node.log.end_offset
    writer.lead(3)
    node.log.fail(end)
    committed(node, node.controller.create_topics([NewTopic("t")]))
    assert _written_since(node, end)[0] is AbortTransactionRecord


@pytest.mark.parametrize(("voters", "resigns"), [(1, False), (2, False), (3, True)])
def test_a_controller_that_cannot_write_resigns_if_others_can_lead(
    monkeypatch: pytest.MonkeyPatch, voters: int, *, resigns: bool
) -> None:
    node = started()
    others = (Voter(ReplicaKey(id, bytes([id] * 16))) for id in range(2, voters + 1))
    resigned: list[bool] = []
    monkeypatch.setattr(node.quorum, "resign", lambda: resigned.append(True))
    end = node.log.end_offset
    node.controller.create_topics([NewTopic("t")])
    node.quorum.history = VoterHistory(VoterSet((Voter(node.me), *others), STATIC_VOTERS))
    node.controller.writer.failed(end)
    node.deferred.run()
    assert bool(resigned) is resigns


@pytest.mark.parametrize("written", [0, 1])
def test_a_new_cluster_begins_once_the_disk_takes_its_first_records(written: int) -> None:
    """The disk was full for a moment. Its broker waits elsewhere; `written`: whether the epoch was opened before."""
    node = Node()
    writer = node.controller.writer
    writer.join_quorum()
    node.log.fail(written)
    node.controller.tick()
    assert node.log.end_offset == written, "not hundreds of times a second"
    for _ in range(2):
        node.clock.advance(RETRY_MS)
        node.controller.tick()
    node.log.sync()
    assert node.controller.image.features == DEFAULT_LEVELS
    opening, *others = [entry for batch in node.log.batches(0, 99) for entry in read_entries(batch)]
    assert [opening.has(ControlType.LEADER_CHANGE), *(bool(each.control) for each in others)] == [True, False]


def test_no_snapshot_ends_within_a_transaction() -> None:
    """Who begins with it would never have the first part of that."""
    node = started(Node(config=QuorumConfig(snapshot_bytes=1)))
    node.deferred.run()
    writer = node.controller.writer
    before = node.quorum.snapshot
    writer.follow(2, 5)
    node.quorum.append([record_serde.encode(BeginTransactionRecord())])
    end = node.log.end_offset
    writer.replay([_entry(end - 1, BeginTransactionRecord())])
    node.log.sync()
    node.deferred.run()
    assert node.quorum.snapshot == before
    writer.replay([_entry(end - 1, EndTransactionRecord())])
    node.deferred.run()
    assert node.quorum.snapshot == SnapshotId(end, 2)


def test_logged_voters_are_answered_when_that_is_committed() -> None:
    node = started()
    node.quorum.history = VoterHistory(VoterSet((Voter(node.me),), STATIC_VOTERS))
    upgrade = [FeatureUpdate(KRAFT_VERSION, DYNAMIC_VOTERS)]
    assert committed(node, node.controller.update_features(upgrade)) is True
    node.quorum.history = VoterHistory(VoterSet((Voter(node.me),), STATIC_VOTERS))
    lost = node.controller.update_features(upgrade)
    node.controller.writer.follow(2, 5)
    assert isinstance(lost.value, Refusal)


def _written_since(node: Node, offset: int) -> list[type]:
    batches = node.log.batches(offset, node.log.end_offset)
    return [
        type(record_serde.decode(value)) for batch in batches for each in read_entries(batch) for value in each.values
    ]


def _entry(last_offset: int, *written: Any) -> LogEntry:
    return LogEntry(
        last_offset, epoch=2, timestamp_ms=0, values=[record_serde.encode(record) for record in written], control=()
    )
