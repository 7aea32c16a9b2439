"""Drains a backlog, and changes one property of the input at a time. Every result is checked."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory

from confluent_kafka import Consumer, TopicPartition

from bench.applications import running
from bench.figures import Better, Figure
from bench.live.running import new_broker
from bench.rows import Measured, Scale
from bench.shapes.inputs import (
    OTHER_SHAPES,
    PLAIN,
    SHAPES,
    Block,
    Shape,
    WrittenPayment,
    as_json,
    block_of,
)
from bench.sides import Side, Usage
from bench.views.running import Result, RunningView
from bench.views.workload import Phase
from moldau.serialization.schema_cache import SchemaCache
from moldau.serialization.settings import SerializerSettings
from moldau.serialization.structs.registry import StructRegistry
from moldau.streams.dsl.topology import REGISTRY_FORMATS
from tests.support.registry.registry_process import RegistryProcess
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Place, Topic, new_topic, produce, produce_request

_WORST = "worst shape against its target"
_PRODUCE_VERSION = 9
_PENDING_BYTES = 1 << 18
_BATCHES_MAX = 100_000  # Each batch is a request, so more would take too long to write.


def shape_rows() -> list[InputShapes]:
    return [InputShapes("streams-shapes", SHAPES), InputShapes("streams-other-shapes", OTHER_SHAPES)]


class InputShapes:
    """Measures the records per CPU second for each shape. The peer is the same job on the plain shape.

    The figure of the worst shape is the lowest rate divided by its target. A ratio of 1 means that all targets are met.
    """

    own_brokers = True

    def __init__(self, name: str, shapes: Mapping[str, Shape]) -> None:
        self.name = name
        self._shapes = list(shapes.values())
        self._stack = ExitStack()
        self._jobs: dict[str, list[Job]] = {}  # by side
        labels = [*shapes, _WORST] if any(shape.target for shape in self._shapes) else shapes
        self.figures = tuple(
            Figure(f"{name}: {label}", "records/CPU s", "synced", Better.HIGHER, "the plain job") for label in labels
        )

    def warm_up(self, side: Side, scale: Scale) -> None:
        if not self._jobs:
            side.broker.directory.mkdir(parents=True, exist_ok=True)
            plain, *others = warm_jobs([PLAIN, *self._shapes], side.broker.directory, self._stack)
            self._jobs = {"moldau": others, "peer": [plain]}

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        drained = [job.drain(scale.bulk_bytes // 700) for job in self._jobs[side.name]]
        rates = [rate for rate, _ in drained]
        if side.name == "peer":
            rates *= len(self.figures)
        elif scaled := [rate / shape.target for rate, shape in zip(rates, self._shapes, strict=True) if shape.target]:
            rates.append(min(scaled))
        return Measured(dict(zip(self.figures, rates, strict=True)), drained[0][1])

    def close(self) -> None:
        self._jobs = {}
        self._stack.close()


@dataclass
class Job(RunningView):
    """The running program of one shape, with its input."""

    topic: str
    partitions: Iterator[int]
    block: Block
    sent_blocks: int = 0

    def drain(self, records: int) -> tuple[float, Usage]:
        """Give the program a backlog of the whole blocks that fit into `records`, but at least one.

        Return its records per CPU second, and its usage.
        """
        blocks = max(1, min(records // self.block.records, _BATCHES_MAX // len(self.block.batches)))
        self.sent_blocks += blocks
        batches = [(self.topic, batch) for batch in self.block.batches] * blocks
        phase = Phase(blocks * self.block.records, batches, self.block.result(self.sent_blocks))
        used = self.catch_up(phase)
        return phase.changes / used.cpu_seconds, used

    def _send(self, phase: Phase) -> None:
        """Send the batches to the partitions in turn, without a round trip for each small batch."""
        pending_bytes = 0
        for number, (topic, batch) in enumerate(phase.batches, 1):
            place = Place(Topic(topic), next(self.partitions))
            pending_bytes += len(batch)
            if pending_bytes < _PENDING_BYTES and number < len(phase.batches):
                self.wire.send(produce_request(place, batch, acks=0), _PRODUCE_VERSION)
            else:
                produce(self.wire, place, batch)
                pending_bytes = 0


def warm_jobs(shapes: list[Shape], parent: Path, stack: ExitStack) -> list[Job]:
    """Start a broker, a registry and a program for each shape, and warm the programs up. `stack` stops them all."""
    directory = Path(stack.enter_context(TemporaryDirectory(dir=parent)))
    broker = stack.enter_context(new_broker(directory))
    registry = stack.enter_context(RegistryProcess(directory / "registry", broker.bootstrap))
    wire = stack.enter_context(Wire(broker.host, broker.port))
    settings = {"bootstrap.servers": broker.bootstrap, "group.id": "-", "enable.auto.commit": False}
    jobs = []
    for number, shape in enumerate(shapes):
        topic = f"payments{number}"
        new_topic(wire, shape.partitions, name=topic, retention_ms="-1", moldau_durability="page-cache")
        new_topic(wire, name=f"{topic}_sums", cleanup_policy="compact")
        block = block_of(shape, _encoder(shape, topic, registry.url))
        log = directory / f"{topic}.log"
        arguments = [broker.bootstrap, registry.url, topic, shape.value, shape.form]
        process = stack.enter_context(running([sys.executable, "-m", "bench.shapes.program", *arguments], log))
        consumer = stack.enter_context(closing(Consumer(settings)))
        consumer.assign([TopicPartition(f"{topic}_sums", 0, 0)])
        jobs.append(Job(process, log, wire, consumer, Result(), topic, cycle(range(shape.partitions)), block))
    for job in jobs:
        job.drain(1)
    return jobs


def _encoder(shape: Shape, topic: str, registry_url: str) -> Callable[[WrittenPayment], bytes]:
    if shape.form not in REGISTRY_FORMATS:
        return partial(as_json, shape)
    with SchemaCache(SerializerSettings((registry_url,))) as cache:
        return StructRegistry(cache).writer(topic, REGISTRY_FORMATS[shape.form], WrittenPayment)
