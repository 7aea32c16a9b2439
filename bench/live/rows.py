"""The rows with live input. A row's programs share one broker and stay up, but only one gets input at a time."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack

from bench import streams
from bench.figures import Figure
from bench.live.case import CAPTURE, COUNT, JOIN, KAFKA_STREAMS, PYTHON, SQL, VIEWS, Case
from bench.live.running import LiveRun, loaded_run, new_broker
from bench.peers.installation import PATHWAY_VERSION
from bench.rows import Measured, Row, Scale
from bench.sides import Side
from tests.support.brokers.moldau_broker import MoldauBroker

_UNITS = {"p50": "ms", "p99": "ms", "CPU": "cores"}


class LiveRow:
    """Compares each of Moldau's `cases` with the same run of the peer."""

    own_brokers = True

    def __init__(self, name: str, cases: Sequence[Case], against: str, peer: Case | None = None) -> None:
        self.name = name
        self._cases = {"moldau": cases, "peer": [peer or cases[0].peer()] * len(cases)}
        self.figures = tuple(
            Figure(f"{name}: {case.engine} {what}", unit, "synced", against=against)
            for case in cases
            for what, unit in _UNITS.items()
        )
        self._stack = ExitStack()
        self._broker: MoldauBroker | None = None
        self._runs: dict[Case, LiveRun] = {}

    def warm_up(self, side: Side, scale: Scale) -> None:
        if self._broker is None:
            self._broker = self._stack.enter_context(new_broker(side.broker.directory.with_name("both")))
        for case in dict.fromkeys(self._cases[side.name]):
            self._runs[case] = self._stack.enter_context(loaded_run(self._broker, case))
            self._runs[case].measure(scale.warm_up_seconds)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        cases = self._cases[side.name]
        samples = {case: self._runs[case].measure(scale.seconds) for case in dict.fromkeys(cases)}
        values: list[float] = []
        for case in cases:
            values += samples[case].p50_ms, samples[case].p99_ms, samples[case].usage.cores
        return Measured(dict(zip(self.figures, values, strict=True)), samples[cases[0]].usage)

    def jvm_pids(self, side: Side) -> list[int]:
        case = self._cases[side.name][0]
        return [self._runs[case].processes[0].pid] if case.engine == KAFKA_STREAMS else []

    def close(self) -> None:
        self._runs.clear()
        self._broker = None
        self._stack.close()


def live_rows() -> list[Row]:
    pathway = f"Pathway {PATHWAY_VERSION}, not exactly-once"
    return [
        *(
            LiveRow(f"live-pathway-{job}-{partitions}", _in_both_languages(job, partitions), pathway)
            for job in (COUNT, JOIN)
            for partitions in (1, 12, 48)
        ),
        LiveRow("live-kafka-streams", _in_both_languages(COUNT, 12), streams.PEER, Case(COUNT, KAFKA_STREAMS, 12)),
        LiveRow("live-two-processes", [Case(JOIN, SQL, 12, processes=2)], "one Moldau process"),
        LiveRow("live-capture", [Case(CAPTURE, SQL, 12)], "Moldau's capture alone"),
        LiveRow("live-100-views", [Case(VIEWS, SQL, 12)], "only the view that changes"),
    ]


def _in_both_languages(job: str, partitions: int) -> list[Case]:
    return [Case(job, SQL, partitions), Case(job, PYTHON, partitions)]
