"""Feeds a workload to a program, checks its result, and measures it from outside its process."""

from __future__ import annotations

import ctypes
import json
import math
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from confluent_kafka import Consumer, TopicPartition

from bench.applications import PATIENCE_S, running
from bench.peers.installation import pathway_command
from bench.sides import ClientFailed, Usage
from bench.views.workload import Phase, Workload
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, new_topic, produce

TRICKLE_PER_S = 100
IDLE_BELOW_CORES = 0.2
SAMPLE_S = 0.25
WRONG_AFTER_IDLE_S = 60.0  # On a busy machine, a working program can look idle.

Rows = list[dict[str, Any]]


class Result:
    """Collects the current rows of a view from the records of either side."""

    def __init__(self) -> None:
        self._by_key: dict[bytes | None, dict[str, Any] | None] = {}
        self._counts: Counter[tuple[tuple[str, Any], ...]] = Counter()

    def add(self, key: bytes | None, value: bytes | None) -> None:
        """Apply a record. Moldau replaces the row of a key, and Pathway adds or retracts a whole row."""
        row = json.loads(value) if value else None
        if row and "diff" in row:
            difference = row.pop("diff")
            _ = row.pop("time")
            self._counts[tuple(row.items())] += difference
        else:
            self._by_key[key] = row

    def rows(self) -> Rows:
        return [*filter(None, self._by_key.values()), *map(dict, self._counts.elements())]

    def equals(self, expected: Rows) -> bool:
        """Return whether the view has exactly the expected rows, which must be distinct, in any order."""
        return len(self.rows()) == len(expected) and next(self.missing(expected), None) is None

    def missing(self, expected: Rows) -> Iterator[dict[str, Any]]:
        """Return the expected rows that the view lacks. The view may have further columns."""
        rows = self.rows()
        identical = {frozenset(row.items()) for row in rows}  # spares a large result the comparison of all pairs
        return (
            wanted
            for wanted in expected
            if frozenset(wanted.items()) not in identical
            and not any(all(_is_same(row[name], value) for name, value in wanted.items()) for row in rows)
        )


def _is_same(value: Any, expected: Any) -> bool:
    """Compare a JSON value with DuckDB's. Pathway computes decimals as floats, and writes dates as numbers."""
    if isinstance(expected, Decimal | float):
        return value is not None and math.isclose(float(value), expected, rel_tol=1e-10)
    if isinstance(expected, date):
        return value in (expected.isoformat(), (expected - date(1970, 1, 1)).days)
    return value == expected


