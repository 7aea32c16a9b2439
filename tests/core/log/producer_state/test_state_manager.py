"""Sequence rules of idempotent producers, taking back, and the snapshot file."""

from __future__ import annotations

import struct

import google_crc32c
import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.log.producer_state.state_manager import (
    ANY_SEQUENCE,
    OPEN,
    SEQUENCE_MASK,
    DuplicateBatch,
    EndTxnMarker,
    ProducerStateManager,
    ProducerTxnState,
)

LAST = SEQUENCE_MASK


def admitted(states: ProducerStateManager, sequence: int, count: int = 1, *, offset: int = 0, epoch: int = 0) -> object:
    return states.admit(7, epoch, sequence, count - 1, offset, 1000 + offset)


def refused(verdict: object) -> ErrorCode:
    assert isinstance(verdict, Refusal)
    return verdict.code


def test_sequences_must_be_consecutive() -> None:
    states = ProducerStateManager()
    assert admitted(states, 0, 3) is None
    assert admitted(states, 3, 1, offset=3) is None
    assert refused(admitted(states, 5, offset=4)) == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert refused(admitted(states, 2, 2, offset=4)) == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert admitted(states, 4, offset=4) is None


def test_a_new_producer_may_begin_anywhere() -> None:
    assert admitted(ProducerStateManager(), 12_345) is None


def test_the_last_five_batches_are_recognised() -> None:
    states = ProducerStateManager()
    for n in range(7):
        assert admitted(states, 2 * n, 2, offset=10 * n) is None
    for n in range(2, 7):
        assert admitted(states, 2 * n, 2, offset=99) == DuplicateBatch(10 * n, 1000 + 10 * n, 10 * n + 2)
    assert refused(admitted(states, 2, 2, offset=99)) == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert refused(admitted(states, 12, 1, offset=99)) == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert refused(admitted(states, 11, 3, offset=99)) == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_epochs_rise_and_begin_at_zero() -> None:
    states = ProducerStateManager()
    admitted(states, 5, epoch=3)
    assert refused(admitted(states, 6, epoch=2)) == ErrorCode.INVALID_PRODUCER_EPOCH
    assert refused(admitted(states, 6, epoch=4)) == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert admitted(states, 0, epoch=4, offset=1) is None
    assert refused(admitted(states, 5, epoch=3)) == ErrorCode.INVALID_PRODUCER_EPOCH
    assert admitted(states, 0, epoch=4, offset=9) == DuplicateBatch(1, 1001, 2)


def test_sequences_wrap() -> None:
    states = ProducerStateManager()
    assert admitted(states, LAST - 1, 2) is None
    assert admitted(states, 0, offset=2) is None
    states = ProducerStateManager()
    assert admitted(states, LAST, 3) is None  # LAST, 0, 1
    assert admitted(states, LAST, 3) == DuplicateBatch(0, 1000, 3)
    assert admitted(states, 2, offset=3) is None


def test_a_failed_write_takes_states_back() -> None:
    states = ProducerStateManager()
    admitted(states, 0)
    states.undo.clear()
    before = states.state(7)
    admitted(states, 1, offset=1)
    states.admit(8, 0, 0, 0, 2, 5)
    admitted(states, 2, offset=3)
    states.roll_back(states.undo)
    assert states.state(7) == before
    assert states.state(8) is None
    assert admitted(states, 1, offset=1) is None


def test_rolled_back_sequence_ranges_are_reported() -> None:
    states = ProducerStateManager()
    admitted(states, 0, 3)
    states.undo.clear()
    admitted(states, 3, 2, offset=3)
    admitted(states, 5, offset=5)
    admitted(states, 0, 4, offset=6, epoch=1)
    states.admit(8, 0, LAST, 1, 10, 5)
    states.admit_marker(9, 0, EndTxnMarker(12, 1001))
    states.roll_back(states.undo)
    assert states.rolled_back == {7: (0, 3, 6), 8: (0, LAST, 1)}


