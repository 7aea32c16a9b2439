"""Rows that produce to many topics. They follow the conventions of `rows.py`."""

from __future__ import annotations

import os
from dataclasses import dataclass, field

from bench.figures import Figure
from bench.rows import GB, WARM_UPS, Measured, Row, Scale, SmallProduce, of_volume, size_label
from bench.sides import Side, produce_bulk

TOPICS = 1000


@dataclass(slots=True)
class ManyTopics:
    """librdkafka with its default batching, acks=all; each record goes to another topic than the last."""

    size: int
    own_brokers: bool = False
    name: str = field(init=False)
    rate: Figure = field(init=False)
    cpu: Figure = field(init=False)

    def __post_init__(self) -> None:
        self.name = f"bulk-produce-{self.size}-page-cache-topics-{TOPICS}"
        what = f"bulk produce, {size_label(self.size)} records, {TOPICS:,} topics"
        self.rate, self.cpu = of_volume(what, "page-cache")

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        side.make_topics([f"{self.name}-{number}" for number in range(TOPICS)], "page-cache")
        for number in range(WARM_UPS):
            self.measure(side, scale, number - WARM_UPS)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        volume = scale.bulk_bytes // (4 if self.size < 1000 else 2)
        os.sync()
        with side.usage() as used:
            answer = produce_bulk(side, self.name, self.size, volume, partitions=1, topics=TOPICS)
        return Measured({self.rate: answer["mb_per_second"], self.cpu: used.cpu_seconds / answer["bytes"] * GB}, used)


def many_topics_rows() -> list[Row]:
    """In the order they run."""
    return [
        SmallProduce(50, "page-cache", topics=TOPICS),
        ManyTopics(100),
        ManyTopics(1024),
    ]
