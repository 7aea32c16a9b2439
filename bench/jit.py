"""Warm-up of a JVM: repeat a load until its just-in-time compiler is nearly idle.

A fixed warm-up time is too short for some loads, and a JVM that still compiles makes Moldau look faster than it is.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.support.brokers.process import CLOCK_TICKS

WARM_BELOW_CORES = 0.04
ROUNDS_MAX = 25


def compiler_seconds(pids: Sequence[int]) -> float:
    """CPU time of the compiler threads ("C1 CompilerThread0", "C2 CompilerThread0") of these processes."""
    ticks = 0
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            try:
                name, _, fields = (thread / "stat").read_text().rpartition(")")
            except OSError:  # the thread has ended
                continue
            if "CompilerThre" in name:
                ticks += sum(map(int, fields.split()[11:13]))
    return ticks / CLOCK_TICKS


def warm_up(pids: Sequence[int], load: Callable[[int], object]) -> float:
    """Run `load(0)`, `load(1)`, ... and return the cores that the compilers used during the last run."""
    cores = 0.0
    for number in range(ROUNDS_MAX):
        started = time.monotonic()
        before = compiler_seconds(pids)
        load(number)
        cores = (compiler_seconds(pids) - before) / (time.monotonic() - started)
        if cores < WARM_BELOW_CORES:
            break
    return cores
