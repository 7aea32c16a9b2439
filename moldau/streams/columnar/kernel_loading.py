"""Loads the modules that need Numba, which is optional and slow to import."""

from __future__ import annotations

import sys
import threading
import time
from functools import cache
from importlib import import_module
from types import ModuleType


class WorkClock(threading.local):
    """A clock that stands still while the calling thread compiles or loads a kernel."""

    def __init__(self) -> None:
        self._paused_s = 0.0
        self._pauses: list[float] = []  # the start of each nested pause

    def now_s(self) -> float:
        return time.perf_counter() - self._paused_s

    def pause(self) -> None:
        self._pauses.append(time.perf_counter())

    def resume(self) -> None:
        began_s = self._pauses.pop()
        if not self._pauses:
            self._paused_s += time.perf_counter() - began_s


WORK_CLOCK = WorkClock()


def are_kernels_imported(module: str) -> bool:
    """Return whether a module of the package `kernels` is imported, so that even a small batch gains from it."""
    return f"{__package__}.kernels.{module}" in sys.modules


@cache
def load_kernels(module: str = "record_kernels") -> ModuleType | None:
    """Import a module of the package `kernels`. Return None if Numba is not installed."""
    WORK_CLOCK.pause()
    try:
        return import_module(f"{__package__}.kernels.{module}")
    except ImportError:
        return None
    finally:
        WORK_CLOCK.resume()
