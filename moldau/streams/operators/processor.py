"""Calls a user's functions for records and timers, in one sequence ordered by stream time.

A timer for time T fires after all records with a stream time before T, and before all other records. The watermark is
used only to learn that no more records before T will arrive, so the order of calls does not depend on batching. An idle
input can change the order: a timer may then fire before older records that arrive later.

A failed call leaves no state change, timer or output, and a failed timer does not fire again. If failures are
tolerated, the key's state is serialized after each call, so that it can be restored if the next call fails.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from heapq import heappop, heappush
from itertools import chain
from typing import Any, cast

import polars as pl

from moldau.streams.columnar.batch import TIME
from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.dsl.processors import ProcessNode
from moldau.streams.dsl.topology import calls_functions
from moldau.streams.execution.error_handling import RECORD_ERRORS, reported_row
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.operators.ordered_buffer import OrderedBuffer, OrderedRows, input_values
from moldau.streams.operators.processor_context import CallContext
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.processor_state import EVENT_TIMERS, EXPIRIES, NEVER, WALL_TIMERS, KeyState, ProcessorStates
from moldau.streams.state.time_progress import TimeProgress
from moldau.worker.user_code import sync_result

_LOADED_KEYS = 4096
_DECODED_ROWS = 1024  # This many rows are decoded at once, so that they stay in the CPU cache until they are used.


def processor_states(plan: OperatorPlan, store: KeyedStore) -> ProcessorStates:
    """Return the states that a processor has in a store."""
    node = cast(ProcessNode, plan.what)
    steps = [plan.step, *(sent.step for sent in plan.inputs.values())]
    return ProcessorStates(store, node.name, node.state, [step.value.type for step in steps], node.migrate)


class ProcessOperator:
    """Runs a user's `on_record` and `on_timer` functions, with state and timers for each key."""

    def __init__(self, node: ProcessNode, context: OperatorContext) -> None:
        self.states = processor_states(context.plan, context.store)
        self._node = node
        self._context = context
        self._buffer = OrderedBuffer(context)
        self._ctx = CallContext(node, context.plan.step.value)
        self._is_tolerant = any(map(context.is_tolerant, context.plan.inputs))
        self._rows: OrderedRows | None = None
        # Keeps timers firing in order. Only a limited number of due timers is loaded from the store at once. If that
        # limit is reached, this is the (time, key) of the last loaded timer. Later timers must wait for the next load.
        self._fence = (NEVER, b"")
        # `_most` is the limit on the timers that one call of `_work` may fire, and `_fired` counts them.
        self._most = self._fired = 0
        # Also limit the outputs of each call of `_work`, because later steps may run slow user functions on each
        # output.
        self._calls_functions = any(map(calls_functions, context.plan.step.next))
        self._most_outputs = 1 if self._calls_functions else NEVER

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        self._buffer.add(sender, frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Run the user's processor on pending records and due timers, and return the output's time progress."""
        self._ctx.now = now_ms
        is_done = self._context.in_pieces(partial(self._work, progress))
        self._save()
        result = self._buffer.save(progress)
        return result if is_done else result.held_back(self.states.first(EVENT_TIMERS))

    def _work(self, progress: InputProgress, most: int) -> int:
        """Process a batch of records and the timers due among them. Return the number of items handled.

        `most` limits the batch size.
        """
        ctx = self._ctx
        self._most = most
        self._fired = 0
        expired = self._expire(progress) if self._node.ttl_ms is not None else 0
        rows = self._rows = self._buffer.peek(progress, most)
        until = min(progress.combined.closing, self._buffer.next_time) if rows is None else int(rows.times[-1])
        ctx.due = self.states.due(EVENT_TIMERS, until, most)  # A sorted list is a valid heap.
        has_timers = bool(ctx.due)
        self._fence = ctx.due[-1] if len(ctx.due) == most else (NEVER, b"")
        ctx.frame = pl.DataFrame() if rows is None else rows.frame
        if rows is None:
            done = 0
            self._fire_due(until)
        else:
            done = self._records(rows)
            self._buffer.consume(done)
        if not self._context.clock.once:
            self._fire_wall_timers(max(progress.combined.shown, 0))
        # Timers and expiry times are looked up in the store, so save the states now if either is used. Otherwise keep
        # the decoded states in memory until there are too many.
        has_indexes = has_timers or self._fired or self._node.on_timer is not None or self._node.ttl_ms is not None
        if has_indexes or len(self.states.loaded) >= _LOADED_KEYS:
            self._save()
        if ctx.outputs:
            budget = self._context.clock.budget
            self._most_outputs = budget.run(self._emit, self._most_outputs, calls_functions=self._calls_functions) or 1
        return done + self._fired + expired

    def _save(self) -> None:
        """Write the loaded states to the store, and report any that cannot be serialized."""
        for key, error in self.states.save():
            self._context.fail(0, {GROUP_KEY: key}, error)

    def _emit(self, _most: int) -> int:
        frame, values = self._ctx.take_outputs(keeps_traces=self._context.clock.spans is not None)
        self._context.emit(frame, values)
        return frame.height

    def _values(self, rows: OrderedRows) -> Iterator[list[Any]]:
        """Yield the decoded values of the rows in small chunks."""
        frame = pl.DataFrame([rows.frame[VALUE]])
        for start in range(0, frame.height, _DECODED_ROWS):
            at = slice(start, start + _DECODED_ROWS)
            yield input_values(self._context, OrderedRows(frame[at], rows.times[at], rows.inputs[at]))

    def _records(self, rows: OrderedRows) -> int:
        """Call `on_record` for each row, firing due timers in between. Return the number of rows processed.

        It stops early when the limit on time, timers or outputs is reached.
        """
        ctx = self._ctx
        states = self.states.loaded
        budget = self._context.clock.budget
        keys = rows.frame[GROUP_KEY].to_list()
        self.states.load(keys)
        due = ctx.due
        outputs = ctx.outputs
        most = self._most_outputs
        fence = self._fence[0]
        seconds = budget.seconds
        deadline_s = budget.deadline_s
        call = self._call_or_undo if self._is_tolerant else self._call
        on_record = self._node.on_record
        if spans := self._context.clock.spans:
            on_record = spans.for_rows(on_record, rows.frame)
        is_plain = not self._is_tolerant and self._node.ttl_ms is None
        columns = keys, chain.from_iterable(self._values(rows)), rows.frame[TIME].to_list(), rows.times.tolist()
        for row, (key, value, time, stream_time) in enumerate(zip(*columns, strict=True)):
            if (due and due[0][0] <= stream_time and not self._fire_due(stream_time)) or stream_time >= fence:
                return row
            entry = states[key]
            # A record with a future timestamp is ahead of stream time, which never exceeds the wall clock. Before
            # processing such a record, fire its key's timers up to its timestamp.
            while time > stream_time and entry.timers and min(entry.timers.values())[0] <= time:
                self._fire(key, entry, stream_time)
            ctx.row = row
            ctx.time = time
            ctx.stream_time = stream_time
            if is_plain:  # `_call`, inlined for speed
                ctx.group = key
                ctx.entry = entry
                ctx.state = entry.state
                entry.expires = NEVER
                try:
                    if (result := on_record(value, ctx)) is not None:
                        sync_result(result, "on_record")
                except RECORD_ERRORS as error:
                    self._fail(error)
                entry.state = ctx.state
            else:
                call(key, entry, on_record, (value, ctx))
            if len(outputs) >= most or seconds() > deadline_s:
                return row + 1
        return len(keys)

    def _fire_due(self, until: int) -> bool:
        """Fire the event-time timers that are due by `until`. Return False if a work limit is reached first."""
        due = self._ctx.due
        states = self.states.loaded
        while due and due[0][0] <= until:
            if due[0] > self._fence or self._is_full():
                return False
            time, key = heappop(due)
            entry = states[key]
            if time != entry.timers_at:
                continue
            self._fired += 1
            if entry.timers and min(entry.timers.values())[0] == time:
                self._fire(key, entry, time)
            entry.timers_at = min(entry.timers.values())[0] if entry.timers else NEVER
            if entry.timers:
                heappush(due, (entry.timers_at, key))
        return True

    def _fire(self, key: bytes, entry: KeyState[Any], stream_time: int) -> None:
        """Remove the key's earliest event-time timer, and call `on_timer` for it."""
        (_, time), name = min((times, name) for name, times in entry.timers.items())
        del entry.timers[name]
        self._on_timer(key, entry, name, time, stream_time)

    def _fire_wall_timers(self, stream_time: int) -> None:
        """Fire the earliest due wall-clock timer of each key, until a work limit is reached."""
        now = self._ctx.now
        for count, (_, key) in enumerate(self.states.due(WALL_TIMERS, now, self._most)):
            if count and self._is_full():
                return
            self._fired += 1
            entry = self.states.loaded[key]
            entry.wall_timers_at = NEVER
            time, name = min(((time, name) for name, time in entry.wall_timers.items()), default=(NEVER, ""))
            if time <= now:
                del entry.wall_timers[name]
                self._on_timer(key, entry, name, time, stream_time)

    def _on_timer(self, key: bytes, entry: KeyState[Any], name: str, time: int, stream_time: int) -> None:
        if self._node.on_timer is None:  # Ignore a timer that an earlier version of the program has set.
            return
        ctx = self._ctx
        ctx.row = None
        ctx.time = time
        ctx.stream_time = stream_time
        ctx.timer = name
        (self._call_or_undo if self._is_tolerant else self._call)(key, entry, self._node.on_timer, (ctx,))
        ctx.timer = None

    def _is_full(self) -> bool:
        """Return whether the current call of `_work` has reached its limit on time, timers or outputs."""
        is_spent = self._fired > 0 and self._context.clock.budget.is_spent
        return is_spent or self._fired >= self._most or len(self._ctx.outputs) >= self._most_outputs

    def _call(self, key: bytes, entry: KeyState[Any], function: Callable[..., Any], arguments: tuple[Any, ...]) -> bool:
        """Call a user's function with the key's state, and renew the state's time to live.

        Return False if the function raised and the error policy lets the program continue.
        """
        ctx = self._ctx
        ttl_ms = self._node.ttl_ms
        ctx.group = key
        ctx.entry = entry
        ctx.state = entry.state
        if ttl_ms is None:
            entry.expires = NEVER
        elif entry.expires <= ctx.stream_time:
            ctx.state, entry.expires = None, ctx.stream_time + ttl_ms
        else:
            entry.expires = max(ctx.stream_time + ttl_ms, 0 if entry.expires == NEVER else entry.expires)
        try:
            if (result := function(*arguments)) is not None:
                sync_result(result, "the function of process")
            entry.state = ctx.state
            if self._is_tolerant:
                self.states.accept(key)
        except RECORD_ERRORS as error:
            self._fail(error)
            return False
        return True

    def _call_or_undo(
        self, key: bytes, entry: KeyState[Any], function: Callable[..., Any], arguments: tuple[Any, ...]
    ) -> bool:
        """Call a user's function. If it fails, undo its changes to state, timers and outputs, and return False."""
        outputs = self._ctx.outputs
        had_state = entry.state is not None
        count = len(outputs)
        times = entry.expires, entry.timers.copy(), entry.wall_timers.copy()
        if self._call(key, entry, function, arguments):
            return True
        entry.state = self.states.accepted_state(key) if had_state else None
        entry.expires, entry.timers, entry.wall_timers = times
        del outputs[count:]
        return False

    def _fail(self, error: Exception) -> None:
        """Report the error of the current record or timer to the error policy."""
        ctx = self._ctx
        rows = self._rows
        if ctx.row is None or rows is None:
            self._context.fail(0, {GROUP_KEY: ctx.group, TIME: ctx.time}, error)
        else:
            self._context.fail(int(rows.inputs[ctx.row]), reported_row(rows.frame, ctx.row), error)

    def _expire(self, progress: InputProgress) -> int:
        """Delete the states whose time to live has passed. Return the number of keys examined."""
        until = min(self._buffer.expired_before(progress), self.states.first(EVENT_TIMERS))
        due = self.states.due(EXPIRIES, until, self._most)
        for _, key in due:
            entry = self.states.loaded[key]
            entry.expires_at = NEVER
            if entry.expires <= until:
                entry.state = None
        return len(due)
