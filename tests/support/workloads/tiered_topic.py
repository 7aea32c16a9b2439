"""A tiered topic with tiny segments, its writer and its reader."""

import os
import time
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from moldau.client.admin.metadata import cluster_state
from moldau.client.admin.offsets import partition_offsets
from moldau.client.config import Connection
from moldau.client.diagnostics.remote_health import remote_problems
from moldau.client.net.broker_pool import BrokerPool
from tests.support.waiting import wait_until

PATIENCE_S = 60
EARLIEST = -2
MAX_TIMESTAMP = -3
EARLIEST_LOCAL = -4
LATEST_TIERED = -5
FIRST_MS = int(time.time()) * 1000 - 1_000_000
TIERED = {"remote.storage.enable": "true", "local.retention.bytes": "0", "internal.segment.bytes": "8192"}
QUICK_STAMPS = {"moldau.remote.storage.claim.interval.ms": "300"}  # after a restart, deletions wait for four stamps


def tiered_settings(folder):
    """For brokers."""
    return {
        "remote.log.storage.system.enable": "true",
        "moldau.remote.storage.url": f"file://{folder}",
        "remote.log.manager.task.interval.ms": "100",
        "moldau.remote.storage.chunk.bytes": "2048",
        "moldau.remote.storage.purge.ms": "0",
        "log.segment.delete.delay.ms": "0",
    }


def value_of(number):
    return b"%06d" % number * 20


def objects(folder, pattern="*"):
    """The files of all topics. `Path.rglob` would fail if a broker deleted a folder meanwhile."""
    paths = (Path(parent, name) for parent, _, names in os.walk(folder / "topics") for name in names)
    return [path for path in paths if path.match(pattern)]


def accept_loss(moldau, bootstrap, topic="logs"):
    """Follow the advice for a partition that has lost its local records. Returns the advice."""
    advice = wait_for_problem(bootstrap, f"{topic}-0 has lost its local records").reason
    moldau(advice.partition("`moldau ")[2].partition("`")[0])
    return advice


def wait_for_problem(bootstrap, text):
    """Returns the problem of `cluster health` whose reason has the text."""
    found = []

    def look():
        found.extend(each for each in remote_problems(Connection.build(bootstrap, "")) if text in each.reason)
        return found

    wait_until(look, f"a problem says {text}")
    return found[0]


class TieredTopic:
    """Partition 0 of a topic. Record N has the timestamp FIRST_MS + N."""

    def __init__(self, bootstrap, name="logs"):
        self.bootstrap = bootstrap
        self.name = name

    def producer(self, **settings):
        producer = Producer({"bootstrap.servers": self.bootstrap, "batch.num.messages": 4, "log_level": 0, **settings})
        producer.list_topics(timeout=PATIENCE_S)  # without a connection, it asks for its id only after 500 ms
        return producer

    def write(self, numbers, producer=None):
        if producer is None:
            producer = self.producer(**{"enable.idempotence": True})
        failures = []
        for number in numbers:
            record = {"partition": 0, "timestamp": FIRST_MS + number}
            producer.produce(self.name, value_of(number), on_delivery=lambda error, _: failures.append(error), **record)
        assert (producer.flush(PATIENCE_S), set(failures)) == (0, {None})

    def offset(self, timestamp):
        """None if the partition has no leader, or responds with an error."""
        with BrokerPool(Connection.build(self.bootstrap, "")) as brokers:
            key = (self.name, 0)
            return partition_offsets(brokers, cluster_state(brokers).leaders, [key], timestamp).get(key)

    def wait_remote(self, offset):
        wait_until(lambda: (self.offset(EARLIEST_LOCAL) or 0) >= offset, f"all below {offset} is only remote")

    def read(self, offset=EARLIEST, **settings):
        """The numbers of the committed records. Raises KafkaException."""
        common = {"group.id": "unused", "enable.partition.eof": True, "enable.auto.commit": False, "log_level": 0}
        common["fetch.wait.max.ms"] = 50  # only an empty response shows the end of the partition
        consumer = Consumer({"bootstrap.servers": self.bootstrap, "auto.offset.reset": "error", **common, **settings})
        consumer.assign([TopicPartition(self.name, 0, offset)])
        numbers = []
        try:
            while (record := consumer.poll(PATIENCE_S)).error() is None:
                numbers.append(int(record.value()[:6]))
                assert record.value() == value_of(numbers[-1])
        finally:
            consumer.close()
        if record.error().code() != KafkaError._PARTITION_EOF:
            raise KafkaException(record.error())
        return numbers
