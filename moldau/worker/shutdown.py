"""Graceful shutdown: SIGTERM or Ctrl-C requests it, and work ends at its next safe point.

A second Ctrl-C ends the process at once.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType


class ShutdownFlag:
    """Whether shutdown was requested. Shared by all threads."""

    def __init__(self) -> None:
        self._requested = threading.Event()

    def request(self) -> None:
        self._requested.set()

    @property
    def is_requested(self) -> bool:
        return self._requested.is_set()

    def wait(self, seconds: float) -> bool:
        """Sleep until the time is over or shutdown is requested. Returns whether it was requested."""
        return self._requested.wait(seconds)


@contextmanager
def shutdown_on_signals(stopping: ShutdownFlag) -> Iterator[None]:
    """Within this block, SIGTERM and SIGINT request shutdown. Main thread only."""

    def ask(number: int, _frame: FrameType | None) -> None:
        if stopping.is_requested and number == signal.SIGINT:
            raise KeyboardInterrupt
        stopping.request()

    before = {number: signal.signal(number, ask) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
