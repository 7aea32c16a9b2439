"""`moldau log verify` finds a transaction index that contradicts the markers, and `moldau log repair` rebuilds it."""

from __future__ import annotations

from pathlib import Path

from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.core.base.files import OsFiles
from moldau.core.offline.verify_repair import repair_partition, verify_partition
from tests.support.brokers.in_process import InProcessBroker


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
    files = OsFiles()
    segment = tmp_path / "orders-0" / f"{0:020}.log"
    index = segment.with_suffix(".txnindex")
    intact = index.read_bytes()
    assert not verify_partition(str(segment.parent), files).problems
    other_producer, later_start = (intact[:at] + bytes([intact[at] ^ 4]) + intact[at + 1 :] for at in (9, 17))
    hides_a_commit = intact[:17] + bytes(1) + intact[18:]
    for damaged in (b"", intact[: len(intact) // 2], other_producer, later_start, hides_a_commit):
        index.write_bytes(damaged)
        repair_partition(verify_partition(str(segment.parent), files), files)
        assert index.read_bytes() == intact
