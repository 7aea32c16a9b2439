"""Calls an `async def` function for each record, and emits the results in the order of the records.

A record stays in the state store until its result is emitted, so a commit never has to wait for a call. After a
restart, the function is called again for each record whose result was not committed.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from itertools import islice, takewhile
from typing import Any, ClassVar

import numpy as np
from msgspec.msgpack import decode, encode

from moldau.streams.columnar.batch import CHANGE, STREAM_TIME, ChangeKind, numbered_batch
from moldau.streams.columnar.frames import cells
from moldau.streams.columnar.owners import Span, with_tasks
from moldau.streams.columnar.row_ranges import RowRange, gathered
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.async_steps import AsyncNode
from moldau.streams.dsl.row_versions import computes_versions
from moldau.streams.dsl.topology import needs_old_values
from moldau.streams.execution.error_handling import reported_row
from moldau.streams.execution.input_rows import InputRows
from moldau.streams.execution.operator import (
    GROUP_KEY,
    InputProgress,
    Operator,
    OperatorContext,
    PartitionState,
    StepContext,
)
from moldau.streams.execution.step_kind import Traits
from moldau.streams.execution.table_queries import QueryableOperator
from moldau.streams.operators.async_caller import AsyncCall, AsyncCaller
from moldau.streams.operators.async_results import AsyncResults, decoded_results
from moldau.streams.operators.row_results import RowResults
from moldau.streams.state.row_queue import RowQueue
from moldau.streams.state.time_progress import TimeProgress
from moldau.streams.tracing.columns import traces_of

_STARTED_MAX = 4096  # The maximum number of started calls per partition. A high `concurrency` increases it.


class AsyncPartition(PartitionState, QueryableOperator):
    """The queued records of one partition, their started calls and their stored results.

    At most `most` calls are started at a time.
    """

    def __init__(self, context: OperatorContext, most: int, *, reads_table: bool) -> None:
        self.queue = RowQueue(context.store, b"")
        self._context = context
        self._most = most
        self._calls: deque[AsyncCall] = deque()  # the started calls, in the same order as the rows of `queue`
        self._futures: list[Future[None]] = []
        self._input = context.plan.step.inputs[0].step
        self._serde = ValueSerde(context.plan.step.value)
        self.results = (AsyncResults if reads_table else RowResults)(context.store, self._input)

    def is_due(self, _now_ms: int) -> bool:
        return False  # While calls run, `await_calls` asks for the next commit.

    def rows(self, _window: int, start: bytes = b"", stop: bytes | None = None) -> Iterator[tuple[bytes, Any]]:
        """Yield the committed results, if the input is a table."""
        return AsyncResults(self._context.store, self._input).committed(self._serde, start, stop)

    def unstarted(self) -> list[RowRange]:
        """Return the queued rows whose calls should start now."""
        skipped = len(self._calls)
        ranges = []
        for rows in self.queue.peek_ranges(self._most) if skipped < min(len(self.queue), self._most) else ():
            if skipped < len(rows.times):
                ranges.append(rows.after(skipped))
            skipped = max(0, skipped - len(rows.times))
        return ranges

    def start(self, calls: Sequence[AsyncCall], caller: AsyncCaller) -> None:
        """Start the calls for the `unstarted` rows."""
        self._calls += calls
        # A retraction needs no call if it can reuse the stored results of its row.
        queued = self._calls if any(call.row for call in calls) else ()
        for index in self.results.known([call.row for call in queued], [call.change for call in queued]):
            self._calls[index].outcome = []
        self._futures = [future for future in self._futures if not future.done()]
        needed = [call for call in calls if call.outcome is None]
        clock = self._context.clock
        self._futures.append(clock.user_loop.submit(caller.call_all(needed, expects_more=not clock.once)))

    def finished(self, most: int) -> int:
        """Return the number of finished calls at the front of the queue, up to about `most`.

        The old and the new value of an update are counted together.
        """
        most = max(most, 2)
        calls = list(takewhile(lambda call: call.outcome is not None, islice(self._calls, most)))
        whole = len(calls)
        while whole and calls[whole - 1].change == ChangeKind.UPDATE_BEFORE:
            whole -= 1
        return whole if whole or len(calls) < min(most, self._most, len(self.queue)) else len(calls)

    def take_outcome(self) -> list[Any] | Exception | None:
        """Remove the first call, which has finished. Return the values to emit, or its error.

        If the input has updates, the results of an insert are stored, and a retraction returns the stored results.
        """
        call = self._calls.popleft()
        if not call.row:
            return call.outcome
        if call.change < 0:
            stored = self.results.pop(call.row, call.stream_time)
            return call.outcome if stored is None else decoded_results(self._serde, decode(stored))
        try:
            results = list(map(self._serde.encode, call.outcome if isinstance(call.outcome, list) else []))
        except Exception as error:  # noqa: BLE001 - a user's serializer may raise anything
            results = []
            call.outcome = error
        self.results.put(call.row, encode(results), call.stream_time)
        return call.outcome

    def save(self, progress: InputProgress) -> TimeProgress:
        """Store the queued records, and return the time progress of the output."""
        self.queue.save()
        time = self.queue.limited(progress.combined)
        if self.queue:
            self._context.await_calls(is_full=len(self.queue) > 2 * self._most, cancel=self._cancel)
        self._context.store.expire(time.shown)
        return time

    def _cancel(self) -> None:
        for future in self._futures:
            future.cancel()


class AsyncOperator(Operator[AsyncPartition]):
    """Queues records, runs an async function on them concurrently, and emits the results in input order."""

    caller_class: ClassVar[Callable[..., AsyncCaller]] = AsyncCaller

    def __init__(self, node: AsyncNode, context: StepContext) -> None:
        super().__init__(node, context)
        step = context.plan.step
        self._input = step.inputs[0].step
        loop = context.clock.user_loop
        self._caller = loop.shared.setdefault(node.name, type(self).caller_class(node, loop, self._input.value.copies))
        # `AsyncResults` keeps only the latest result per key. If a later lookup uses several versions of a row, an
        # older version can be retracted too. `RowResults` is needed in that case.
        self._reads_table = self._input.is_table and not computes_versions(step)
        may_remove_rows = node.kind != "map" or context.is_tolerant(0)
        needs_old = may_remove_rows or any(map(needs_old_values, step.next))
        self._skips_old_values = self._reads_table and not needs_old

    @staticmethod
    def traits(_node: AsyncNode) -> Traits:
        return Traits(sender_inputs=())

    def open(self, context: OperatorContext) -> AsyncPartition:
        return AsyncPartition(context, max(_STARTED_MAX, 4 * self._caller.most_running), reads_table=self._reads_table)

    def advance(
        self, states: Mapping[int, AsyncPartition], inputs: Sequence[InputRows], progress: InputProgress, _now_ms: int
    ) -> list[TimeProgress]:
        """Emit the results of finished calls, start new calls, and return the time progress of the outputs."""
        for rows in inputs:
            if CHANGE in rows.frame.columns and self._skips_old_values:
                rows = rows.only(rows.frame[CHANGE].to_numpy() != ChangeKind.UPDATE_BEFORE)
            for owner, _, part in rows.ranges() if rows.frame.height else ():
                states[owner].queue.append_range(part)
        self._context.in_pieces(partial(self._emit, states))
        self._start([(state, ranges) for state in states.values() if (ranges := state.unstarted())])
        return [state.save(progress) for state in states.values()]

    def _start(self, unstarted: Sequence[tuple[AsyncPartition, list[RowRange]]]) -> None:
        """Start the async calls for these rows of each partition."""
        if not unstarted:
            return
        frame = gathered([rows for _, ranges in unstarted for rows in ranges])
        values = self._context.values(0, frame)
        ids = [b""] * frame.height
        if self._input.is_updating:
            ids = unstarted[0][0].results.ids(numbered_batch(frame, self._input.value, values))
        keys, stream_times = (frame[name].to_list() for name in (GROUP_KEY, STREAM_TIME))
        calls = list(map(AsyncCall, keys, values, cells(frame, CHANGE, 1), ids, stream_times))
        if spans := self._context.clock.spans:
            for call, trace in zip(calls, traces_of(frame), strict=True):
                with spans.of(trace).current():
                    call.context = copy_context()
        rest = iter(calls)
        for state, ranges in unstarted:
            state.start(list(islice(rest, sum(len(rows.times) for rows in ranges))), self._caller)

    def _emit(self, states: Mapping[int, AsyncPartition], most: int) -> int:
        """Emit the results of a batch of finished async calls, and report the calls that failed.

        Return the number of calls handled. `most` is the approximate batch size.
        """
        ranges: list[RowRange] = []
        spans: list[Span] = []
        size = 0
        for partition, state in states.items():
            if size < most and (count := state.finished(most - size)):
                ranges += state.queue.peek_ranges(count, sys.maxsize)  # These rows are in memory as calls already.
                spans.append((partition, size, size := size + count))
        if not spans:
            return 0
        frame = with_tasks(gathered(ranges), spans)
        results: list[list[Any]] = []
        for partition, start, stop in spans:
            for row in range(start, stop):
                outcome = states[partition].take_outcome()
                # Report the failure of a retraction too. The result that it should have removed may stay in the output
                # forever.
                if isinstance(outcome, Exception):
                    self._context.fail(0, reported_row(frame, row), outcome)
                results.append(outcome if isinstance(outcome, list) else [])
            states[partition].queue.consume(stop - start)
        counts = list(map(len, results))
        frame = frame if set(counts) == {1} else frame[np.repeat(np.arange(size), counts)]
        self._context.emit(frame, [value for values in results for value in values])
        return size
