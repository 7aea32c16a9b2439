"""Runs the calls of an async step on the event loop, with its concurrency limit, timeout and retries."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from typing import Any

from moldau.core.base.backoff import Backoff
from moldau.streams.dsl.async_steps import AsyncNode
from moldau.streams.dsl.topology import function_name
from moldau.streams.execution.user_loop import UserLoop

_FIRST_WAIT_S = 0.1
_LONGEST_WAIT_S = 10.0


def retry_backoff() -> Backoff:
    """Return the waits between the attempts of a call."""
    return Backoff(_FIRST_WAIT_S, _LONGEST_WAIT_S)


@dataclass(slots=True)
class AsyncCall:
    """One call of a user's async function for a record.

    The event loop's thread sets `outcome` to the values to emit, or to the error of the last attempt.
    """

    key: bytes | None
    value: Any
    change: int
    row: bytes  # the record's id in `RowResults`, or empty if its results are not stored
    stream_time: int
    outcome: list[Any] | Exception | None = None
    context: Context | None = None  # has the record's span, if tracing is on


class AsyncCaller:
    """Runs the calls of one step, for all its partitions, on the loop's thread."""

    def __init__(self, node: AsyncNode, loop: UserLoop, copies: Callable[[Sequence[Any]], list[Any]]) -> None:
        self._node = node
        self._sleep = loop.sleep
        self._copies = copies
        self.most_running = node.concurrency  # the number of records whose calls can run at once
        self._slots = asyncio.Semaphore(node.concurrency)
        self._latest: dict[bytes, asyncio.Task[None]] = {}  # the latest unfinished task, by key

    async def call_all(self, calls: Sequence[AsyncCall], *, expects_more: bool) -> None:  # noqa: ARG002
        """Run calls concurrently. Calls with the same key run one after another.

        `expects_more` is false if the program ends with its present input.
        """
        async with asyncio.TaskGroup() as group:
            for call in calls:
                if call.key is None:
                    group.create_task(self._call(call, None), context=call.context)
                else:
                    task = group.create_task(self._call(call, self._latest.get(call.key)), context=call.context)
                    self._latest[call.key] = task
                    task.add_done_callback(partial(self._ended, call.key))

    def _ended(self, key: bytes, task: asyncio.Task[None]) -> None:
        """Forget a finished task, unless a newer task for the same key has replaced it."""
        if self._latest.get(key) is task:
            del self._latest[key]

    async def _call(self, call: AsyncCall, previous: asyncio.Task[None] | None) -> None:
        """Wait for the key's previous call, then run this call with retries and set its outcome."""
        if previous is not None:
            await asyncio.wait([previous])
        # Keep the concurrency slot while waiting to retry. During an outage, the other records then wait for a slot
        # instead of using up their retries.
        async with self._slots:
            backoff = retry_backoff()
            while backoff.tries < self._node.retries:
                # Pass a copy, because the function may modify its argument.
                outcome = await self._attempt(partial(self._results, call.value, needs_copy=True))
                if isinstance(outcome, list):
                    call.outcome = outcome
                    return
                await self._sleep(backoff.failed())
            call.outcome = await self._attempt(partial(self._results, call.value, needs_copy=False))

    async def _attempt(self, function: Callable[[], Awaitable[list[Any]]]) -> list[Any] | Exception:
        """Call the function once with a timeout, and return its results or the error that it raised."""
        node = self._node
        task = asyncio.current_task()
        assert task is not None
        await self._before_attempt()
        limit = asyncio.timeout(node.timeout_ms / 1000)
        try:
            async with limit:
                return await function()
        except BaseException as error:  # SystemExit or a stray CancelledError must not escape
            if isinstance(error, GeneratorExit):
                raise
            if task.cancelling():
                raise asyncio.CancelledError from error
            if limit.expired():
                return TimeoutError(f"{function_name(node.function)} did not finish within {node.timeout_ms} ms")
            return error if isinstance(error, Exception) else RuntimeError(f"the function raised {error!r}")

    async def _before_attempt(self) -> None:
        """Wait until the function may be called. This time does not count for the timeout."""

    async def _results(self, value: Any, *, needs_copy: bool) -> list[Any]:
        """Call the user's function, and return the values that the step emits for this record."""
        value = self._copies([value])[0] if needs_copy else value
        kind = self._node.kind
        called = self._node.function(value)
        if inspect.isasyncgen(called):
            return [item async for item in called]
        result = await called
        if kind == "filter":
            return [value] if result else []
        return [result] if kind == "map" else list(result)
