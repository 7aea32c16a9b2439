"""A log directory goes back and forth between Apache Kafka and us, with a kill on its way."""

from __future__ import annotations

from pathlib import Path

import confluent_kafka
import pytest

from moldau.core.base.clock import SystemClock
from moldau.core.base.executors import InlineExecutor
from moldau.core.base.files import OsFiles
from moldau.core.log.config import DirectoryConfig
from moldau.core.log.log_dirs.log_directory import DirectoryExecutors, LogDirectory
from tests.support import requirements
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.peer import ApacheKafka
from tests.support.wire.topic_admin import make_topic

# `make test-all` has the same with whole brokers: tests/interop/storage/test_kafka_directory.py.
pytestmark = [pytest.mark.external, pytest.mark.prove]


def write_numbered_records(bootstrap: str, count: int) -> None:
    records = (ProducerRecord(b"%d " % n + b"x" * 200, partition=n % 2) for n in range(count))
    produce(bootstrap, "shared", records, settings={"enable.idempotence": True, "batch.num.messages": 50})


def transactions(bootstrap: str) -> confluent_kafka.Producer:
    """Three records that are committed, two that are aborted, and one whose transaction stays open."""
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": bootstrap, "transactional.id": "t", "transaction.timeout.ms": 900_000, "log_level": 0}
    )
    producer.init_transactions(60)
    for end, count in ((producer.commit_transaction, 3), (producer.abort_transaction, 2), (None, 1)):
        producer.begin_transaction()
        for n in range(count):
            producer.produce("exactly-once", b"%d" % n)
        assert producer.flush(30) == 0
        if end is not None:
            end()
    return producer


def committed(bootstrap: str) -> list[int]:
    """The offsets that a reader of committed records gets."""
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": bootstrap, "group.id": "g", "enable.partition.eof": True, "log_level": 0}
    )
    consumer.assign([confluent_kafka.TopicPartition("exactly-once", 0, 0)])
    offsets: list[int] = []
    while (message := consumer.poll(60)) is not None and message.error() is None:
        offsets.append(message.offset())
    consumer.close()
    return offsets


def opened(path: Path) -> LogDirectory:
    worker = InlineExecutor()
    workers = DirectoryExecutors(worker, worker, worker, worker)
    directory = LogDirectory(
        str(path), OsFiles(), SystemClock(), DirectoryConfig(), workers=workers, call_soon=lambda call: call()
    )
    directory.open()
    return directory


def test_a_directory_of_kafkas_is_recovered_and_given_back(tmp_path: Path) -> None:
    requirements.need_peer()
    kafka = ApacheKafka(tmp_path, {"transaction.state.log.num.partitions": "1", "offsets.topic.num.partitions": "1"})
    try:
        kafka.start()
        make_topic(kafka.bootstrap, "shared", 2, {"segment.bytes": "1048576"})
        write_numbered_records(kafka.bootstrap, 15_000)
        make_topic(kafka.bootstrap, "exactly-once")
        hanging = transactions(kafka.bootstrap)
        kafka.kill()
        directory = opened(kafka.data_dir)
        assert not directory.clean
        assert directory.recovered.truncated == 0
        for partition in (0, 1):
            log = directory.logs["shared", partition]
            assert (log.start_offset, log.end_offset, len(log.segments)) == (0, 7_500, 2)
            assert log.leader_epochs.entries == [(0, 0)]
            assert len(log.producers) == 1
        (open_one,) = directory.logs["exactly-once", 0].producers.transactions.values()
        assert open_one.first_offset == 7  # two markers stand before it
        assert directory.shut_down().value is True
        directory.close()

        kafka.start()
        assert committed(kafka.bootstrap) == [0, 1, 2]
        del hanging
        write_numbered_records(kafka.bootstrap, 1_000)
        kafka.stop()
        directory = opened(kafka.data_dir)
        assert directory.clean
        log = directory.logs["shared", 0]
        assert sum(1 for _ in log.batches(0, log.end_offset)) >= 160
        assert log.end_offset == 8_000
        assert len(log.producers) == 2
        directory.close()
    finally:
        kafka.stop()
