"""Calls a user's functions for records and timers, in one sequence ordered by stream time.

A timer for time T fires after all records with a stream time before T, and before all other records. The watermark is
used only to learn that no more records before T will arrive, so the order of calls does not depend on batching. An idle
input can change the order: a timer may then fire before older records that arrive later.

If the program does not await quiet partitions, each key follows its own timestamps, so that a fast clock fires no
timers of other keys. A timer then fires before the first record of its key that is not earlier. Without such a record,
it fires when stream time has reached it, the sources were read to their ends, and the quiet partitions are idle.

A failed call leaves no state change, timer or output, and a failed timer does not fire again. If failures are
tolerated, the key's state is serialized after each call, so that it can be restored if the next call fails.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from heapq import heappop, heappush
from itertools import chain, count
from typing import Any, cast

import polars as pl

from moldau.streams.columnar.batch import TIME
from moldau.streams.columnar.owners import Owners, Span, span_owners, task_column
from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.dsl.processors import ProcessNode
from moldau.streams.dsl.topology import SourceNode, calls_functions
from moldau.streams.execution.error_handling import RECORD_ERRORS, reported_row
from moldau.streams.execution.input_rows import InputRows
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, Operator, OperatorContext, StepContext
from moldau.streams.execution.step_kind import Traits, ValueForm
from moldau.streams.execution.table_queries import QueryableStates
from moldau.streams.operators.ordered_buffer import OrderedBuffer, OrderedInput, OrderedRows, awaits_quiet, input_values
from moldau.streams.operators.processor_context import CallContext
from moldau.streams.operators.sorting_buffer import SortingBuffer
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.processor_state import EVENT_TIMERS, EXPIRIES, NEVER, WALL_TIMERS, KeyState, ProcessorStates
from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress, combined_progress
from moldau.worker.user_code import sync_result

_LOADED_KEYS = 4096
_DECODED_ROWS = 1024  # This many rows are decoded at once, so that they stay in the CPU cache until they are used.
_SLOW_CLOCK_MS = 60_000  # A partition that was read to its end delays the timers of live input at most this long.
_NO_ROWS = pl.DataFrame()

_Record = tuple[Any, int, int]  # a value, its timestamp and its stream time


def processor_states(plan: OperatorPlan, store: KeyedStore) -> ProcessorStates:
    """Return the states that a processor has in a store."""
    node = cast(ProcessNode, plan.what)
    steps = [plan.step, *(sent.step for sent in plan.inputs.values())]
    return ProcessorStates(store, node.name, node.state, [step.value.type for step in steps], node.migrate)


class ProcessorPartition(OrderedBuffer, QueryableStates):
    """The waiting records, the states and the timers of one partition."""

    def __init__(self, context: OperatorContext) -> None:
        super().__init__(context)
        self.states = processor_states(context.plan, context.store)
        self.context = context
        self.sorting = SortingBuffer(context.store)
        self.paused_at = NEVER  # the timestamp of a record that waits in this commit for a timer of its key
        self._committed = self.states.reading(cast(KeyedStore, context.store.view))

    def is_due(self, now_ms: int) -> bool:
        return self.states.first(WALL_TIMERS) <= now_ms

    @property
    def next_time(self) -> int:
        return min(super().next_time, self.sorting.next_time)

    def replay_problem(self) -> str:
        if self.states.first(WALL_TIMERS) == NEVER:
            return ""
        return f"{self.context.plan.what.name} sets wall-clock timers, and there is no record of which have fired"

    def state_of(self, key: bytes) -> Any:
        return self._committed.get(key)

    def states_between(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, Any]]:
        return self._committed.items(start, stop)

    def save_states(self) -> None:
        """Write the loaded states to the store, and report any that cannot be serialized."""
        for key, error in self.states.save() if self.states.loaded else ():
            self.context.fail(0, {GROUP_KEY: key}, error)


class ProcessOperator(Operator[ProcessorPartition]):
    """Runs a user's `on_record` and `on_timer` functions, with state and timers for each key.

    The partitions of a batch take turns. `_partition` is the one whose functions are being called.
    """

    _partition: ProcessorPartition

    def __init__(self, node: ProcessNode, context: StepContext) -> None:
        super().__init__(node, context)
        self._node = node
        self._ctx = CallContext(node, context.plan.step.value)
        self._is_tolerant = any(map(context.is_tolerant, context.plan.inputs))
        self._rows: OrderedRows | None = None
        # Keeps timers firing in order. Only a limited number of due timers is loaded from the store at once. If that
        # limit is reached, this is the (time, key) of the last loaded timer. Later timers must wait for the next load.
        self._fence = (NEVER, b"")
        # `_most` is the limit on the timers that one call of `_work` may fire, and `_fired` counts them.
        self._most = self._fired = 0
        self._timers_until = NEVER  # Later timers wait for a quiet partition to become idle.
        self._by_key = not awaits_quiet(context)
        self._backlog_until = NEVER  # Later timers and expiries wait until the sources were read to their ends.
        # The inputs whose senders report whether they were read to their ends.
        self._source_inputs = {
            index
            for index, sent in context.plan.inputs.items()
            if isinstance(source := sent.root.what, SourceNode) and source.idle_ms is not None
        }
        self._is_paused = False  # whether the current partition's next record waits for such a timer
        # Also limit the outputs of each call of `_work`, because later steps may run slow user functions on each
        # output.
        self._calls_functions = any(map(calls_functions, context.plan.step.next))
        self._most_outputs = 1 if self._calls_functions else NEVER

    @staticmethod
    def traits(node: ProcessNode) -> Traits:
        return Traits(follows_clock=True, grace_ms=node.grace_ms, value_form=ValueForm.ANY_JSON)

    def open(self, context: OperatorContext) -> ProcessorPartition:
        return ProcessorPartition(context)

    def advance(
        self,
        states: Mapping[int, ProcessorPartition],
        inputs: Sequence[InputRows],
        progress: InputProgress,
        now_ms: int,
    ) -> list[TimeProgress]:
        """Run the user's processor on pending records and due timers, and return the outputs' time progress."""
        self._ctx.now = now_ms
        progress = _without_slow_clocks(progress, now_ms) if self._by_key else progress
        if self._node.grace_ms or any(partition.sorting.next_time != FUTURE for partition in states.values()):
            progress = _delayed(progress, self._node.grace_ms)
            inputs = self._sorted(states, inputs, progress.combined.closing)
        quiet = (sent for sent in progress.senders.values() if sent.drained and not (sent.idle or sent.ended))
        self._timers_until = NEVER if self._node.grace_ms else min((sent.closing for sent in quiet), default=NEVER)
        self._backlog_until = NEVER
        if self._by_key and self._has_backlog(progress):  # The limit keeps the state of a long backlog bounded.
            self._backlog_until = progress.combined.closing - self._context.clock.rules.revise_ms
        ordered = OrderedInput(states, inputs, progress, waits=not self._node.grace_ms)
        is_done = self._context.in_pieces(partial(self._work, states, ordered, progress))
        results = []
        for partition in states.values():
            partition.save_states()
            result = partition.save(progress)
            first = partition.states.first(EVENT_TIMERS)
            is_held = not is_done or (self._by_key and first < result.closing)
            results.append(result.held_back(first) if is_held else result)
            partition.paused_at = NEVER
        return results

    def _has_backlog(self, progress: InputProgress) -> bool:
        """Return whether a source has unread records, which may be earlier than its stream time."""
        senders = (sent for sender, sent in progress.senders.items() if sender.input in self._source_inputs)
        return not self._context.clock.is_replay and not all(
            sent.drained or sent.idle or sent.ended for sent in senders
        )

    def _sorted(
        self, states: Mapping[int, ProcessorPartition], inputs: Sequence[InputRows], until: int
    ) -> list[InputRows]:
        """Hold the new rows, and return the rows up to a time in the order of their timestamps."""
        for rows in inputs:
            for owner, _, frame in rows._replace(senders=0).frames():
                states[owner].sorting.add(rows.input, frame, self._context.clock)
        taken = ((number, partition.sorting.take(until)) for number, partition in states.items())
        return [InputRows(input, frame, number, 0) for number, frames in taken for input, frame in frames]

    def _work(
        self, partitions: Mapping[int, ProcessorPartition], ordered: OrderedInput, progress: InputProgress, most: int
    ) -> int:
        """Process a batch of records and the timers due among them. Return the number of items handled.

        `most` limits the batch size.
        """
        ctx = self._ctx
        self._most = most
        self._fired = 0
        rows = self._rows = ordered.peek(most)
        ctx.frame = _NO_ROWS if rows is None else rows.frame
        records = iter(()) if rows is None else self._decoded(rows)
        stops = {} if rows is None else {number: stop for number, _, stop in rows.spans}
        keys = [] if rows is None else rows.frame[GROUP_KEY].to_list()
        emitted: list[Span] = []
        done = expired = 0
        self._is_paused = False
        for number, self._partition in partitions.items():
            first_output = len(ctx.outputs)
            stop = stops.get(number, done)
            expired += self._expire(progress) if self._node.ttl_ms is not None else 0
            done += self._run_partition(progress, keys[done:stop], done, records)
            if len(ctx.outputs) > first_output:
                emitted.append((number, first_output, len(ctx.outputs)))
            if done < stop or done + expired >= most or self._is_full():
                break
        if rows is not None:
            ordered.consume(done)
        if self._is_paused:
            ordered.pause(self._partition.context.partition)
        if emitted:
            emit = partial(self._emit, span_owners(emitted))
            budget = self._context.clock.budget
            self._most_outputs = budget.run(emit, self._most_outputs, calls_functions=self._calls_functions) or 1
        return done + self._fired + expired + self._is_paused

    def _run_partition(self, progress: InputProgress, keys: list[bytes], start: int, records: Iterator[_Record]) -> int:
        """Process the current partition's records and timers. Return the number of records processed.

        `keys` has the keys of its records, which begin at row `start` of the batch.
        """
        ctx = self._ctx
        partition = self._partition
        states = partition.states
        fired = self._fired
        if self._by_key and self._rows is not None:
            until = UNKNOWN
        elif self._rows is not None and keys:
            until = self._rows.times.item(start + len(keys) - 1)
        elif (until := progress.combined.closing) >= states.first(EVENT_TIMERS):
            until = min(until, partition.next_time, partition.paused_at, self._backlog_until)
        ctx.due = states.due(EVENT_TIMERS, until, self._most)  # A sorted list is a valid heap.
        has_timers = bool(ctx.due)
        self._fence = ctx.due[-1] if len(ctx.due) == self._most else (NEVER, b"")
        done = 0
        if keys:
            states.load(keys)
            done = self._records(keys, start, records)
        elif has_timers:
            self._fire_due(until)
        if states.first(WALL_TIMERS) <= ctx.now and not self._context.clock.once:
            self._fire_wall_timers(max(progress.combined.shown, 0))
        # Timers and expiry times are looked up in the store, so save the states now if either is used. Otherwise keep
        # the decoded states in memory until there are too many.
        uses_indexes = self._node.on_timer is not None or self._node.ttl_ms is not None
        if uses_indexes or has_timers or self._fired > fired or len(states.loaded) >= _LOADED_KEYS:
            partition.save_states()
        return done

    def _emit(self, owners: Owners, _most: int) -> int:
        frame, values = self._ctx.take_outputs(keeps_traces=self._context.clock.spans is not None)
        self._context.emit(frame.hstack([task_column(owners, frame.height)]), values)
        return frame.height

    def _decoded(self, rows: OrderedRows) -> Iterator[_Record]:
        """Return the value and the times of each row. The values are decoded in small chunks, when they are needed."""
        frame = rows.frame[VALUE].to_frame()
        chunks = (
            input_values(self._context, frame.slice(start, _DECODED_ROWS), rows.inputs[start : start + _DECODED_ROWS])
            for start in range(0, frame.height, _DECODED_ROWS)
        )
        return zip(chain.from_iterable(chunks), rows.frame[TIME].to_list(), rows.times.tolist(), strict=True)

    def _records(self, keys: list[bytes], start: int, records: Iterator[_Record]) -> int:
        """Call `on_record` for each row, firing due timers in between. Return the number of rows processed.

        It stops early when the limit on time, timers or outputs is reached.
        """
        ctx = self._ctx
        states = self._partition.states.loaded
        budget = self._context.clock.budget
        due = ctx.due
        outputs = ctx.outputs
        most = self._most_outputs
        fence = self._fence[0]
        by_key = self._by_key
        seconds = budget.seconds
        deadline_s = budget.deadline_s
        call = self._call_or_undo if self._is_tolerant else self._call
        on_record = self._node.on_record
        if spans := self._context.clock.spans:
            on_record = spans.for_rows(on_record, ctx.frame.slice(start, len(keys)))
        is_plain = not self._is_tolerant and self._node.ttl_ms is None
        for row, key, (value, time, stream_time) in zip(count(start), keys, records, strict=False):
            if by_key:
                entry = states[key]
                if entry.timers and not self._fire_own(key, entry, time, stream_time):
                    return row - start
            else:
                if (due and due[0][0] <= stream_time and not self._fire_due(stream_time)) or stream_time >= fence:
                    return row - start
                entry = states[key]
                # A record with a future timestamp is ahead of stream time, which never exceeds the wall clock. Before
                # processing such a record, fire its key's timers up to its timestamp.
                while time > stream_time and entry.timers and min(entry.timers.values())[0] <= time:
                    self._fire(key, entry, stream_time)
            has_past = entry.state is not None or entry.timers or entry.wall_timers
            ctx.is_late = is_late = bool(has_past) and time < entry.newest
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
            if not is_late:
                entry.newest = time
            if len(outputs) >= most or seconds() > deadline_s:
                return row + 1 - start
        return len(keys)

    def _fire_own(self, key: bytes, entry: KeyState[Any], time: int, stream_time: int) -> bool:
        """Fire a key's timers up to the timestamp of its next record. Return False if that record must wait."""
        while entry.timers and (requested := min(entry.timers.values())[1]) <= time:
            if requested > self._timers_until:
                self._is_paused = True
                self._partition.paused_at = time
            if self._is_paused or self._is_full():
                return False
            self._fired += 1
            self._fire(key, entry, min(stream_time, min(entry.timers.values())[0]))
        return True

    def _fire_due(self, until: int) -> bool:
        """Fire the event-time timers that are due by `until`. Return False if a work limit is reached first."""
        due = self._ctx.due
        states = self._partition.states.loaded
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
        for number, (_, key) in enumerate(self._partition.states.due(WALL_TIMERS, now, self._most)):
            if number and self._is_full():
                return
            self._fired += 1
            entry = self._partition.states.loaded[key]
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
        ctx.is_late = False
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
        elif entry.expires <= ctx.stream_time and not (self._by_key and ctx.time - entry.newest < ttl_ms):
            ctx.state, entry.expires = None, ctx.stream_time + ttl_ms
        else:
            entry.expires = max(ctx.stream_time + ttl_ms, 0 if entry.expires == NEVER else entry.expires)
        try:
            if (result := function(*arguments)) is not None:
                sync_result(result, "the function of process")
            entry.state = ctx.state
            if self._is_tolerant:
                self._partition.states.accept(key)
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
        emitted = len(outputs)
        times = entry.expires, entry.timers.copy(), entry.wall_timers.copy()
        if self._call(key, entry, function, arguments):
            return True
        entry.state = self._partition.states.accepted_state(key) if had_state else None
        entry.expires, entry.timers, entry.wall_timers = times
        del outputs[emitted:]
        return False

    def _fail(self, error: Exception) -> None:
        """Report the error of the current record or timer to the error policy."""
        ctx = self._ctx
        rows = self._rows
        if ctx.row is None or rows is None:
            self._partition.context.fail(0, {GROUP_KEY: ctx.group, TIME: ctx.time}, error)
        else:
            self._partition.context.fail(int(rows.inputs[ctx.row]), reported_row(rows.frame, ctx.row), error)

    def _expire(self, progress: InputProgress) -> int:
        """Delete the states whose time to live has passed. Return the number of keys examined."""
        until = min(self._partition.expired_before(progress), self._partition.states.first(EVENT_TIMERS))
        if self._by_key:
            until = min(until, self._backlog_until, self._partition.paused_at) if self._rows is None else UNKNOWN
        due = self._partition.states.due(EXPIRIES, until, self._most)
        for _, key in due:
            entry = self._partition.states.loaded[key]
            entry.expires_at = NEVER
            if entry.expires <= until:
                entry.state = None
        return len(due)


def _without_slow_clocks(progress: InputProgress, now_ms: int) -> InputProgress:
    """Treat a sender as idle if it was read to its end, but its time is far behind although others are current."""
    current = now_ms - _SLOW_CLOCK_MS
    slow = {
        sender: sent._replace(idle=True)
        for sender, sent in progress.senders.items()
        if sent.drained and not sent.idle and UNKNOWN < sent.closing < current
    }
    if not (slow and progress.is_complete and any(sent.closing >= current for sent in progress.senders.values())):
        return progress
    senders = {**progress.senders, **slow}
    closing = max(progress.combined.closing, combined_progress(senders.values()).closing)
    return progress._replace(senders=senders, combined=progress.combined._replace(closing=closing))


def _delayed(progress: InputProgress, grace_ms: int) -> InputProgress:
    """Return the progress of the input as it is after a grace period."""
    time = progress.combined
    shown, closing = (max(UNKNOWN, each - grace_ms) for each in time[:2])
    return progress._replace(combined=time._replace(shown=shown, closing=closing))
