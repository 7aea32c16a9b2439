"""What readers see of transactions, compared with what was committed."""

from __future__ import annotations

import struct

from moldau.client.consumer.read_committed import committed_batches
from moldau.core.protocol.batch import ProducerSequence, Record, RecordBatch, build_batch
from moldau.core.protocol.messages.fetch import AbortedTransaction

ABORT = 0
COMMIT = 1


def data(offset: int, producer: int = -1, count: int = 1) -> RecordBatch:
    records = [Record(offset + i, 0, None, b"x") for i in range(count)]
    producing = ProducerSequence(producer, 0, 0)
    return RecordBatch(build_batch(records, base_offset=offset, producer=producing, transactional=producer >= 0))


def marker(offset: int, producer: int, kind: int) -> RecordBatch:
    record = Record(offset, 0, struct.pack(">hh", 0, kind), struct.pack(">hi", 0, 0))
    producing = ProducerSequence(producer, 0, -1)
    return RecordBatch(build_batch([record], base_offset=offset, producer=producing, transactional=True, control=True))


def test_aborted_transactions_and_markers_are_left_out() -> None:
    batches = [
        data(0),
        data(1, producer=7, count=2),  # aborted
        data(3, producer=8),  # committed, between them
        marker(4, 7, ABORT),
        data(5, producer=7),  # the same producer's next one, committed
        marker(6, 8, COMMIT),
        marker(7, 7, COMMIT),
    ]
    seen = [batch.base_offset for batch in committed_batches(batches, [AbortedTransaction(7, 1)])]
    assert seen == [0, 3, 5]


def test_a_transaction_that_began_in_an_earlier_response_is_skipped_if_aborted() -> None:
    batches = [data(10, producer=7), marker(11, 7, ABORT), data(12, producer=7)]
    assert [batch.base_offset for batch in committed_batches(batches, [AbortedTransaction(7, 2)])] == [12]


def test_without_aborted_transactions_only_markers_go() -> None:
    assert [batch.base_offset for batch in committed_batches([data(0, 7), marker(1, 7, COMMIT), data(2)], [])] == [0, 2]
