"""Aggregates records in timestamp order, and emits a group's row once for each time at which it changes.

Its store holds the entries of an `OrderedBuffer` and of `StoredGroups`. For a `reduce`, the entries of `StoredGroups`
are replaced by:

    "r" + key    the reduced value

This operator runs beside a table's normal aggregation, and gets the same records. It exists so that the table can be
looked up by time. Dropped records are counted and reported only by the normal aggregation.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache, partial, reduce
from typing import Any

import polars as pl

from moldau.streams.aggregation.elements import SIGN
from moldau.streams.aggregation.stored.stored_groups import StoredGroups, key_of_group
from moldau.streams.aggregation.summaries import stored_values
from moldau.streams.aggregation.tallies import FINAL_AT, NEVER
from moldau.streams.columnar.batch import CHANGE, STREAM_TIME, numbered_batch
from moldau.streams.columnar.frames import take_columns
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.row_versions import RowVersionsNode
from moldau.streams.dsl.topology import REDUCED, InputNode
from moldau.streams.execution.changes import RowChanges
from moldau.streams.execution.error_handling import RECORD_ERRORS, reported_row
from moldau.streams.execution.input_rows import InputRows, Sender
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, PartitionOperator
from moldau.streams.operators.ordered_buffer import OrderedBuffer, OrderedInput
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

SINCE = "\0since"  # the time at which a record takes effect
_REDUCED = b"r"

RowVersion = tuple[bytes, int, Any, Any]  # key, time, old row, new row


class RowVersions(PartitionOperator):
    """Computes every version of an aggregated table's rows, so that a stream can look them up by time."""

    def __init__(self, node: RowVersionsNode, context: OperatorContext) -> None:
        self._node = node.stored
        self._what = what = node.stored.aggregation
        self._context = context
        self._store = context.store
        self._buffer = OrderedBuffer(context)
        self._new: list[InputRows] = []
        self._serde = ValueSerde(node.stored.row)
        self._results = RowChanges(context)
        # Old rows need not be retracted if all following steps are lookups.
        self._retracts = not all(
            isinstance(step.what, InputNode) and step.what.receiver.lookup is not None
            for step in context.plan.step.next
        )
        self._aggregator = None if what.reduces else VersionAggregator(node.stored, context, retracts=self._retracts)
        self._groups = None if self._aggregator is None else self._aggregator.groups
        self._expires_ms: int | None = None
        self._reached = TimeProgress()  # how far event time had advanced at the last commit

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        if (frame := frame.drop_nulls(GROUP_KEY)).height:
            self._new.append(InputRows(sender.input, frame, self._context.partition, sender.partition))

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Expire old groups, and aggregate the records that are ready.

        Return how far the output's event time has advanced.
        """
        with stored_values(self._node.name):
            if self._what.group.ttl_ms is not None:
                self._expires_ms = now_ms + self._what.group.ttl_ms
                if self._reached.closing != UNKNOWN:
                    self._expire(now_ms, self._expires_ms)
            ordered = OrderedInput({self._context.partition: self._buffer}, self._new, progress)
            self._new = []
            self._context.in_pieces(partial(self._release, ordered))
            self._reached = self._buffer.save(progress)
            if self._groups is not None and self._node.becomes_final:
                self._groups.finalize(self._reached.shown, self._expires_ms)
        return self._reached

    def _expire(self, now_ms: int, renewed_ms: int) -> None:
        """Delete the groups whose time to live has passed, and emit their removal."""
        if self._groups is None:
            rows = [(key[1:], self._serde.decode([data])[0]) for key, data in self._store.expire(now_ms)]
        else:
            expired = self._groups.expire(now_ms, self._reached.shown, renewed_ms)
            rows = [(key_of_group(group), row) for group, row in expired]
        for key, row in rows:
            self._results.add(key, self._reached.closing, row, None)
        self._results.flush()

    def _release(self, ordered: OrderedInput, most: int) -> int:
        """Aggregate the next batch of rows in timestamp order, and return their number.

        `most` limits the batch size.
        """
        rows = ordered.peek(most)
        if rows is None:
            return 0
        frame = rows.frame.with_columns(pl.Series(SINCE, rows.times))
        if self._aggregator is None:
            self._reduce(frame)
        else:
            for version in self._aggregator.apply(frame, self._expires_ms):
                self._results.add(*version)
        self._results.flush()
        ordered.consume(frame.height)
        return frame.height

    def _reduce(self, frame: pl.DataFrame) -> None:
        """Reduce each record into its key's stored value, and emit every intermediate value."""
        function = self._what.aggregates[REDUCED].function
        decode = self._serde.decode
        assert function is not None
        rows = zip(frame[GROUP_KEY].to_list(), frame[SINCE].to_list(), self._context.values(0, frame), strict=True)
        for at, (key, time, value) in enumerate(rows):
            stored = self._store.get(_REDUCED + key)
            known = [] if stored is None else decode([stored])
            try:
                data = self._serde.encode(reduce(function, [*known, value]))
                (new,) = decode([data])
            except RECORD_ERRORS as error:
                _skip(self._context, frame[at], error)
                continue
            self._store.put(_REDUCED + key, data, self._expires_ms)
            self._results.add(key, time, decode([stored])[0] if stored and self._retracts else None, new)