@dataclass
class RunningView:
    """A program that maintains a view, with the connections that write its input and read its result."""

    process: subprocess.Popen[bytes]
    log: Path
    wire: Wire
    consumer: Consumer
    result: Result

    def catch_up(self, phase: Phase) -> Usage:
        """Give the program a phase as a backlog, and return what it uses until it is idle with the right result."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            self._send(phase)
            begun = time.monotonic()
            cpu = cpu_seconds(self.process.pid)
        finally:
            self.process.send_signal(signal.SIGCONT)
        self._await_result(phase.expected)
        return Usage(time.monotonic() - begun, cpu_seconds(self.process.pid) - cpu)

    def trickle(self, phase: Phase) -> tuple[Usage, list[float]]:
        """Insert orders at a steady rate. Return the program's usage, and the seconds until each order was counted."""
        counted_before = self._counted_orders()
        sent = 0
        delays = list[float]()
        begun = time.monotonic()
        cpu = cpu_seconds(self.process.pid)
        while len(delays) < phase.changes:
            self._read(0.002)
            if (elapsed := time.monotonic() - begun) > phase.changes / TRICKLE_PER_S + WRONG_AFTER_IDLE_S:
                raise self._failure(phase.expected)
            newly_counted = range(len(delays), self._counted_orders() - counted_before)
            delays += [elapsed - number / TRICKLE_PER_S for number in newly_counted]
            while sent < min(phase.changes, elapsed * TRICKLE_PER_S):
                self._produce(*phase.batches[sent])
                sent += 1
        used = Usage(time.monotonic() - begun, cpu_seconds(self.process.pid) - cpu)
        self._await_result(phase.expected)
        return used, delays

    def peak_memory_mb(self) -> float:
        (kib,) = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())
        return int(kib) * 1024 / 1e6

    def _await_result(self, expected: Rows) -> None:
        """Wait until the result is right and the program is idle, so that its deferred work is measured too."""
        idle_s = 0.0
        deadline = time.monotonic() + PATIENCE_S
        while not (idle_s and self.result.equals(expected)):
            if self.process.poll() is not None or idle_s > WRONG_AFTER_IDLE_S or time.monotonic() > deadline:
                raise self._failure(expected)
            cpu = cpu_seconds(self.process.pid)
            time.sleep(SAMPLE_S)
            is_idle = cpu_seconds(self.process.pid) - cpu < IDLE_BELOW_CORES * SAMPLE_S
            idle_s = idle_s + SAMPLE_S if is_idle else 0.0
            while is_idle and self._read(0.02):  # Reading many results earlier would take a core from the program.
                pass

    def _counted_orders(self) -> int:
        return sum(row["n"] for row in self.result.rows())

    def _send(self, phase: Phase) -> None:
        for topic, batch in phase.batches:
            self._produce(topic, batch)

    def _produce(self, topic: str, batch: bytes) -> None:
        if (response := produce(self.wire, Topic(topic), batch, acks=1)).error_code:
            raise ClientFailed(f"the broker rejected a batch of {topic}: {response}")

    def _read(self, seconds: float) -> int:
        """Apply the result records that arrive within this time, and return their number."""
        messages = self.consumer.consume(100_000, seconds)
        for message in messages:
            if message.error():
                raise ClientFailed(f"the view's result could not be read: {message.error()}")
            self.result.add(message.key(), message.value())
        return len(messages)

    def _failure(self, expected: Rows) -> ClientFailed:
        rows = self.result.rows()
        missing = list(self.result.missing(expected))
        return ClientFailed(
            f"the view should have {len(expected)} rows, and lacks {len(missing)} of them, such as {missing[:1]}. "
            f"It has these {len(rows)}: {rows}. Its log ends with:\n{self.log.read_text(errors='replace')[-4000:]}"
        )


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process. The steps of 10 ms in `/proc` are too coarse for a short phase."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise ClientFailed(f"the process {pid} has exited")
    return time.clock_gettime(clock.value)


def command(side: str, language: str) -> list[str]:
    """Return the command of a side's program. Only Moldau has a choice of language."""
    return pathway_command() if side == "peer" else [sys.executable, "-m", "bench.views.program", language]


@contextmanager
def warm_view(program: Sequence[str], workload: Workload, parent: Path) -> Iterator[RunningView]:
    """Start a new broker and the program in a temporary folder of `parent`, and run the workload's warm-up."""
    parent.mkdir(parents=True, exist_ok=True)
    with (
        TemporaryDirectory(dir=parent) as directory,
        MoldauBroker(Path(directory), {"group.initial.rebalance.delay.ms": "0"}) as broker,
        Wire(broker.host, broker.port) as wire,
    ):
        for table in workload.tables:  # Syncs of the input would slow down the trickle.
            new_topic(wire, name=table.name, retention_ms="-1", moldau_durability="page-cache")
        new_topic(wire, name="result", cleanup_policy="compact")
        log = broker.directory / "program.log"
        arguments = broker.bootstrap, workload.query, json.dumps(workload.tables)
        settings = {"bootstrap.servers": broker.bootstrap, "group.id": "-", "enable.auto.commit": False}
        settings["fetch.queue.backoff.ms"] = 10
        with running([*program, *arguments], log) as process, closing(Consumer(settings)) as consumer:
            consumer.assign([TopicPartition("result", 0, 0)])
            view = RunningView(process, log, wire, consumer, Result())
            view.catch_up(workload.phases[0])
            yield view