def test_silent_producers_are_forgotten() -> None:
    states = ProducerStateManager()
    states.admit(1, 0, 0, 0, 0, 100)
    states.admit(2, 0, 0, 0, 1, 100)
    assert states.remove_expired(0, 1000) == 0
    states.admit(2, 0, 1, 0, 2, 100)
    assert states.remove_expired(999, 1000) == 0
    assert states.remove_expired(1000, 1000) == 1
    assert states.state(1) is None
    assert len(states) == 1
    assert states.remove_expired(2000, 1000) == 1


batches = st.lists(st.tuples(st.integers(1, 3), st.integers(0, 2), st.integers(1, 4)), max_size=30)


@given(batches, st.integers(0, LAST))
def test_snapshots_bring_back_the_same_states(life: list[tuple[int, int, int]], start: int) -> None:
    states = ProducerStateManager()
    following: dict[tuple[int, int], int] = {}
    offset = 0
    for producer_id, epoch, count in life:
        sequence = following.get((producer_id, epoch), 0 if states.state(producer_id) else start)
        if states.admit(producer_id, epoch, sequence, count - 1, offset, offset * 10) is None:
            following[producer_id, epoch] = (sequence + count) & SEQUENCE_MASK
            offset += count
    loaded = ProducerStateManager()
    loaded.load_snapshot(states.encode_snapshot())
    for producer_id in (1, 2, 3):
        assert loaded.state(producer_id) == states.state(producer_id)


def test_a_snapshot_can_be_taken_as_of_earlier() -> None:
    states = ProducerStateManager()
    admitted(states, 0)
    earlier = states.encode_snapshot()
    states.undo.clear()
    admitted(states, 1, offset=1)
    assert states.encode_snapshot(states.undo) == earlier
    assert states.state(7) == (0, ((0, 0, 0, 1000), (1, 1, 1, 1001)))


def test_the_snapshot_has_the_bytes_of_kafka() -> None:
    states = ProducerStateManager()
    states.admit(7, 3, 10, 4, 100, 555)
    body = struct.pack(">i", 1) + struct.pack(">qhiqiqiq", 7, 3, 14, 104, 4, 555, -1, -1)
    assert states.encode_snapshot() == struct.pack(">hI", 1, google_crc32c.value(body)) + body


def test_a_kafka_snapshot_restores_only_producers_with_a_batch() -> None:
    body = struct.pack(">i", 2)
    body += struct.pack(">qhiqiqiq", 7, 3, 14, 104, 4, 555, -1, -1)
    body += struct.pack(">qhiqiqiq", 8, 0, -1, -1, 0, 555, 2, -1)
    states = ProducerStateManager()
    states.load_snapshot(struct.pack(">hI", 1, google_crc32c.value(body)) + body)
    assert states.state(7) == (3, ((10, 14, 100, 555),))
    assert states.state(8) is None


def test_broken_snapshots_are_refused() -> None:
    states = ProducerStateManager()
    states.admit(7, 3, 10, 4, 100, 555)
    good = states.encode_snapshot()
    flipped = bytes([good[-1] ^ 1])
    for broken in (b"", good[:5], good[:-1], good[:-1] + flipped, good + b"x", b"\0\2" + good[2:]):
        with pytest.raises(CorruptData):
            ProducerStateManager().load_snapshot(broken)


def test_newest_gives_the_last_data_batch_of_each_producer() -> None:
    states = ProducerStateManager()
    states.replay(7, 3, 10, 4, 100, 99)
    states.replay(7, 3, -1, 0, 105, 99)  # a marker of Kafka's
    states.replay(8, 0, SEQUENCE_MASK - 1, 3, 200, 99)
    states.replay(9, 2, -1, 0, 300, 99)
    assert list(states.newest()) == [(7, 3, 104), (8, 0, 203), (9, 2, -1)]
    assert list(states.newest(below=200)) == [(7, 3, 104), (9, 2, -1)]


