"""The row that compares readers on 12 partitions with the same readers on one."""

from __future__ import annotations

from contextlib import ExitStack

from bench.figures import Figure
from bench.live.running import new_broker
from bench.readers.program import PROJECTION, SINK, SUBSCRIPTION
from bench.readers.running import DATABASE_SETTINGS, ReaderRun, started_reader
from bench.rows import Measured, Scale
from bench.sides import Side
from tests.support.apps.postgresql import PostgreSQL

_KINDS = (SINK, SUBSCRIPTION, PROJECTION)
_PARTITIONS = {"moldau": 12, "peer": 1}
_UNITS = {"p50": "ms", "CPU": "cores"}


class PartitionedReaders:
    """Measures the delay and the CPU use of each reader. All stay up, but only one gets input at a time."""

    name = "readers-12-partitions"
    own_brokers = True

    def __init__(self) -> None:
        self.figures = tuple(
            Figure(f"{kind} on 12 partitions: {what}", unit, "synced", against="the same on one partition")
            for kind in _KINDS
            for what, unit in _UNITS.items()
        )
        self._stack = ExitStack()
        self._runs: dict[tuple[str, str], ReaderRun] = {}

    def warm_up(self, side: Side, scale: Scale) -> None:
        if not self._runs:
            self._broker = self._stack.enter_context(new_broker(side.broker.directory.with_name("both")))
            self._server = PostgreSQL(settings=DATABASE_SETTINGS)
            self._stack.callback(self._server.stop)
        for kind in _KINDS:
            reader = started_reader(self._broker, self._server.address, kind, _PARTITIONS[side.name])
            run = self._runs[side.name, kind] = self._stack.enter_context(reader)
            run.measure(scale.warm_up_seconds / len(_KINDS))

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        samples = [self._runs[side.name, kind].measure(scale.seconds) for kind in _KINDS]
        values = [value for sample in samples for value in (sample.p50_ms, sample.usage.cores)]
        return Measured(dict(zip(self.figures, values, strict=True)), samples[0].usage)

    def close(self) -> None:
        self._runs.clear()
        self._stack.close()
