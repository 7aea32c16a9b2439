"""The time from an input record to the committed count that includes it, beside Kafka Streams.

Both sides commit every 100 ms, their default with exactly once. This process writes the input at a steady rate and
reads the counts. A record's time begins when it is due, so a stall of the writer counts too.
"""

from __future__ import annotations

import json
import time
from contextlib import closing
from statistics import quantiles

from confluent_kafka import Consumer, Producer, TopicPartition

from bench.applications import PATIENCE_S
from bench.figures import Figure
from bench.rows import Measured, Scale
from bench.sides import ClientFailed, Side
from bench.streams import KEYS, PEER, PER_SECOND, ViewCountRow, views

_TICK_S = 0.002


class StreamsLatency(ViewCountRow):
    """A count by key without a window."""

    name = "streams-latency"
    arguments = ("--totals",)

    def __init__(self) -> None:
        super().__init__()
        what = f"input to committed count at {PER_SECOND:,} records/s"
        self.p50 = Figure(f"{what}: p50", "ms", "synced", against=PEER)
        self.p99 = Figure(f"{what}: p99", "ms", "synced", against=PEER)
        self.cpu = Figure(f"{what}: application CPU", "cores", "synced", against=PEER)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.p50, self.p99, self.cpu)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        program = self.programs[side.name]
        numbers = program.next_records(int(3 * scale.seconds) * PER_SECOND or PER_SECOND)
        with program.usage() as used:
            # The first tenth wakes up a program that has been idle.
            delays = _delays_s(program.bootstrap, numbers)[len(numbers) // 10 :]
        percentiles = quantiles(delays, n=100)
        return Measured(
            {self.p50: percentiles[49] * 1000, self.p99: percentiles[98] * 1000, self.cpu: used.cores}, used
        )


def _delays_s(bootstrap: str, numbers: range) -> list[float]:
    """Write these records, and return each one's delay. The keys take turns, so a count identifies its records."""
    records = views(numbers).select("key", "value").to_dicts()
    uncounted = {record["key"].encode(): at for at, record in enumerate(records[:KEYS])}
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    producer.list_topics("views", PATIENCE_S)
    delays: dict[int, float] = {}
    with closing(Consumer({"bootstrap.servers": bootstrap, "group.id": "-", "enable.auto.commit": False})) as consumer:
        end = consumer.get_watermark_offsets(TopicPartition("counts", 0), PATIENCE_S)[1]
        consumer.assign([TopicPartition("counts", 0, end)])
        sent, begun = 0, time.monotonic()
        while len(delays) < len(records):
            messages = consumer.consume(KEYS, _TICK_S)
            if (elapsed := time.monotonic() - begun) > PATIENCE_S:
                raise ClientFailed(f"only {len(delays)} of {len(records)} records were counted")
            if due := records[sent : int(elapsed * PER_SECOND)]:
                sent += producer.produce_batch("views", due)
                producer.poll(0)
            for message in messages:
                key, count = message.key(), json.loads(message.value())["n"]
                for at in range(uncounted[key], count * KEYS - numbers.start, KEYS):
                    if at >= sent:
                        raise ClientFailed(f"the count of {key!r} is too high: {count}")
                    delays[at], uncounted[key] = elapsed - at / PER_SECOND, at + KEYS
    producer.flush(PATIENCE_S)
    return [delays[at] for at in range(len(records))]