def test_a_marker_alone_does_not_say_what_sequence_comes_next() -> None:
    """All records of the transaction were deleted before it ended."""
    states = ProducerStateManager()
    assert states.admit_marker(7, 0, EndTxnMarker(20, 1000, 5)) == -1
    assert states.admit_marker(7, 0, EndTxnMarker(21, 1000, 5)) < 0, "sent again"
    assert isinstance(states.admit_marker(7, 0, EndTxnMarker(22, 1000, 4)), Refusal), "of an older coordinator"
    assert states.admit_transactional(7, 0, 9, 0, 23, 1000) is None
    assert states.admit_marker(7, 1, EndTxnMarker(24, 1000, 5)) == 23
    refused = states.admit_transactional(7, 1, 1, 0, 25, 1000)
    assert isinstance(refused, Refusal), "its epoch is new, so its sequences begin again"


def test_open_transactions_and_epochs_without_batches_come_back() -> None:
    """Apache Kafka wrote them, and is to go on with them."""
    states = ProducerStateManager()
    states.replay_txn_begin(producer_id=7, epoch=0, base_offset=10, timestamp=1000)
    states.replay(7, 0, 0, 4, 10, 1000)
    states.replay_txn_begin(producer_id=7, epoch=0, base_offset=15, timestamp=1001)  # the same transaction
    states.replay(7, 0, 5, 0, 15, 1001)
    states.replay_txn_begin(producer_id=8, epoch=3, base_offset=16, timestamp=1002)
    states.replay(8, 3, 0, 0, 16, 1002)
    states.replay_txn_end(8, 4, EndTxnMarker(20, 1003))  # and the producer's epoch is raised
    states.replay_txn_end(9, 2, EndTxnMarker(20, 1004))
    states.replay(10, 0, 0, 0, 20, 1005)
    again = ProducerStateManager()
    again.load_snapshot(states.encode_snapshot())
    assert again.transactions == {
        7: ProducerTxnState(epoch=0, coordinator_epoch=-1, first_offset=10, timestamp=1001),
        8: ProducerTxnState(epoch=4, coordinator_epoch=-1, first_offset=-1, timestamp=1003),
        9: ProducerTxnState(epoch=2, coordinator_epoch=-1, first_offset=ANY_SEQUENCE, timestamp=1004),
    }
    assert (again.state(7), again.state(8), again.state(10)) == (states.state(7), None, states.state(10))


def test_a_producer_is_not_forgotten_in_a_transaction() -> None:
    states = ProducerStateManager()
    for producer_id in (7, 8):
        states.replay_txn_begin(producer_id, epoch=0, base_offset=10, timestamp=1000)
        states.replay(producer_id, 0, 0, 0, 10, 1000)
    states.replay_txn_end(8, 0, EndTxnMarker(20, 1001))
    assert states.state(8) is not None  # in the same epoch its sequences go on
    states.remove_expired(0, 100)
    assert states.remove_expired(100, 100) == 1
    assert (states.state(7) is None, states.state(8)) == (False, None)
    assert list(states.transactions) == [7]
    states.replay(9, 0, 0, 0, 20, 1000)
    states.expire_all()
    assert (states.state(7) is None, states.state(9)) == (False, None)
    states.clear()
    assert (len(states), states.transactions) == (0, {})


def test_an_epoch_that_a_marker_raised_is_remembered_as_long_as_a_batch() -> None:
    states = ProducerStateManager()
    states.admit_transactional(7, 0, 0, 0, 10, 1000)
    states.undo.clear()
    states.admit_marker(7, 1, EndTxnMarker(11, 1001))
    assert states.remove_expired(0, 100) == 0
    assert refused(states.admit_transactional(7, 0, 1, 0, 12, 1002)) is ErrorCode.INVALID_PRODUCER_EPOCH
    states.roll_back(states.undo)  # the marker could not be written
    assert states.in_transaction(7)
    states.admit_marker(7, 1, EndTxnMarker(11, 1003))
    assert [states.remove_expired(now, 100) for now in (100, 200)] == [0, 1]
    assert states.transactions == {}


def test_a_transaction_is_unstable_until_its_marker_is_committed() -> None:
    states = ProducerStateManager()
    assert states.admit_transactional(7, 0, 0, 4, 10, 1000) is None
    assert states.admit_transactional(8, 0, 0, 4, 15, 1000) is None
    assert states.admit_transactional(7, 0, 5, 4, 20, 1000) is None
    assert (states.stable(25), states.first_open()) == (10, 10)
    assert states.admit_marker(7, 0, EndTxnMarker(25, 1001, 3)) == 10
    assert (states.stable(25), states.first_open()) == (10, 15)  # the marker itself is not committed
    assert states.stable(26) == 15
    assert states.admit_marker(8, 0, EndTxnMarker(26, 1001, 3)) == 15
    assert (states.stable(27), states.first_open(), states.unstable) == (27, None, {})
    assert states.transactions[7] == ProducerTxnState(epoch=0, coordinator_epoch=3, first_offset=-1, timestamp=1001)


