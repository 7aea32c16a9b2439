"""Runs one partition of a stateful operator.

The task feeds the operator its records, tracks the progress of the upstream tasks (senders), and writes the changelog.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import msgspec
import polars as pl

from moldau.streams.aggregation.columns import with_added_fields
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
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.dsl.clock_filters import ClockFilterNode
from moldau.streams.dsl.current_joins import CurrentJoinNode
from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.dsl.row_versions import computes_versions
from moldau.streams.dsl.table_lookups import CurrentLookupNode, TableLookupNode
from moldau.streams.dsl.tables import LatestRowsNode, MatchNode, TableJoinNode
from moldau.streams.dsl.topology import calls_functions
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.engine.changelog_writer import ChangelogWriter
from moldau.streams.engine.error_handling import DroppedRecords, ErrorPolicy, OriginalRecord
from moldau.streams.engine.key_forms import SAMPLE_KEYS, key_forms
from moldau.streams.engine.recent_drops import RecentDrops
from moldau.streams.engine.shuffle import original_record
from moldau.streams.engine.source_offsets import InputOffsets, Offsets
from moldau.streams.engine.stream_time import FUTURE, UNKNOWN, EngineClock, TimeProgress, combined_progress
from moldau.streams.engine.table_relay import TableRelay
from moldau.streams.engine.tasks import Subtopology
from moldau.streams.errors import StateMismatch
from moldau.streams.operators.factory import create_operator
from moldau.streams.operators.operator import GROUP_KEY, TOPIC, VALUE, InputProgress, Sender
from moldau.streams.state.changelog import Changelog
from moldau.streams.state.formats import shuffle_format
from moldau.streams.state.formats.internal_formats import SHAPE_KEY, TIMES_KEY
from moldau.streams.state.formats.shuffle_format import CHECKPOINT_KEY, OperatorCheckpoint, ShuffleProgress
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.snapshot_file import PendingSnapshot

_FIRST_PIECE = 4096  # the row limit for the first call in `in_pieces`
_EXAMPLES = 5  # One call keeps at most this many dropped records as examples.
_PACKED = (
    CapturedRowsNode,
    ClockFilterNode,
    CurrentJoinNode,
    CurrentLookupNode,
    LatestRowsNode,
    MatchNode,
    TableJoinNode,
)  # these use their stores in batches
_TABLE_JOINS = (TableJoinNode, MatchNode, TableLookupNode)


def _unreported(policy: ErrorPolicy) -> ErrorPolicy:
    """Return a variant of an error policy that reports no drops and writes no dead letters.

    It is used for a step that the planner has duplicated, because the original step already reports the same records.
    """
    source = replace(policy.source, errors="skip", dead_letters=None) if policy.source.tolerant else policy.source
    return replace(policy, source=source, dropped=Counter(), recent=RecentDrops())


class OperatorTask:
    """Runs one partition of an operator, and serves as that operator's context.

    `policies` has the error policy of each input. The constructor restores the state, and raises StateMismatch if it
    does not fit the program.
    """

    def __init__(
        self,
        plan: OperatorPlan,
        partition: int,
        flow: Subtopology,
        policies: Sequence[ErrorPolicy],
        changelog: ChangelogWriter,
        clock: EngineClock,
        log: Changelog,
        memory: MemoryBudget | None = None,
    ) -> None:
        """Create the task that runs one partition of a stateful operator, and restore its state."""
        self.partition = partition
        self.owns_total = False
        self.clock = clock
        self.has_idleness = any(policy.source.idle_ms is not None for policy in policies)
        self.store = KeyedStore(memory, packed=isinstance(plan.what, _PACKED))
        self.plan = plan
        self.has_backlog = False  # true if the last commit ran out of time before the work was done
        self.fed_bytes = 0  # bytes received since the last commit
        self.cancel_calls: Callable[[], None] | None = None  # set while the task waits for async calls
        self._calls_functions = any(map(calls_functions, plan.step.next))
        self._piece_rows = 1 if self._calls_functions else _FIRST_PIECE
        self._passes_future = not plan.step.is_updating and not all(port.what.is_timed for port in plan.inputs.values())
        self._flow = flow
        self._policies = policies
        if computes_versions(plan.step):
            flow.policy, self._policies = _unreported(flow.policy), list(map(_unreported, policies))
        self._changelog = changelog
        self._fields = {index: sender.what.fields for index, sender in plan.inputs.items()}
        self._serdes = [ValueSerde(plan.inputs[index].step.value) for index in sorted(plan.inputs)]
        self.offset = log.end  # All changelog records before this offset are included in the store.
        try:
            self._kept = self._restore(log)  # the last checkpoint in the changelog
        except BaseException:
            self.store.close()  # the engine cannot close the store, because it does not know this task yet
            raise
        stored = shuffle_format.decode_checkpoint(self._kept) if self._kept else OperatorCheckpoint("", UNKNOWN)
        self._shape = plan.layout.stored_shape(plan.what.shape)
        if stored.shape.removesuffix(plan.what.state_format) not in ("", self._shape, *plan.layout.earlier_shapes):
            raise StateMismatch(plan.what.name, f"it holds {stored.shape}, and the program needs {plan.what.shape}")
        self._labels = [plan.inputs[index].stored_label for index in sorted(plan.inputs)]
        if stored.labels != self._labels and sorted(stored.labels) == sorted(self._labels):
            raise StateMismatch(plan.what.name, f"its inputs were in another order: {', '.join(stored.labels)}")
        # A rebuild sets this time to make the operator emit its due results. Every upstream task is treated as having
        # reached it.
        self.least_closing = UNKNOWN
        self.watermark = stored.shown
        self.progress = TimeProgress(stored.shown, stored.shown)  # the input's progress at the last commit
        self._partitions = stored.partitions
        self._senders = {Sender(input, at): TimeProgress(shown, shown) for input, at, shown in stored.senders}
        self._read_ms: dict[Sender, int] = {}  # each sender's last known `TimeProgress.read_ms`
        self._is_used = bool(self._kept)
        self.input_offsets = InputOffsets(plan, self._partitions)
        self.output_offsets: Offsets = {}
        self.source_ends: Offsets = {}
        self._relay = TableRelay(self, flow.shuffles, stored.relayed or {})
        self._key_forms = key_forms(plan.what) if type(plan.what) in _TABLE_JOINS else None
        self.operator = create_operator(plan.what, self)

    def _restore(self, log: Changelog) -> bytes | None:
        """Load the store from its snapshot and changelog, and return the last checkpoint."""
        kept = None
        if log.saved is not None:
            self.store.load_snapshot(log.saved)
            kept = log.saved.times
        for batch in log.batches():
            if any(key in (SHAPE_KEY, TIMES_KEY) for key, _ in batch):
                reason = f"it holds partial aggregates, and the program needs {self.plan.what.shape}"
                raise StateMismatch(self.plan.what.name, reason)
            kept = next((value for key, value in reversed(batch) if key == CHECKPOINT_KEY), kept)
            self.store.restore(pair for pair in batch if pair[0] != CHECKPOINT_KEY)
        return kept

    def snapshot(self) -> PendingSnapshot:
        return self.store.snapshot(self.offset, self._shape, self._kept or b"")

    def _reached(self, offset: int) -> None:
        """Record that the changelog was written up to and including `offset`."""
        self.offset = offset + 1

    # The methods of `StreamTask`.

    def feed(self, records: RecordColumns) -> None:
        """Process repartitioned records: pass rows to the operator, and record each upstream task's progress."""
        self._is_used = True
        for value in records.values:
            self.fed_bytes += len(value or b"")
            message = shuffle_format.decode_message(value or b"")
            sender = Sender(message.input, message.partition)
            if sender.input not in self.plan.inputs:
                raise StateMismatch(self.plan.what.name, "its repartition topic has records of a removed input")
            if isinstance(message, ShuffleProgress):
                # Keep the highest partition count, because a sender may not know about added partitions yet.
                self._partitions[sender.input] = max(message.partitions, self._partitions.get(sender.input, 0))
                self._senders[sender] = TimeProgress(*message.progress)
                if message.read_ms is not None:
                    self._read_ms[sender] = message.read_ms
                self.input_offsets.report(sender, {(topic, at): offset for topic, at, offset in message.offsets})
                continue
            # An upstream task that sends rows is no longer idle. Record that now, because its next progress message may
            # arrive only after the next commit.
            if known := self._senders.get(sender):
                self._senders[sender] = TimeProgress(known.shown, known.shown)
            self.input_offsets.report(sender, {})
            frame = self._checked(sender.input, shuffle_format.frame_from_bytes(message.rows))
            if self._key_forms is not None and not self._key_forms.is_decided:
                self._key_forms.add(sender.input, *frame[GROUP_KEY].drop_nulls().head(SAMPLE_KEYS))
            self._relay.add(frame)
            self.operator.add(sender, frame)

    def commit(self, now_ms: int) -> None:
        """Advance the operator, and write its results, state changes and checkpoint."""
        self.has_backlog, self.cancel_calls, self.fed_bytes = False, None, 0
        self.output_offsets = self.input_offsets.combined()
        self._relay.advance()
        inputs = self._progress()
        progress = self.operator.advance(inputs, now_ms)
        for shuffle in self._flow.shuffles:
            shuffle.include({} if self.has_backlog or self.cancel_calls else self.output_offsets)
        self._flow.commit(progress._replace(read_ms=UNKNOWN if self.has_backlog else inputs.read_ms), now_ms)
        self._changelog.write(*self.store.take_changes(), self._reached)
        senders = sorted((*sender, time.shown) for sender, time in self._senders.items())
        shape, relayed = self._shape + self.plan.what.state_format, self._relay.positions or msgspec.UNSET
        stored = shuffle_format.encode(
            OperatorCheckpoint(shape, self.watermark, self._partitions, senders, self._labels, relayed)
        )
        if self._is_used and stored != self._kept:
            self._kept = stored
            self._changelog.write([CHECKPOINT_KEY], [stored], self._reached)

    def close(self) -> None:
        if self.cancel_calls is not None:
            self.cancel_calls()
        self.store.close()

    def _checked(self, input: int, frame: pl.DataFrame) -> pl.DataFrame:
        """Return an input's rows, adapted to an edit of the aggregation's columns if there was one.

        Raise StateMismatch if they lack columns that the operator needs.
        """
        fields = self._fields[input]
        if self.plan.layout.is_edited and (aggregation := aggregation_of(self.plan.step)):
            frame = with_added_fields(frame, aggregation)
        if missing := set([VALUE] if fields is None else fields).difference(frame.columns):
            lacking = "whole values" if fields is None else ", ".join(sorted(missing))
            reason = f"records repartitioned by an earlier version of the program lack {lacking}"
            raise StateMismatch(self.plan.what.name, f"{reason}; run that version with --once first")
        return frame

    def _progress(self) -> InputProgress:
        """Combine the times that the upstream tasks have reported, and advance the watermark."""
        least = self.least_closing  # this lower bound also applies to inputs that have sent nothing
        partitions = self._partitions if least == UNKNOWN else dict.fromkeys(self.plan.inputs, 1) | self._partitions
        expected = (Sender(input, at) for input, count in partitions.items() for at in range(count))
        senders = {sender: self._senders.get(sender, TimeProgress()) for sender in expected}
        if least != UNKNOWN:
            senders = {sender: time._replace(closing=max(time.closing, least)) for sender, time in senders.items()}
        inputs = [
            combined_progress([time for sender, time in senders.items() if sender.input == input] or [TimeProgress()])
            for input in range(len(self.plan.inputs))
        ]
        combined = combined_progress(inputs)
        self.watermark = max(self.watermark, combined.shown)
        combined = combined._replace(shown=self.watermark, closing=max(self.watermark, combined.closing))
        self.progress = combined
        is_complete = len(partitions) == len(inputs)
        read_ms = min(self._read_ms.get(sender, UNKNOWN) for sender in senders) if is_complete else UNKNOWN
        return InputProgress(combined, inputs, senders, is_complete, read_ms)

    # The methods of `OperatorContext`.

    def values(self, input: int, frame: pl.DataFrame) -> list[Any]:
        """Decode the values in an input's frame. Raise StateMismatch if they have another type."""
        try:
            return self._serdes[input].decode(frame[VALUE].to_list()) if frame.height else []
        except Broken as error:
            raise StateMismatch(
                self.plan.what.name, f"a stored or repartitioned value has another type: {error}"
            ) from None

    def emit(self, frame: pl.DataFrame, values: Sequence[Any] | LazyValues | None = None) -> None:
        """Run the steps after the operator on a frame of its results."""
        if not frame.height:
            return
        value, count = self.plan.step.value, frame.height
        has_places = OFFSET in frame.columns
        places = select_columns(frame, (TOPIC, PARTITION, OFFSET)) if has_places else None
        times = [] if STREAM_TIME in frame.columns else [frame[TIME].alias(STREAM_TIME)]
        results = drop_columns(frame, GROUP_KEY, VALUE, TOPIC, PARTITION, OFFSET, ROW, ORIGIN)
        results = results.hstack([*times, row_numbers(ROW, count), row_numbers(ORIGIN, count)])
        if self._passes_future:
            results = self._with_future_marked(results)
        if isinstance(values, LazyValues) and value.schema.is_open:  # `MissingFields` inspects only decoded dicts.
            values = values()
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
            return original_record(row, self.plan.what.name, self.partition)

        rejections = DroppedRecords(self._flow.policy, count, original)
        if places is None:
            self._flow.run(batch, rejections)
        else:
            partitions, offsets = (places[name].fill_null(-1).to_numpy() for name in (PARTITION, OFFSET))
            self._flow.run(batch, rejections, (partitions, offsets), topics=places[TOPIC])

    def _with_future_marked(self, frame: pl.DataFrame) -> pl.DataFrame:
        """Set the stream time to FUTURE for the records that are too far ahead of the clock.

        The source already does this, but the value FUTURE is lost in repartitioning. The windows after this operator
        need it to drop such records.
        """
        ahead_ms = max(policy.source.ahead_ms for policy in self._policies)
        is_future = frame[TIME] > max(self.clock.now_ms, self.clock.followed_ms) + ahead_ms
        return frame.with_columns(frame[STREAM_TIME].set(is_future, FUTURE)) if is_future.any() else frame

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

    def await_calls(self, *, is_full: bool, cancel: Callable[[], None]) -> None:
        """Record that the operator is waiting for async calls. `is_full` pauses the task's input."""
        self.has_backlog, self.cancel_calls = self.has_backlog or is_full, cancel

    def is_tolerant(self, input: int) -> bool:
        return self._policies[input].source.tolerant

    def drop(self, reason: str, frame: pl.DataFrame) -> None:
        """Count the rows of `frame` as dropped, and keep the last few as examples."""
        policy = self._flow.policy
        policy.dropped[reason] += frame.height
        for row in frame.select(internal_columns(frame)).tail(_EXAMPLES).iter_rows(named=True):
            policy.remember(reason, original_record(row, self.plan.what.name, self.partition)[:3])

    def fail(self, input: int, row: Mapping[str, Any], error: Exception) -> None:
        self._policies[input].fail(original_record(row, self.plan.what.name, self.partition), error)
