"""The rows of stream programs: a windowed count with exactly once, beside Kafka Streams, and over Avro beside JSON.

Both sides read one partition of a Moldau broker, and are measured by the positions that they commit, from the first
fifth of a backlog on. Kafka Streams and the program beside it stay up for all rounds.
"""

from __future__ import annotations

import io
import json
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import confluent_kafka
import fastavro
import polars as pl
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


@dataclass(slots=True)
class CountProgram:
    """A running program that counts the topic `views` of its own broker."""

    bootstrap: str
    process: subprocess.Popen[bytes]
    records: int = 0

    def next_records(self, count: int) -> range:
        """The numbers of the records to write next."""
        self.records += count
        return range(self.records - count, self.records)


class StreamsCount:
    """A windowed count with exactly-once semantics, in Moldau or in Kafka Streams."""

    name = "streams-count"
    own_brokers = True

    def __init__(self) -> None:
        self._stack = ExitStack()
        self.programs: dict[str, CountProgram] = {}
        what = "10 s windows counted over JSON, exactly once"
        self.rate = Figure(f"{what}: rate", "records/s", "synced", Better.HIGHER, PEER)
        self.cpu = Figure(f"{what}: application CPU per million", "s", "synced", against=PEER)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        broker = self._stack.enter_context(MoldauBroker(side.broker.directory.with_name(f"for-{side.name}")))
        for topic in ("views", "counts"):
            make_topic(broker.bootstrap, topic, 1, {"retention.ms": "-1"})
        if side.name == "peer":
            state = str(broker.directory / "state")
            command, place = foreign.command("java-exactly-once/view-counts", broker.bootstrap, side.name, state)
        else:
            command = [sys.executable, "-m", "bench.view_counts", broker.bootstrap, side.name]
            place = ROOT
        program = running(command, broker.directory / "program.log", place)
        self.programs[side.name] = CountProgram(broker.bootstrap, self._stack.enter_context(program))
        self.measure(side, scale, -1)

    def jvm_pids(self, side: Side) -> list[int]:
        return [self.programs[side.name].process.pid] if side.name == "peer" else []

    def close(self) -> None:
        self._stack.close()

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        program = self.programs[side.name]
        backlog = _records(scale) // (3 if side.name == "peer" else 1)  # the peer needs longer for each record
        with closing(_group(program.bootstrap, side.name)) as consumer:
            first = consumer.get_watermark_offsets(TopicPartition("views", 0), PATIENCE_S)[1]
            _produce(program.bootstrap, program.next_records(backlog))
            records, used = steady(program.process, lambda: _committed(consumer, "views") - first, backlog)
        return Measured({self.rate: records / used.seconds, self.cpu: used.cpu_seconds / records * 1e6}, used)


class AvroCount:
    """The same count in Moldau with Avro input and output, or with JSON."""

    name = "streams-avro"
    own_brokers = True

    def __init__(self) -> None:
        what = "10 s windows counted over Avro, exactly once"
        peer = "the same Moldau program over JSON"
        self.rate = Figure(f"{what}: rate", "records/s", "synced", Better.HIGHER, peer)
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

            _produce(broker.bootstrap, range(_records(scale)))
            _produce(broker.bootstrap, range(_records(scale)), "views-avro", as_avro)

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
    log = broker.directory / f"{application}.log"
    with running(command, log, place) as process, closing(_group(broker.bootstrap, application)) as consumer:
        return steady(process, lambda: _committed(consumer, topic), _records(scale))


def _group(bootstrap: str, application: str) -> confluent_kafka.Consumer:
    """For reading committed offsets. With read_committed, it would back off whenever a transaction is ending."""
    settings = {"bootstrap.servers": bootstrap, "group.id": application, "isolation.level": "read_uncommitted"}
    return confluent_kafka.Consumer(settings)


def _registry(broker: MoldauBroker, name: str) -> RegistryProcess:
    return RegistryProcess(broker.directory / f"registry-{name}", broker.bootstrap)


def _records(scale: Scale) -> int:
    return scale.bulk_bytes * 3 // (10 * RECORD_BYTES)


def _broker(side: Side) -> MoldauBroker:
    """The broker that both sides use."""
    return MoldauBroker(side.broker.directory.parent / "both")


def views(numbers: range) -> pl.DataFrame:
    """The key, JSON value and time of these page views. Each key returns after KEYS records."""
    number = pl.int_range(numbers.start, numbers.stop)
    user = "user-" + (number * 7919 % KEYS).cast(pl.String).str.zfill(4)
    at = BEGIN_MS + number * 1000 // PER_SECOND
    start = "{" + pl.format('"user":"{}","page":"/products/{}","at":{},"agent":"', user, number % 9973, at)
    return pl.select(key=user, value=start.str.pad_end(RECORD_BYTES - 2, "x") + '"}', at=at)


def _produce(bootstrap: str, numbers: range, topic: str = "views", encode: Callable[[str], bytes] = str.encode) -> None:
    """In one transaction, so that a running program gets them all at once, as a backlog."""
    transactional = {"transactional.id": "views", "transaction.timeout.ms": int(PATIENCE_S * 1000)}
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": bootstrap, "linger.ms": 50, "compression.type": "lz4", **transactional}
    )
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    for part in views(numbers).iter_slices(50_000):
        for user, value, at in part.iter_rows():
            producer.produce(topic, encode(value), user, 0, None, None, at)
        if producer.flush(PATIENCE_S):
            raise ClientFailed("the records of the stream programs were not taken")
    producer.commit_transaction(PATIENCE_S)


def _committed(consumer: confluent_kafka.Consumer, topic: str) -> int:
    (found,) = consumer.committed([TopicPartition(topic, 0)], 30)
    return found.offset
