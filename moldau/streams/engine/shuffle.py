"""Sends the records of one input of an operator, and its progress, to the operator's repartition topic."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import OFFSET, PARTITION
from moldau.streams.aggregation.session_sliding.fragments import combiner_of
from moldau.streams.aggregation.stored.ranked_rows import rank_filter_of
from moldau.streams.columnar.batch import (
    HEADERS,
    KEY,
    ORIGIN,
    ROW,
    STREAM_TIME,
    TIME,
    ColumnBatch,
    concat_rows,
    internal_columns,
)
from moldau.streams.columnar.column_reader import ColumnReader
from moldau.streams.columnar.frames import drop_columns, frame_of, select_columns, set_columns, take_rows
from moldau.streams.columnar.grouping import sort_order
from moldau.streams.columnar.json_encoder import json_column
from moldau.streams.columnar.keys import group_keys, partitions_of
from moldau.streams.columnar.serde import ValueSerde, to_json
from moldau.streams.dsl.async_steps import AsyncNode
from moldau.streams.dsl.plan import InputPlan
from moldau.streams.dsl.processors import ProcessNode
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.row_versions import TopicVersionsNode
from moldau.streams.dsl.stateless import RecordMapNode
from moldau.streams.dsl.stream_joins import StreamJoinNode
from moldau.streams.dsl.tables import ForeignKeyJoinNode, MatchNode, TableJoinNode
from moldau.streams.dsl.topology import AggregationNode, MapNode
from moldau.streams.dsl.values.expressions import fields_of
from moldau.streams.engine.error_handling import (
    NULL_KEY,
    DroppedRecords,
    ErrorPolicy,
    OriginalRecord,
    Places,
    reported_row,
)
from moldau.streams.engine.repartition import idle_step_ms
from moldau.streams.engine.source_offsets import Offsets
from moldau.streams.engine.stream_time import FUTURE, UNKNOWN, ClockMode, TimeProgress
from moldau.streams.errors import Unwritable
from moldau.streams.operators.operator import GROUP_KEY, TOPIC, VALUE
from moldau.streams.operators.over.candidates import candidate_filter_of
from moldau.streams.state.formats import shuffle_format
from moldau.streams.state.formats.shuffle_format import ShuffleChunk, ShuffleProgress

CHUNK_BYTES = 1 << 19  # half of Kafka's default limit for a record
_BUFFERED_BYTES = 2 << 20  # send the buffer at this size, while it is still in the CPU cache


class ShuffleWriter:
    """Sends one task's rows and progress to an operator's repartition topic, partitioned by key.

    `source` is the task's partition and the number of such partitions. `target` is the repartition topic and its
    partition count.
    """

    def __init__(self, plan: InputPlan, source: tuple[int, int], target: tuple[str, int], policy: ErrorPolicy) -> None:
        self._what = plan.what
        self._partition, self._partitions = source
        self._topic, self._targets = target
        self._write = policy.write
        self._policy = policy
        self._clock = policy.clock
        value = plan.step.value
        self._keys = ColumnReader({f"\0by_{index}": expr for index, expr in enumerate(plan.what.by)}, value.schema)
        self._sent_fields = plan.what.fields
        named = [*(self._sent_fields or ()), *(name for expr in plan.what.by for name in fields_of(expr))]
        self._fields = list(dict.fromkeys(named))
        node = plan.what.operator.what
        self._combiner = combiner_of(node, plan.layout) or candidate_filter_of(node, of_results=False)
        self._ranks = rank_filter_of(node) or candidate_filter_of(node, of_results=True)
        # Omit each row's source topic, partition and offset when an aggregation feeds a stream join. Aggregated rows
        # have no such position, and the join does not need it.
        self._sends_places = not (isinstance(node, StreamJoinNode) and isinstance(plan.root.what, AggregationNode))
        # Other operators may identify a row by its bytes, so they need every value in msgspec's own notation.
        self._reuses_json = type(node) in (ProcessNode, TableJoinNode, ForeignKeyJoinNode, MatchNode)
        serde = ValueSerde(value)
        self._encode = partial(_with_tombstones, serde) if plan.root.is_table else serde.encode_column
        self._check = serde.decode if _has_user_values(plan) else None
        self._new: list[pl.DataFrame] = []
        self._new_bytes = 0
        self._has_rows = False  # whether rows were added in this transaction
        table = plan.root.what.aggregation if isinstance(plan.root.what, StoredAggregationNode) else plan.root.what
        self._is_timeless = (
            isinstance(table, AggregationNode) and table.group.window is None and not plan.what.awaits_table
        )
        self._sent: TimeProgress | None = None
        self._sent_round = 0
        operator = plan.what.operator
        self.operator_name = operator.label
        self.is_relay = isinstance(operator.what, TopicVersionsNode) and operator.what.is_relayed
        self._source = plan.source
        self._reports_offsets = bool(plan.tracked_topics)
        self._offsets: Offsets = {}
        self._sent_offsets: Offsets = {}

    def add(self, batch: ColumnBatch, rejections: DroppedRecords, locate: Callable[[Places], list[pl.Series]]) -> None:
        """Buffer a batch's rows for sending, and report the rows that are dropped.

        `locate` returns the columns TOPIC, PARTITION and OFFSET for the given indexes of input records.
        """
        if self.is_relay:  # this writer gets its rows from `TableRelay` instead
            return
        batches = [batch] if self._combiner is None else self._combiner.combine(batch)
        for frame in (frame for piece in batches for frame in rejections.attempt(piece, self._rows)):
            if frame[GROUP_KEY].null_count() and not self._what.keeps_null_keys:
                rejections.count(NULL_KEY, frame.filter(pl.col(GROUP_KEY).is_null())[ORIGIN].to_numpy())
                frame = frame.drop_nulls(GROUP_KEY)
            if frame[STREAM_TIME].max() == FUTURE:
                frame = self._without_future(frame, rejections)
            if frame.height:
                places = locate(frame[ORIGIN].to_numpy()) if self._sends_places else []
                self.add_rows(drop_columns(set_columns(frame, places), ROW, ORIGIN))

    def add_rows(self, frame: pl.DataFrame) -> None:
        """Buffer rows that already have the operator's input columns. Send the buffer if it is full."""
        self._new.append(frame)
        self._new_bytes += int(frame.estimated_size())
        self._has_rows = True
        if self._new_bytes >= _BUFFERED_BYTES and self._ranks is None:
            self._send(self._take_new())

    def reached(self, offset: int) -> None:
        """Record that this source task has processed all records before `offset`."""
        self.include({(self._source, self._partition): offset})

    def include(self, offsets: Offsets) -> None:
        """Record that the added rows reflect all source records before these offsets."""
        if self._reports_offsets:
            self._offsets = offsets

    def _take_new(self) -> pl.DataFrame:
        """Empty the buffer, and return its rows as one frame."""
        new, self._new, self._new_bytes = self._new, [], 0
        return new[0] if len(new) == 1 else concat_rows(new)

    def commit(self, progress: TimeProgress, now_ms: int) -> None:
        """Send the buffered rows, and then tell all target partitions about any new progress."""
        if self._is_timeless:
            progress = TimeProgress(idle=True, read_ms=progress.read_ms)
        if self._new:
            frame = self._take_new()
            self._send(frame if self._ranks is None else self._ranks.candidates(frame, self._sent, progress))
        if self._has_rows or self._offsets != self._sent_offsets or self._is_news(progress, now_ms):
            self._sent, self._sent_round, self._has_rows = progress, self._clock.repeat_round(now_ms), False
            self._sent_offsets = self._offsets
            offsets = [(*place, offset) for place, offset in self._offsets.items()]
            message = ShuffleProgress(self._what.index, self._partition, self._partitions, progress[:4], offsets)
            message.read_ms = None if progress.read_ms == UNKNOWN else progress.read_ms
            for target in range(self._targets):
                self._write(self._topic, None, shuffle_format.encode(message), None, target)

    def _rows(self, batch: ColumnBatch) -> pl.DataFrame:
        """Return the columns to send for a batch: its group keys, and either the needed fields or whole values."""
        frame = batch.with_fields(self._fields)
        keys = group_keys(frame_of(self._keys(frame)), nulls=self._what.groups_nulls) if self._what.by else frame[KEY]
        added = [keys.alias(GROUP_KEY)]
        if self._sent_fields is None:
            added.append(self._values(batch).alias(VALUE))
        return set_columns(select_columns(frame, [*internal_columns(frame), *(self._sent_fields or ())]), added)

    def _values(self, batch: ColumnBatch) -> pl.Series:
        """Return a batch's encoded values, reusing the input's JSON where possible."""
        # Reuse only small values. A large value is encoded again, which removes its undeclared fields. It is then more
        # likely to fit in the repartition topic.
        original = batch.original_json() if self._reuses_json else None
        if original is not None and (original.bin.size() <= CHUNK_BYTES).all():
            return original
        if (values := json_column(batch)) is None:
            values = self._encode(batch.selected())
        # Check the type before writing. An invalid value in the topic would stop the program at every restart.
        if self._check is not None:
            self._check(values.drop_nulls().to_list())
        return values

    def _without_future(self, frame: pl.DataFrame, rejections: DroppedRecords) -> pl.DataFrame:
        """Handle the rows whose timestamps are too far in the future.

        If the operator depends on time, these rows are dropped. Otherwise they are kept, with a corrected stream time.
        """
        is_future = pl.col(STREAM_TIME) == FUTURE
        if self._what.is_timed:
            rejections.future(frame.filter(is_future)[ORIGIN].to_numpy())
            return frame.filter(~is_future)
        # Give a future row the stream time of the previous row, so that it does not advance the time.
        known = pl.when(~is_future).then(pl.col(STREAM_TIME)).forward_fill()
        return frame.with_columns(known.fill_null(0 if self._sent is None else max(self._sent.shown, 0)))

    def _send(self, frame: pl.DataFrame) -> None:
        """Split rows by their target partitions, and write them in chunks."""
        keys = frame[GROUP_KEY]
        targets = partitions_of(keys.fill_null(b"") if keys.null_count() else keys, self._targets)
        if keys.null_count():
            targets[keys.is_null().to_numpy()] = self._partition % self._targets
        counts = np.bincount(targets, minlength=self._targets)
        ordered = frame if counts.max() == frame.height else take_rows(frame, sort_order(targets))
        rows = max(1, CHUNK_BYTES * 7 // 8 // shuffle_format.row_bytes(frame))
        for target, (end, count) in enumerate(zip(np.cumsum(counts).tolist(), counts.tolist(), strict=True)):
            for start in range(end - count, end, rows):
                self._send_chunk(ordered[start : min(start + rows, end)], target)

    def _send_chunk(self, frame: pl.DataFrame, target: int) -> None:
        """Write rows as one record.

        If the record is too large or is rejected, send each half of the rows separately. A single rejected row is
        reported to the error policy.
        """
        data = shuffle_format.frame_to_bytes(frame)
        if len(data) <= CHUNK_BYTES or frame.height == 1:
            chunk = shuffle_format.encode(ShuffleChunk(self._what.index, self._partition, data))
            try:
                self._write(self._topic, None, chunk, None, target)
                return
            except Unwritable as error:
                if frame.height == 1:
                    self._policy.fail(original_record(reported_row(frame, 0), self._topic, self._partition), error)
                    return
        self._send_chunk(frame[: frame.height // 2], target)
        self._send_chunk(frame[frame.height // 2 :], target)

    def _is_news(self, progress: TimeProgress, now_ms: int) -> bool:
        """Return whether the progress must be sent, because it has changed enough or a repeat is due."""
        sent = self._sent
        if sent is None:
            return progress != TimeProgress()
        is_repeat_due = self._sent_round != self._clock.repeat_round(now_ms)
        if is_repeat_due or progress._replace(closing=0) != sent._replace(closing=0):
            return True
        # Small changes of the progress are normally not sent, which saves transactions. With a test's clock, every
        # change is sent.
        step_ms = idle_step_ms(progress) if self._clock.follows is ClockMode.NONE else 1
        return abs(progress.closing - sent.closing) >= step_ms


def _has_user_values(plan: InputPlan) -> bool:
    """Return whether the values of an operator's input come from a user function that runs in this task."""
    step = plan.step
    while step is not plan.root and step.previous is not None:
        step = step.previous
        what = step.what
        if isinstance(what, RecordMapNode | AsyncNode | ProcessNode) or (
            isinstance(what, MapNode) and not what.is_builtin
        ):
            return True
    return False


def _with_tombstones(serde: ValueSerde, values: Sequence[Any]) -> pl.Series:
    """Encode values into a column. A table's tombstones, which are None, stay null."""
    if not any(value is None for value in values):
        return serde.encode_column(values)
    return pl.Series([None if value is None else serde.encode(value) for value in values], dtype=pl.Binary)


def original_record(row: Mapping[str, Any], name: str, partition: int) -> OriginalRecord:
    """Convert a row of an operator's input to an `OriginalRecord`, for error reports.

    A row that was not read from a topic is attributed to `name` and `partition`.
    """
    key = row.get(KEY, row.get(GROUP_KEY))
    fields = {column: value for column, value in row.items() if not column.startswith("\0")}
    value = row.get(VALUE, to_json(fields) if fields else None)
    if row.get(OFFSET) is None or row[OFFSET] < 0:
        return OriginalRecord(name, partition, None, key, value, row.get(TIME), row.get(HEADERS))
    return OriginalRecord(row[TOPIC], row[PARTITION], row[OFFSET], key, value, row.get(TIME), row.get(HEADERS))
