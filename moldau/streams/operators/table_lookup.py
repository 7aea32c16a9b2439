"""Joins a stream with a computed table as of each record's time.

A record waits in a `RowQueue` until the table's time has passed it. The table's rows are a `RowHistory`. Besides those:

    "t"    for a table without event time: the time of the latest version from each sender's partition, in msgpack
"""

from __future__ import annotations

from functools import partial

import msgspec
import numpy as np
import polars as pl

from moldau.streams.columnar.batch import CHANGE, STREAM_TIME, TIME, ChangeKind, concat_rows, with_keys
from moldau.streams.dsl.table_lookups import TableLookupNode
from moldau.streams.engine.error_handling import UNMATCHED
from moldau.streams.engine.stream_time import UNKNOWN, TimeProgress
from moldau.streams.operators.joined_rows import RetractionMarker
from moldau.streams.operators.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.state.row_history import RowHistory
from moldau.streams.state.row_queue import RowQueue

_STREAM, _TABLE = 0, 1
_TIMES_KEY = b"t"
_PRUNED_AT_ONCE = 20_000  # besides as many as were added


class TableLookupOperator:
    def __init__(self, node: TableLookupNode, context: OperatorContext) -> None:
        self._node = node
        self._context = context
        self._marker = RetractionMarker(context.plan.step)
        self._rows = RowHistory(context.store)
        self._waiting = RowQueue(context.store, b"")
        stored = context.store.get(_TIMES_KEY)
        self._times: dict[int, int] = msgspec.msgpack.decode(stored) if stored else {}
        self._updates: dict[Sender, list[pl.DataFrame]] = {}

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        if sender.input == _STREAM:
            self._waiting.append(frame)
        else:
            self._updates.setdefault(sender, []).append(frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:  # noqa: ARG002
        updates, self._updates, added = self._updates, {}, 0
        for sender, frames in updates.items():
            frame = concat_rows(frames)
            added += frame.height
            if not (self._node.has_event_time or self._node.has_versions):
                frame = self._stamped(frame, sender.partition, progress.senders.get(sender, TimeProgress()))
            self._update(frame)
        self._context.in_pieces(partial(self._release, progress.inputs[_TABLE]))
        self._waiting.save()
        time = self._waiting.limited(progress.inputs[_STREAM])
        self._rows.prune(time.shown - self._node.history_ms, self._node.history_rows, added + _PRUNED_AT_ONCE)
        return time

    def _stamped(self, frame: pl.DataFrame, partition: int, sender: TimeProgress) -> pl.DataFrame:
        """Results without times of their own hold from the event time that their table's input had reached."""
        time = max(self._times.get(partition, UNKNOWN), sender.shown if sender.idle else sender.closing)
        self._times[partition] = time
        self._context.store.put(_TIMES_KEY, msgspec.msgpack.encode(self._times))
        return frame.with_columns(pl.lit(time, pl.Int64).alias(TIME))

    def _update(self, frame: pl.DataFrame) -> None:
        changes = frame[CHANGE].to_list() if CHANGE in frame.columns else [ChangeKind.INSERT] * frame.height
        for (key, time, value), change in zip(frame.select(GROUP_KEY, TIME, VALUE).iter_rows(), changes, strict=True):
            is_insert = change == ChangeKind.INSERT
            if not self._node.has_event_time:
                self._rows.put(key, max(time, self._rows.latest_time(key) or time), value if is_insert else None)
            elif is_insert:
                self._rows.put(key, time, value)
            else:
                self._rows.forget(key, time)

    def _release(self, table: TimeProgress, most: int) -> int:
        if not len(self._waiting):
            return 0
        frame = self._waiting.peek(most)
        if not (table.idle or table.ended):
            is_early = np.minimum(frame[TIME].to_numpy(), frame[STREAM_TIME].to_numpy()) >= table.closing
            frame = frame[: int(is_early.argmax())] if is_early.any() else frame
        if frame.height:
            self._join(frame)
            self._waiting.consume(frame.height)
        return frame.height

    def _join(self, frame: pl.DataFrame) -> None:
        context = self._context
        found = pl.Series(
            VALUE, list(self._rows.get_many(frame[GROUP_KEY].to_list(), frame[TIME].to_list())), pl.Binary
        )
        if found.null_count() and not self._node.keeps_unmatched:
            is_kept = found.is_not_null() | pl.Series(self._marker.retractions(frame))
            context.drop(UNMATCHED, frame.filter(~is_kept))
            frame, found = frame.filter(is_kept), found.filter(is_kept)
        rows = iter(context.values(_TABLE, found.drop_nulls().to_frame()))
        left_values, values, places = context.values(_STREAM, frame), [], []
        for at, (value, is_null) in enumerate(zip(left_values, found.is_null(), strict=True)):
            try:
                values.append(self._node.combine(value, None if is_null else next(rows)))
                places.append(at)
            except TypeError as error:  # two dicts with the same key
                context.fail(_STREAM, frame.row(at, named=True), error)
        context.emit(self._marker.marked(with_keys(frame, frame[GROUP_KEY]), left_values)[places], values)
