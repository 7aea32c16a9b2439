"""The rows of stream programs: a windowed count with exactly once, beside Kafka Streams, and over Avro beside JSON.

Both sides read one partition of a Moldau broker, and are measured by the positions that they commit, from the first
fifth on: by then the JVM has compiled what matters.
"""

from __future__ import annotations

import io
import json
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import confluent_kafka
import fastavro
from confluent_kafka import TopicPartition

from bench.applications import PATIENCE_S, ROOT, running, steady
from bench.figures import Better, Figure
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage
from moldau.serialization.registry_client import RegistryClient
from tests.support import foreign
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.registry.registry_process import RegistryProcess
from tests.support.wire.topic_admin import make_topic

PEER = "Kafka Streams 4.3.1"
RECORD_BYTES = 100
KEYS = 1_000
PER_SECOND = 10_000  # records per second of event time
BEGIN_MS = 1_700_000_000_000
VIEW = {
    "type": "record",
    "name": "View",
    "fields": [
        {"name": "user", "type": "string"},
        {"name": "page", "type": "string"},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "agent", "type": "string"},
    ],
}


class StreamsCount:
    """A windowed count with exactly-once semantics, in Moldau or in Kafka Streams."""

    name = "streams-count"
    own_brokers = True

    def __init__(self) -> None:
        what = "10 s windows counted over JSON, exactly once"
        self.rate = Figure(f"{what}: rate", "records/s", "synced", Better.HIGHER, 2.5, PEER)
        self.cpu = Figure(f"{what}: application CPU per million", "s", "synced", target=0.35, against=PEER)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Write what both sides read. Each round's first fifth warms up its own process."""
        broker = _broker(side)
        if broker.data_dir.exists():
            return
        with broker:
            for topic in ("views", "counts"):
                make_topic(broker.bootstrap, topic, 1, {"retention.ms": "-1"})
            _produce(broker.bootstrap, _records(scale))

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        application = f"{side.name}-{round_number}"
        with _broker(side) as broker:
            command: Sequence[str]
            if side.name == "peer":
                state = str(broker.directory / "state")
                command, place = foreign.command("java-exactly-once/view-counts", broker.bootstrap, application, state)
            else:
                command, place = [sys.executable, "-m", "bench.view_counts", broker.bootstrap, application], ROOT
            records, used = _run(broker, command, place, application, "views", scale)
        return Measured({self.rate: records / used.seconds, self.cpu: used.cpu_seconds / records * 1e6}, used)


class AvroCount:
    """The same count in Moldau with Avro input and output, or with JSON."""

    name = "streams-avro"
    own_brokers = True

    def __init__(self) -> None:
        what, peer = "10 s windows counted over Avro, exactly once", "the same Moldau program over JSON"
        self.rate = Figure(f"{what}: rate", "records/s", "synced", Better.HIGHER, 0.5, peer)
        self.cpu = Figure(f"{what}: application CPU per million", "s", "synced", against=peer)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Write the same records in both formats."""
        broker = _broker(side)
        if broker.data_dir.exists():
            return
        with broker, _registry(broker, "warm-up") as registry, RegistryClient(registry.url) as client:
            for topic in ("views", "counts", "views-avro", "counts-avro"):
                make_topic(broker.bootstrap, topic, 1, {"retention.ms": "-1"})
            header = b"\0" + client.register("views-avro-value", json.dumps(VIEW)).to_bytes(4)
            schema = fastavro.parse_schema(VIEW)

            def as_avro(value: str) -> bytes:
                out = io.BytesIO()
                fastavro.schemaless_writer(out, schema, json.loads(value))
                return header + out.getvalue()

            _produce(broker.bootstrap, _records(scale))
            _produce(broker.bootstrap, _records(scale), "views-avro", as_avro)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        application = f"{side.name}-{round_number}"
        with _broker(side) as broker, _registry(broker, application) as registry:
            command = [sys.executable, "-m", "bench.view_counts", broker.bootstrap, application]
            topic, more = ("views-avro", [registry.url]) if side.name == "moldau" else ("views", [])
            records, used = _run(broker, [*command, *more], ROOT, application, topic, scale)
        return Measured({self.rate: records / used.seconds, self.cpu: used.cpu_seconds / records * 1e6}, used)


def streams_rows() -> list[Row]:
    return [StreamsCount(), AvroCount()]


def _run(
    broker: MoldauBroker, command: Sequence[str], place: Path, application: str, topic: str, scale: Scale
) -> tuple[int, Usage]:
    with running(command, broker.directory / f"{application}.log", place) as process:
        consumer = confluent_kafka.Consumer({"bootstrap.servers": broker.bootstrap, "group.id": application})
        try:
            return steady(process, lambda: _committed(consumer, topic), _records(scale))
        finally:
            consumer.close()


def _registry(broker: MoldauBroker, name: str) -> RegistryProcess:
    return RegistryProcess(broker.directory / f"registry-{name}", broker.bootstrap)


def _records(scale: Scale) -> int:
    return scale.bulk_bytes // (2 * RECORD_BYTES)


def _broker(side: Side) -> MoldauBroker:
    """The broker that both sides use."""
    return MoldauBroker(side.broker.directory.parent / "both")


def _produce(bootstrap: str, records: int, topic: str = "views", encode: Callable[[str], bytes] = str.encode) -> None:
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": bootstrap, "linger.ms": 50, "compression.type": "lz4", "enable.idempotence": True}
    )
    for number in range(records):
        user, at = f"user-{number * 7919 % KEYS:04}", BEGIN_MS + number * 1000 // PER_SECOND
        value = f'{{"user":"{user}","page":"/products/{number % 9973}","at":{at},"agent":"'
        value += "x" * (RECORD_BYTES - 2 - len(value)) + '"}'
        data = encode(value)
        while True:
            try:
                producer.produce(topic, data, user, timestamp=at)
                break
            except BufferError:
                producer.poll(0.1)
    if producer.flush(PATIENCE_S):
        raise ClientFailed("the records of the stream programs were not taken")


def _committed(consumer: confluent_kafka.Consumer, topic: str) -> int:
    (found,) = consumer.committed([TopicPartition(topic, 0)], 30)
    return found.offset
