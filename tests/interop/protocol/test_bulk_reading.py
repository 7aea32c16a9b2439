"""The bulk reader on whatever speaks the protocol: compressed batches, transactions, several partitions."""

from __future__ import annotations

import time

import pytest
from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.model import LATEST, PartitionKey
from tests.interop.conftest import NewTopic
from tests.support.brokers.process import BrokerProcess


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_committed_records_come_once_and_in_order(broker: BrokerProcess, new_topic: NewTopic, codec: str) -> None:
    topic = new_topic(partitions=2)
    settings = {"bootstrap.servers": broker.bootstrap, "transactional.id": topic, "compression.type": codec}
    producer = Producer(settings)
    producer.init_transactions()
    expected: dict[int, list[bytes]] = {0: [], 1: []}
    for transaction in range(6):
        producer.begin_transaction()
        for number in range(50):
            value = f"{transaction}-{number}".encode()
            producer.produce(topic, value, partition=number % 2)
            if transaction % 3:
                expected[number % 2].append(value)
        if transaction % 3:
            producer.commit_transaction()
        else:
            producer.flush()
            producer.abort_transaction()
    keys = [(topic, 0), (topic, 1)]
    with BulkReader(Connection.build(broker.bootstrap, "")) as reader:
        ends = reader.offsets(keys, LATEST)
        reader.seek(dict.fromkeys(keys, 0))
        found: dict[int, list[bytes]] = {0: [], 1: []}
        while dict(reader.positions) != ends:
            for part in reader.read(5.0):
                found[part.partition] += [record.value or b"" for record in part.records()]
    assert found == expected


@pytest.mark.external
def test_current_reads_follow_a_transaction_beside_a_quiet_partition(
    broker: BrokerProcess, new_topic: NewTopic
) -> None:
    topic = new_topic(partitions=2)
    busy = (topic, 0)
    quiet = (topic, 1)
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": topic})
    producer.list_topics(topic)
    producer.init_transactions()
    found: list[bytes | None] = []
    with BulkReader(Connection.build(broker.bootstrap, "")) as reader:

        def read_until_empty(key: PartitionKey) -> None:
            since_ms = time.time_ns() // 1_000_000
            while reader.empty_at_ms.get(key, 0) <= since_ms:
                found.extend(record.value for part in reader.read_current(0.01) for record in part.records())

        reader.seek({busy: 0, quiet: 0})
        read_until_empty(busy)
        producer.begin_transaction()
        producer.produce(topic, b"a", partition=0)
        producer.flush()
        read_until_empty(quiet)
        assert (found, set(reader.empty_at_ms), reader.drained()) == ([], {quiet}, {busy, quiet})
        producer.commit_transaction()
        read_until_empty(busy)
        reader.forget([quiet])
        reader.seek({busy: 0})
        read_until_empty(busy)
    assert found == [b"a", b"a"]
