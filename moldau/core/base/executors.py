"""Executors for blocking calls that must not run on the event loop.

Only calls that release the GIL belong on a `ThreadExecutor`: a busy thread raises the loop's latency tenfold or more.
`done` always runs on the loop, with the result or the exception. `InlineExecutor` is for calls that the loop may wait
for, and for tests and simulation.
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
    """A default callback, or empty work that is submitted only for its `done`."""


class Executor(Protocol):
    """Runs `work`, then calls `done(result, error)` on the loop."""

    def submit(self, work: Work, done: DoneCallback) -> None: ...

    def close(self) -> None:
        """Finish all submitted work, then stop. Blocks. The last callbacks may still be queued on the loop."""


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
        """There is never unfinished work."""


class ThreadExecutor:
    """A small pool of daemon threads that returns results to one loop.

    concurrent.futures costs three times as much per call: it creates a future, a condition and a work item. Results
    wake the loop with a write that releases the GIL. `call_soon_threadsafe` holds the GIL, so the loop would wake only
    to wait for it (25 us until `done` instead of 18, on a processor that is awake).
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
            except Exception as error:  # noqa: BLE001 - as for every callback of the loop: the others still run
                self._loop.call_exception_handler({"message": f"{done!r} failed", "exception": error})

    def _run(self) -> None:
        while (item := self._queue.get()) is not None:
            work, done = item
            result, failure = None, None
            try:
                result = work()
            except BaseException as error:  # noqa: BLE001 - handed on to `done`; the thread must live
                failure = error
            self._results.append((done, result, failure))
            try:  # `suppress` would add a microsecond of latency
                os.write(self._wakeup_write, WAKEUP)
            except BlockingIOError:
                pass  # a wake-up is already pending


def _wakeup_descriptors() -> tuple[int, int]:
    """The descriptor that the loop watches, and the one that threads write to."""
    if sys.platform == "linux" and hasattr(os, "eventfd"):
        both = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        return both, both
    bell, ring = os.pipe()
    os.set_blocking(bell, False)
    os.set_blocking(ring, False)
    return bell, ring
