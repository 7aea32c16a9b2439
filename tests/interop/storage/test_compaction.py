"""Compacted topics on a live broker: a reader from the start ends with what was written last, under whatever load."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import confluent_kafka
import pytest

from tests.support.brokers.broker_under_test import chosen_on_thread
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.libraries import CODECS
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.share_member import configure_group, progress
from tests.support.wire.topic_admin import end_offsets, make_topic

pytestmark = pytest.mark.slow

SETTINGS = {
    "log.cleaner.backoff.ms": "100",
    "offsets.topic.segment.bytes": "1048576",
    "offsets.topic.num.partitions": "1",
    "log.cleaner.min.cleanable.ratio": "0.01",
    "log.segment.delete.delay.ms": "1000",
}
COMPACTED = {
    "cleanup.policy": "compact",
    "segment.bytes": str(1 << 20),
    "min.cleanable.dirty.ratio": "0.01",
    "delete.retention.ms": "600000",  # a slow reader must not miss a tombstone of what it has seen
}

# Key to value; None for a key that was deleted last.
Model = dict[bytes, bytes | None]


@pytest.fixture(scope="module")
def compacting(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    with chosen_on_thread(tmp_path_factory.mktemp("compacting"), SETTINGS) as running:
        yield running


def write(bootstrap: str, topic: str, model: Model, seed: int, count: int) -> None:
    dice = random.Random(seed)
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": bootstrap, "compression.type": CODECS[seed % len(CODECS)], "linger.ms": 5}
    )
    for number in range(count):
        key = b"key-%d" % dice.randrange(300)
        value = None if dice.random() < 0.1 else b"%d-%d-" % (seed, number) + dice.randbytes(dice.randrange(400))
        model[key] = value
        producer.produce(topic, value, key=key)
        if number % 1000 == 0:
            producer.flush(60)
    assert producer.flush(60) == 0


def read(bootstrap: str, topic: str) -> list[confluent_kafka.Message]:
    """Everything, from the start to the end there is now."""
    end = end_offsets(bootstrap, topic, 1)[0]
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "reader",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
        }
    )
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    seen: list[confluent_kafka.Message] = []
    try:
        while True:
            message = consumer.poll(60)
            assert message is not None, "the end never came"
            if message.error() is not None:
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF
                return seen
            seen.append(message)
            if message.offset() >= end - 1:
                return seen
    finally:
        consumer.close()


def size(directory: Path) -> int:
    """Bytes in the segments. The cleaner may take one away meanwhile: then they are counted again."""
    while True:
        try:
            return sum(path.stat().st_size for path in directory.glob("*.log"))
        except FileNotFoundError:
            continue


def test_committed_offsets_survive_the_compaction_of_their_topic(compacting: BrokerProcess) -> None:
    make_topic(compacting.bootstrap, "read", 2)
    settings = {"bootstrap.servers": compacting.bootstrap, "group.id": "committer", "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer(settings)
    try:
        note = "n" * 4000  # so that the segments are full soon
        for number in range(700):
            places = [confluent_kafka.TopicPartition("read", index, number, note) for index in (0, 1)]
            consumer.commit(offsets=places, asynchronous=False)
        directory = compacting.data_dir / "__consumer_offsets-0"
        wait_until(lambda: size(directory) < 3 << 20, "the log is compacted")
    finally:
        consumer.close()
    compacting.stop()
    compacting.start()
    wait_until(lambda: committed(settings) == [(699, note), (699, note)], "the commits are gone")


def committed(settings: dict[str, object]) -> list[tuple[int, str]]:
    """What the group has committed; nothing while its coordinator is still coming up."""
    consumer = confluent_kafka.Consumer(settings)
    try:
        found = consumer.committed([confluent_kafka.TopicPartition("read", index) for index in (0, 1)], timeout=30)
        return [(each.offset, each.metadata) for each in found]
    except confluent_kafka.KafkaException:
        return []
    finally:
        consumer.close()


def test_an_open_share_group_skips_compacted_records(compacting: BrokerProcess) -> None:
    """Compaction removes records that the member holds, and records that the group has not reached yet."""
    bootstrap = compacting.bootstrap
    name = "compacted-queue"
    make_topic(bootstrap, name, 1, COMPACTED)
    model: Model = {}
    accepted: dict[int, confluent_kafka.Message] = {}
    settings = {"bootstrap.servers": bootstrap, "group.id": name, "share.acknowledgement.mode": "explicit"}
    with Wire(compacting.host, compacting.port) as wire, confluent_kafka.ShareConsumer(settings) as consumer:
        configure_group(wire, name, {"share.auto.offset.reset": "earliest"})
        write(bootstrap, name, model, seed=0, count=100)
        consumer.subscribe([name])
        held = consumer.poll(60)
        assert held
        write(bootstrap, name, model, seed=1, count=12_000)
        wait_until(lambda: read(bootstrap, name)[0].offset() > 1000, "the first segment is compacted")
        for message in held:
            consumer.acknowledge(message, confluent_kafka.AcknowledgeType.RELEASE)

        def has_no_lag() -> bool:
            for message in consumer.poll(0.1):
                accepted[message.offset()] = message
                consumer.acknowledge(message)
            consumer.commit_sync()
            return progress(wire, name)[name, 0][1] == 0

        wait_until(has_no_lag, "the group reaches the end")
    assert held[0].offset() not in accepted
    assert {message.key(): message.value() for _, message in sorted(accepted.items())} == model
