"""The row `bulk-consume-python`: a confluent-kafka consumer with default settings and the usual `poll` loop."""

from __future__ import annotations

import time
import uuid
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from multiprocessing import get_context

from confluent_kafka import Consumer

from bench.figures import Figure
from bench.rows import GB, Measured, Scale, of_volume
from bench.sides import PARTITIONS, ClientFailed, Side, produce_bulk

RECORD_BYTES = 1024
SILENCE_MAX_S = 60.0


@dataclass(slots=True)
class PythonConsume:
    """A new group reads one topic of 1 KB records from its start, all of it in the page cache.

    `backoff_ms` replaces the default of `fetch.queue.backoff.ms`: librdkafka stops fetching for that long, by default
    for a second, whenever the broker has delivered 64 MB more than the application has taken.
    """

    backoff_ms: int | None = None
    own_brokers: bool = False
    name: str = field(init=False)
    rate: Figure = field(init=False)
    cpu: Figure = field(init=False)

    def __post_init__(self) -> None:
        what = "bulk consume in Python"
        self.name = "bulk-consume-python"
        if self.backoff_ms is not None:
            what += f", back-off of {self.backoff_ms} ms"
            self.name += f"-backoff-{self.backoff_ms}"
        self.rate, self.cpu = of_volume(what, "page-cache")

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        side.make_topic(self.name, PARTITIONS, "page-cache")
        produce_bulk(side, self.name, RECORD_BYTES, scale.bulk_bytes)
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        settings = {"bootstrap.servers": side.broker.bootstrap}
        if self.backoff_ms is not None:
            settings["fetch.queue.backoff.ms"] = str(self.backoff_ms)
        # A new process: the allocator's state after other rows would change the consumer's speed.
        with side.usage() as used, ProcessPoolExecutor(1, get_context("spawn")) as process:
            size, seconds = process.submit(consume, settings, self.name, scale.bulk_bytes // RECORD_BYTES).result()
        return Measured({self.rate: size / seconds / 1e6, self.cpu: used.cpu_seconds / size * GB}, used)


def consume(settings: dict[str, str], topic: str, records: int) -> tuple[int, float]:
    """Read that many records. Returns their bytes, and the seconds since the first one. Raises ClientFailed."""
    consumer = Consumer({**settings, "group.id": uuid.uuid4().hex, "auto.offset.reset": "earliest"})
    try:
        consumer.subscribe([topic])
        size = 0
        began = 0.0
        for _ in range(records):
            message = consumer.poll(SILENCE_MAX_S)
            if message is None or message.error():
                raise ClientFailed(f"{topic}: {'no more records' if message is None else message.error()}")
            began = began or time.monotonic()
            size += len(message.value() or b"")
        return size, time.monotonic() - began
    finally:
        consumer.close()
