"""Writers of repartition topics: partial aggregates, stream records for joins, and copies of tables.

Each source partition also broadcasts its stream time to all target partitions whenever that may close a window.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

import polars as pl

from moldau.client.pipeline.model import RecordPosition
from moldau.streams.columnar.batch import HEADERS, KEY, ORIGIN, STREAM_TIME, TIME, ColumnBatch
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import ValueSerde, key_of
from moldau.streams.dsl.expressions import fields_of
from moldau.streams.dsl.plan import JoinPlan, TablePlan
from moldau.streams.dsl.topology import Grouping, InputNode, steps
from moldau.streams.engine.error_handling import NULL_KEY, DroppedRecords, RecordWriter
from moldau.streams.engine.partial_aggregates import Aggregator
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.errors import TaskFailed, Unwritable
from moldau.streams.state import part_chunks
from moldau.streams.state.internal_formats import (
    NO_KEY,
    JoinRecord,
    RepartitionFormat,
    copied_marker,
    encode_join_record,
    encode_time,
)
from moldau.worker.failures import caused_by

# Stream time is repeated at this interval, for targets that have restarted.
REPEAT_MS = 10_000
IDLE_STEP_MS = 1000  # each broadcast is a transaction, and the time of an idle partition never stops

Dropped = Callable[[str, tuple[str, int, int]], None]


class StreamTimeBroadcaster:
    """Broadcasts a source partition's stream time to all partitions of a repartition topic."""

    def __init__(
        self,
        topic: str,
        source: tuple[int, int],
        targets: int,
        groups: Iterable[Grouping],
        write: RecordWriter,
        *,
        step_ms: int = 0,
    ) -> None:
        """`step_ms`: also broadcast when the time has advanced this far, for operators after the target."""
        self._step_ms = step_ms
        self._topic = topic
        self._source = source  # partition and partition count
        self._targets = targets
        self._groups = [group for group in groups if group.window is not None and not group.window.by_clock]
        self._write = write
        self._sent: object = None
        self._sent_ms = 0

    def broadcast(self, progress: TimeProgress, now_ms: int) -> None:
        """Windows wait for a partition until it reports a time, or that it is idle."""
        if not (self._groups or self._step_ms) or (progress == TimeProgress() and self._sent is None):
            return
        closing = [progress.idle, *(group.closed_before(time) for group in self._groups for time in progress[:2])]
        if self._step_ms:
            closing += [progress.shown, progress.closing // self._step_ms]
        if closing == self._sent and now_ms - self._sent_ms < REPEAT_MS:
            return
        self._sent, self._sent_ms = closing, now_ms
        told = encode_time(*self._source, progress)
        for target in range(self._targets):
            self._write(self._topic, None, told, None, target)


class AggregateRepartitioner:
    """Sends partial aggregates to the partition that owns their key."""

    def __init__(
        self, plan: TablePlan, source: tuple[int, int], targets: int, write: RecordWriter, *, separate: bool
    ) -> None:
        self._separate = separate
        self._targets = targets
        self.aggregator = Aggregator(plan.what)
        self._topic = plan.repartition
        self._write = write
        self._format = RepartitionFormat(self.aggregator)
        self._times = StreamTimeBroadcaster(plan.repartition, source, targets, [plan.what.group], write)
        self._new: list[pl.DataFrame] = []

    def add(self, parts: pl.DataFrame) -> None:
        if parts.height:
            self._new.append(parts)

    def commit(self, progress: TimeProgress, now_ms: int) -> None:
        if self._new:
            self._send(self._merged())
            self._new = []
        self._times.broadcast(progress, now_ms)

    def _send(self, parts: pl.DataFrame) -> None:
        if parts.height < part_chunks.ROWS_MIN * self._targets:
            self._send_records(parts)
            return
        parts = parts.cast(self.aggregator.repartition_schema)  # type: ignore[arg-type]
        for target, some in part_chunks.by_partition(parts, self.aggregator.group, self._targets):
            if target >= 0 and (chunk := part_chunks.encode_chunk(some)) is not None:
                with suppress(Unwritable):  # the topic may accept smaller records
                    self._write(self._topic, part_chunks.CHUNK_KEY, chunk, None, target)
                    continue
            self._send_records(some)

    def _send_records(self, parts: pl.DataFrame) -> None:
        for key, value in self._format.encode(parts):
            self._write(self._topic, key, value)

    def _merged(self) -> pl.DataFrame:
        if not self._separate and not any(map(self.aggregator.has_huge_sum, self._new)):
            with suppress(Exception):  # the table hits the error again and finds the failing part
                return self.aggregator.merge(self._new)
        return pl.concat(self._new)


class JoinRepartitioner:
    """Sends stream records to the partition that owns their join key."""

    def __init__(
        self,
        plan: JoinPlan,
        source: tuple[int, int],
        targets: int,
        write: RecordWriter,
        groups: Iterable[Grouping],
    ) -> None:
        self._plan = plan
        self._write = write
        self._partition = source[0] % targets
        step_ms = IDLE_STEP_MS if any(isinstance(step.what, InputNode) for _, step in steps([plan.step])) else 0
        self._times = StreamTimeBroadcaster(plan.repartition, source, targets, groups, write, step_ms=step_ms)

    def add(self, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        form, without_key = ValueSerde(batch.value), []
        for keyed in rejections.attempt(batch, self._keyed):
            optional = [HEADERS] if HEADERS in keyed.frame.columns else []
            rows = keyed.frame.select(KEY, TIME, STREAM_TIME, ORIGIN, *optional).iter_rows()
            for (key, time, stream_time, origin, *headers), value in zip(rows, keyed.selected(), strict=True):
                if key is None and not self._plan.what.keeps_unmatched:
                    without_key.append(origin)
                    continue
                try:
                    data = form.encode(value)
                except Exception as error:  # noqa: BLE001 - a user's function may have returned anything
                    rejections.fail(origin, error)
                    continue
                _, partition, offset, *_ = rejections.original(origin)
                carried = encode_join_record(JoinRecord(stream_time, data, time, partition, offset or 0, *headers))
                try:
                    if key is None:
                        self._write(self._plan.repartition, NO_KEY, carried, None, self._partition)
                    else:
                        self._write(self._plan.repartition, key, carried)
                except Unwritable as error:
                    rejections.fail(origin, error)
        rejections.count(NULL_KEY, without_key)

    def _keyed(self, batch: ColumnBatch) -> ColumnBatch:
        on = self._plan.what.on
        if on is None:
            return batch
        frame = batch.with_fields(dict.fromkeys(fields_of(on)))
        found = frame.select(to_polars(on, batch.value.schema).alias("on"))["on"].to_list()
        keys = [None if value is None else key_of([value]) for value in found]
        return batch.having(frame.with_columns(pl.Series(KEY, keys, dtype=pl.Binary)))

    def commit(self, progress: TimeProgress, now_ms: int) -> None:
        self._times.broadcast(progress, now_ms)


class TableCopier:
    """Copies a partition of a table's source topic to the join's co-partitioned topic."""

    def __init__(
        self, plan: JoinPlan, source: tuple[int, int], targets: int, write: RecordWriter, dropped: Dropped
    ) -> None:
        self._plan = plan
        self._topic = plan.table
        self._source = source
        self._targets = targets
        self._write = write
        self._dropped = dropped
        self._marked = False

    def feed(self, records: RecordColumns) -> None:
        for key, value, offset in zip(records.keys.to_list(), records.values, records.offsets.tolist(), strict=True):
            if key is None:
                self._dropped(NULL_KEY, (self._plan.what.table.topic, self._source[0], offset))
                continue
            try:
                self._write(self._topic, key, value)  # without its timestamp, which the copy's topic might reject
            except Unwritable as error:
                record = RecordPosition(self._plan.what.table.topic, self._source[0], offset)
                failed = TaskFailed(f"{record.topic}-{record.partition}, offset {offset}: {error}")
                raise caused_by(failed, record) from error

    def mark_copied(self) -> None:
        """Tell every target partition that this source partition is fully copied, so that joins may start."""
        if not self._marked:
            self._marked = True
            for target in range(self._targets):
                self._write(self._topic, *copied_marker(*self._source), None, target)
