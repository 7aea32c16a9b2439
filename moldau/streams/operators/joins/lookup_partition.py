"""Holds one partition of a lookup in a computed table: the table's rows, and the records that wait for them.

A record waits in a `RowQueue` until two conditions hold:

1. The table has processed everything that its input topics held when the record was fetched.
2. Each stream that the table aggregates has passed the record's time, is idle, or has ended.

If each row version arrives with a start and an end time, the rows are stored in `RowTimelines`. Otherwise they are
stored in a `RowHistory`. The store has one more key:

    "t"    for a table without event time: the time of the latest row version from each upstream partition, in msgpack
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Sequence

import msgspec
import polars as pl

from moldau.streams.columnar.batch import ChangeKind
from moldau.streams.columnar.binary import Flags
from moldau.streams.columnar.records import Numbers
from moldau.streams.columnar.row_ranges import RowRange
from moldau.streams.dsl.join_results import RIGHT
from moldau.streams.dsl.table_lookups import TableLookupNode
from moldau.streams.dsl.timed_steps import revisions_before
from moldau.streams.execution.operator import InputProgress, OperatorContext, PartitionState
from moldau.streams.execution.source_offsets import Offsets
from moldau.streams.operators.versions.spans import PRUNED_AT_ONCE, HistoryWarning
from moldau.streams.state.replaced_rows import RowHistory
from moldau.streams.state.row_queue import RowQueue
from moldau.streams.state.row_timelines import RowTimelines, Span
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

_TIMES_KEY = b"t"
_CLOCK_LAG_MS = 5000  # how far the time of an idle table may be behind that of a live stream


class LookupPartition(PartitionState):
    """Stores a table's row versions, and decides which of the waiting records can be joined with them."""

    ticks_per_ms = 1  # the resolution of the times of row versions

    def __init__(self, node: TableLookupNode, context: OperatorContext) -> None:
        self.waiting = RowQueue(context.store, b"")
        self.unsorted = 0  # the number of records at the front of the queue that may be joined out of order
        self._node = node
        self._context = context
        self._timelines = RowTimelines(context.store) if node.has_spans else None
        plain = RowHistory(context.store, is_backdated=not (node.has_event_time or node.has_versions))
        self._rows = plain if self._timelines is None else self._timelines.history
        self._warning = HistoryWarning(node.name, node.history_rows)
        self._table = context.plan.inputs[RIGHT]
        # A table's windows wait for their grace although its input is idle or has ended. Records wait for the windows
        # that have ended this long before them. If the table's time is further behind, waiting would not help.
        self._window_wait_ms = 0
        if not context.clock.rules.awaits_quiet and (windows := revisions_before(self._table.step)):
            self._window_wait_ms = windows.timing.grace_ms + (0 if context.clock.once else _CLOCK_LAG_MS)
        stored = context.store.get(_TIMES_KEY)
        self._times: dict[int, int] = msgspec.msgpack.decode(stored) if stored else {}
        # Waiting records are joined only after the table has been read far enough. Each entry has a batch's record
        # count, and the end offsets that the table must reach. The offsets are empty if they are not known yet.
        self._awaited: deque[tuple[int, Offsets]] = deque([(len(self.waiting), {})] if len(self.waiting) else [])
        # When a row is removed, another upstream task may still deliver a replacement. So lookups of its key must wait.
        # Each entry has the end offsets at the time of a removal, and the removed keys. The wait ends when the table
        # reaches those offsets.
        self._removed: deque[tuple[Offsets, set[bytes]]] = deque()
        self._is_pruning = False

    def is_due(self, _now_ms: int) -> bool:
        """Return whether records wait for end offsets, or old rows remain to be deleted."""
        return bool(self.waiting or self._is_pruning or (self._timelines is not None and self._times))

    def finish_replay(self) -> bool:
        """Allow the waiting records to be joined out of order.

        This is needed after a replay, which adds old records to the queue behind newer ones.
        """
        self.unsorted = len(self.waiting)
        self._awaited = deque([(self.unsorted, self._context.source_ends)] if self.unsorted else [])
        return True

    # The table.

    def assign(self, keys: Sequence[bytes], spans: Sequence[Span]) -> None:
        """Store row versions in their timelines, and remember the keys whose rows were removed."""
        assert self._timelines is not None
        by_key: dict[bytes, list[Span]] = defaultdict(list)
        for key, span in zip(keys, spans, strict=True):
            by_key[key].append(span)
        removed = set()
        for key, key_spans in by_key.items():
            if any(change.new is None for change in self._timelines.assign(key, key_spans)):
                removed.add(key)
        if removed:
            self._removed.append((self._context.source_ends, removed))

    def stamp(self, partition: int, sender: TimeProgress) -> int:
        """Return a time for table rows that have no event time: the time that the upstream task has reached."""
        time = max(self._times.get(partition, UNKNOWN), sender.shown if sender.idle else sender.closing)
        self._times[partition] = time
        self._context.store.put(_TIMES_KEY, msgspec.msgpack.encode(self._times))
        return time

    def update(self, changes: Iterable[tuple[bytes, int, bytes, int]]) -> None:
        """Apply inserts and retractions to the row history. Each has a key, a time, a value and a `ChangeKind`."""
        for key, time, value, change in changes:
            is_insert = change == ChangeKind.INSERT
            if not self._node.has_event_time:
                self._rows.put(key, max(time, self._rows.latest_time(key) or time), value if is_insert else None)
            elif is_insert:
                self._rows.put(key, time, value)
            else:
                self._rows.forget(key, time)

    def look_up(self, keys: Sequence[bytes | None], times: Sequence[int]) -> list[bytes | None]:
        """Return the encoded table row of each key at the given time, or None where there is no row."""
        if self._timelines is None:
            return list(self._rows.get_many(keys, times))
        return [None if value is None else value[1:] for value in self._timelines.get_many(keys, times)]

    # The waiting records.

    def hold(self, rows: RowRange) -> None:
        """Queue stream records until the table has caught up."""
        self.waiting.append_range(rows)
        self._awaited.append((len(rows.times), self._context.source_ends))

    def catch_up(self, _progress: InputProgress) -> None:
        """Update the waits for the table's end offsets. Call this after the table's updates, and before any lookup."""
        if self._timelines is not None and self._times and RowHistory(self._context.store).clear(PRUNED_AT_ONCE):
            self._times = {}  # The unversioned rows of an older release are now deleted, so drop their times too.
            self._context.store.delete(_TIMES_KEY)
        while self._removed and self._has_read(self._removed[0][0], self._table.table_topics):
            self._removed.popleft()
        if self._awaited and not self._awaited[0][1]:
            self._awaited[0] = self._awaited[0][0], self._context.source_ends

    @property
    def candidates(self) -> int:
        """The number of records at the front of the queue that no longer wait for the table's own topics."""
        return self._count_reached(self._table.table_topics)

    def count_ready(self, table: TimeProgress, keys: Sequence[bytes | None], times: Numbers) -> int:
        """Return how many of the first waiting records can be joined in order. See `has_passed` for `times`."""
        is_ready = self.has_passed(table, times)
        if self._removed:
            is_ready &= [not any(key in removed for _, removed in self._removed) for key in keys]
        first = int(is_ready.argmin())
        return len(keys) if is_ready[first] else first

    def has_passed(self, table: TimeProgress, times: Numbers) -> Flags:
        """Return a mask of the records whose table row can no longer be changed by the table's input streams.

        `times` has the result of `EngineClock.capped`, for the first records of the waiting queue.
        """
        # If the history of row versions is half full, stop waiting for idle partitions. In a long replay, the history
        # would otherwise overflow before the end offsets are reached.
        is_full = not table.idle and 2 * self._rows.prunable > self._node.history_rows
        has_passed: Flags = times < (table.closing if is_full else table.shown)
        # An input counts as idle only once its end offsets are reached. Before that, more records may be on their way.
        count = self._count_reached(self._table.tracked_topics)
        is_far_behind = times[:count] >= table.closing + self._window_wait_ms
        has_passed[:count] |= (times[:count] < table.closing) | (is_far_behind & (table.idle or table.ended))
        return has_passed

    def consume(self, count: int) -> None:
        """Remove the first waiting records."""
        self.waiting.consume(count)
        while count > 0:
            rows, ends = self._awaited.popleft()
            if (count := count - rows) < 0:
                self._awaited.appendleft((-count, ends))

    def requeue(self, count: int, kept: pl.DataFrame) -> None:
        """Remove the first `unsorted` records, and append those of them that must still wait."""
        self.waiting.consume(count)
        if kept.height:
            self.waiting.append(kept)
        self.unsorted -= count
        self._awaited = deque([(len(self.waiting), self._awaited[0][1])] if len(self.waiting) else [])

    def save(self, stream: TimeProgress, added: int) -> TimeProgress:
        """Store the waiting records, prune the history, and return the output's time progress.

        `added` is the number of table rows that this commit has applied.
        """
        self.waiting.save()
        time = self.waiting.limited(stream)
        horizon = (time.shown - self._node.history_ms) * self.ticks_per_ms
        self._is_pruning = bool(self._rows.prune(horizon, self._node.history_rows, added + PRUNED_AT_ONCE))
        self._warning.check(self._rows.pruned_until, max(time.shown * self.ticks_per_ms, UNKNOWN))
        return time

    def _count_reached(self, topics: Collection[str]) -> int:
        """Count the records at the front of the queue that no longer have to wait for the table to read `topics`."""
        count = 0
        for rows, ends in self._awaited:
            if not self._has_read(ends, topics):
                break
            count += rows
        return count

    def _has_read(self, ends: Offsets, topics: Collection[str]) -> bool:
        return self._context.input_offsets.has_reached(RIGHT, ends, list(topics))
