"""Drains a backlog of JSON records, and changes one property of the input at a time. Every result is checked."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import cycle
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

import msgspec
from confluent_kafka import Consumer, TopicPartition

from bench.applications import running
from bench.figures import Better, Figure
from bench.live.running import new_broker
from bench.rows import Measured, Scale
from bench.sides import Side, Usage
from bench.views.events import BEGIN_MS
from bench.views.running import Result, RunningView
from bench.views.workload import Phase
from moldau.core.protocol.batch import Record, build_batch
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Place, Topic, new_topic, produce, produce_request

_BLOCK_RECORDS = 30_000  # The input repeats a block of this many records.
_REGIONS = 50
_PRODUCE_VERSION = 9
_PENDING_BYTES = 1 << 18


class Shape(NamedTuple):
    value: str = "struct"
    partitions: int = 1
    batch_records: int = 5_000
    is_traced: bool = False


SHAPES = {
    "24 partitions": Shape(partitions=24),
    "batches of three": Shape(batch_records=3),
    "traceparent": Shape(is_traced=True),
    "Decimal and datetime": Shape("exact"),
    "dataclass": Shape("dataclass"),
    "no class": Shape("dict"),
}


class InputShapes:
    """Measures the records per CPU second for each shape. The peer is the same job on the plain shape."""

    name = "streams-shapes"
    own_brokers = True

    def __init__(self) -> None:
        self.figures = tuple(
            Figure(f"{self.name}: {name}", "records/CPU s", "synced", Better.HIGHER, "the plain job") for name in SHAPES
        )

    def warm_up(self, side: Side, scale: Scale) -> None:
        side.broker.directory.mkdir(parents=True, exist_ok=True)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        blocks = scale.bulk_bytes // 300 // _BLOCK_RECORDS
        shapes = list(SHAPES.values()) if side.name == "moldau" else [Shape()] * len(SHAPES)
        used = {shape: drain(shape, blocks, side.broker.directory) for shape in dict.fromkeys(shapes)}
        rates = (blocks * _BLOCK_RECORDS / used[shape].cpu_seconds for shape in shapes)
        return Measured(dict(zip(self.figures, rates, strict=True)), used[shapes[0]])


class _SpreadInput(RunningView):
    """Sends the batches to the partitions in turn, without a round trip for each small batch."""

    partitions: Iterator[int]

    def _send(self, phase: Phase) -> None:
        pending_bytes = 0
        for number, (topic, batch) in enumerate(phase.batches, 1):
            place = Place(Topic(topic), next(self.partitions))
            pending_bytes += len(batch)
            if pending_bytes < _PENDING_BYTES and number < len(phase.batches):
                self.wire.send(produce_request(place, batch, acks=0), _PRODUCE_VERSION)
            else:
                produce(self.wire, place, batch)
                pending_bytes = 0


def drain(shape: Shape, blocks: int, parent: Path) -> Usage:
    """Warm up a new program with one block, and return what it uses for a backlog of `blocks` more."""
    batches, counts, totals = _block(shape)

    def phase(sent: int, in_all: int) -> Phase:
        rows = [{"region": name, "n": n * in_all, "total": float(totals[name] * in_all)} for name, n in counts.items()]
        return Phase(sent * _BLOCK_RECORDS, [("payments", batch) for batch in batches] * sent, rows)

    with _started(shape, parent) as view:
        view.catch_up(phase(1, 1))
        return view.catch_up(phase(blocks, blocks + 1))


def _block(shape: Shape) -> tuple[list[bytes], Counter[str], Counter[str]]:
    """Return the batches of one block, and the count and the sum of each region's paid amounts."""
    chance = Random(0)
    counts: Counter[str] = Counter()
    totals: Counter[str] = Counter()
    records = []
    for number in range(_BLOCK_RECORDS):
        region = f"region-{chance.randrange(_REGIONS)}"
        status = "paid" if chance.random() < 0.8 else "open"
        cents = chance.randrange(10_000)
        counts[region] += status == "paid"
        totals[region] += cents * (status == "paid")
        row = {"id": number, "region": region, "status": status, "cents": cents}
        row |= {"price": f"{cents}.00", "paid": f"2026-01-01T10:00:{number % 60:02}Z"}
        trace = b"00-%032x-%016x-01" % (chance.getrandbits(128), chance.getrandbits(64))
        headers = [("traceparent", trace)] if shape.is_traced else []
        records.append(Record(number % shape.batch_records, BEGIN_MS, None, msgspec.json.encode(row), headers))
    starts = range(0, len(records), shape.batch_records)
    return [build_batch(records[start : start + shape.batch_records]) for start in starts], counts, totals


@contextmanager
def _started(shape: Shape, parent: Path) -> Iterator[RunningView]:
    """Start a new broker and the program in a temporary folder of `parent`."""
    with (
        TemporaryDirectory(dir=parent) as directory,
        new_broker(Path(directory)) as broker,
        Wire(broker.host, broker.port) as wire,
    ):
        new_topic(wire, shape.partitions, name="payments", retention_ms="-1", moldau_durability="page-cache")
        new_topic(wire, name="result", cleanup_policy="compact")
        log = broker.directory / "program.log"
        command = [sys.executable, "-m", "bench.shapes.program", broker.bootstrap, shape.value]
        settings = {"bootstrap.servers": broker.bootstrap, "group.id": "-", "enable.auto.commit": False}
        with running(command, log) as process, closing(Consumer(settings)) as consumer:
            consumer.assign([TopicPartition("result", 0, 0)])
            view = _SpreadInput(process, log, wire, consumer, Result())
            view.partitions = cycle(range(shape.partitions))
            yield view
