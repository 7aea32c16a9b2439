"""Writes to repartition topics: partial aggregates for aggregations, and stream records for joins.

Each source partition also broadcasts its stream time to all target partitions whenever that may close a window.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.partial.table_rows import fail_part
from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, ORIGIN, STREAM_TIME, TIME, ColumnBatch, with_keys
from moldau.streams.columnar.frames import cells
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.plan import JoinPlan, TablePlan
from moldau.streams.dsl.topology import AggregationNode, Grouping, InputNode, steps
from moldau.streams.engine.error_handling import NULL_KEY, DroppedRecords, ErrorPolicy, RecordWriter, reported_row
from moldau.streams.engine.joins import join_keys
from moldau.streams.engine.stream_time import REPEAT_MS, UNKNOWN, EngineClock, TimeProgress
from moldau.streams.errors import Unwritable
from moldau.streams.state.formats import part_chunks
from moldau.streams.state.formats.internal_formats import (
    NO_KEY,
    JoinRecord,
    RepartitionFormat,
    encode_join_record,
    encode_time,
)

# The minimum interval between broadcasts of an idle partition's stream time. That time follows the clock, so it is
# always changing, and each broadcast costs a transaction.
IDLE_STEP_MS = 1000
# This interval replaces IDLE_STEP_MS for a join that has no operator after it. Rare broadcasts are enough there,
# because the join does not use an idle partition's time to delete old row versions.
_HISTORY_STEP_MS = 3_600_000
_IDLE_STEPS = 16


def idle_step_ms(progress: TimeProgress) -> int:
    """Return how far an idle partition's stream time must advance before it is sent downstream again.

    The longer the partition has been idle, the larger the step, because a delay then matters less.
    """
    step_ms = IDLE_STEP_MS
    while progress.idle and 2 * step_ms <= min((progress.closing - progress.shown) // _IDLE_STEPS, REPEAT_MS):
        step_ms *= 2
    return step_ms


@dataclass(eq=False)
class StreamTimeBroadcaster:
    """Broadcasts a source partition's stream time to all partitions of a repartition topic.

    If `_step_ms` is not 0, the time is also sent whenever it advances by that much. Operators further downstream need
    these extra broadcasts.
    """

    _topic: str
    _source: tuple[int, int]  # the number of the source partition, and the count of source partitions
    _targets: int
    _groups: Sequence[Grouping]
    _write: RecordWriter
    _clock: EngineClock
    _step_ms: int = 0
    _sent: object = None

    def broadcast(self, progress: TimeProgress, now_ms: int) -> None:
        """Send the stream time to all target partitions, if it has changed enough or a repeat is due.

        Windows wait for each source partition until it reports a time, or reports that it is idle.
        """
        groups = [group for group in self._groups if group.window is not None and not group.window.by_clock]
        is_needed = groups or self._step_ms or progress.read_ms != UNKNOWN
        if not is_needed or (progress == TimeProgress() and self._sent is None):
            return
        closing = [progress.idle, *(group.closed_before(time) for group in groups for time in progress[:2])]
        if self._step_ms:
            closing += [progress.shown, progress.closing // max(self._step_ms, idle_step_ms(progress))]
        news = closing, progress.ended, progress.read_ms, self._clock.repeat_round(now_ms)
        if news == self._sent:
            return
        self._sent = news
        message = encode_time(*self._source, progress)
        for target in range(self._targets):
            self._write(self._topic, None, message, None, target)


class AggregateRepartitioner:
    """Sends partial aggregates to the partition that owns their key."""

    def __init__(self, plan: TablePlan, source: tuple[int, int], targets: int, policy: ErrorPolicy) -> None:
        self._separate = plan.what.reduces and policy.source.tolerant
        self._policy = policy
        self._targets = targets
        self.aggregator = Aggregator(plan.what, plan.layout)
        self._topic = plan.repartition
        self._write = policy.write
        self._format = RepartitionFormat(self.aggregator)
        is_awaited = any(isinstance(step.what, InputNode) and step.what.awaits_table for _, step in steps([plan.step]))
        step_ms = IDLE_STEP_MS if is_awaited else 0
        self._times = StreamTimeBroadcaster(
            plan.repartition, source, targets, [plan.what.group], policy.write, policy.clock, step_ms
        )
        self._new: list[pl.DataFrame] = []

    def add(self, parts: pl.DataFrame) -> None:
        if parts.height:
            self._new.append(parts)

    def commit(self, progress: TimeProgress, now_ms: int) -> None:
        """Send the buffered partial aggregates and the event-time progress to the repartition topic."""
        if self._new:
            self._send(self._merged())
            self._new = []
        self._times.broadcast(progress, now_ms)

    def _send(self, parts: pl.DataFrame) -> None:
        """Write partial aggregates as one chunk per partition, or as single records if there are only a few."""
        if parts.height < part_chunks.ROWS_MIN * self._targets:
            self._send_records(parts)
            return
        parts = parts.cast(self.aggregator.repartition_schema)  # type: ignore[arg-type]
        for target, piece in part_chunks.by_partition(
            parts, self.aggregator.group, self._targets, nulls=self.aggregator.has_nulls
        ):
            if target >= 0 and (chunk := part_chunks.encode_chunk(self._format.stored(piece))) is not None:
                with suppress(Unwritable):  # if the chunk is too large, send single records instead
                    self._write(self._topic, part_chunks.CHUNK_KEY, chunk, None, target)
                    continue
            self._send_records(piece)

    def _send_records(self, parts: pl.DataFrame) -> None:
        for row, (key, value) in enumerate(self._format.encode(parts)):
            try:
                self._write(self._topic, key, value)
            except Unwritable as error:
                fail_part(self.aggregator, self._policy, reported_row(parts, row), error)

    def _merged(self) -> pl.DataFrame:
        """Return the pending partial aggregates, merged by key where that is safe."""
        if not self._separate and not any(map(self.aggregator.has_huge_sum, self._new)):
            # If merging fails, send the partial aggregates unmerged. The receiving table gets the same error when it
            # merges them, and can then identify the partial aggregate that caused it.
            with suppress(Exception):
                return self.aggregator.merge(self._new)
        return pl.concat(self._new)


class JoinRepartitioner:
    """Sends stream records to the partition that owns their join key."""

    def __init__(self, plan: JoinPlan, source: tuple[int, int], targets: int, policy: ErrorPolicy) -> None:
        self._plan = plan
        self._write = policy.write
        self._partition = source[0] % targets
        later = [step.what for _, step in steps([plan.step])]
        groups = [what.group for what in later if isinstance(what, AggregationNode)]
        step_ms = IDLE_STEP_MS if any(isinstance(what, InputNode) for what in later) else _HISTORY_STEP_MS
        self._times = StreamTimeBroadcaster(
            plan.repartition, source, targets, groups, policy.write, policy.clock, step_ms
        )

    def add(self, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Write each record to the repartition topic under its join key, and report the dropped records."""
        form, without_key = ValueSerde(batch.value), []
        for keyed in rejections.attempt(batch, self._keyed):
            frame = keyed.frame
            places = frame.select(KEY, TIME, STREAM_TIME, ORIGIN).iter_rows()
            rows = zip(places, keyed.selected(), cells(frame, HEADERS, None), cells(frame, CHANGE, 1), strict=True)
            for (key, time, stream_time, origin), value, headers, change in rows:
                if key is None and not self._plan.what.keeps_unmatched:
                    without_key.append(origin)
                    continue
                try:
                    data = form.encode(value)
                except Exception as error:  # noqa: BLE001 - a user's function may have returned anything
                    rejections.fail(origin, error)
                    continue
                _, partition, offset, *_ = rejections.original(origin)
                carried = encode_join_record(
                    JoinRecord(stream_time, data, time, partition, offset or 0, headers, change)
                )
                try:
                    if key is None:
                        self._write(self._plan.repartition, NO_KEY, carried, None, self._partition)
                    else:
                        self._write(self._plan.repartition, key, carried)
                except Unwritable as error:
                    rejections.fail(origin, error)
        rejections.count(NULL_KEY, without_key)

    def _keyed(self, batch: ColumnBatch) -> ColumnBatch:
        """Return the batch with its join keys as record keys."""
        on = self._plan.what.on
        if not on:
            return batch
        keys = join_keys(batch, on)
        return batch.having(with_keys(batch.frame, keys))

    def commit(self, progress: TimeProgress, now_ms: int) -> None:
        self._times.broadcast(progress, now_ms)
