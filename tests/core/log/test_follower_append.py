"""Batches of another log are taken over byte for byte, or refused."""

from __future__ import annotations

import errno
from collections.abc import Callable

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.config import LogConfig
from moldau.core.log.follower_append import append_replicated, first_offsets
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.state_manager import DuplicateBatch
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.protocol.batch import TRANSACTIONAL
from tests.support.log.log_batches import Sender, make_batch
from tests.support.log.log_rig import LogRig, append, stored

SMALL = LogConfig(segment_bytes=400, index_interval_bytes=100)


def leader_with(*batches: bytes, epochs: tuple[int, ...] = ()) -> PartitionLog:
    """A log that a leader has appended these batches to."""
    rig = LogRig(defaults=SMALL)
    log = rig.log()
    for number, batch in enumerate(batches):
        outcome = log.append(batch, epochs[number] if epochs else 0, internal=True)
        assert not isinstance(outcome, Refusal | DuplicateBatch), outcome
    rig.settle()
    return log


def test_a_follower_stores_the_same_bytes_epochs_and_offsets_as_its_leader() -> None:
    leader = leader_with(*(make_batch([b"x" * 60, b"y"]) for _ in range(9)), epochs=(0, 0, 0, 2, 2, 2, 2, 5, 5))
    rig = LogRig(defaults=SMALL)
    log = rig.log()
    assert append_replicated(log, memoryview(b"".join(stored(leader))), 5) is None
    assert (log.end_offset, log.written_offset) == (18, 0)
    rig.settle()
    assert stored(log) == stored(leader)
    assert log.leader_epochs.entries == leader.leader_epochs.entries == [(0, 0), (2, 6), (5, 14)]
    assert len(log.segments) > 1
    rig.crash()
    assert stored(rig.log()) == stored(leader)


def test_a_batch_that_is_cut_off_and_those_of_later_epochs_are_left_out() -> None:
    one, two, three = stored(leader_with(make_batch(), make_batch(), make_batch(), epochs=(1, 1, 3)))
    log = LogRig().log()
    assert append_replicated(log, one + two[:-1], 3) is None
    assert log.end_offset == 1
    assert append_replicated(log, two + three, 2) is None
    assert log.end_offset == 2
    assert append_replicated(log, b"", 2) is None


@pytest.mark.parametrize("at", [16, 23, -1])
def test_broken_batches_are_refused_and_those_ahead_stay(at: int) -> None:
    one, two = stored(leader_with(make_batch(), make_batch()))
    broken = bytearray(two)
    broken[at] ^= 0x40
    log = LogRig().log()
    refusal = append_replicated(log, one + bytes(broken), 0)
    assert refusal is not None
    assert refusal.code is ErrorCode.CORRUPT_MESSAGE
    assert "orders-0: the batch at offset 1" in (refusal.message or "")
    assert log.end_offset == 1


def test_offsets_that_are_there_already_are_refused_and_gaps_are_not() -> None:
    one, _, three = stored(leader_with(make_batch(), make_batch(), make_batch()))
    log = LogRig().log()
    assert append_replicated(log, one + three, 0) is None  # compaction has taken what was between
    assert log.end_offset == 3
    refusal = append_replicated(log, one, 0)
    assert refusal is not None
    assert refusal.code is ErrorCode.CORRUPT_MESSAGE


def test_replicated_batches_restore_the_producer_state() -> None:
    batches = [make_batch([b"a", b"b"], sender=Sender(7, 1, 0)), make_batch(sender=Sender(7, 1, 2))]
    log = LogRig().log()
    assert append_replicated(log, b"".join(stored(leader_with(*batches))), 0) is None
    assert log.append(batches[1], 1) == DuplicateBatch(2, 1_700_000_000_000, 3)
    assert append(log, [b"next"], sender=Sender(7, 1, 3)) == 3
    outcome = log.append(make_batch(sender=Sender(7, 1, 9)), 1)
    assert isinstance(outcome, Refusal)
    assert outcome.code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def cut_off_the_last(rig: LogRig) -> None:
    rig.log().truncate_to(14)


@pytest.mark.parametrize(
    "before",
    [LogRig.settle, lambda rig: (rig.shut_down(), rig.open()), LogRig.kill, LogRig.crash, cut_off_the_last],
    ids=["at once", "an orderly restart", "kill -9", "power loss", "a cut"],
)
def test_a_follower_that_takes_over_knows_the_last_five_batches(before: Callable[[LogRig], object]) -> None:
    """Whoever led before may have stored five whose answers never arrived."""
    sent = [make_batch([b"x" * 60, b"y"], sender=Sender(7, 1, 2 * number)) for number in range(7)]
    later = [] if before is not cut_off_the_last else [make_batch(sender=Sender(7, 2, 0))]  # begun anew at that leader
    rig = LogRig(defaults=SMALL)
    for batch in stored(leader_with(*sent, *later)):
        assert append_replicated(rig.log(), batch, 0) is None
        rig.settle()
    before(rig)
    answers = [rig.log().append(batch, 1) for batch in sent]
    assert answers[2:] == [DuplicateBatch(2 * number, 1_700_000_000_000, 2 * number + 2) for number in range(2, 7)]
    assert all(isinstance(each, Refusal) for each in answers[:2])
    assert append(rig.log(), [b"next"], sender=Sender(7, 1, 14)) == 14


def test_transactions_are_open_and_end_as_at_the_leader() -> None:
    begun = make_batch(sender=Sender(7, 1, 0), attributes=TRANSACTIONAL)
    ended = build_marker((7, 1), 3, 1_700_000_000_000, commit=False)
    one, two = stored(leader_with(begun, ended))
    rig = LogRig()
    log = rig.log()
    assert append_replicated(log, one, 0) is None
    assert log.producers.in_transaction(7)
    assert log.producers.stable(1) == 0
    assert append_replicated(log, two, 0) is None
    assert not log.producers.in_transaction(7)
    assert [(each.producer_id, each.first_offset) for each in log.segments[-1].aborted.since(0)] == [(7, 0)]


def test_a_replicated_marker_whose_write_failed_is_rolled_back() -> None:
    begun = make_batch(sender=Sender(7, 1, 0), attributes=TRANSACTIONAL)
    ended = build_marker((7, 1), 3, 1_700_000_000_000, commit=False)
    one, two = stored(leader_with(begun, ended))
    rig = LogRig()
    log = rig.log()
    assert append_replicated(log, one, 0) is None
    rig.settle()
    rig.files.fail("writev", OSError(errno.ENOSPC, "no"))
    assert append_replicated(log, two, 0) is None
    rig.turn()
    assert log.end_offset == 1
    assert log.producers.in_transaction(7)
    assert not log.segments[-1].aborted.since(0)


def test_a_rejection_by_the_log_is_returned() -> None:
    (one,) = stored(leader_with(make_batch()))
    log = LogRig().log()
    full = Refusal(ErrorCode.KAFKA_STORAGE_ERROR, "full")
    log.reject_appends(full)
    assert append_replicated(log, one, 0) is full


def test_first_offsets_needs_a_complete_batch_header() -> None:
    _, two = stored(leader_with(make_batch(), make_batch([b"a", b"b"])))
    assert first_offsets(two) == (1, 2)
    assert first_offsets(two[:20]) is None
