"""Measures how fast a mirror and MirrorMaker 2 copy the same backlog from one Apache Kafka broker.

MirrorMaker's source connector runs in a standalone Connect worker, and writes to a second Apache Kafka broker. All JVMs
stay up between the rounds. Moldau starts a new broker for each copy, so that its peak memory belongs to that copy.
Rates count the bytes of the records' values before compression.
"""

from __future__ import annotations

import json
import random
import shutil
import string
import time
import zlib
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

from bench.applications import running
from bench.capture import Worker
from bench.figures import Better, Figure
from bench.peers import installation
from bench.rows import GB, Measured, Scale
from bench.sides import PARTITIONS, ClientFailed, Side, Usage
from bench.stream_peers import warm_up
from moldau.client.config import Connection
from moldau.client.mirrors.mirror_admin import create_mirror
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.options import MIB
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from tests.support import peer
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import cpu_seconds_of

PEER = f"MirrorMaker 2 of Kafka {peer.VERSION}"
RECORD_BYTES = 1024
COMPRESSION = {"uncompressed": "none", "lz4": "lz4"}  # by the name of the source's topic
TIMEOUT_S = 120.0
WARM_UP_S = 180.0
_LATEST = -1
# The parallel collector has a higher throughput than G1, which Kafka's start script selects.
_JVM = ("-Xms2G", "-Xmx2G", "-XX:+UseParallelGC", "-XX:+AlwaysPreTouch")
_WORKER_SETTINGS = {
    "key.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    "value.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    "plugin.discovery": "service_load",
    "producer.batch.size": 500_000,
    "producer.linger.ms": 20,
    "producer.buffer.memory": 64 * MIB,
    "producer.max.request.size": 4 * MIB,
    "producer.send.buffer.bytes": -1,  # the kernel sizes the buffer
}
_CONNECTOR_SETTINGS = {
    "connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector",
    "tasks.max": 2,
    "target.cluster.alias": "target",
    "replication.factor": 1,
    "emit.offset-syncs.enabled": "false",
    "sync.topic.acls.enabled": "false",
    "sync.topic.configs.enabled": "false",
    "consumer.max.poll.records": 2000,
    "consumer.receive.buffer.bytes": -1,
}
_SOCKET_BUFFERS = {"socket.send.buffer.bytes": "-1", "socket.receive.buffer.bytes": "-1"}


