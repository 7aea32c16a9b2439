"""Threads for plain handlers. Unlike those of `ThreadPoolExecutor`, one that hangs does not keep the process alive."""

from __future__ import annotations

import asyncio
import contextvars
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial


class HandlerThreads:
    """Starts a thread whenever none is idle: the caller bounds the calls. Use it from one event loop."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._calls: queue.SimpleQueue[tuple[Callable[[], object], Future[object]] | None] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._started = 0

    async def call(self, function: Callable[[], object]) -> object:
        """Run it in the caller's context. Cancelling the call does not stop the function."""
        result: Future[object] = Future()
        result.set_running_or_notify_cancel()
        if not self._idle.acquire(blocking=False):
            threading.Thread(target=self._work, name=f"{self._name}-{self._started}", daemon=True).start()
            self._started += 1
        self._calls.put((partial(contextvars.copy_context().run, function), result))
        return await asyncio.wrap_future(result)

    def close(self) -> None:
        for _ in range(self._started):
            self._calls.put(None)

    def _work(self) -> None:
        while call := self._calls.get():
            function, result = call
            try:
                finish = partial(result.set_result, function())
            except BaseException as error:  # noqa: BLE001 - raised by `call`
                # An asyncio future cannot carry StopIteration, and SystemExit would end the event loop.
                if isinstance(error, StopIteration) or not isinstance(error, Exception):
                    error = RuntimeError(f"the handler raised {error!r}").with_traceback(error.__traceback__)
                finish = partial(result.set_exception, error)
            self._idle.release()
            finish()