class VersionAggregator:
    """Aggregates records, and returns a version of a group's row for each time at which it changes.

    With `retracts`, an update also includes the old row.
    """

    def __init__(self, node: StoredAggregationNode, context: OperatorContext, *, retracts: bool) -> None:
        self.groups = StoredGroups(node, context.store, context.clock.size_limit)
        self._node = node
        self._what = node.aggregation
        self._context = context
        self._retracts = retracts

    def apply(self, frame: pl.DataFrame, expires_ms: int | None = None) -> list[RowVersion]:
        """Aggregate records that are sorted by the SINCE column, and return the resulting row versions."""
        signs = frame[CHANGE].sign().cast(pl.Int64) if CHANGE in frame.columns else pl.lit(1, pl.Int64)
        never = pl.lit(NEVER if self._node.takes_retractions else None, pl.Int64)
        final_at = pl.col(STREAM_TIME) if self._node.becomes_final else never
        return list(self._aggregate(frame.with_columns(signs.alias(SIGN), final_at.alias(FINAL_AT)), expires_ms))

    def _aggregate(self, frame: pl.DataFrame, expires_ms: int | None) -> Iterator[RowVersion]:
        """Apply records to their groups, and yield one row version for each group and time."""
        if frame.is_empty():
            return
        groups = self.groups
        values = self._context.values(0, frame) if VALUE in frame.columns else ()
        try:
            records = numbered_batch(frame, self._what.of, values)
            records.with_fields(self._what.columns)
            versions, rows = groups.grouped(records, [GROUP_KEY, SINCE])
            changes = groups.changes(rows)
        except RECORD_ERRORS as error:
            yield from self._bisect(frame, expires_ms, error)
            return
        assert rows.groups is not None
        keys, times = take_columns([frame[GROUP_KEY], frame[SINCE]], rows.groups.firsts)
        group_cells = cache(partial(groups.cells, rows))
        for version, key, time in zip(versions, keys.to_list(), times.to_list(), strict=True):
            try:
                batch = groups.prepare_changes([version], changes, group_cells)
            except RECORD_ERRORS as error:
                yield from self._bisect(frame.filter(rows.groups.numbers == version.number), expires_ms, error)
                continue
            is_deleted = batch.new[0][1] <= 0
            old = groups.result(version.group, batch.old[0]) if self._retracts or is_deleted else None
            groups.apply(batch, expires_ms)
            yield key, time, old, groups.result(version.group, batch.new[0])

    def _bisect(self, frame: pl.DataFrame, expires_ms: int | None, error: Exception) -> Iterator[RowVersion]:
        """Retry each half of a failed frame, until the failing record is found."""
        if frame.height == 1:
            _skip(self._context, frame, error)
            return
        yield from self._aggregate(frame[: frame.height // 2], expires_ms)
        yield from self._aggregate(frame[frame.height // 2 :], expires_ms)


def _skip(context: OperatorContext, record: pl.DataFrame, error: Exception) -> None:
    """Skip a failed record silently, or raise if failures are not tolerated.

    The failure is not reported here, because the table's normal aggregation gets the same record and reports it.
    """
    if not context.is_tolerant(0):
        context.fail(0, reported_row(record, 0), error)
