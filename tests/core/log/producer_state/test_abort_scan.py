"""A transaction index that lacks an abort is noticed before its records are served, and can be rebuilt."""

from __future__ import annotations

from pathlib import Path

import pytest
from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.core.base.errors import CorruptData
from moldau.core.base.files import OsFiles
from moldau.core.log.producer_state.transaction_index import TransactionIndex
from moldau.core.log.segments.indexes import OffsetIndex
from moldau.core.log.segments.segment_verification import SegmentVerification, UnverifiedRange
from moldau.core.offline.verify_repair import repair_partition, verify_partition
from tests.support.brokers.in_process import InProcessBroker


def verify_for_serving(segment: Path) -> None:
    files, size = OsFiles(), segment.stat().st_size
    index = TransactionIndex(files, OffsetIndex(files, str(segment.with_suffix(".index")), 0))
    index.load()
    handle = files.open_read(str(segment))
    try:
        UnverifiedRange(SegmentVerification(size), str(segment), 0, size, 0, 100, index, 0).check(files, handle)
    finally:
        files.close(handle)


def test_a_damaged_transaction_index_is_noticed_and_rebuilt(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path, {"transaction.state.log.num.partitions": "1"}) as broker:
        producer: Producer = Connection.build(f"127.0.0.1:{broker.port}", "").producer({"transactional.id": "writer"})
        producer.init_transactions(60)
        for is_aborted in (False, True, True, False):
            producer.begin_transaction()
            producer.produce("orders", b"value", partition=0)
            producer.flush(60)
            (producer.abort_transaction if is_aborted else producer.commit_transaction)(60)
        del producer
    files, segment = OsFiles(), tmp_path / "orders-0" / f"{0:020}.log"
    index = segment.with_suffix(".txnindex")
    intact = index.read_bytes()
    verify_for_serving(segment)
    assert not verify_partition(str(segment.parent), files).problems
    other_producer, later_start = (intact[:at] + bytes([intact[at] ^ 4]) + intact[at + 1 :] for at in (9, 17))
    for damaged in (b"", intact[: len(intact) // 2], other_producer, later_start):
        index.write_bytes(damaged)
        with pytest.raises(CorruptData, match="the transaction index lacks the abort"):
            verify_for_serving(segment)
        repair_partition(verify_partition(str(segment.parent), files), files)
        assert index.read_bytes() == intact
