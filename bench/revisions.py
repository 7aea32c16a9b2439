"""Measures what it costs that results stay open to revision: backlogs under the defaults of 0.7, beside those of 0.6.

Each job has a process of its own on each side, which runs it again in every round. All results are checked.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import ExitStack, closing
from itertools import count
from typing import NamedTuple

import polars as pl

from bench.figures import Better, Figure
from bench.nexmark.events import generate
from bench.peers.expected import EXPECTED, Topics, difference
from bench.peers.job_process import JobProcess
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage
from bench.stream_peers import INPUTS, UNIT, committed_results, produce_events, with_closing_event
from bench.streams import views
from moldau.core.base.defaults import VARIABLE
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.wire.topic_admin import make_topic

_INPUTS = {**INPUTS, "count": ("views",), "late-count": ("late-views",)}
_HOUR_MS = 3_600_000
_WINDOW_MS = 10_000
_LATE_EVERY = 19  # About 5 % of the records are late. The number shares no factor with that of the keys.


class Run(NamedTuple):
    job: str
    defaults: str


class RevisionRow:
    """Compares the rate and the peak memory of some runs with those of other runs. `pairs` has both by their label."""

    own_brokers = True

    def __init__(self, name: str, pairs: Mapping[str, tuple[Run, Run]], against: str) -> None:
        self.name = name
        self._pairs = pairs
        self._figures = {
            label: (
                Figure(f"{name}: {label} rate", UNIT, "synced", Better.HIGHER, against),
                Figure(f"{name}: {label} peak memory", "MB", "synced", against=against),
            )
            for label in pairs
        }
        self.figures = tuple(figure for both in self._figures.values() for figure in both)
        self._stack = ExitStack()
        self._topics: Topics = {}
        self._processes: dict[Run, JobProcess] = {}
        self._read_until: dict[str, int] = {}  # by result topic
        self._numbers = count()
        self._broker: MoldauBroker

    def close(self) -> None:
        self._stack.close()
        self._topics = {}

    def warm_up(self, side: Side, scale: Scale) -> None:
        if not self._topics:
            self._write_input(side, scale)
        for run in self._runs(side).values():
            command = ["env", f"{VARIABLE}={run.defaults}", sys.executable, "-m", "bench.stream_jobs"]
            log = self._broker.directory / f"{run.job}-{run.defaults}.log"
            self._processes[run] = self._stack.enter_context(closing(JobProcess(command, log)))
            self._run(run)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        values: dict[Figure, float] = {}
        used = {label: self._run(run) for label, run in self._runs(side).items()}
        for label, run in self._runs(side).items():
            rate, memory = self._figures[label]
            values[rate] = sum(self._topics[topic].height for topic in _INPUTS[run.job]) / used[label].cpu_seconds
            values[memory] = self._processes[run].peak_bytes() / 1e6
        total = Usage(sum(each.seconds for each in used.values()), sum(each.cpu_seconds for each in used.values()))
        return Measured(values, total)

    def _runs(self, side: Side) -> dict[str, Run]:
        return {label: pair[side.name == "peer"] for label, pair in self._pairs.items()}

    def _write_input(self, side: Side, scale: Scale) -> None:
        """Start the broker, and write the topics that the row's jobs read."""
        jobs = {run.job for pair in self._pairs.values() for run in pair}
        events = scale.bulk_bytes // 1000
        if jobs & INPUTS.keys():
            self._topics = {**generate(6 * events, bids=False), "bids": generate(events)["bids"]}
        ordered = views(range(3 * events))["value"].str.json_decode(pl.Struct(_VIEW)).struct.unnest()
        is_late = pl.int_range(pl.len()) % _LATE_EVERY == 0
        self._topics |= {"views": ordered} if "count" in jobs else {}
        if "late-count" in jobs:
            self._topics["late-views"] = ordered.with_columns(pl.col("at") - is_late.cast(pl.Int64) * _HOUR_MS)
        self._broker = self._stack.enter_context(MoldauBroker(side.broker.directory.parent / "both"))
        for topic in *self._topics, *jobs:
            make_topic(self._broker.bootstrap, topic, 1, {"retention.ms": "-1"})
        for topic, frame in self._topics.items():
            frame = with_closing_event(frame)
            produce_events(self._broker.bootstrap, topic, frame, frame["user"] if "user" in frame.columns else None)

    def _run(self, run: Run) -> Usage:
        """Run a job as a new application. Raise ClientFailed if its results are wrong."""
        job = run.job
        bootstrap = self._broker.bootstrap
        used = self._processes[run].run(f"{bootstrap} {job}-{next(self._numbers)} {job}")
        results, self._read_until[job] = committed_results(bootstrap, job, self._read_until.get(job, 0))
        if job in EXPECTED:
            expected = EXPECTED[job](self._topics)
        else:
            start = pl.col("at") // _WINDOW_MS * _WINDOW_MS
            expected = self._topics[_INPUTS[job][0]].group_by(key="user", window_start=start).agg(n=pl.len().cast(int))
            results = results.unique(["key", "window_start"], keep="last").select(expected.columns)
        if wrong := difference(expected, results):
            raise ClientFailed(f"{job} with the defaults of {run.defaults} produced {wrong}")
        return used


_VIEW = {"user": pl.String, "page": pl.String, "at": pl.Int64, "agent": pl.String}


def revision_rows() -> list[Row]:
    ordered = {job: (Run(job, "0.7"), Run(job, "0.6")) for job in ("count", *INPUTS)}
    late = {"5 % an hour late": (Run("late-count", "0.7"), Run("count", "0.7"))}
    return [
        RevisionRow("revisions-ordered", ordered, "the defaults of 0.6"),
        RevisionRow("revisions-late", late, "ordered input"),
    ]
