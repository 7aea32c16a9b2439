"""Real consumers with fetch sessions over many partitions of which few have news: nothing is missed, nothing twice."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import confluent_kafka
import kafka
import pytest

from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.libraries import Java
from tests.support.waiting import wait_until

PARTITIONS = 40
PATIENCE_S = 30.0


def producer_of(bootstrap: str) -> confluent_kafka.Producer:
    return confluent_kafka.Producer({"bootstrap.servers": bootstrap, "linger.ms": 0})


class Readers:
    """A kafka-python consumer of every partition, and what it got of each."""

    def __init__(self, bootstrap: str, topic: str) -> None:
        self.consumer: Any = kafka.KafkaConsumer(bootstrap_servers=bootstrap, auto_offset_reset="earliest")
        self.places = [kafka.TopicPartition(topic, index) for index in range(PARTITIONS)]
        self.consumer.assign(self.places)
        self.got: dict[int, list[bytes]] = {index: [] for index in range(PARTITIONS)}

    def read(self, count: int) -> None:
        """Until `count` more records are there."""

        def has_read_all() -> bool:
            nonlocal count
            while count > 0 and (batches := self.consumer.poll(timeout_ms=200)):
                for place, records in batches.items():
                    self.got[place.partition] += [record.value for record in records]
                    count -= len(records)
            return count <= 0

        wait_until(has_read_all)
        assert count == 0, f"{-count} records too many"


def write(producer: confluent_kafka.Producer, topic: str, sent: dict[int, list[bytes]], index: int) -> None:
    value = b"%d of %d" % (len(sent[index]), index)
    producer.produce(topic, value, partition=index)
    assert producer.flush(PATIENCE_S) == 0
    sent[index].append(value)


def follow(bootstrap: str, topic: str) -> Readers:
    """One partition after the other gets a record; some are paused for a while, one is read again."""
    producer = producer_of(bootstrap)
    readers = Readers(bootstrap, topic)
    choice = random.Random(5)
    sent: dict[int, list[bytes]] = {index: [] for index in range(PARTITIONS)}
    for _ in range(60):
        write(producer, topic, sent, choice.randrange(PARTITIONS))
        readers.read(1)
    assert readers.got == sent
    paused = readers.places[:10]
    readers.consumer.pause(*paused)
    for index in (3, 20, 9, 21, 3):
        write(producer, topic, sent, index)
    readers.read(2)
    readers.consumer.resume(*paused)
    readers.read(3)
    assert readers.got == sent
    again = max(range(PARTITIONS), key=lambda index: len(sent[index]))
    readers.consumer.seek(readers.places[again], 0)
    readers.read(len(sent[again]))
    assert readers.got[again] == sent[again] * 2
    return readers


@pytest.mark.external
def test_java_reads_many_partitions(broker: BrokerProcess, new_topic: Any) -> None:
    Java.need()
    topic = new_topic(PARTITIONS)
    producer = producer_of(broker.bootstrap)
    values = [b"%d" % number for number in range(2000)]
    for number, value in enumerate(values):
        producer.produce(topic, value, partition=number % (PARTITIONS - 5))
    assert producer.flush(PATIENCE_S) == 0
    assert sorted(Java(broker.bootstrap).consume(topic, len(values))) == sorted(values)


def test_a_real_client_uses_one_fetch_session(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as ours:
        bootstrap = f"{ours.host}:{ours.port}"
        admin: Any = kafka.KafkaAdminClient(bootstrap_servers=bootstrap)
        admin.create_topics({"followed": {"num_partitions": PARTITIONS, "replication_factor": 1}})
        readers = follow(bootstrap, "followed")
        sessions = ours.broker.handling.services.fetch_sessions  # type: ignore[union-attr]
        assert (len(sessions), sessions.partitions) == (1, PARTITIONS)
        readers.consumer.close()
        admin.close()
        assert ours.errors == []
