"""Connects a blocked calling thread to a task on another thread's event loop."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Generator
from typing import Any, NamedTuple

from moldau.eventstore.blocking.native_threads import Inbox


class StoreClosed(RuntimeError):
    """The store was closed before or during a call."""


class Outcome(NamedTuple):
    """The result or the exception of a call.

    Exceptions are passed as values, because a SystemExit that escaped from a task would stop the event loop.
    """

    value: Any = None
    error: BaseException | None = None

    def unwrap(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.value


class Call:
    """A call that runs as a task on the store's event loop while the calling thread waits.

    Before the task finishes, it may send any number of requests to the calling thread with `ask`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.task: asyncio.Task[Outcome] | None = None
        self.abandoned = False
        self.on_return: Callable[[], None] | None = None  # runs in the calling thread
        self._loop = loop
        self._pid = os.getpid()
        self._inbox: Inbox[Outcome | tuple[Any, asyncio.Future[Outcome]]] = Inbox()
        self._outcome: Outcome | None = None
        self._reply = Outcome()

    # -- on the event loop

    async def ask(self, request: Any) -> Any:
        """Send a request to the calling thread, and return its reply."""
        reply: asyncio.Future[Outcome] = self._loop.create_future()
        self._inbox.put((request, reply))
        return (await reply).unwrap()

    def finish(self, outcome: Outcome) -> None:
        self._inbox.put(outcome)

    def _cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()

    # -- in the calling thread

    def result(self) -> Any:
        """Wait for the task and return its result. Meanwhile, run each function that the task sends with `ask`."""
        with contextlib.closing(self.requests()) as requests:
            for function in requests:
                try:
                    self._reply = Outcome(function())
                except Exception as error:  # noqa: BLE001 - raised again in the task
                    self._reply = Outcome(error=error)
        assert self._outcome is not None
        outcome, self._outcome, self._reply = self._outcome, Outcome(), Outcome()
        return outcome.value

    def requests(self) -> Generator[Any]:
        """Yield the task's requests until the task ends. If the task fails, raise its exception.

        A request is answered when the iteration resumes. Leaving the iteration early, for example with Ctrl-C, cancels
        the task.
        """
        try:
            while True:
                if self._pid != os.getpid():
                    raise RuntimeError("this call of the store began before a fork, and belongs to the parent process")
                message = self._inbox.get()
                if isinstance(message, Outcome):
                    self._outcome = message
                    message.unwrap()
                    return
                yield message[0]
                self._on_loop(_resolve, message[1], self._reply)
        finally:
            if self._outcome is None:
                self.abandon()
            if self.on_return is not None and self._pid == os.getpid():
                self.on_return()

    def abandon(self) -> None:
        """Cancel the task. This method must take no lock, because the garbage collector may call it."""
        self.abandoned = True
        self._on_loop(self._cancel)

    def _on_loop(self, function: Callable[..., None], *arguments: Any) -> None:
        """Schedule a function on the event loop. Do nothing in a forked child."""
        if self._pid == os.getpid():
            with contextlib.suppress(RuntimeError):  # If the loop is closed, the task has already ended.
                self._loop.call_soon_threadsafe(function, *arguments)


def _resolve(reply: asyncio.Future[Outcome], outcome: Outcome) -> None:
    if not reply.done():
        reply.set_result(outcome)
