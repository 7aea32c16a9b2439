"""What is known of transactions on a walk over their batches."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.log.cleaner.transaction_metadata import ABORT, COMMIT, CleanedTransactionMetadata, marker_type
from moldau.core.log.producer_state.transaction_index import AbortedTransaction, decode_aborted, encode_aborted
from moldau.core.protocol.batch import HEADER_SIZE, Record, build_batch

FIRST = AbortedTransaction(first_offset=10, producer_id=7, last_offset=20, last_stable_offset=15)


def marker(kind: int) -> bytes:
    record = Record(0, 0, b"\0\0" + kind.to_bytes(2, "big"), b"\0" * 6)
    return build_batch([record], control=True, transactional=True)[HEADER_SIZE:]


def test_records_of_an_aborted_transaction_go_and_its_marker_stays_as_long_as_some_were_there() -> None:
    state = CleanedTransactionMetadata([FIRST])
    assert not state.batch(8, 5, 9)
    assert state.batch(7, 10, 12)
    assert not state.batch(8, 13, 14)
    assert not state.marker(7, 20, ABORT)
    assert state.kept == [FIRST]
    assert not state.batch(7, 21, 22), "that is its next transaction"
    assert state.first_open == 5


def test_a_marker_whose_records_are_gone_may_go() -> None:
    state = CleanedTransactionMetadata([FIRST])
    assert state.marker(7, 20, ABORT)
    assert state.marker(9, 30, COMMIT)
    assert state.kept == []
    state.batch(9, 31, 31)
    assert not state.marker(9, 32, COMMIT)
    assert state.marker(9, 33, COMMIT)


def test_an_emptied_marker_may_go_and_an_unknown_kind_stays() -> None:
    state = CleanedTransactionMetadata([])
    assert state.marker(7, 1, None)
    assert not state.marker(7, 2, 5)


def test_first_open_is_the_start_of_the_oldest_open_transaction() -> None:
    state = CleanedTransactionMetadata([])
    assert state.first_open is None
    state.batch(1, 10, 11)
    state.batch(2, 12, 13)
    state.batch(1, 14, 15)
    assert state.first_open == 10
    state.marker(1, 16, COMMIT)
    assert state.first_open == 12
    state.marker(2, 17, ABORT)
    assert state.first_open is None


def test_the_aborted_index_round_trips_and_rejects_damage() -> None:
    entries = [FIRST, AbortedTransaction(first_offset=30, producer_id=8, last_offset=40, last_stable_offset=30)]
    content = encode_aborted(entries)
    assert len(content) == 2 * 34
    assert content[:10] == b"\0\0" + (7).to_bytes(8, "big")
    assert decode_aborted(content) == entries
    with pytest.raises(CorruptData):
        decode_aborted(content[:-1])
    with pytest.raises(CorruptData):
        decode_aborted(b"\0\1" + content[2:])


def test_commit_and_abort_markers_are_told_apart() -> None:
    assert marker_type(marker(ABORT)) == ABORT
    assert marker_type(marker(COMMIT)) == COMMIT
    assert marker_type(b"") is None
    with pytest.raises(CorruptData):
        marker_type(build_batch([Record(offset=0, timestamp=0, key=None, value=b"x")])[HEADER_SIZE:])
