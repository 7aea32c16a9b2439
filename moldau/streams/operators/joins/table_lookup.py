"""Joins a stream with a computed table as of each record's time. Results are not corrected afterwards.

A record waits in a `RowQueue` until two conditions hold:

1. The table has processed everything that its input topics held when the record was fetched.
2. Each stream that the table aggregates has passed the record's time, is idle, or has ended.

If each row version arrives with a start and an end time, the rows are stored in `RowTimelines`. Otherwise they are
stored in a `RowHistory`. The store has one more key:

    "t"    for a table without event time: the time of the latest row version from each upstream partition, in msgpack
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection
from functools import partial
from itertools import takewhile

import msgspec
import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.batch import CHANGE, STREAM_TIME, TIME, ChangeKind, concat_rows, with_keys
from moldau.streams.dsl.table_lookups import TableLookupNode
from moldau.streams.execution.error_handling import UNMATCHED, reported_row
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.execution.source_offsets import Offsets, has_reached
from moldau.streams.operators.joins.joined_rows import RetractionMarker
from moldau.streams.operators.versions.spans import PRUNED_AT_ONCE, UNTIL, HistoryWarning, spans_of
from moldau.streams.state.replaced_rows import RowHistory
from moldau.streams.state.row_queue import RowQueue
from moldau.streams.state.row_timelines import RowTimelines, Span
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

_STREAM = 0
_TABLE = 1
_TIMES_KEY = b"t"


class TableLookupOperator:
    """Holds stream records until a table has caught up, and then joins them with its rows as of their times."""

    _ticks_per_ms = 1  # the resolution of the times of row versions

    def __init__(self, node: TableLookupNode, context: OperatorContext) -> None:
        self._node = node
        self._context = context
        self._marker = RetractionMarker(context.plan.step)
        self._timelines = RowTimelines(context.store) if node.has_spans else None
        plain = RowHistory(context.store, is_backdated=not (node.has_event_time or node.has_versions))
        self._rows = plain if self._timelines is None else self._timelines.history
        self._warning = HistoryWarning(node.name, node.history_rows)
        self._table = context.plan.inputs[_TABLE]
        self._waiting = RowQueue(context.store, b"")
        stored = context.store.get(_TIMES_KEY)
        self._times: dict[int, int] = msgspec.msgpack.decode(stored) if stored else {}
        self._updates: dict[Sender, list[pl.DataFrame]] = {}
        # Waiting records are joined only after the table has been read far enough. Each entry has a batch's record
        # count, and the end offsets that the table must reach. The offsets are empty if they are not known yet.
        self._awaited: deque[tuple[int, Offsets]] = deque([(len(self._waiting), {})] if len(self._waiting) else [])
        # When a row is removed, another upstream task may still deliver a replacement. So lookups of its key must wait.
        # Each entry has the end offsets at the time of a removal, and the removed keys. The wait ends when the table
        # reaches those offsets.
        self._removed: deque[tuple[Offsets, set[bytes]]] = deque()
        self._unsorted = 0  # the number of records at the front of the queue that may be joined out of order

    def finish_replay(self) -> None:
        """Allow the waiting records to be joined out of order.

        This is needed after a replay, which adds old records to the queue behind newer ones.
        """
        self._unsorted = len(self._waiting)
        self._awaited = deque([(self._unsorted, dict(self._context.source_ends))] if self._unsorted else [])

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        """Buffer table updates, or hold stream records until the joined table has caught up."""
        if sender.input == _STREAM:
            self._waiting.append(frame)
            self._awaited.append((frame.height, dict(self._context.source_ends)))
        elif self._timelines is None or UNTIL in frame.columns:  # Ignore rows in an older release's format.
            self._updates.setdefault(sender, []).append(frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:  # noqa: ARG002
        """Apply table updates, join the records that are ready, and prune the history. Return the time progress."""
        updates = self._updates
        self._updates = {}
        added = 0
        for sender, frames in updates.items():
            frame = concat_rows(frames)
            added += frame.height
            if self._timelines is not None:
                self._assign(self._timelines, frame)
                continue
            if not (self._node.has_event_time or self._node.has_versions):
                frame = self._stamped(frame, sender.partition, progress.senders.get(sender, TimeProgress()))
            self._update(frame)
        if self._timelines is not None and self._times and RowHistory(self._context.store).clear(PRUNED_AT_ONCE):
            self._times = {}  # The unversioned rows of an older release are now deleted, so drop their times too.
            self._context.store.delete(_TIMES_KEY)
        offsets = self._context.input_offsets.of_input(_TABLE)
        while self._removed and has_reached(offsets, self._removed[0][0], self._table.table_topics):
            self._removed.popleft()
        if self._awaited and not self._awaited[0][1]:
            self._awaited[0] = self._awaited[0][0], dict(self._context.source_ends)
        self._context.in_pieces(partial(self._release, progress.inputs[_TABLE], offsets))
        self._waiting.save()
        time = self._waiting.limited(progress.inputs[_STREAM])
        horizon = (time.shown - self._node.history_ms) * self._ticks_per_ms
        self._rows.prune(horizon, self._node.history_rows, added + PRUNED_AT_ONCE)
        self._warning.check(self._rows.pruned_until, max(time.shown * self._ticks_per_ms, UNKNOWN))
        return time

    def _assign(self, timelines: RowTimelines, frame: pl.DataFrame) -> None:
        """Store row versions in their timelines, and remember the keys whose rows were removed."""
        by_key: dict[bytes, list[Span]] = defaultdict(list)
        for key, span in zip(frame[GROUP_KEY], spans_of(frame), strict=True):
            by_key[key].append(span)
        removed = set()
        for key, spans in by_key.items():
            if any(change.new is None for change in timelines.assign(key, spans)):
                removed.add(key)
        if removed:
            self._removed.append((dict(self._context.source_ends), removed))

    def _stamped(self, frame: pl.DataFrame, partition: int, sender: TimeProgress) -> pl.DataFrame:
        """Give a time to table rows that have no event time: the time that the upstream task has reached."""
        time = max(self._times.get(partition, UNKNOWN), sender.shown if sender.idle else sender.closing)
        self._times[partition] = time
        self._context.store.put(_TIMES_KEY, msgspec.msgpack.encode(self._times))
        return frame.with_columns(pl.lit(time, pl.Int64).alias(TIME))

    def _update(self, frame: pl.DataFrame) -> None:
        """Apply the inserts and retractions of table rows to the row history."""
        changes = frame[CHANGE].to_list() if CHANGE in frame.columns else [ChangeKind.INSERT] * frame.height
        for (key, time, value), change in zip(frame.select(GROUP_KEY, TIME, VALUE).iter_rows(), changes, strict=True):
            is_insert = change == ChangeKind.INSERT
            if not self._node.has_event_time:
                self._rows.put(key, max(time, self._rows.latest_time(key) or time), value if is_insert else None)
            elif is_insert:
                self._rows.put(key, time, value)
            else:
                self._rows.forget(key, time)

    def _release(self, table: TimeProgress, offsets: Offsets, most: int) -> int:
        """Join a batch of waiting records in order, stopping at the first that is not ready. Return the count.

        `most` limits the batch size.
        """
        if self._unsorted:
            return self._release_unsorted(table, offsets, most)
        if not (count := self._count_reached(offsets, self._table.table_topics)):
            return 0
        frame = self._waiting.peek(min(count, most))
        is_ready = self._has_passed(table, offsets, frame)
        if self._removed:
            is_ready &= (
                ~frame[GROUP_KEY].is_in([key for _, keys in self._removed for key in keys]).fill_null(False).to_numpy()
            )
        count = left = frame.height if is_ready.all() else int(is_ready.argmin())
        if count:
            self._join(frame[:count])
            self._waiting.consume(count)
        while left > 0:
            rows, ends = self._awaited.popleft()
            if (left := left - rows) < 0:
                self._awaited.appendleft((-left, ends))
        return count

    def _release_unsorted(self, table: TimeProgress, offsets: Offsets, most: int) -> int:
        """Take a batch of waiting records, join those that are ready, and requeue the others.

        Return the number of records examined. `most` limits the batch size.
        """
        frame = self._waiting.peek(min(self._unsorted, most))
        is_ready = pl.Series(self._has_passed(table, offsets, frame))
        if is_ready.any():
            self._join(frame.filter(is_ready))
        self._waiting.consume(frame.height)
        if not is_ready.all():
            self._waiting.append(frame.filter(~is_ready))
        self._unsorted -= frame.height
        self._awaited = deque([(len(self._waiting), self._awaited[0][1])] if len(self._waiting) else [])
        return frame.height

    def _has_passed(self, table: TimeProgress, offsets: Offsets, frame: pl.DataFrame) -> npt.NDArray[np.bool_]:
        """Return a mask of the records whose table row can no longer be changed by the table's input streams.

        `frame` holds the first records of the waiting queue.
        """
        times = np.minimum(frame[TIME].to_numpy(), frame[STREAM_TIME].to_numpy())
        # If the history of row versions is half full, stop waiting for idle partitions. In a long replay, the history
        # would otherwise overflow before the end offsets are reached.
        is_full = not table.idle and 2 * self._rows.prunable > self._node.history_rows
        has_passed: npt.NDArray[np.bool_] = times < (table.closing if is_full else table.shown)
        # An input counts as idle only once its end offsets are reached. Before that, more records may be on their way.
        count = self._count_reached(offsets, self._table.tracked_topics)
        has_passed[:count] |= table.idle or table.ended or times[:count] < table.closing
        return has_passed

    def _count_reached(self, offsets: Offsets, topics: Collection[str]) -> int:
        """Count the records at the front of the queue that no longer have to wait for the table to read `topics`."""
        reached = takewhile(lambda awaited: has_reached(offsets, awaited[1], topics), self._awaited)
        return sum(rows for rows, _ in reached)

    def _look_up(self, keys: list[bytes | None], times: list[int]) -> list[bytes | None]:
        """Return the encoded table row of each key at the given time, or None where there is no row."""
        if self._timelines is None:
            return list(self._rows.get_many(keys, times))
        return [None if value is None else value[1:] for value in self._timelines.get_many(keys, times)]

    def _join(self, frame: pl.DataFrame) -> None:
        partners = self._look_up(frame[GROUP_KEY].to_list(), frame[TIME].to_list())
        self._emit(frame, partners)

    def _emit(self, frame: pl.DataFrame, partners: list[bytes | None]) -> None:
        """Combine stream records with their table rows, and emit them. An inner join drops unmatched records."""
        context = self._context
        matches = pl.Series(VALUE, partners, pl.Binary)
        if matches.null_count() and not self._node.keeps_unmatched:
            is_kept = matches.is_not_null() | pl.Series(self._marker.retractions(frame))
            context.drop(UNMATCHED, frame.filter(~is_kept))
            frame = frame.filter(is_kept)
            matches = matches.filter(is_kept)
        rows = iter(context.values(_TABLE, matches.drop_nulls().to_frame()))
        left_values = context.values(_STREAM, frame)
        values = []
        places = []
        for at, (value, is_null) in enumerate(zip(left_values, matches.is_null(), strict=True)):
            try:
                values.append(self._node.combine(value, None if is_null else next(rows)))
                places.append(at)
            except TypeError as error:  # Both sides have a field with the same name, but different values.
                context.fail(_STREAM, reported_row(frame, at), error)
        context.emit(self._marker.marked(with_keys(frame, frame[GROUP_KEY]), left_values)[places], values)
