"""kill -9 in the middle of compactions: nothing that counts is lost, and no cleaning process is left behind."""

from __future__ import annotations

import random
import time
from pathlib import Path

import confluent_kafka
import pytest

from tests.conftest import Result
from tests.support import scale
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow

KILLS = scale.amount("compaction_kills", test=1, prove=40)
KEYS = 400
CONFIGS = {
    "cleanup.policy": "compact",
    "segment.bytes": str(1 << 20),
    "min.cleanable.dirty.ratio": "0.01",
    "file.delete.delay.ms": "100",
}

Model = dict[bytes, bytes]


def write(broker: MoldauBroker, model: Model, dice: random.Random) -> None:
    """Two segments or so; every record is acknowledged, so the model is what the log says."""
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 5, "log_level": 0})
    for number in range(2500):
        key = b"key-%d" % dice.randrange(KEYS)
        value = b"%d-" % number + dice.randbytes(900)
        model[key] = value
        producer.produce("killed", value, key=key)
        producer.poll(0)
    assert producer.flush(60) == 0


def read(broker: MoldauBroker) -> Model:
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": broker.bootstrap, "group.id": "g", "enable.partition.eof": True, "log_level": 0}
    )
    consumer.assign([confluent_kafka.TopicPartition("killed", 0, 0)])
    found: Model = {}
    offsets: list[int] = []
    try:
        while True:
            message = consumer.poll(60)
            assert message is not None, "the end never came"
            if message.error() is not None:
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
                assert offsets == sorted(set(offsets))
                return found
            found[message.key()] = message.value()
            offsets.append(message.offset())
    finally:
        consumer.close()


def children(pid: int) -> list[int]:
    return [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def ended(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except OSError:
        return True


def test_nothing_is_lost_by_kills_while_logs_are_compacted(tmp_path: Path, result: Result) -> None:
    dice = random.Random(8)
    model: Model = {}
    mid_round = 0
    # Slow enough that a kill finds a compaction under way.
    rate = 4 << 20 if scale.proving() else 512 << 10
    throttle = {"log.cleaner.backoff.ms": "50", "log.cleaner.io.max.bytes.per.second": str(rate)}
    broker = MoldauBroker(tmp_path, throttle)

    def is_compacting() -> bool:
        return any((broker.data_dir / "killed-0").glob("*.cleaned"))

    broker.start()
    try:
        make_topic(broker.bootstrap, "killed", 1, CONFIGS)
        for _ in range(KILLS):
            write(broker, model, dice)
            if scale.proving():
                time.sleep(dice.random() * 1.5)
            else:  # a single kill at a random moment would usually miss the compaction
                wait_until(is_compacting)
            mid_round += is_compacting()
            cleaners = children(broker.pid)
            broker.kill()
            wait_until(lambda cleaners=cleaners: all(map(ended, cleaners)), "the cleaners end with their broker")
            broker.start()
            assert read(broker) == model
    finally:
        broker.stop()
    assert not list((broker.data_dir / "killed-0").glob("*.swap"))
    result(kills=KILLS, in_the_middle_of_a_round=mid_round)
