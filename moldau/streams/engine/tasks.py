"""The tasks that process input partitions. Each partition has one task, whose class depends on the topic.

SourceTask   a source topic: streams, and tables that are copied for joins
MergeTask    an aggregation's repartition topic: merges partial aggregates into the table
JoinTask     the stream side of a join, and the steps after it

The task of an operator's repartition topic is in `operator_task`. The task of a join's table is in `join_tables`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

import msgspec
import numpy as np
import polars as pl

from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.repeated_records import REPEATED_TABLE
from moldau.streams.aggregation.partial.partial_aggregates import (
    OFFSET,
    PARTITION,
    RECORDS,
    Aggregator,
    PartialAggregates,
)
from moldau.streams.aggregation.partial.table_partition import TablePartition
from moldau.streams.aggregation.partial.window_assignment import has_partly_late
from moldau.streams.columnar.batch import (
    CHANGE,
    HEADERS,
    KEY,
    ORIGIN,
    ROW,
    STREAM_TIME,
    TIME,
    ChangeKind,
    ColumnBatch,
    LazyValues,
    row_numbers,
)
from moldau.streams.columnar.computed_field import ComputedField
from moldau.streams.columnar.frames import constant_column, frame_of
from moldau.streams.columnar.headers import headers_column
from moldau.streams.columnar.projection import passes_json
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.captured_tables import captured_row
from moldau.streams.dsl.clock_filters import leads_to_clock_filter
from moldau.streams.dsl.plan import JoinPlan
from moldau.streams.dsl.row_metadata import SOURCE_OFFSET, SOURCE_PARTITION, SOURCE_TIMESTAMP, reads_source_columns
from moldau.streams.dsl.topology import AggregationNode, SinkNode, Step, steps
from moldau.streams.dsl.values.row_formats import row_format
from moldau.streams.dsl.values.timestamps import event_times, to_milliseconds
from moldau.streams.dsl.windows import Hopping
from moldau.streams.engine.copied_bytes import output_headers
from moldau.streams.engine.error_handling import (
    LATE,
    NULL_KEY,
    NULL_VALUE,
    REPEATED,
    DroppedRecords,
    ErrorPolicy,
    OriginalRecord,
    Places,
    RecordWriter,
)
from moldau.streams.engine.frontiers import Frontier, flow_name
from moldau.streams.engine.join_tables import TableCopier
from moldau.streams.engine.joins import StreamTableJoin
from moldau.streams.engine.missing_fields import MissingFields
from moldau.streams.engine.repartition import AggregateRepartitioner, JoinRepartitioner
from moldau.streams.engine.repeated_rows import TableRows, repeated_kinds, without
from moldau.streams.engine.shuffle import ShuffleWriter
from moldau.streams.engine.sources.change_events import StreamChanges, TableChanges
from moldau.streams.engine.sources.formatted_rows import AppendedRows, RowsWithKeys
from moldau.streams.engine.sources.source_records import PlainRecords, RecordConverter
from moldau.streams.engine.step_runner import StepRunner
from moldau.streams.engine.stream_time import UNKNOWN, StreamTime, TimeProgress, Timestamps
from moldau.streams.engine.topic_formats import TopicFormats
from moldau.streams.errors import StateMismatch
from moldau.streams.operators.operator import TOPIC
from moldau.streams.state.formats.internal_formats import NO_KEY, RepartitionFormat, SourceTimes, decode_join_record
from moldau.worker.renamed_fields import sampling

logger = logging.getLogger("moldau.streams")

_LAST_MS = 1 << 61  # the highest valid timestamp; low enough that window arithmetic cannot overflow
# Timestamps in this range are probably seconds. As seconds they are the years 2001 to 2286, and as milliseconds early
# 1970.
_SECONDS = range(10**9, 10**10)


class StreamTask(Protocol):
    def feed(self, records: RecordColumns) -> None:
        """Process records. Raise TaskFailed if a record stops the program, and WriteFailed if a write fails."""

    def commit(self, now_ms: int) -> None: ...


Target = AggregateRepartitioner | TablePartition | JoinRepartitioner | StreamTableJoin | ShuffleWriter


class Subtopology:
    """The steps after a source, a join, a table or an operator, up to the next repartitioning."""

    def __init__(
        self, root: Step, write: RecordWriter, policy: ErrorPolicy, formats: TopicFormats, missing_fields: MissingFields
    ) -> None:
        self._missing_fields = missing_fields
        self.formats = formats
        self.root = root
        self.policy = policy
        self.runner = StepRunner(write, self._forward, formats)
        self.sinks = self.runner.sinks
        self.frontier = Frontier()  # At the last commit, the first step's results had been written up to this time.
        self._newest = UNKNOWN  # the highest stream time in the first step's output; not tracked for sources
        self._targets: dict[int, Target] = {}  # by the id of their step
        self._before_clock: set[int] = set()  # the keys of the targets that need `TimeProgress.read_ms`
        self._places: tuple[Timestamps, Timestamps]
        self._topics: pl.Series | None = None
        self._has_partly_late = False

    def attach(self, step: Step, target: Target) -> None:
        self._targets[id(step)] = target
        if leads_to_clock_filter(step):
            self._before_clock.add(id(step))

    @property
    def shuffles(self) -> list[ShuffleWriter]:
        return [target for target in self._targets.values() if isinstance(target, ShuffleWriter)]

    def run(
        self,
        batch: ColumnBatch,
        rejections: DroppedRecords,
        places: tuple[Timestamps, Timestamps] | None = None,
        topics: pl.Series | None = None,
    ) -> None:
        """Run the steps on a batch that the first (root) step has produced.

        `places` has the partition and the offset of each input record. `topics` has each input record's topic. The
        batch's column ORIGIN holds indexes into both. An offset of -1 is unknown. Without `places`, all offsets are
        unknown. Without `topics`, all records are from `policy.source.topic`.
        """
        self._places, self._topics = places or (np.full(len(batch), -1), np.full(len(batch), -1)), topics
        if flow_name(self.root):
            self._newest = int(batch.frame[STREAM_TIME].to_numpy().max(initial=self._newest))
        self.runner.run(self.root, batch, rejections)

    def commit(self, progress: TimeProgress, now_ms: int) -> None:
        """Flush these steps' pending output for a commit, and pass the event-time progress downstream."""
        self.frontier = self.frontier.advanced(self.root, progress, self._newest)
        for sent in self.runner.sent.values():
            sent.commit(progress.shown)
        for key, target in self._targets.items():
            target.commit(progress if key in self._before_clock else progress._replace(read_ms=UNKNOWN), now_ms)

    def _warn_of_partly_late(self, table: AggregationNode, frame: pl.DataFrame) -> None:
        """Warn once if a record is too late for only some of its hopping windows.

        Such a record is not dropped, so no counter shows it.
        """
        window = table.group.window
        if self._has_partly_late or not isinstance(window, Hopping) or window.by_clock:
            return
        if has_partly_late(window, table.group.grace_ms, frame[TIME].to_numpy(), frame[STREAM_TIME].to_numpy()):
            self._has_partly_late = True
            logger.warning(
                "table %s: a record came after some of its windows had closed, and counts only in the open ones. "
                "Raise grace=. This is logged once for each partition",
                table.name,
            )

    def _forward(self, step: Step, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Pass a batch to the join, operator or aggregation that is attached to `step`."""
        self._missing_fields.look_at(step, batch)
        target = self._targets[id(step)]
        if isinstance(target, StreamTableJoin):
            for matched in target.matched(batch, rejections):
                self.runner.run(step, matched, rejections)
            return
        if isinstance(target, JoinRepartitioner):
            target.add(batch, rejections)
            return
        if isinstance(target, ShuffleWriter):
            target.add(batch, rejections, self._provenance)
            return
        self._warn_of_partly_late(target.aggregator.what, batch.frame)
        for parts in rejections.attempt(batch, partial(self._partial, target.aggregator)):
            for reason, origins in ((NULL_KEY, parts.without_key), (LATE, parts.late)):
                if len(origins):
                    rejections.count(reason, origins)
            if len(parts.future):
                rejections.future(parts.future)
            frame = parts.frame
            origins = frame.drop_in_place(ORIGIN).to_numpy()
            partitions, offsets = (column[origins] for column in self._places)
            # Partial aggregates store an offset but no topic. Set the offset to -1 (unknown) for records that are not
            # from this subtopology's source topic.
            if self._topics is not None:
                is_own = (self._topics[origins] == self.policy.source.topic).fill_null(False)
                offsets = np.where(is_own.to_numpy(), offsets, -1)
            records = frame.drop_in_place(RECORDS).cast(pl.Int64)
            target.add(frame.hstack([records, pl.Series(PARTITION, partitions), pl.Series(OFFSET, offsets)]))

    def _provenance(self, origins: Places) -> list[pl.Series]:
        """Return the topic, partition and offset columns for the input records at these indexes."""
        default = constant_column(TOPIC, self.policy.source.topic, pl.String, len(origins))
        topics = default if self._topics is None else self._topics[origins]
        partitions, offsets = (column[origins] for column in self._places)
        return [topics.alias(TOPIC), pl.Series(PARTITION, partitions), pl.Series(OFFSET, offsets)]

    def _partial(self, aggregator: Aggregator, batch: ColumnBatch) -> PartialAggregates:
        """Compute the partial aggregates of a batch.

        Normally, the records of a group are combined. Each record gets its own partial aggregate instead if a sum may
        overflow, or if a reduce function raises. A reduce also keeps its records separate if the input stream has
        `errors="skip"` or `dead_letters`.

        The table merges the separate aggregates in order, so that an error can name the record that fails.
        """
        if not aggregator.what.reduces:
            parts = aggregator.partial(batch, places=self._places)
            is_huge = aggregator.has_huge_sum(parts.frame)
            return aggregator.partial(batch, separate=True, places=self._places) if is_huge else parts
        if not self.policy.source.tolerant:
            with suppress(Exception):
                return aggregator.partial(batch)
        return aggregator.partial(batch, separate=True)


class StreamReader:
    """One stream in one source partition: decodes its records, finds their time and runs its steps."""

    def __init__(self, place: tuple[str, int], flow: Subtopology, time: StreamTime, warnings: LogLimiter) -> None:
        self.flow = flow
        self.time = time
        self._place = place
        self._field = flow.policy.source.timestamp
        self._computed = self._field if isinstance(self._field, ComputedField) else None
        self._times = None if self._field is None or self._computed else event_times(self._field, flow.root.value)
        self._format = flow.formats.row_decoder(flow.policy.source, flow.root.value)
        self._converter = _converter(flow, place[1])
        self._projection = flow.formats.projection(flow.root)
        self._passes_json = passes_json(flow.root) or isinstance(self._converter, TableChanges)
        ends = (step.what for _, step in steps([flow.root]))
        self._tombstone_sinks = [end for end in ends if isinstance(end, SinkNode) and end.tombstones]
        self._table_rows = TableRows(*place)
        self._needs_source_columns = reads_source_columns(flow.root)
        self._warnings = warnings  # shared by all readers
        self._samples = sampling(17)  # selects the batches to check for renamed fields

    def feed(self, records: RecordColumns) -> None:
        """Convert a partition's records and run the stream's steps on them."""
        if not isinstance(self._converter, TableChanges) and (kinds := repeated_kinds(records)):
            records = self._without_repeats(records, kinds)

        def original(at: int) -> OriginalRecord:
            offset, timestamp = int(records.offsets[at]), int(records.timestamps[at])
            headers = None if records.headers is None else records.headers[at]
            return OriginalRecord(*self._place, offset, records.keys[at], records.values[at], timestamp, headers)

        def reject(at: int, error: Exception) -> None:
            self.flow.policy.fail(original(at), error)

        converted, indexes = self._converter.convert(records, reject)
        if len(converted):
            self._run(converted, original if indexes is None else lambda at: original(indexes[at]))

    def _run(self, records: RecordColumns, original: Callable[[int], OriginalRecord]) -> None:
        """Decode converted records in the fastest way that works, and run the stream's steps on them."""
        rejections = DroppedRecords(self.flow.policy, len(records), original)
        if next(self._samples) and not self.flow.policy.source.changes:
            for data in records.values_at([0, len(records) - 1]):
                self.flow.formats.check_fields(self.flow.policy.source, self.flow.root.value, data)
        batch = self._projected(records) or self._decoded(records) or self._one_by_one(records, rejections)
        if batch is not None:
            if (headers := output_headers(records, self.flow.policy, self.flow.root.value)) is not None:
                batch.frame = batch.frame.with_columns(headers.gather(batch.frame[ORIGIN]).alias(HEADERS))
            partitions = np.broadcast_to(np.int64(self._place[1]), len(records))
            if self._needs_source_columns:
                columns = {
                    SOURCE_PARTITION.name: partitions,
                    SOURCE_OFFSET.name: records.offsets,
                    SOURCE_TIMESTAMP.name: records.timestamps,
                }
                batch.frame = batch.frame.hstack(pl.DataFrame(columns)[batch.frame[ORIGIN]])
            self.flow.run(batch, rejections, (partitions, records.offsets))
        self.flow.sinks.flush_tombstones(rejections)

    def _without_repeats(self, records: RecordColumns, kinds: Mapping[int, tuple[str, bytes | None]]) -> RecordColumns:
        """Drop the rows that a CDC connector sent again when it reread a table.

        They are kept if the source has `repeated_rows` set.
        """
        policy = self.flow.policy
        if policy.source.repeated_rows:
            return self._table_rows.taken(records, kinds)
        if rows := [index for index, kind in kinds.items() if kind == REPEATED_TABLE]:
            policy.dropped[REPEATED] += len(rows)
            policy.remember(REPEATED, (*self._place, int(records.offsets[rows[-1]])))
        return without(records, list(kinds))

    def _projected(self, records: RecordColumns) -> ColumnBatch | None:
        """Decode only the needed columns into a batch. Return None if whole values must be decoded."""
        columns = {} if isinstance(self._converter, TableChanges) else self._projection(records)
        if columns is None:
            return None
        timestamps = records.timestamps
        if isinstance(self._field, str | ComputedField):
            times = columns[self._field] if isinstance(self._field, str) else self._field.of_columns(columns)
            if times is None or times.null_count():
                return None
            timestamps = times.to_physical().to_numpy() // 1000 if times.dtype == pl.Datetime else times.to_numpy()
        if not _are_valid(timestamps):
            return None
        frame = self._frame(records.keys, timestamps).hstack(list(columns.values()))
        json = records.value_column if self._passes_json else None
        values = LazyValues(lambda at: self._format.decode(records.values_at(at)), len(records), json)
        return ColumnBatch(frame, self.flow.root.value, values)

    def _decoded(self, records: RecordColumns) -> ColumnBatch | None:
        """Decode all values at once into a batch. Return None if any record is invalid or has a null value."""
        rows = self._format.decode_batch(records)
        timestamps = records.timestamps
        try:
            if rows is None:
                if None in records.values:
                    return None
                rows = self._format.decode(records.values)  # type: ignore[arg-type]  # none is null
            if self._times is not None:
                timestamps = np.fromiter(self._times(rows), np.int64, len(rows))
            elif self._computed:
                timestamps = np.fromiter(map(to_milliseconds, self._computed.of_rows(rows)), np.int64, len(rows))
        except (Broken, TypeError, ValueError, OverflowError):
            return None
        if not _are_valid(timestamps):
            return None
        return ColumnBatch(self._frame(records.keys, timestamps), self.flow.root.value, rows)

    def _one_by_one(self, records: RecordColumns, rejections: DroppedRecords) -> ColumnBatch | None:
        """Decode the records one at a time, and report the invalid ones. Return None if no record is left."""
        rows, places, times, nulls = [], [], [], []
        for place, (value, time) in enumerate(zip(records.values, records.timestamps.tolist(), strict=True)):
            if value is None and not self.flow.root.is_table:
                nulls.append(place)
                continue
            try:
                (row,) = [None] if value is None else self._format.decode([value])
                if not self._computed:
                    times.append(_checked(time if self._times is None else self._times([row])[0]))
            except (Broken, ValueError) as error:
                rejections.fail(place, error)
                continue
            rows.append(row)
            places.append(place)
        if self._computed and rows:
            rows, places, times = _with_computed_times(self._computed, rows, places, rejections)
        if self._tombstone_sinks:
            self.flow.sinks.hold_tombstones(self._tombstone_sinks, nulls)
        else:
            rejections.count(NULL_VALUE, nulls)
        if not rows:
            return None
        frame = self._frame(records.keys[places], np.asarray(times, np.int64))
        return ColumnBatch(frame.with_columns(pl.Series(ORIGIN, places, dtype=pl.UInt32)), self.flow.root.value, rows)

    def _frame(self, keys: pl.Series, timestamps: Timestamps) -> pl.DataFrame:
        """Advance the stream time, and return a frame with the internal columns that every batch has."""
        topic = self._place[0]
        if int(timestamps[0]) in _SECONDS:
            self._warnings.warn(
                "%s: timestamp %d looks like seconds, but is read as milliseconds", topic, timestamps[0], key=topic
            )
        numbers = row_numbers(ROW, len(keys))
        times = pl.Series(TIME, timestamps), pl.Series(STREAM_TIME, self.time.observe(timestamps))
        return frame_of([keys.alias(KEY), *times, numbers, numbers.alias(ORIGIN)])


def _converter(flow: Subtopology, partition: int) -> RecordConverter:
    """Return the converter that fits the records of a subtopology's source."""
    source, root = flow.policy.source, flow.root
    if not source.changes and (form := row_format(root.value.type)) is not None:
        if form.key_columns:
            return RowsWithKeys(source, root.value, form, flow.formats)
        return AppendedRows(source, root.value, flow.formats, is_table=False)
    if not source.changes:
        return PlainRecords(source, root.value, flow.formats, is_table=root.is_table)
    if (row := captured_row(root)) is not None:
        return TableChanges(source, row, flow.formats, partition)
    return StreamChanges(source, root.value, flow.formats)


def _with_computed_times(
    computed: ComputedField, rows: list[Any], places: list[int], rejections: DroppedRecords
) -> tuple[list[Any], list[int], list[int]]:
    """Compute each row's event time, and report the rows for which that fails.

    Return the remaining rows, their indexes in the input batch, and their times.
    """
    times = {}
    for index, time in enumerate(computed.of_rows(rows)):
        try:
            times[index] = _checked(to_milliseconds(time))
        except ValueError as error:
            rejections.fail(places[index], time if isinstance(time, ValueError) else error)
    return [rows[index] for index in times], [places[index] for index in times], list(times.values())


def _are_valid(timestamps: Timestamps) -> bool:
    return bool(timestamps.view(np.uint64).max() <= _LAST_MS)  # as unsigned numbers, negative timestamps are huge


def _checked(timestamp: int | None) -> int:
    if timestamp is None:
        raise ValueError("the timestamp is None: the field given in timestamp= is null or missing")
    if not isinstance(timestamp, int) or not 0 <= timestamp <= _LAST_MS:
        raise ValueError(f"the timestamp is {timestamp}, not a time in milliseconds since 1970")
    return timestamp


class SourceTask:
    """Feeds one partition of a source topic to its streams, and to the tables that joins look up.

    Streams skip the records before `start_offset`, but tables read them.
    """

    def __init__(
        self, streams: Sequence[StreamReader], copies: Sequence[TableCopier], start_offset: Callable[[], int]
    ) -> None:
        self._start_offset = start_offset
        self.streams = streams
        self.copies = copies
        self.progress: list[tuple[Step, TimeProgress]] = []  # each stream's progress at the last commit
        self.read_ms = UNKNOWN  # All records that existed at this wall-clock time were fed.

    def feed(self, records: RecordColumns) -> None:
        """Pass a source partition's records to its streams and tables. Only streams skip to the start offset."""
        for copy in self.copies:
            copy.feed(records)
        skipped = int(np.searchsorted(records.offsets, start)) if (start := self._start_offset()) else 0
        for stream in self.streams:
            if not skipped or stream.flow.root.is_table:
                stream.feed(records)
            elif skipped < len(records):
                stream.feed(records.slice(skipped, len(records)))

    def wait(self, fetched_ms: int) -> None:
        """Tell the streams that a fetch at this time found no new records."""
        for stream in self.streams:
            stream.time.wait(fetched_ms)

    def reached(self, offset: int) -> None:
        """Report that all records before `offset` were processed.

        The report goes to the writers of this task's internal topics.
        """
        for copy in self.copies:
            copy.reached(offset)
        for stream in self.streams:
            for shuffle in stream.flow.shuffles:
                shuffle.reached(offset)

    def commit(self, now_ms: int) -> None:
        """Commit each stream of this source partition with its current event-time progress."""
        self.progress = [(stream.flow.root, stream.time.progress()) for stream in self.streams]
        for stream, (_, progress) in zip(self.streams, self.progress, strict=True):
            stream.flow.commit(progress._replace(read_ms=self.read_ms), now_ms)

    def times(self) -> str:
        return ",".join(stream.time.encode() for stream in self.streams)


class MergeTask:
    """Merges the partial aggregates from a repartition topic into one partition of their table."""

    def __init__(self, table: TablePartition) -> None:
        self._table = table
        self._format = RepartitionFormat(table.aggregator)

    def feed(self, records: RecordColumns) -> None:
        """Merge partial aggregates from a repartition topic into this partition of their table."""
        try:
            parts = self._format.decode(_without_time_records(records, self._table.times).values)  # type: ignore[arg-type]
            self._table.aggregator.check(parts)
        except (msgspec.ValidationError, Broken) as error:
            reason = f"a value in its repartition topic has another type: {error}"
            raise StateMismatch(self._table.aggregator.what.name, reason) from None
        self._table.add(parts)

    def commit(self, now_ms: int) -> None:
        self._table.commit(self._table.times.progress(), now_ms)


class JoinTask:
    """Joins the repartitioned records of a stream with a table, and runs the steps after the join."""

    def __init__(self, plan: JoinPlan, joining: StreamTableJoin, flow: Subtopology, times: str) -> None:
        left = next(step for _, step in steps([plan.root]) if plan.step in step.next)
        self._name = plan.what.name
        self._joining = joining
        self._flow = flow
        self._value = left.value
        self._left = ValueSerde(left.value)
        self._times = SourceTimes()
        # Use the committed stream time until every source partition has reported its time again.
        self._shown = int(times) if times else UNKNOWN

    def feed(self, records: RecordColumns) -> None:
        """Decode repartitioned stream records, join them, and run the later steps on the results."""
        records = _without_time_records(records, self._times)
        if not len(records):
            return
        carried = [decode_join_record(value or b"") for value in records.values]
        try:
            rows = self._left.decode([record.value for record in carried])
        except Broken:
            rows = None
        keys = [None if key == NO_KEY else key for key in records.keys.to_list()]
        written = zip(carried, records.timestamps.tolist(), strict=True)
        times = [time if record.timestamp is None else record.timestamp for record, time in written]
        topic = self._flow.policy.source.topic

        def original(at: int) -> OriginalRecord:
            record = carried[at]
            return OriginalRecord(
                topic, record.partition, record.offset, keys[at], record.value, times[at], record.headers
            )

        rejections = DroppedRecords(self._flow.policy, len(records), original)
        stream_times = np.asarray([record.stream_time for record in carried], np.int64)
        columns = {KEY: pl.Series(keys, dtype=pl.Binary), TIME: np.asarray(times, np.int64), STREAM_TIME: stream_times}
        frame = pl.DataFrame(columns).with_columns(row_numbers(ORIGIN, len(keys)))
        if (headers := headers_column([record.headers for record in carried])) is not None:
            frame = frame.with_columns(headers.alias(HEADERS))
        if any(record.change != ChangeKind.INSERT for record in carried):
            frame = frame.with_columns(pl.Series(CHANGE, [record.change for record in carried], pl.Int8))
        if rows is None:
            rows, broken = self._left.decode_valid([record.value for record in carried])
            if not self._flow.policy.source.tolerant:
                where = original(broken[0].index)
                reason = f"the record of {topic}-{where.partition}, offset {where.offset} has another type"
                raise StateMismatch(self._name, f"{reason}: {broken[0]}")
            for error in broken:
                rejections.fail(error.index, error)
            frame = frame.filter(~pl.col(ORIGIN).is_in([error.index for error in broken]))
        batch = ColumnBatch(frame.with_columns(row_numbers(ROW, len(rows))), self._value, rows)
        partitions = np.asarray([record.partition for record in carried], np.int64)
        offsets = np.asarray([record.offset for record in carried], np.int64)
        for matched in self._joining.matched(batch, rejections):
            self._flow.run(matched, rejections, (partitions, offsets))

    def commit(self, now_ms: int) -> None:
        """Pass the event-time progress to the join and the steps after it, and commit their work."""
        shown, closing, idle, ended, read_ms = self._times.progress()
        self._shown = max(self._shown, shown)
        progress = TimeProgress(self._shown, max(self._shown, closing), idle, ended, read_ms)
        self._joining.commit(progress, now_ms)
        self._flow.commit(progress, now_ms)

    def times(self) -> str:
        return "" if self._shown == UNKNOWN else str(self._shown)


def _without_time_records(records: RecordColumns, times: SourceTimes) -> RecordColumns:
    """Update `times` from the records that only report stream time, and return the other records.

    The records that report stream time have a null key.
    """
    if not records.keys.null_count():
        return records
    with_key = []
    for place, (key, value) in enumerate(zip(records.keys.to_list(), records.values, strict=True)):
        if key is None:
            times.take(value or b"")
        else:
            with_key.append(place)
    return records.only(with_key)
