"""Executors for blocking calls that must not run on the event loop.

Use a `ThreadExecutor` only for calls that release the GIL, because a thread that holds the GIL raises the loop's
latency tenfold or more. The callback `done` always runs on the loop, with the result or the exception. `InlineExecutor`
is for calls that are allowed to block the loop, and for tests and simulation.
"""

from __future__ import annotations

import asyncio
import os
import queue
import sys
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

Work = Callable[[], Any]
DoneCallback = Callable[[Any, BaseException | None], None]

WAKEUP = (1).to_bytes(8, sys.byteorder)  # increments an eventfd by one; a pipe accepts any bytes


def do_nothing(*_: object) -> None:
    """Ignore all arguments. This serves as a default callback, or as an empty job for an executor."""


class Executor(Protocol):
    """Runs `work`, then calls `done(result, error)` on the loop."""

    def submit(self, work: Work, done: DoneCallback) -> None: ...

    def close(self) -> None:
        """Block until all submitted work is finished, then stop. Some callbacks may still be queued on the loop."""


class InlineExecutor:
    """Runs the work immediately in the caller's thread."""

    def submit(self, work: Work, done: DoneCallback) -> None:
        try:
            result = work()
        except Exception as error:  # noqa: BLE001 - handed on to `done`, as a thread would
            done(None, error)
        else:
            done(result, None)

    def close(self) -> None:
        """Do nothing, because this executor never has unfinished work."""


class ThreadExecutor:
    """A small pool of daemon threads that returns results to one loop.

    This class replaces concurrent.futures, which costs three times as much per call. A thread wakes the loop by writing
    to a descriptor, which releases the GIL. With `call_soon_threadsafe`, the woken loop would first have to wait for
    the GIL, and a callback would run after 25 microseconds instead of 18.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str, threads: int = 1) -> None:
        self._loop = loop
        self._queue: queue.SimpleQueue[tuple[Work, DoneCallback] | None] = queue.SimpleQueue()
        self._results: deque[tuple[DoneCallback, Any, BaseException | None]] = deque()
        self._wakeup_read, self._wakeup_write = _wakeup_descriptors()
        loop.add_reader(self._wakeup_read, self._on_wakeup)
        self._threads = [threading.Thread(target=self._run, name=f"{name}-{n}", daemon=True) for n in range(threads)]
        for thread in self._threads:
            thread.start()

    def submit(self, work: Work, done: DoneCallback) -> None:
        self._queue.put((work, done))

    def close(self) -> None:
        for _ in self._threads:
            self._queue.put(None)
        for thread in self._threads:
            thread.join()
        if self._wakeup_read < 0:
            return
        if not self._loop.is_closed():
            self._loop.remove_reader(self._wakeup_read)
            self._loop.call_soon(self._deliver)
        for descriptor in {self._wakeup_read, self._wakeup_write}:
            os.close(descriptor)
        self._wakeup_read = -1

    def _on_wakeup(self) -> None:
        os.read(self._wakeup_read, len(WAKEUP))
        self._deliver()

    def _deliver(self) -> None:
        """Run the callbacks of finished work on the loop."""
        results = self._results
        for _ in range(len(results)):
            done, result, failure = results.popleft()
            try:
                done(result, failure)
            except Exception as error:  # noqa: BLE001 - a failed callback must not stop the other callbacks
                self._loop.call_exception_handler({"message": f"{done!r} failed", "exception": error})

    def _run(self) -> None:
        """Run queued work on a pool thread, and wake the loop for each result."""
        while (item := self._queue.get()) is not None:
            work, done = item
            result = None
            failure = None
            try:
                result = work()
            except BaseException as error:  # noqa: BLE001 - passed to `done`, so that the thread keeps running
                failure = error
            self._results.append((done, result, failure))
            try:  # `suppress` would add a microsecond of latency
                os.write(self._wakeup_write, WAKEUP)
            except BlockingIOError:
                pass  # a wake-up is already pending


def _wakeup_descriptors() -> tuple[int, int]:
    """Create the pair of descriptors by which threads wake the loop. The loop reads from the first."""
    if sys.platform == "linux" and hasattr(os, "eventfd"):
        both = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        return both, both
    read_end, write_end = os.pipe()
    os.set_blocking(read_end, False)
    os.set_blocking(write_end, False)
    return read_end, write_end
