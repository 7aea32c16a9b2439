"""Provides the services that the engine gives to an operator: its output, error reports and time budget."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import OFFSET, PARTITION
from moldau.streams.columnar.batch import (
    HEADERS,
    KEY,
    ORIGIN,
    ROW,
    STREAM_TIME,
    TIME,
    ColumnBatch,
    LazyValues,
    internal_columns,
    row_numbers,
)
from moldau.streams.columnar.frames import drop_columns, select_columns
from moldau.streams.columnar.owners import TASK, Owners, owner_at
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.dsl.topology import calls_functions
from moldau.streams.engine.operator_traces import traced_results
from moldau.streams.engine.shuffle import original_record
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.errors import StateMismatch
from moldau.streams.execution.error_handling import MISSED, DroppedRecords, ErrorPolicy, OriginalRecord, reported_rows
from moldau.streams.execution.operator import GROUP_KEY, TOPIC, VALUE
from moldau.streams.execution.source_offsets import Offsets
from moldau.streams.operators.factory import traits_of
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.time_progress import FUTURE

_DROPPED = frozenset({GROUP_KEY, VALUE, TOPIC, PARTITION, OFFSET, ROW, ORIGIN, TASK})  # Later steps do not get these.
_FIRST_PIECE = 4096  # the row limit for the first call in `in_pieces`
_FIRST_CALLING_PIECE = 16  # that limit for several partitions whose results go to users' functions
_EXAMPLES = 5  # One call keeps at most this many dropped records as examples.


class OperatorServices:
    """A `StepContext`. `policies` has the error policy of each input.

    Results belong to `partition`, unless `has_several` is set. Their column TASK is used then.
    """

    def __init__(self, plan: OperatorPlan, partition: int, flow: Subtopology, policies: Sequence[ErrorPolicy]) -> None:
        self.plan = plan
        self.partition = partition
        self.has_several = False
        self.traits = traits_of(plan.what)
        self.clock = flow.policy.clock
        self.has_idleness = any(policy.source.idle_ms is not None for policy in policies)
        self.has_backlog = False  # true if the last commit ran out of time before the work was done
        self._calls_functions = any(map(calls_functions, plan.step.next))
        self._piece_rows = 1 if self._calls_functions else _FIRST_PIECE
        self._passes_future = not plan.step.is_updating and not all(port.what.is_timed for port in plan.inputs.values())
        self._flow = flow
        self._policies = policies
        self._serdes = [ValueSerde(plan.inputs[index].step.value) for index in sorted(plan.inputs)]

    def _owners(self, results: pl.DataFrame) -> Owners:
        """Return the partitions to which the operator's results belong."""
        return results.get_column(TASK).to_numpy() if self.has_several else self.partition

    def values(self, input: int, frame: pl.DataFrame) -> list[Any]:
        """Decode the values in an input's frame. Raise StateMismatch if they have another type."""
        try:
            return self._serdes[input].decode(frame[VALUE].to_list()) if frame.height else []
        except Broken as error:
            raise StateMismatch(
                self.plan.what.name, f"a stored or repartitioned value has another type: {error}"
            ) from None

    def emit(
        self,
        frame: pl.DataFrame,
        values: Sequence[Any] | LazyValues | None = None,
        replaced: Sequence[Any] | None = None,
    ) -> None:
        """Run the steps after the operator on a frame of its results."""
        if not frame.height:
            return
        if self.clock.causes is not None:
            frame = traced_results(self.clock.causes, self.plan.step, self.traits, frame, self.clock.now_ms)
        value = self.plan.step.value
        count = frame.height
        owners = self._owners(frame)
        names = frame.columns
        places = select_columns(frame, (TOPIC, PARTITION, OFFSET)) if OFFSET in names else None
        times = [] if STREAM_TIME in names else [frame.get_column(TIME).alias(STREAM_TIME)]
        results = frame if _DROPPED.isdisjoint(names) else drop_columns(frame, *_DROPPED)
        results = results.hstack([*times, row_numbers(ROW, count), row_numbers(ORIGIN, count)])
        if self._passes_future:
            results = self._with_future_marked(results)
        batch = ColumnBatch(results, value, (lambda: value.from_columns(frame)) if values is None else values)

        def original(at: int) -> OriginalRecord:
            """Return the result at index `at` as a record for error reports."""
            place = {} if places is None else places.row(at, named=True)
            row = {KEY: results[KEY][at], TIME: results[TIME][at], **place}
            row[HEADERS] = results[HEADERS][at] if HEADERS in results.columns else None
            try:
                row[VALUE] = ValueSerde(value).encode(batch.rows[at])
            except Exception:  # noqa: BLE001 - report the record without its value
                row[VALUE] = None
            return original_record(row, self.plan.what.name, owner_at(owners, at))

        rejections = DroppedRecords(self._flow.policy, count, original)
        if places is None:
            self._flow.run(batch, rejections, owners, replaced=replaced)
        else:
            partitions, offsets = (places[name].fill_null(-1).to_numpy() for name in (PARTITION, OFFSET))
            self._flow.run(batch, rejections, owners, (partitions, offsets), topics=places[TOPIC])

    def _with_future_marked(self, frame: pl.DataFrame) -> pl.DataFrame:
        """Set the stream time to FUTURE for the records that are too far ahead of the clock.

        The source already does this, but the value FUTURE is lost in repartitioning. The windows after this operator
        need it to drop such records.
        """
        ahead_ms = max(policy.source.ahead_ms for policy in self._policies)
        is_future = frame[TIME] > max(self.clock.now_ms, self.clock.followed_ms) + ahead_ms
        return frame.with_columns(frame[STREAM_TIME].set(is_future, FUTURE)) if is_future.any() else frame

    def select(self, partitions: Sequence[int]) -> None:
        """Prepare for a run of these partitions."""
        self.partition = partitions[0]
        self.has_several = len(partitions) > 1
        self.has_backlog = False
        # The rows of all partitions would be one piece, which could not end early if a function had become slow.
        if self.has_several and self._calls_functions:
            self._piece_rows = min(self._piece_rows, _FIRST_CALLING_PIECE)

    def in_pieces(self, work: Callable[[int], int]) -> bool:
        """Call `work` with a row limit until it is done or the commit's time is up. Return whether it is done."""
        budget = self.clock.budget
        while budget.has_time:
            rows = budget.spend(work, self._piece_rows, calls_functions=self._calls_functions)
            if rows is None:
                return True
            self._piece_rows = rows
        self.has_backlog = True
        return False

    def is_tolerant(self, input: int) -> bool:
        return self._policies[input].source.tolerant

    def drop(self, reason: str, frame: pl.DataFrame) -> None:
        """Count the rows of `frame` as dropped, and keep the last few as examples."""
        policy = self._flow.policy
        if reason in MISSED:
            rows = frame if policy.late_topic else frame.tail(_EXAMPLES)
            name = self.plan.what.name
            if records := [original_record(row, name, row.get(TASK, self.partition)) for row in reported_rows(rows)]:
                policy.drop_missed(name, reason, frame.height, records)
            return
        policy.dropped[reason] += frame.height
        for row in frame.select(internal_columns(frame)).tail(_EXAMPLES).iter_rows(named=True):
            policy.remember(reason, original_record(row, self.plan.what.name, row.get(TASK, self.partition))[:3])

    def shorten(self, time: int) -> None:
        self._flow.policy.shorten(self.plan.what.name, time)

    def fail(self, input: int, row: Mapping[str, Any], error: Exception) -> None:
        self._policies[input].fail(original_record(row, self.plan.what.name, row.get(TASK, self.partition)), error)


class StoreServices(OperatorServices):
    """An `OperatorContext`. Subclasses add the store and the input's offsets."""

    store: KeyedStore

    def __init__(self, plan: OperatorPlan, partition: int, flow: Subtopology, policies: Sequence[ErrorPolicy]) -> None:
        super().__init__(plan, partition, flow, policies)
        self.owns_total = False
        self.output_offsets: Offsets = {}
        self.source_ends: Offsets = {}
        self.cancel_calls: Callable[[], None] | None = None  # set while the task waits for async calls

    def retract_held(self, frame: pl.DataFrame) -> None:
        """Drop the output records that an unfinished step holds for the rows that `frame` retracts."""
        if (output := self._flow.runner.output) is not None and output.held:
            output.retract(frame, self._owners(frame))

    def await_calls(self, *, is_full: bool, cancel: Callable[[], None]) -> None:
        """Record that the operator is waiting for async calls. `is_full` pauses the task's input."""
        self.has_backlog = self.has_backlog or is_full
        self.cancel_calls = cancel
