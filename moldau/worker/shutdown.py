"""Graceful shutdown: SIGTERM or Ctrl-C requests it, and work ends at its next safe point.

A second Ctrl-C ends the process at once.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from types import FrameType


class ShutdownFlag:
    """A flag that tells all threads whether shutdown was requested."""

    def __init__(self) -> None:
        self._requested = threading.Event()
        self.was_interrupted = False  # true if a signal caused the shutdown, so work may be unfinished

    def request(self) -> None:
        self._requested.set()

    def interrupt(self) -> None:
        """Request shutdown because of a signal."""
        self.was_interrupted |= not self.is_requested
        self.request()

    @property
    def is_requested(self) -> bool:
        return self._requested.is_set()

    def wait(self, seconds: float) -> bool:
        """Sleep for `seconds` or until shutdown is requested, and return whether it was requested."""
        return self._requested.wait(seconds)


def shutdown_on_signals(stopping: ShutdownFlag) -> AbstractContextManager[None]:
    """Return a context manager in which SIGTERM and SIGINT request shutdown. Use it only in the main thread."""

    def ask(number: int, _frame: FrameType | None) -> None:
        if stopping.is_requested and number == signal.SIGINT:
            raise KeyboardInterrupt
        stopping.interrupt()

    return signal_handler(ask, (signal.SIGINT, signal.SIGTERM))


@contextmanager
def signal_handler(handler: Callable[[int, FrameType | None], object], numbers: Iterable[int]) -> Iterator[None]:
    """Install `handler` for these signals while the block runs. Use it only in the main thread."""
    try:
        before = {number: signal.signal(number, handler) for number in numbers}
    except ValueError as error:
        raise ValueError(
            "this call works only in the main thread, which receives the stop signals: run it in its own process"
        ) from error
    try:
        yield
    finally:
        for number, previous in before.items():
            signal.signal(number, previous)