class MirrorCatchUp:
    """Copies an uncompressed and a compressed topic in each round. The first round also compares all records.

    `mode` is the durability of the copies on both sides.
    """

    own_brokers = True

    def __init__(self, name: str, mode: str) -> None:
        self.name = name
        self._mode = mode
        self.rates: dict[str, Figure] = {}
        self.cpu: dict[str, Figure] = {}
        for topic in COMPRESSION:
            self.rates[topic] = Figure(f"mirror: rate, {topic}", "MB/s", mode, Better.HIGHER, PEER)
            self.cpu[topic] = Figure(f"mirror: target's CPU per GB, {topic}", "s", mode, against=PEER)
        self.memory = Figure("mirror: peak memory above idle", "MB", mode)
        self._stack = ExitStack()
        self._checksums: dict[str, list[int]] = {}  # of the source's partitions, by topic
        self._connectors = 0
        self._is_rising = False

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (*self.rates.values(), *self.cpu.values(), self.memory)

    def warm_up(self, side: Side, scale: Scale) -> None:
        directory = side.broker.directory.parent
        if not self._checksums:
            self._records = max(scale.bulk_bytes * 2 // 5, 100_000_000) // RECORD_BYTES
            self._source = Side("peer", directory / "source")
            self._start_kafka(self._source)
            for topic in COMPRESSION:
                self._source.make_topic(topic, PARTITIONS, "page-cache")
                produce_backlog(self._source.broker.bootstrap, topic, self._records)
                self._checksums[topic] = checksums(self._source.broker.bootstrap, topic, self._records)
        if side.name == "peer":
            self._start_kafka(side)
            self._start_worker(side.broker.bootstrap, directory)

            def cpu_per_gb(topic: str) -> float:
                return self._copy_with_mirror_maker(side, topic, -1).cpu_seconds

            self._is_rising = bool(warm_up(COMPRESSION, cpu_per_gb, WARM_UP_S if scale.warm_jvm else 0.0))

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        values: dict[Figure, float] = {}
        for topic in COMPRESSION:
            if side.name == "peer":
                usage = self._copy_with_mirror_maker(side, topic, round_number)
            else:
                usage, memory_bytes = self._copy_with_moldau(side, topic, round_number)
                values[self.memory] = max(values.get(self.memory, 0), memory_bytes / 1e6)
            values[self.rates[topic]] = 1000 / usage.seconds
            values[self.cpu[topic]] = usage.cpu_seconds
        return Measured(values, usage, self._is_rising)

    def jvm_pids(self, side: Side) -> list[int]:
        """Return no JVMs, because `warm_up` has warmed them. Their compilers stay busy while new connectors start."""
        return []

    def close(self) -> None:
        self._stack.close()

    def _start_kafka(self, side: Side) -> None:
        side.broker.configs |= _SOCKET_BUFFERS
        self._stack.callback(side.broker.kill)
        side.broker.start()

    def _start_worker(self, bootstrap: str, directory: Path) -> None:
        """Start the Connect worker in which MirrorMaker runs, and wait until it responds."""
        url = f"http://127.0.0.1:{free_port()}"
        settings = {
            **_WORKER_SETTINGS,
            "bootstrap.servers": bootstrap,
            "listeners": url,
            "offset.storage.file.filename": directory / "worker.offsets",
        }
        path = directory / "worker.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        classes = installation.mirror_maker_class_path()
        command = ["java", *_JVM, "-cp", classes, "org.apache.kafka.connect.cli.ConnectStandalone", str(path)]
        self._worker = Worker(self._stack.enter_context(running(command, path.with_suffix(".log"))), url)
        self._worker.wait_ready()

    def _copy_with_mirror_maker(self, side: Side, topic: str, round_number: int) -> Usage:
        """Copy a topic with a new connector. Return what the worker and the target broker used per GB."""
        self._connectors += 1
        name = f"run{self._connectors}"
        target = side.broker.bootstrap
        copy = f"{name}.{topic}"
        side.make_topic(copy, PARTITIONS, self._mode)
        settings = {
            **_CONNECTOR_SETTINGS,
            "topics": topic,
            "source.cluster.alias": name,
            "source.cluster.bootstrap.servers": self._source.broker.bootstrap,
            "target.cluster.bootstrap.servers": target,
            "producer.override.compression.type": COMPRESSION[topic],
        }
        with closing(BrokerPool(Connection(target, {}))) as brokers:
            self._worker.request("POST", "/connectors", {"name": name, "config": settings})
            usage = usage_per_gb(brokers, copy, self._records, [self._worker.process.pid, side.broker.pid])
        self._worker.request("DELETE", f"/connectors/{name}")
        if round_number == 0:
            self._verify(target, copy, topic)
        side.delete_topic(copy)
        return usage

    def _copy_with_moldau(self, side: Side, topic: str, round_number: int) -> tuple[Usage, int]:
        """Copy a topic to a new broker. Return what the broker used per GB, and its peak memory above idle."""
        broker = MoldauBroker(side.broker.directory, {"moldau.durability": self._mode})
        with broker, closing(BrokerPool(Connection(broker.bootstrap, {}))) as brokers:
            idle_bytes = broker.rss_bytes()
            create_mirror(brokers, "source", {"bootstrap.servers": self._source.broker.bootstrap, "topics": topic})
            usage = usage_per_gb(brokers, topic, self._records, [broker.pid])
            memory_bytes = broker.peak_rss_bytes() - idle_bytes
            if round_number == 0:
                self._verify(broker.bootstrap, topic, topic)
            broker.kill()  # a clean shutdown would first sync the copy
        shutil.rmtree(broker.directory)
        return usage, memory_bytes

    def _verify(self, bootstrap: str, copy: str, topic: str) -> None:
        if checksums(bootstrap, copy, self._records) != self._checksums[topic]:
            raise ClientFailed(f"the records of {copy} at {bootstrap} differ from the source's records")


def usage_per_gb(brokers: BrokerPool, topic: str, records: int, pids: Sequence[int]) -> Usage:
    """Wait until a copy is complete. Return the time and the processes' CPU time per GB, without the first fifth."""

    def wait_for(count: int) -> tuple[int, float, float]:
        begun_s = time.monotonic()
        while (copied := record_count(brokers, topic)) < count and (waited_s := time.monotonic() - begun_s) < TIMEOUT_S:
            time.sleep(0.005 + waited_s / 50)  # growing pauses keep a slow copy from paying for many more requests
        if not count <= copied <= records:
            raise ClientFailed(f"{topic} has {copied} records, but the source has {records}")
        return copied, time.monotonic(), sum(map(cpu_seconds_of, pids))

    skipped, start_s, start_cpu_s = wait_for(records // 5)
    if skipped == records:
        raise ClientFailed(f"{topic} was copied too fast to measure: use a larger backlog")
    _, end_s, end_cpu_s = wait_for(records)
    gigabytes = (records - skipped) * RECORD_BYTES / GB
    return Usage((end_s - start_s) / gigabytes, (end_cpu_s - start_cpu_s) / gigabytes)


def record_count(brokers: BrokerPool, topic: str) -> int:
    """Return the number of committed records in a topic, or 0 if the topic does not exist yet."""
    partitions = [ListOffsetsPartition(index, -1, _LATEST) for index in range(PARTITIONS)]
    response = brokers.any.ask(
        ListOffsetsRequest(-1, topics=[ListOffsetsTopic(topic, partitions)]), ListOffsetsResponse
    )
    return sum(partition.offset for partition in response.topics[0].partitions if not partition.error_code)


def produce_backlog(bootstrap: str, topic: str, records: int) -> None:
    """Write JSON records with unique keys, in librdkafka's default batches."""
    generator = random.Random(0)
    words = ["".join(generator.choices(string.ascii_lowercase, k=generator.randint(4, 12))) for _ in range(500)]
    # A value repeats only after several batches, so that the repetition does not help the compression.
    values = [
        json.dumps({"text": " ".join(generator.choices(words, k=250))[: RECORD_BYTES - len('{"text": ""}')]}).encode()
        for _ in range(5001)
    ]
    settings = {"bootstrap.servers": bootstrap, "compression.type": COMPRESSION[topic], "enable.idempotence": "true"}
    producer = Producer({**settings, "log_level": "3"})
    for number in range(1, records + 1):
        producer.produce(topic, values[number % len(values)], b"%d" % number, partition=number % PARTITIONS)
        if (number % 50_000 == 0 or number == records) and producer.flush(TIMEOUT_S):
            raise ClientFailed(f"the source did not accept the records of {topic}")


def checksums(bootstrap: str, topic: str, records: int) -> list[int]:
    """Read a topic, and return one checksum per partition of its timestamps, keys and values."""
    sums = [0] * PARTITIONS
    settings = {"bootstrap.servers": bootstrap, "group.id": "checksums", "enable.auto.commit": "false"}
    with closing(Consumer({**settings, "fetch.queue.backoff.ms": "10", "fetch.wait.max.ms": "10"})) as consumer:
        consumer.assign([TopicPartition(topic, index, 0) for index in range(PARTITIONS)])
        while records:
            messages = consumer.consume(min(records, 1000), TIMEOUT_S)
            if not messages or any(message.error() for message in messages):
                raise ClientFailed(f"the last {records} records of {topic} cannot be read")
            for message in messages:
                index = message.partition() or 0
                content = b"%d %b %b" % (message.timestamp()[1], message.key() or b"", message.value() or b"")
                sums[index] = zlib.crc32(content, sums[index])
            records -= len(messages)
    return sums
