"""The event loop of a program's `async def` functions. It has its own thread, so commits never wait for it."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from concurrent.futures import Future, wait
from contextlib import AsyncExitStack, closing
from typing import Any

from moldau.streams.dsl.async_steps import Lifespan

logger = logging.getLogger("moldau.streams")

_POLL_S = 0.05
_CANCEL_S = 1.0  # how long to wait for cancelled calls to end
_STOP_S = 5.0  # how long to wait in total for cancelled calls and lifespans to end


class UserLoop:
    """Runs a program's async functions and lifespans (async context managers for setup and cleanup).

    They run on a separate thread, which starts when it is first needed.

    `sleep` is used to wait between the attempts of a call.
    """

    def __init__(
        self, lifespans: Sequence[Lifespan] = (), sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
    ) -> None:
        self.sleep = sleep
        # Objects that all partitions of a step share, by step name; used on the loop's thread.
        self.shared: dict[str, Any] = {}
        self._lifespans = lifespans
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._stop = asyncio.Event()
        self._main: Future[None] | None = None
        self._calls: set[Future[None]] = set()
        self._tasks: set[asyncio.Task[Any]] = set()

    def start(self, is_stopping: Callable[[], bool] = lambda: False) -> None:
        """Enter the lifespans (the user's setup and cleanup contexts), and raise any error from them.

        Wait until they have started. If a stop is requested first, cancel them.
        """
        if not self._lifespans:
            return
        started: Future[None] = Future()
        self._main = asyncio.run_coroutine_threadsafe(self._live(started), self._running())
        while not started.done() and not self._main.done() and not is_stopping():
            wait([started], _POLL_S)
        if self._main.done():
            main = self._main
            self._main = None
            main.result()
        elif not started.done():
            self._main.cancel()
            self._main = None

    def submit(self, calls: Coroutine[Any, Any, None]) -> Future[None]:
        future = asyncio.run_coroutine_threadsafe(self._tracked(calls), self._running())
        self._calls = {call for call in self._calls if not call.done()} | {future}
        return future

    def wait(self) -> None:
        """Wait until all calls have ended."""
        wait([call for call in self._calls if not call.done()])

    def cancel(self) -> None:
        """Cancel all calls."""
        for future in self._calls:
            future.cancel()

    def close(self) -> None:
        """Cancel all calls and exit the lifespans. Give up after a few seconds if they do not stop."""
        if self._loop is not None and threading.current_thread() is self._thread:
            # The garbage collector may close a test driver on the loop's own thread, which cannot wait for itself.
            # Close from a new thread instead.
            threading.Thread(target=self.close, daemon=True).start()
            return
        loop = self._loop
        self._loop = None
        if loop is None:
            return
        self.cancel()
        try:
            asyncio.run_coroutine_threadsafe(self._end(), loop).result(_STOP_S)
        except TimeoutError:
            logger.warning("the program's async functions did not stop within %g s", _STOP_S)
        except Exception:
            logger.exception("a lifespan failed while the program was stopping")
        loop.call_soon_threadsafe(loop.stop)

    def _running(self) -> asyncio.AbstractEventLoop:
        """Return the event loop, and start its thread if necessary."""
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            self._thread = threading.Thread(target=_run, args=[self._loop], name="async functions", daemon=True)
            self._thread.start()
        return self._loop

    async def _tracked(self, calls: Coroutine[Any, Any, None]) -> None:
        """Await `calls`, and register the task so that a shutdown can wait for it."""
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        await calls

    async def _live(self, started: Future[None]) -> None:
        """Enter the lifespans (the user's setup and cleanup contexts), and exit them when the program stops.

        Both happen in this one task, as task groups and cancel scopes require.
        """
        async with AsyncExitStack() as stack:
            for lifespan in self._lifespans:
                await stack.enter_async_context(lifespan())
            started.set_result(None)
            await self._stop.wait()

    async def _end(self) -> None:
        """Wait briefly for cancelled calls, and then run the user's cleanup code by exiting the lifespans."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_CANCEL_S)
        self._stop.set()
        if self._main is not None:
            await asyncio.wrap_future(self._main)


def _run(loop: asyncio.AbstractEventLoop) -> None:
    with closing(loop):
        loop.run_forever()
