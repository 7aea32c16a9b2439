"""Calls an `async def` function for each record, and emits the results in the order of the records.

A record stays in the state store until its result is emitted, so a commit never has to wait for a call. After a
restart, the function is called again for each record whose result was not committed.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextvars import Context, copy_context
from dataclasses import dataclass
from functools import partial
from itertools import islice, takewhile
from typing import Any

import numpy as np
import polars as pl
from msgspec.msgpack import decode, encode

from moldau.core.base.backoff import Backoff
from moldau.streams.columnar.batch import CHANGE, STREAM_TIME, ChangeKind, numbered_batch
from moldau.streams.columnar.frames import cells
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.async_steps import AsyncNode
from moldau.streams.dsl.row_versions import computes_versions
from moldau.streams.dsl.topology import function_name, needs_old_values
from moldau.streams.execution.error_handling import reported_row
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import GROUP_KEY, InputProgress, OperatorContext, PartitionOperator
from moldau.streams.execution.step_kind import Traits
from moldau.streams.execution.table_queries import QueryableOperator
from moldau.streams.execution.user_loop import UserLoop
from moldau.streams.operators.async_results import AsyncResults, decoded_results
from moldau.streams.operators.ordered_buffer import whole_updates
from moldau.streams.operators.row_results import RowResults
from moldau.streams.state.row_queue import RowQueue
from moldau.streams.state.time_progress import TimeProgress
from moldau.streams.tracing.columns import traces_of

_STARTED_MAX = 4096  # The maximum number of started calls per partition. A high `concurrency` increases it.
_FIRST_WAIT_S = 0.1
_LONGEST_WAIT_S = 10.0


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


class AsyncOperator(PartitionOperator, QueryableOperator):
    """Queues records, runs an async function on them concurrently, and emits the results in input order."""

    @staticmethod
    def traits(_node: AsyncNode) -> Traits:
        return Traits(sender_inputs=())

    def __init__(self, node: AsyncNode, context: OperatorContext) -> None:
        self._context = context
        self._loop = context.clock.user_loop
        copies = context.plan.inputs[0].step.value.copies
        self._caller = self._loop.shared.setdefault(node.name, AsyncCaller(node, self._loop, copies))
        self._queue = RowQueue(context.store, b"")
        self._calls: deque[AsyncCall] = deque()  # the started calls, in the same order as the rows of `_queue`
        self._futures: list[Future[None]] = []
        self._most = max(_STARTED_MAX, 4 * node.concurrency)
        step = context.plan.step
        self._input = step.inputs[0].step
        self._serde = ValueSerde(step.value)
        # `AsyncResults` keeps only the latest result per key. If a later lookup uses several versions of a row, an
        # older version can be retracted too. `RowResults` is needed in that case.
        reads_table = self._input.is_table and not computes_versions(step)
        self._results = (AsyncResults if reads_table else RowResults)(context.store, self._input)
        may_remove_rows = node.kind != "map" or context.is_tolerant(0)
        self._skips_old_values = reads_table and not may_remove_rows and not any(map(needs_old_values, step.next))

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:  # noqa: ARG002
        """Queue records for the user's async function."""
        if CHANGE in frame.columns and self._skips_old_values:
            frame = frame.filter(pl.col(CHANGE) != ChangeKind.UPDATE_BEFORE)
        if frame.height:
            self._queue.append(frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:  # noqa: ARG002
        """Emit the results of finished calls, start new calls, and return the time progress of the output."""
        self._context.in_pieces(self._emit)
        if len(self._calls) < min(len(self._queue), self._most):
            self._start(self._queue.peek(self._most)[len(self._calls) :])
        self._queue.save()
        time = self._queue.limited(progress.combined)
        if self._queue:
            self._context.await_calls(is_full=len(self._queue) > 2 * self._most, cancel=self._cancel)
        self._context.store.expire(time.shown)
        return time

    # Queries, which are supported if the input is a table.

    def rows(self, _window: int, start: bytes = b"", stop: bytes | None = None) -> Iterator[tuple[bytes, Any]]:
        return AsyncResults(self._context.store, self._input).committed(self._serde, start, stop)

    # Starting calls and emitting their results.

    def _start(self, frame: pl.DataFrame) -> None:
        """Start the async calls for the records in `frame`."""
        values = self._context.values(0, frame)
        ids = [b""] * frame.height
        if self._input.is_updating:
            batch = numbered_batch(frame, self._input.value, values)
            ids = self._results.ids(batch)
        calls = list(map(AsyncCall, frame[GROUP_KEY], values, cells(frame, CHANGE, 1), ids, frame[STREAM_TIME]))
        if spans := self._context.clock.spans:
            for call, trace in zip(calls, traces_of(frame), strict=True):
                with spans.of(trace).current():
                    call.context = copy_context()
        if calls:
            self._calls += calls
            # A retraction needs no call if it can reuse the stored results of its row.
            queued = self._calls if any(ids) else ()
            for index in self._results.known([call.row for call in queued], [call.change for call in queued]):
                self._calls[index].outcome = []
            self._futures = [future for future in self._futures if not future.done()]
            needed = [call for call in calls if call.outcome is None]
            self._futures.append(self._loop.submit(self._caller.call_all(needed)))

    def _outcome(self, call: AsyncCall) -> list[Any] | Exception | None:
        """Return the values to emit for a finished call, or its error.

        If the input has updates, the results of an insert are stored, and a retraction returns the stored results.
        """
        if not call.row:
            return call.outcome
        if call.change < 0:
            stored = self._results.pop(call.row, call.stream_time)
            return call.outcome if stored is None else decoded_results(self._serde, decode(stored))
        try:
            results = list(map(self._serde.encode, call.outcome if isinstance(call.outcome, list) else []))
        except Exception as error:  # noqa: BLE001 - a user's serializer may raise anything
            results = []
            call.outcome = error
        self._results.put(call.row, encode(results), call.stream_time)
        return call.outcome

    def _finished_rows(self, most: int) -> pl.DataFrame:
        """Return the rows at the front of the queue whose calls have finished.

        The old and the new value of an update are returned together.
        """
        most = max(most, 2)
        count = sum(1 for _ in takewhile(lambda call: call.outcome is not None, islice(self._calls, most)))
        if not count:
            return pl.DataFrame()
        frame = self._queue.peek(count)
        whole = whole_updates(frame)
        return frame[:whole] if whole or count < min(most, self._most, len(self._queue)) else frame

    def _emit(self, most: int) -> int:
        """Emit the results of a batch of finished async calls, and report the calls that failed.

        Return the number of calls handled. `most` is the approximate batch size.
        """
        frame = self._finished_rows(most)
        if not frame.height:
            return 0
        results: list[list[Any]] = []
        for row in range(frame.height):
            call = self._calls.popleft()
            outcome = self._outcome(call)
            # Report the failure of a retraction too. The result that it should have removed may stay in the output
            # forever.
            if isinstance(outcome, Exception):
                self._context.fail(0, reported_row(frame, row), outcome)
            results.append(outcome if isinstance(outcome, list) else [])
        rows = np.repeat(np.arange(frame.height), list(map(len, results)))
        self._context.emit(frame[rows], [value for values in results for value in values])
        self._queue.consume(frame.height)
        return frame.height

    def _cancel(self) -> None:
        for future in self._futures:
            future.cancel()


class AsyncCaller:
    """Runs the calls of one step, for all its partitions, on the loop's thread."""

    def __init__(self, node: AsyncNode, loop: UserLoop, copies: Callable[[Sequence[Any]], list[Any]]) -> None:
        self._node = node
        self._sleep = loop.sleep
        self._copies = copies
        self._slots = asyncio.Semaphore(node.concurrency)
        self._latest: dict[bytes, asyncio.Task[None]] = {}  # the latest unfinished task, by key

    async def call_all(self, calls: Sequence[AsyncCall]) -> None:
        """Run calls concurrently. Calls with the same key run one after another."""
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
        backoff = Backoff(_FIRST_WAIT_S, _LONGEST_WAIT_S)
        # Keep the concurrency slot while waiting to retry. During an outage, the other records then wait for a slot
        # instead of using up their retries.
        async with self._slots:
            while backoff.tries < self._node.retries:
                outcome = await self._attempt(call.value, is_last=False)
                if isinstance(outcome, list):
                    call.outcome = outcome
                    return
                await self._sleep(backoff.failed())
            call.outcome = await self._attempt(call.value, is_last=True)

    async def _attempt(self, value: Any, *, is_last: bool) -> list[Any] | Exception:
        """Call the function once with a timeout, and return its results or the error that it raised."""
        node = self._node
        task = asyncio.current_task()
        assert task is not None
        limit = asyncio.timeout(node.timeout_ms / 1000)
        try:
            async with limit:
                # Pass a copy if there may be a retry, because the function may modify its argument.
                return await self._results(value if is_last else self._copies([value])[0])
        except BaseException as error:  # SystemExit or a stray CancelledError must not escape
            if isinstance(error, GeneratorExit):
                raise
            if task.cancelling():
                raise asyncio.CancelledError from error
            if limit.expired():
                return TimeoutError(f"{function_name(node.function)} did not finish within {node.timeout_ms} ms")
            return error if isinstance(error, Exception) else RuntimeError(f"the function raised {error!r}")

    async def _results(self, value: Any) -> list[Any]:
        """Call the user's function, and return the values that the step emits for this record."""
        kind = self._node.kind
        called = self._node.function(value)
        if inspect.isasyncgen(called):
            return [item async for item in called]
        result = await called
        if kind == "filter":
            return [value] if result else []
        return [result] if kind == "map" else list(result)
