"""Calls an `async def` function with the values of many records, which may come from all partitions of the process.

The records wait in the step's state as they do for `async_calls`, which also emits their results in order.

A batch takes records until it is full, or until it is due and may start. If its call fails, each half is sent
separately. When one of them succeeds, the service works, and the other is split further without waiting. Otherwise the
parts are retried as they are. Only a record that fails alone is reported.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from moldau.streams.columnar.model_hooks import is_numpy
from moldau.streams.dsl.async_batches import AsyncBatchNode
from moldau.streams.dsl.topology import function_name
from moldau.streams.execution.user_loop import UserLoop
from moldau.streams.operators.async_caller import AsyncCall, AsyncCaller, retry_backoff
from moldau.streams.operators.async_calls import AsyncOperator

_FINAL_WAIT_S = 0.05  # A run that ends with its input waits only for the other partitions of the same commit.

_Failure = tuple[list[AsyncCall], Exception]


@dataclass(eq=False, slots=True)
class _Batch:
    task: asyncio.Task[None] = field(init=False)
    calls: list[AsyncCall] = field(default_factory=list)
    is_full: asyncio.Event = field(default_factory=asyncio.Event)
    waiters: int = 0  # the calls of `call_all` that have records in this batch


class BatchCaller(AsyncCaller):
    """Forms and sends the batches of one step, on the loop's thread."""

    def __init__(self, node: AsyncBatchNode, loop: UserLoop, copies: Callable[[Sequence[Any]], list[Any]]) -> None:
        super().__init__(node, loop, copies)
        self._batching = node.batching
        self.most_running = node.concurrency * node.batching.size
        self._open: _Batch | None = None  # the batch that takes new records
        self._next_start_s = 0.0  # the loop time from which the rate limit allows another call

    async def call_all(self, calls: Sequence[AsyncCall], *, expects_more: bool) -> None:
        """Add calls to batches, and wait for them. If cancelled, cancel the batches that no other partition needs."""
        wait_s = self._batching.wait_ms / 1000
        batches = dict.fromkeys(
            self._add(call, wait_s if expects_more else min(wait_s, _FINAL_WAIT_S)) for call in calls
        )
        for batch in batches:
            batch.waiters += 1
        try:
            if batches:
                await asyncio.wait([batch.task for batch in batches])
        finally:
            for batch in batches:
                batch.waiters -= 1
            if unneeded := [batch for batch in batches if not batch.waiters and batch.task.cancel()]:
                self._open = None if self._open in unneeded else self._open
                await asyncio.wait([batch.task for batch in unneeded])

    def _add(self, call: AsyncCall, wait_s: float) -> _Batch:
        """Add a call to the open batch, or to a new one that is due after `wait_s`. Return that batch."""
        if (batch := self._open) is None:
            batch = self._open = _Batch()
            batch.task = asyncio.create_task(self._send(batch, wait_s))
        batch.calls.append(call)
        if len(batch.calls) == self._batching.size:
            self._open = None
            batch.is_full.set()
        return batch

    async def _send(self, batch: _Batch, wait_s: float) -> None:
        """Wait until a batch is full or due and may start, and then set the outcomes of its calls."""
        waits = [asyncio.ensure_future(self._sleep(wait_s)), asyncio.ensure_future(batch.is_full.wait())]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
        async with self._slots:
            for calls, error in await self._send_with_retries(batch.calls):
                await self._isolate(calls, error)

    async def _send_with_retries(self, calls: list[AsyncCall]) -> list[_Failure]:
        """Send a batch until it succeeds or has no retries left. Return the parts that still fail."""
        backoff = retry_backoff()
        failures = await self._send_parts([calls])
        while failures and backoff.tries < self._node.retries:
            await self._sleep(backoff.failed())
            parts = _halves(calls) if backoff.tries == 1 else [part for part, _ in failures]
            failures = await self._send_parts(parts)
            while len(failures) < len(parts) and any(len(part) > 1 for part, _ in failures):
                parts = [half for part, _ in failures if len(part) > 1 for half in _halves(part)]
                single = [failure for failure in failures if len(failure[0]) == 1]
                failures = single + await self._send_parts(parts)
                parts += [part for part, _ in single]
        return failures

    async def _isolate(self, calls: list[AsyncCall], error: Exception) -> None:
        """Split a part that has no retries left, and report the records that fail alone.

        The first record is decided first, so that a program that stops at an error does not wait for all the others.
        """
        if len(calls) == 1:
            calls[0].outcome = error
            return
        for half in _halves(calls):
            # A record that has not been sent alone yet gets its own retries.
            for part, failure in await (self._send_with_retries(half) if len(half) == 1 else self._send_parts([half])):
                await self._isolate(part, failure)

    async def _send_parts(self, parts: Sequence[list[AsyncCall]]) -> list[_Failure]:
        """Send each part once, and set the outcomes of those that succeed. Return the others."""
        failures = []
        for calls in parts:
            outcome = await self._attempt(partial(self._batch_results, calls))
            if isinstance(outcome, Exception):
                failures.append((calls, outcome))
                continue
            for call, result in zip(calls, outcome, strict=True):
                call.outcome = _outcome(result)
        return failures

    async def _before_attempt(self) -> None:
        """Wait until the rate limit allows a call. Calls are spaced evenly, so that no second has too many."""
        if (rate := self._batching.rate_limit) is not None:
            now_s = asyncio.get_running_loop().time()
            start_s = max(now_s, self._next_start_s)
            self._next_start_s = start_s + 1 / rate
            await self._sleep(start_s - now_s)

    async def _batch_results(self, calls: list[AsyncCall]) -> list[Any]:
        """Call the user's function, and return one result for each call."""
        if self._open is not None and self._open.calls is calls:
            self._open = None
        # Pass copies, because the function may modify them, and a failed batch is sent again.
        results = await self._node.function(self._copies([call.value for call in calls]))
        name = function_name(self._node.function)
        if isinstance(results, str | bytes | Mapping) or not hasattr(results, "__len__"):
            raise TypeError(f"{name} must return a list with one result for each value, not {type(results).__name__}")
        if len(results) != len(calls):
            raise ValueError(f"{name} must return one result for each value, but gave {len(results)} for {len(calls)}")
        return results.tolist() if is_numpy(results) else list(results)


def _halves(calls: list[AsyncCall]) -> list[list[AsyncCall]]:
    return [calls[: len(calls) // 2], calls[len(calls) // 2 :]] if len(calls) > 1 else [calls]


def _outcome(result: Any) -> list[Any] | Exception:
    """Return the values to emit for one result of a batch, or the error that it stands for."""
    if not isinstance(result, BaseException):
        return [result]
    return result if isinstance(result, Exception) else RuntimeError(f"the function returned {result!r}")


class AsyncBatchOperator(AsyncOperator):
    """Queues records, sends them to an async function in batches, and emits the results in input order."""

    caller_class = BatchCaller
