"""The longest wait for a result while a second process joins, stops, returns and is killed.

One side has standbys. The other restores the state: from the changelog for the join, and otherwise mostly from
snapshots. Each process has a state directory of its own, as on two hosts.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import polars as pl

from bench.applications import running
from bench.figures import Figure
from bench.handover.probes import PARTITIONS, Probes
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage
from bench.stream_peers import produce_events
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.wire.topic_admin import make_topic

SESSION_TIMEOUT_S = 9.0  # the default of stream programs
_EVENTS = ("join", "orderly stop", "return")
_PEER = "no standbys"
_SETTLE_S = 2.0


class Handover:
    """Measures the waits with `keys` accounts, and with a tenth of them."""

    own_brokers = True

    def __init__(self, name: str, keys: int) -> None:
        self.name = name
        self._keys = keys
        what = f"Handover of {keys:,} keys"
        self._waits = {
            event: Figure(f"{what}: longest wait, {event}", "s", "synced", against=_PEER) for event in _EVENTS
        }
        self._growth = Figure(f"{what}: longest wait over that for a tenth of the keys", "x", "synced", against=_PEER)
        self._kill = Figure(
            f"{what}: longest wait after a kill, over the session timeout", "x", "synced", against=_PEER
        )
        self.figures = (*self._waits.values(), self._growth, self._kill)
        self._stack = ExitStack()
        self._broker: MoldauBroker | None = None

    def close(self) -> None:
        self._stack.close()
        self._broker = None

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Let the side's programs build their state."""
        if self._broker is None:
            self._broker = self._stack.enter_context(MoldauBroker(side.broker.directory.parent / "both"))
        for keys in self._sizes(scale):
            program = _Program(self._broker, side, keys)
            program.write_input(keys)
            with program.process("first", "--once") as (process, log):
                if process.wait():
                    raise ClientFailed(f"{program.name} failed:\n{log.read_text()[-4000:]}")

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        assert self._broker is not None
        many, few = self._sizes(scale)
        waits = _Program(self._broker, side, many).waits(kills=True)
        smaller = _Program(self._broker, side, few).waits(kills=False)
        values = {figure: waits[event] for event, figure in self._waits.items()}
        values[self._growth] = max(values.values()) / max(smaller.values())
        values[self._kill] = waits["kill"] / SESSION_TIMEOUT_S
        return Measured(values, Usage(1.0, 0.0))

    def _sizes(self, scale: Scale) -> tuple[int, int]:
        keys = self._keys * scale.bulk_bytes // Scale().bulk_bytes
        return keys, keys // 10


class _Program:
    """The program of one side and one size. Its results are in the topic with its name."""

    def __init__(self, broker: MoldauBroker, side: Side, keys: int) -> None:
        self.name = f"{side.name}-{keys}"
        self._input = f"{self.name}-payments"
        self._bootstrap = broker.bootstrap
        self._directory = broker.directory / self.name
        self._has_standbys = side.name == "moldau"

    def write_input(self, keys: int) -> None:
        make_topic(self._bootstrap, self._input, PARTITIONS, {"retention.ms": "-1"})
        make_topic(self._bootstrap, self.name, 1)
        number = pl.int_range(keys)
        payments = pl.select(account=pl.format("account-{}", number), amount=number % 100, at=1_700_000_000_000)
        for at in range(PARTITIONS):
            produce_events(self._bootstrap, self._input, payments.gather_every(PARTITIONS, at), partition=at)

    @contextmanager
    def process(self, host: str, *flags: str) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
        """Run a process with the state directory of `host`, and yield it with its log."""
        log = self._directory / host / "program.log"
        log.parent.mkdir(parents=True, exist_ok=True)
        command = ["env", f"HANDOVER_APP={self.name}", f"HANDOVER_INPUT={self._input}", "MOLDAU_LOG_LEVEL=INFO"]
        command += [sys.executable, "-m", "moldau", "streams", "run", "bench.handover.program:app"]
        command += ["-b", self._bootstrap, "--http", "", "-X", f"moldau.standby={self._has_standbys}", *flags]
        with running(command, log) as process:
            yield process, log

    def waits(self, *, kills: bool) -> dict[str, float]:
        """Return the longest wait for each event, in seconds."""
        waits = {}
        shutil.rmtree(self._directory / "second", ignore_errors=True)
        with closing(Probes(self._bootstrap, self._input, self.name)) as probes, self.process("first") as (_, first):
            probes.longest_wait(_has_tasks(first), _SETTLE_S)
            with self.process("second") as (second, log):
                waits["join"] = probes.longest_wait(_has_tasks(log), _SETTLE_S)
                second.terminate()
                waits["orderly stop"] = probes.longest_wait(lambda: second.poll() is not None, _SETTLE_S)
            with self.process("second") as (second, log):
                waits["return"] = probes.longest_wait(_has_tasks(log), _SETTLE_S)
                if kills:
                    second.kill()
                    waits["kill"] = probes.longest_wait(lambda: True, _SETTLE_S)
        return waits


def _has_tasks(log: Path) -> Callable[[], bool]:
    return lambda: " assigned " in log.read_text()


def handover_rows() -> list[Row]:
    return [Handover("streams-handover", 3_000_000)]
