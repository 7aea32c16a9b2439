"""Sends partial aggregates and the stream records of joins to the partitions that own their keys.

Each source partition also broadcasts its stream time to all target partitions whenever that may close a window.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

import polars as pl

from moldau.streams.aggregation.partial import part_chunks
from moldau.streams.aggregation.partial.internal_formats import (
    NO_KEY,
    JoinRecord,
    RepartitionFormat,
    encode_join_record,
    encode_time,
)
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.partial.table_rows import fail_part
from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, ORIGIN, STREAM_TIME, TIME, ColumnBatch, with_keys
from moldau.streams.columnar.frames import cells, select_columns
from moldau.streams.columnar.keys import group_keys, partitions_of
from moldau.streams.columnar.owners import Owners, owner_at
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.plan import JoinPlan, TablePlan
from moldau.streams.dsl.topology import AggregationNode, Grouping, InputNode, steps
from moldau.streams.engine.handover import Handover
from moldau.streams.engine.joins import join_keys
from moldau.streams.errors import Unwritable
from moldau.streams.execution.error_handling import NULL_KEY, DroppedRecords, ErrorPolicy, Headers, reported_row
from moldau.streams.execution.stream_time import IDLE_STEP_MS, REPEAT_MS
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress
from moldau.streams.tracing.causes import TRACES_HEADER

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
    """Broadcasts the stream times of source partitions to all partitions of a repartition topic.

    If `_step_ms` is not 0, the time is also sent whenever it advances by that much. Operators further downstream need
    these extra broadcasts.
    """

    _topic: str
    _sources: int  # the number of source partitions
    _targets: int
    _groups: Sequence[Grouping]
    _handover: Handover
    _step_ms: int = 0
    _sent: dict[int, object] = field(default_factory=dict)

    def broadcast(self, progress: Mapping[int, TimeProgress]) -> None:
        """Send the stream times that have changed enough, or whose repetition is due.

        Windows wait for each source partition until it reports a time, or reports that it is idle.
        """
        groups = [group for group in self._groups if group.window is not None and not group.window.by_clock]
        news = {
            partition: time._replace(ended=False)
            for partition, time in progress.items()
            if (groups or self._step_ms or time.read_ms != UNKNOWN) and self._is_news(partition, time, groups)
        }
        if not news:
            return
        if local := self._handover.local(self._topic):
            self._handover.has_delivered = True
            self._handover.receivers[self._topic].report(local, news, self._sources)
        for partition, time in news.items() if len(local) < self._targets else ():
            message = encode_time(partition, self._sources, time)
            for target in range(self._targets):
                if target not in local:
                    self._handover.write(self._topic, None, message, target)

    def _is_news(self, partition: int, progress: TimeProgress, groups: Sequence[Grouping]) -> bool:
        """Return whether a partition's progress must be sent, and remember it as sent."""
        if partition not in self._sent and progress == TimeProgress():
            return False
        closing = [progress.idle, *(group.closed_before(time) for group in groups for time in progress[:2])]
        if self._step_ms:
            closing += [progress.shown, progress.closing // max(self._step_ms, idle_step_ms(progress))]
        sent = self._sent.get(partition)
        self._sent[partition] = closing, progress.ended, progress.read_ms, self._handover.round
        return self._sent[partition] != sent


class AggregateRepartitioner:
    """Sends partial aggregates to the partition that owns their key."""

    def __init__(self, plan: TablePlan, sources: int, targets: int, policy: ErrorPolicy, handover: Handover) -> None:
        self._separate = plan.what.reduces and policy.source.tolerant
        self._policy = policy
        self._step = plan.step
        self._targets = targets
        self.aggregator = Aggregator(plan.what, plan.layout)
        self._topic = plan.repartition
        self._handover = handover
        self._format = RepartitionFormat(self.aggregator)
        is_awaited = any(isinstance(step.what, InputNode) and step.what.awaits_table for _, step in steps([plan.step]))
        step_ms = IDLE_STEP_MS if is_awaited else 0
        self._times = StreamTimeBroadcaster(
            _topic=plan.repartition,
            _sources=sources,
            _targets=targets,
            _groups=[plan.what.group],
            _handover=handover,
            _step_ms=step_ms,
        )
        self._new: list[pl.DataFrame] = []

    def add(self, parts: pl.DataFrame) -> None:
        if parts.height:
            self._new.append(parts)

    def commit(self, progress: Mapping[int, TimeProgress], now_ms: int) -> None:  # noqa: ARG002
        """Send the buffered partial aggregates and the event-time progress."""
        if self._new:
            self._send(self._merged())
            self._new = []
        self._times.broadcast(progress)

    def _send(self, parts: pl.DataFrame) -> None:
        """Hand over the partial aggregates of this process's partitions, and write the others."""
        schema = self.aggregator.repartition_schema
        if parts.dtypes != list(schema.values()):
            parts = parts.cast(schema)  # type: ignore[arg-type]
        targets: Owners = 0
        if self._targets > 1:
            keys = group_keys(select_columns(parts, self.aggregator.group), nulls=self.aggregator.has_nulls)
            targets = partitions_of(keys, self._targets)
        for target, rows in self._handover.deliver(self._topic, parts, targets):
            for piece in rows.iter_slices(part_chunks.chunk_rows(rows)):
                self._write_parts(piece, target)

    def _write_parts(self, parts: pl.DataFrame, target: int) -> None:
        """Write partial aggregates as one chunk, or as single records if they are few or the chunk is too large."""
        headers = self._trace_headers(parts)
        is_chunked = parts.height >= part_chunks.ROWS_MIN and not headers
        if is_chunked and (chunk := part_chunks.encode_chunk(self._format.stored(parts))):
            with suppress(Unwritable):
                self._handover.write(self._topic, part_chunks.CHUNK_KEY, chunk, target)
                return
        for row, (key, value) in enumerate(self._format.encode(parts)):
            try:
                self._handover.write(self._topic, key, value, target, headers.get(row))
            except Unwritable as error:
                fail_part(self.aggregator, self._policy, reported_row(parts, row), error)

    def _trace_headers(self, parts: pl.DataFrame) -> Mapping[int, Headers]:
        """Return the headers that carry the traces of partial aggregates, by row. A chunk has no room for them."""
        clock = self._policy.clock
        if clock.causes is None:
            return {}
        keys = group_keys(select_columns(parts, self.aggregator.group), nulls=self.aggregator.has_nulls)
        values = clock.causes.take_headers(self._step, keys, clock.size_limit.message_bytes)
        return {row: [(TRACES_HEADER, value)] for row, value in enumerate(values) if value}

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

    def __init__(self, plan: JoinPlan, sources: int, targets: int, policy: ErrorPolicy, handover: Handover) -> None:
        self._plan = plan
        self._write = policy.write
        self._targets = targets
        later = [step.what for _, step in steps([plan.step])]
        groups = [what.group for what in later if isinstance(what, AggregationNode)]
        step_ms = IDLE_STEP_MS if any(isinstance(what, InputNode) for what in later) else _HISTORY_STEP_MS
        self._times = StreamTimeBroadcaster(plan.repartition, sources, targets, groups, handover, step_ms)

    def add(self, batch: ColumnBatch, rejections: DroppedRecords, owners: Owners) -> None:
        """Write each record to the repartition topic under its join key, and report the dropped records."""
        form = ValueSerde(batch.value)
        without_key = []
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
                        self._write(
                            self._plan.repartition, NO_KEY, carried, None, owner_at(owners, origin) % self._targets
                        )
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

    def commit(self, progress: Mapping[int, TimeProgress], now_ms: int) -> None:  # noqa: ARG002
        self._times.broadcast(progress)
