"""The row of stream programs: a windowed count with exactly once, beside Kafka Streams on the same Moldau broker.

Both read the same partition from its beginning, and are measured by the positions that they commit, from the first
fifth on: by then the JVM has compiled what matters.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

import confluent_kafka
from confluent_kafka import TopicPartition

from bench.applications import PATIENCE_S, ROOT, running, steady
from bench.figures import Better, Figure
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side
from tests.support import foreign
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.wire.topic_admin import make_topic

PEER = "Kafka Streams 4.3.1"
RECORD_BYTES = 100
KEYS = 1_000
PER_SECOND = 10_000  # records per second of event time
BEGIN_MS = 1_700_000_000_000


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
            with running(command, broker.directory / f"{application}.log", place) as process:
                consumer = confluent_kafka.Consumer({"bootstrap.servers": broker.bootstrap, "group.id": application})
                try:
                    records, used = steady(process, lambda: _committed(consumer), _records(scale))
                finally:
                    consumer.close()
        return Measured(
            {self.rate: records / used.seconds, self.cpu: used.cpu_seconds / records * 1e6},
            used,
        )


def streams_rows() -> list[Row]:
    return [StreamsCount()]


def _records(scale: Scale) -> int:
    return scale.bulk_bytes // (2 * RECORD_BYTES)


def _broker(side: Side) -> MoldauBroker:
    """The broker that both sides use."""
    return MoldauBroker(side.broker.directory.parent / "both")


def _produce(bootstrap: str, records: int) -> None:
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": bootstrap, "linger.ms": 50, "compression.type": "lz4", "enable.idempotence": True}
    )
    for number in range(records):
        user, at = f"user-{number * 7919 % KEYS:04}", BEGIN_MS + number * 1000 // PER_SECOND
        value = f'{{"user":"{user}","page":"/products/{number % 9973}","at":{at},"agent":"'
        value += "x" * (RECORD_BYTES - 2 - len(value)) + '"}'
        while True:
            try:
                producer.produce("views", value, user, timestamp=at)
                break
            except BufferError:
                producer.poll(0.1)
    if producer.flush(PATIENCE_S):
        raise ClientFailed("the records of the stream programs were not taken")


def _committed(consumer: confluent_kafka.Consumer) -> int:
    (found,) = consumer.committed([TopicPartition("views", 0)], 30)
    return found.offset