def test_writes_that_conflict_with_an_open_transaction_are_rejected() -> None:
    states = ProducerStateManager()
    states.admit_transactional(7, 2, 0, 0, 10, 1000)
    assert (
        refused(
            states.admit_non_transactional(producer_id=7, epoch=2, sequence=1, delta=0, base_offset=11, timestamp=1000)
        )
        == ErrorCode.INVALID_TXN_STATE
    )
    assert (
        refused(
            states.admit_non_transactional(producer_id=7, epoch=1, sequence=1, delta=0, base_offset=11, timestamp=1000)
        )
        == ErrorCode.INVALID_PRODUCER_EPOCH
    )
    assert (
        states.admit_non_transactional(producer_id=8, epoch=0, sequence=0, delta=0, base_offset=11, timestamp=1000)
        is None
    )
    assert refused(states.admit_transactional(7, 1, 0, 0, 12, 1000)) == ErrorCode.INVALID_PRODUCER_EPOCH
    assert refused(states.admit_transactional(7, 2, 5, 0, 12, 1000)) == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert refused(states.admit_marker(7, 1, EndTxnMarker(12, 1001))) == ErrorCode.INVALID_PRODUCER_EPOCH
    assert states.admit_marker(7, 3, EndTxnMarker(12, 1001, 0)) == 10  # the coordinator fenced it
    assert refused(states.admit_transactional(7, 2, 1, 0, 13, 1000)) == ErrorCode.INVALID_PRODUCER_EPOCH
    assert refused(states.admit(7, 2, 1, 0, 13, 1000)) == ErrorCode.INVALID_PRODUCER_EPOCH  # nor outside of one
    assert refused(states.admit_transactional(7, 3, 1, 0, 13, 1000)) == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert states.admit_transactional(7, 3, 0, 0, 13, 1000) is None
    assert states.admit_transactional(9, 0, -1, 2, 14, 1000) is None  # a group coordinator has no sequences
    assert states.admit_marker(5, 0, EndTxnMarker(17, 1001)) == OPEN  # it wrote nothing here


def test_roll_back_restores_the_transaction_state() -> None:
    states = ProducerStateManager()
    states.admit_transactional(7, 0, 0, 0, 10, 1000)
    states.undo = []
    before = (states.state(7), dict(states.transactions), dict(states.unstable))
    snapshot = states.encode_snapshot()
    states.admit_transactional(7, 0, 1, 0, 11, 1000)
    states.admit_marker(7, 1, EndTxnMarker(12, 1001, 0))
    states.admit_transactional(7, 1, 0, 0, 13, 1000)
    states.admit_transactional(8, 0, 0, 0, 14, 1000)
    assert states.encode_snapshot(states.undo) == snapshot
    assert states.unstable == {10: 13, 13: OPEN, 14: OPEN}
    states.roll_back(states.undo)
    assert (states.state(7), states.transactions, states.unstable) == before


def test_open_transactions_of_a_snapshot_are_unstable() -> None:
    states = ProducerStateManager()
    again = ProducerStateManager()
    for offset, producer_id in ((10, 9), (11, 7), (12, 8)):
        states.admit_transactional(producer_id, 0, 0, 0, offset, 1000)
    states.admit_marker(9, 0, EndTxnMarker(13, 1001, 0))
    again.load_snapshot(states.encode_snapshot())
    assert list(again.unstable.items()) == [(11, OPEN), (12, OPEN)]


def test_before_returns_the_undo_entries_from_an_offset_on() -> None:
    states = ProducerStateManager()
    assert states.before(0) == []
    states.admit_transactional(7, 0, 0, 0, 10, 1000)
    assert states.before(10) == states.undo
    assert states.before(11) == []
