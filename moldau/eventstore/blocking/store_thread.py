"""Runs one store on an event loop in a dedicated thread. The first call opens the store."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from moldau.eventstore.blocking.call import Call, Outcome, StoreClosed
from moldau.eventstore.blocking.daemon_executor import NativeExecutor
from moldau.eventstore.blocking.native_threads import Inbox, NativeThread, active_gevent
from moldau.eventstore.store import Store

Work = Callable[[Store, Call], Awaitable[Any]]

logger = logging.getLogger("moldau.eventstore")


class StoreThread:
    """A thread that runs calls against one store. `submit` must not be called during or after `stop`."""

    def __init__(self, new_store: Callable[[], Store]) -> None:
        self._new_store = new_store
        self._store: Store | None = None
        self._opening: asyncio.Task[Store] | None = None
        self._calls: set[Call] = set()
        self._stopping = asyncio.Event()
        self._uses_gevent = bool(active_gevent())
        started: Inbox[Outcome] = Inbox()
        self._thread = NativeThread(partial(self._run, started), "moldau-store")
        # Do not switch to other greenlets while waiting, because the caller holds a lock.
        self._loop: asyncio.AbstractEventLoop = started.get(cooperative=False).unwrap()

    @property
    def is_current(self) -> bool:
        return asyncio._get_running_loop() is self._loop

    @property
    def is_idle(self) -> bool:
        return all(call.abandoned for call in self._calls.copy())

    @property
    def is_alive(self) -> bool:
        return self._thread.is_alive

    @property
    def predates_gevent(self) -> bool:
        """Whether gevent patched the process after this thread started.

        The event loop of such a thread would never wake greenlets that wait for gevent's locks.
        """
        return not self._uses_gevent and bool(active_gevent())

    def submit(self, work: Work, done: Callable[[Outcome], None] | None = None) -> Call:
        """Start `work` on the event loop, with the caller's context variables.

        The outcome is passed to `done` if that is given, and otherwise to the returned call.
        """
        if self.is_current:
            raise RuntimeError(
                "a SyncStore was called from its own event loop, and would deadlock. Do not use the store in a "
                "decider. In an `async def` function, use the Store that is passed to it"
            )
        call = Call(self._loop)
        self._calls.add(call)
        self._loop.call_soon_threadsafe(self._start, call, work, done or call.finish)
        return call

    def stop(self) -> None:
        """Cancel the calls and close the store, without waiting."""
        with contextlib.suppress(RuntimeError):  # If the loop is closed, there is nothing to stop.
            self._loop.call_soon_threadsafe(self._stopping.set)

    def join(self, timeout_s: float, *, cooperative: bool) -> None:
        if not self.is_current:
            self._thread.join(timeout_s, cooperative=cooperative)

    def _start(self, call: Call, work: Work, done: Callable[[Outcome], None]) -> None:
        call.task = self._loop.create_task(self._perform(call, work))
        call.task.add_done_callback(partial(self._finish, call, done))

    async def _perform(self, call: Call, work: Work) -> Outcome:
        """Run `work`, opening the store first if necessary. Return its result or exception as an `Outcome`."""
        try:
            return Outcome(await work(self._store or await self._opened(), call))
        except asyncio.CancelledError:
            raise
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            return Outcome(error=error)

    def _finish(self, call: Call, done: Callable[[Outcome], None], task: asyncio.Task[Outcome]) -> None:
        """Pass the outcome of a finished task to `done`. Report a cancellation as `StoreClosed`."""
        self._calls.discard(call)
        call.task = None
        if task.cancelled():
            done(Outcome(error=StoreClosed("the store was closed during this call; a write may have taken effect")))
        else:
            done(task.result())

    async def _opened(self) -> Store:
        """Open the store and return it.

        Concurrent calls share one attempt, so that their timeouts do not add up. After a failure, the next call tries
        again.
        """
        if self._opening is None or self._opening.done():
            self._opening = asyncio.create_task(self._open())
            self._opening.add_done_callback(lambda task: task.cancelled() or task.exception())
        return await asyncio.shield(self._opening)

    async def _open(self) -> Store:
        self._store = await self._new_store().__aenter__()
        return self._store

    def _run(self, started: Inbox[Outcome]) -> None:
        """Create the event loop, pass it to `started`, and run it until `stop` is called."""
        try:
            # Create the loop in this thread, because gevent's sockets belong to the thread that creates them. Avoid
            # uvloop under gevent, because gevent's locks work only with gevent's selector.
            loop = asyncio.SelectorEventLoop() if self._uses_gevent else asyncio.new_event_loop()
        except Exception as error:  # noqa: BLE001 - the caller raises it
            started.put(Outcome(error=error))
            return
        started.put(Outcome(loop))
        executor = NativeExecutor("moldau-store-worker")
        loop.set_default_executor(executor)
        try:
            loop.run_until_complete(self._serve())
        except Exception:
            logger.exception("The store could not be closed")
        finally:
            loop.run_until_complete(_cancel(asyncio.all_tasks(loop)))
            loop.run_until_complete(loop.shutdown_asyncgens())
            executor.shutdown()
            loop.close()

    async def _serve(self) -> None:
        """Wait for `stop`, then cancel all calls and close the store."""
        await self._stopping.wait()
        await _cancel({task for task in (self._opening, *(call.task for call in self._calls.copy())) if task})
        if self._store is not None:
            await self._store.__aexit__(None, None, None)


async def _cancel(tasks: set[asyncio.Task[Any]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
