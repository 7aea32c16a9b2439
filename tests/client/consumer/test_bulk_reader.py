"""Bulk reading from a broker in this process: positions, transactions, moved and vanished partitions."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader, OffsetOutOfRange
from moldau.client.errors import Unreachable
from moldau.client.model import EARLIEST, LATEST
from moldau.client.net.broker_connection import BrokerConnection
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.file_descriptors import raise_open_files_limit
from tests.support.brokers.in_process import InProcessBroker
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.wire.topic_admin import make_topic


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path) as running:
        yield running


def address(broker: InProcessBroker) -> str:
    return f"127.0.0.1:{broker.port}"


def connection(broker: InProcessBroker) -> Connection:
    return Connection.build(address(broker), "")


def write_values(broker: InProcessBroker, topic: str, values: list[str], partition: int = 0, **settings: str) -> None:
    records = [ProducerRecord(value, partition=partition) for value in values]
    produce(address(broker), topic, records, settings=settings)


def values(reader: BulkReader, count: int) -> list[tuple[int, str]]:
    """(partition, value) of the next `count` records."""
    found: list[tuple[int, str]] = []
    for _ in range(200):
        if len(found) >= count:
            break
        for part in reader.read(0.5):
            found += [(part.partition, (record.value or b"").decode()) for record in part.records()]
    return found


def test_every_record_of_every_partition_once_and_in_order(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 2)
    sent = {partition: [f"{partition}-{number}" for number in range(500)] for partition in (0, 1)}
    for partition, texts in sent.items():
        write_values(broker, "orders", texts, partition, **{"compression.type": "zstd"} if partition else {})
    with BulkReader(connection(broker), partition_max_bytes=2000) as reader:
        reader.seek({("orders", 0): 0, ("orders", 1): 0})
        got = values(reader, 1000)
        assert {partition: [text for at, text in got if at == partition] for partition in (0, 1)} == sent
        assert dict(reader.positions) == {("orders", 0): 500, ("orders", 1): 500}
        assert reader.drained() == {("orders", 0), ("orders", 1)}
        assert reader.read(0.0) == []


def test_fetched_records_are_returned_although_the_next_request_fails(
    broker: InProcessBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_topic(address(broker), "orders", 1)
    write_values(broker, "orders", ["a"])
    send = BrokerConnection.send

    def send_until_a_record_has_arrived(link: BrokerConnection, *request: Any) -> Any:
        if reader.positions["orders", 0]:
            raise Unreachable("the broker is down")
        return send(link, *request)

    monkeypatch.setattr(BrokerConnection, "send", send_until_a_record_has_arrived)
    with BulkReader(connection(broker)) as reader:
        reader.seek({("orders", 0): 0})
        assert [record.value for part in reader.read(10.0) for record in part.records()] == [b"a"]


@pytest.mark.slow
def test_partitions_with_much_to_read_do_not_keep_others_waiting(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 4)
    for partition in range(4):
        for number in range(12):  # each a batch of its own
            write_values(broker, "orders", [f"{number:0500}"], partition)
    with BulkReader(connection(broker), max_bytes=600, partition_max_bytes=600) as reader:
        reader.seek({("orders", partition): 0 for partition in range(4)})
        assert {partition for partition, _ in values(reader, 12)} == {0, 1, 2, 3}


def test_a_process_with_thousands_of_open_files_reads_too(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 1)
    write_values(broker, "orders", ["a"])
    raise_open_files_limit()
    with ExitStack() as files:
        for _ in range(1100):
            files.enter_context(open(os.devnull))
        reader = files.enter_context(BulkReader(connection(broker)))
        reader.seek({("orders", 0): 0})
        assert values(reader, 1) == [(0, "a")]


def test_only_an_empty_fetch_at_the_high_watermark_counts_as_empty(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 2)
    quiet = ("orders", 0)
    blocked = ("orders", 1)
    producer = Producer({"bootstrap.servers": address(broker), "transactional.id": "open"})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce("orders", "not committed", partition=1)
    assert producer.flush(30) == 0
    with BulkReader(connection(broker)) as reader:

        def read_until_empty() -> None:
            for _ in range(200):
                if quiet in reader.empty_at_ms:
                    return
                reader.read(0.5)

        began_ms = time.time_ns() // 1_000_000
        reader.seek({quiet: 0, blocked: 0})
        read_until_empty()
        assert set(reader.empty_at_ms) == {quiet}  # an open transaction is data that is still to come
        assert began_ms <= reader.empty_at_ms[quiet] <= time.time_ns() // 1_000_000
        write_values(broker, "orders", ["a"])
        assert values(reader, 1) == [(0, "a")]
        assert reader.empty_at_ms == {}
        for change in (lambda: reader.seek({quiet: 0}), lambda: reader.forget([quiet])):
            read_until_empty()
            assert quiet in reader.empty_at_ms
            change()
            assert reader.empty_at_ms == {}
    producer.abort_transaction(30)


def test_catching_up_needs_a_recent_fetch_and_no_open_transaction(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 2)
    finished = ("orders", 0)
    blocked = ("orders", 1)
    write_values(broker, "orders", ["a"])
    producer = Producer({"bootstrap.servers": address(broker), "transactional.id": "open"})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce("orders", "not committed", partition=1)
    assert producer.flush(30) == 0
    with BulkReader(connection(broker)) as reader:
        reader.seek({finished: 0, blocked: 0})
        assert not reader.has_caught_up(finished, 0)
        assert values(reader, 1) == [(0, "a")]
        assert reader.drained() == {finished, blocked}
        _, sent_ms = reader.timed_ends[finished]
        assert reader.has_caught_up(finished, sent_ms)
        assert not reader.has_caught_up(finished, sent_ms + 1)
        assert not reader.has_caught_up(blocked, sent_ms)
    producer.abort_transaction(30)


def test_reading_can_start_in_the_middle_of_a_batch(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 1)
    write_values(broker, "orders", ["a", "b", "c", "d"], **{"linger.ms": "100"})
    with BulkReader(connection(broker)) as reader:
        reader.seek({("orders", 0): 2})
        assert reader.drained() == set()  # nobody knows yet
        assert [text for _, text in values(reader, 2)] == ["c", "d"]


def test_a_seek_discards_the_response_in_flight(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 1)
    write_values(broker, "orders", ["a", "b"])
    with BulkReader(connection(broker)) as reader:
        reader.seek({("orders", 0): 0})
        assert [text for _, text in values(reader, 2)] == ["a", "b"]  # and the next request is sent
        write_values(broker, "orders", ["c"])
        reader.seek({("orders", 0): 1})
        assert [text for _, text in values(reader, 2)] == ["b", "c"]
        reader.forget([("orders", 0)])
        assert reader.read(0.0) == []


def test_aborted_records_are_skipped_only_with_read_committed(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 1)
    producer = Producer({"bootstrap.servers": address(broker), "transactional.id": "t"})
    producer.init_transactions()
    for number, keep in enumerate((True, False, True)):
        producer.begin_transaction()
        producer.produce("orders", str(number))
        producer.flush()
        (producer.commit_transaction if keep else producer.abort_transaction)()
    with BulkReader(connection(broker)) as reader, BulkReader(connection(broker), read_committed=False) as all_of_it:
        for each in (reader, all_of_it):
            each.seek({("orders", 0): 0})
        assert [text for _, text in values(reader, 2)] == ["0", "2"]
        assert [text for _, text in values(all_of_it, 3)] == ["0", "1", "2"]


def test_the_end_offset_stops_at_an_open_transaction_unless_asked(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 1)
    producer = Producer({"bootstrap.servers": address(broker), "transactional.id": "t"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("orders", "a")
    producer.flush()
    with BulkReader(connection(broker)) as reader:
        assert reader.offsets([("orders", 0)], LATEST) == {("orders", 0): 0}
        assert reader.offsets([("orders", 0)], LATEST, with_open=True) == {("orders", 0): 1}
    producer.abort_transaction()


def test_offsets_are_looked_up_by_time_and_at_both_ends(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 2)
    write_values(broker, "orders", ["a", "b"], partition=1)
    keys = [("orders", 0), ("orders", 1)]
    with BulkReader(connection(broker)) as reader:
        assert reader.partitions("orders") == 2
        assert reader.offsets(keys, EARLIEST) == {("orders", 0): 0, ("orders", 1): 0}
        assert reader.offsets(keys, LATEST) == {("orders", 0): 0, ("orders", 1): 2}
        assert reader.offsets(keys, 1 << 50) == {("orders", 0): -1, ("orders", 1): -1}
        reader.seek({("orders", 1): 0})
        assert len(values(reader, 2)) == 2
        assert reader.offsets(keys[1:], LATEST) == {("orders", 1): 2}


def test_partitions_are_forgotten_when_they_reach_their_end(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 3)
    for partition, count in ((0, 1), (1, 40)):
        write_values(broker, "orders", ["x" * 100] * count, partition)
    with BulkReader(connection(broker), partition_max_bytes=1000) as reader:
        keys = [("orders", partition) for partition in range(3)]
        ends = reader.offsets(keys, LATEST)
        reader.seek(dict.fromkeys(keys, 0))
        found = 0
        while reader.forget_finished(ends):
            found += sum(len(list(part.records())) for part in reader.read(0.5))
        assert found == 41
        assert dict(reader.positions) == {}


def test_an_offset_out_of_range_is_reported_and_can_be_replaced(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 2)
    write_values(broker, "orders", ["a"], partition=1)
    with BulkReader(connection(broker)) as reader:
        reader.seek({("orders", 0): 5, ("orders", 1): 0})
        assert [text for _, text in values(reader, 1)] == ["a"]  # what came with the failure is not lost
        with pytest.raises(OffsetOutOfRange) as refused:
            values(reader, 1)
        assert (refused.value.key, refused.value.offset) == (("orders", 0), 5)
        reader.seek({("orders", 0): 0})
        write_values(broker, "orders", ["b"])
        assert values(reader, 1) == [(0, "b")]


def test_a_topic_that_was_made_again_is_another_one(broker: InProcessBroker) -> None:
    make_topic(address(broker), "orders", 1)
    write_values(broker, "orders", ["a"])
    with BulkReader(connection(broker), max_wait_ms=50) as reader:
        reader.seek({("orders", 0): 0})
        assert len(values(reader, 1)) == 1
        admin = AdminClient({"bootstrap.servers": address(broker)})
        admin.delete_topics(["orders"])["orders"].result(30)
        make_topic(address(broker), "orders", 1)
        with pytest.raises(KafkaError) as refused:
            values(reader, 1)
        assert refused.value.code is ErrorCode.UNKNOWN_TOPIC_ID


def test_a_broker_that_is_away_is_waited_for(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        make_topic(address(broker), "orders", 1)
        write_values(broker, "orders", ["a"])
        reader = BulkReader(connection(broker), max_wait_ms=50)
        reader.seek({("orders", 0): 0})
        assert len(values(reader, 1)) == 1
        port = broker.port
    assert reader.read(0.3) == []
    assert str(port) in reader.problem or "connection" in reader.problem
    with InProcessBroker(tmp_path, {"listeners": f"PLAINTEXT://127.0.0.1:{port}"}) as broker:
        write_values(broker, "orders", ["b"])
        assert values(reader, 1) == [(0, "b")]
        assert reader.problem == ""
        reader.close()
