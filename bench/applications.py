"""Measures the progress and CPU time of programs that process topics, from outside their process."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench.sides import ClientFailed, Usage
from tests.support.brokers.process import CLOCK_TICKS

ROOT = Path(__file__).parent.parent
PATIENCE_S = 600.0


@contextmanager
def running(command: Sequence[str], log: Path, place: Path = ROOT) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program for the duration of the block. Its state is stored next to its log."""
    environment = {**os.environ, "XDG_STATE_HOME": str(log.parent)}
    with log.open("wb") as output:
        process = subprocess.Popen(command, cwd=place, stdout=output, stderr=output, env=environment)
        try:
            yield process
        finally:
            process.terminate()
            process.wait()


def steady(
    process: subprocess.Popen[bytes], done: Callable[[], int], records: int, warm_up: float = 0.2
) -> tuple[int, Usage]:
    """The records processed after the warm-up, and the resources that the process used for them."""
    first = 0
    begun = 0.0
    cpu = 0.0
    deadline = time.monotonic() + PATIENCE_S
    while True:
        number = done()
        now = time.monotonic()
        if number >= records:
            return number - first, Usage(now - begun, cpu_seconds(process.pid) - cpu)
        if not first and number >= records * warm_up:
            first = number
            begun = now
            cpu = cpu_seconds(process.pid)
        if process.poll() is not None or now > deadline:
            raise ClientFailed(f"{process.args!r} stopped at {number} of {records} records")
        time.sleep(0.02)


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(int(field) for field in fields[11:13]) / CLOCK_TICKS
