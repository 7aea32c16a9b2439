"""The operator for sliding windows.

Each key has a timeline: a list of entries, each with the partial aggregates of one timestamp. A window is computed from
these entries when it is emitted.

A window is identified by its end, which is inclusive. A record with timestamp t belongs to all windows that end between
t and t + size.

Only the windows whose content changes are emitted. A record with timestamp t causes two changes. The window that ends
at t is the first to contain the record. The window that ends at t + size + 1 is the first that no longer contains it.
Empty windows are not emitted. If the window that ends at t has already closed, the record enters the first window that
is still open.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import numpy as np

from moldau.streams.aggregation.bisection import bisected
from moldau.streams.aggregation.partial.result_headers import EARLY, revision_headers
from moldau.streams.aggregation.partial.window_assignment import Mask
from moldau.streams.aggregation.session_sliding.base import ENTRY_BYTES, DynamicWindows, SortedRecords, WindowResult
from moldau.streams.aggregation.session_sliding.timelines import NEVER, Entry, Timeline, entry_time
from moldau.streams.aggregation.session_sliding.window_partition import WindowPartition
from moldau.streams.columnar.batch import STREAM_TIME, ChangeKind
from moldau.streams.columnar.frames import QUERY_ROWS
from moldau.streams.dsl.windowing import DynamicWindowNode
from moldau.streams.dsl.windows import Sliding
from moldau.streams.execution.operator import OperatorContext, StepContext
from moldau.streams.execution.stream_time import Timestamps
from moldau.streams.state.keyed_store import KeyedStore

_Ranges = list[tuple[int, int]]  # index ranges into a list of entries
# A window to compute: key, group, end, entries, its ranges of entries, the change kind and headers of each result, and
# the partition.
_Request = tuple[bytes, bytes, int, list[Entry], _Ranges, Sequence[tuple[ChangeKind, bytes | None]], int]

_INSERT = ChangeKind.INSERT
_BEFORE = ChangeKind.UPDATE_BEFORE


class SlidingWindows(DynamicWindows[WindowPartition]):
    """Aggregates each key's records in windows of a fixed size that move with the records."""

    _END_OFFSET = 0

    def __init__(self, node: DynamicWindowNode, context: StepContext) -> None:
        super().__init__(node, context)
        assert isinstance(self._window, Sliding)
        self._size_ms, self._per_record = self._window.size_ms, self._window.per_record
        self._entry_life_ms = self._size_ms + 1
        self._requests: list[_Request] = []

    def _new_state(self, context: OperatorContext, store: KeyedStore) -> WindowPartition:
        return WindowPartition(context, store)

    def _is_expired(self, times: Timestamps, horizons: Timestamps | int) -> Mask:
        return times + self._size_ms <= horizons

    def _prepare(self, records: SortedRecords) -> Callable[[], None]:
        """Aggregate the records by key and timestamp, and return a function that adds them to each key's state."""
        times = records.times
        stream_times = records.column(STREAM_TIME)
        horizons = self._horizons(records.batch.frame)
        horizons = horizons if isinstance(horizons, int) else horizons[records.ordered.order]
        since = np.maximum(np.maximum(times, stream_times - self._group.grace_ms), horizons + 1)
        is_new_key = records.is_new_key
        is_first = is_new_key | (np.diff(times, prepend=0) != 0) | (np.diff(since, prepend=0) != 0)
        entries = list(map(Entry, since[is_first].tolist(), times[is_first].tolist(), self._partial(records, is_first)))
        return partial(self._apply, records, entries, [*np.flatnonzero(is_new_key[is_first]).tolist(), len(entries)])

    def _apply(self, records: SortedRecords, entries: list[Entry], bounds: list[int]) -> None:
        """Add partial aggregates (`entries`) to each key's state, queue any immediate results, and set timers.

        `bounds` holds the index at which each key's entries start, followed by the total number of entries.
        """
        requests: list[_Request] = []
        for at, (state, key, line) in enumerate(self._loaded(records)):
            new = entries[bounds[at] : bounds[at + 1]]
            line.group, first = line.group or records.groups[at], min(map(entry_time, new))
            is_visible = first <= line.closed or self._group.early_ms == 0
            state.timelines.unfold(key, line, first - self._entry_life_ms if is_visible else first)
            old = line.entries
            line.entries = sorted([*line.entries, *new], key=entry_time)
            if is_visible:
                requests += self._updates(state.partition, key, line, old, first)
            if first <= line.closed:
                state.delete_timers.added += [(entry.time, key) for entry in new if entry.time <= line.closed]
            if (due := self._next_end(new, line.closed)) < line.due:
                line.due = due
                state.close_timers.added.append((due, key))
            if self._group.early_ms:
                self._changed(state, key, line, first)
        self._request(requests)

    def _updates(self, partition: int, key: bytes, line: Timeline, old: list[Entry], first: int) -> Iterator[_Request]:
        """Yield the windows that must be emitted at once after new records have arrived.

        `first` is the earliest time of the new records. Closed windows are yielded as corrections. Open windows are
        yielded only if the step emits every update.
        """
        until = NEVER if self._group.early_ms == 0 else line.closed
        known = dict(self._windows(old, first, until))
        line.revision += first <= line.closed
        for end, ranges in self._windows(line.entries, first, until):
            if end in known and _length(known[end]) == _length(ranges):
                continue
            headers = EARLY if end > line.closed else revision_headers(line.revision if end in known else 0)
            if end in known:
                yield key, line.group, end, old, known[end], [(_BEFORE, headers)], partition
            yield key, line.group, end, line.entries, ranges, [(_INSERT, headers)], partition

    def _close(self, state: WindowPartition, keys: list[bytes], until: int) -> Iterator[tuple[int, int]]:
        """Close the windows of `keys` that end at or before `until`.

        For each key, yield the end of its last closed window and the size in bytes of the newly closed entries.
        """
        requests: list[_Request] = []
        results = [(_BEFORE, EARLY), (_INSERT, None)] if self._group.early_ms == 0 else [(_INSERT, None)]
        for key, line in zip(keys, state.timelines.load(keys), strict=True):
            if line.due <= until:
                state.timelines.unfold(key, line, line.due - self._entry_life_ms)
                entries = line.entries
                for end, ranges in self._windows(entries, line.due, until):
                    requests.append((key, line.group, end, entries, ranges, results, state.partition))
                begun = [entry for entry in entries if line.due <= entry.time <= until]
                line.closed = max(self._ends(entries, line.due, until, self._entry_life_ms))
                line.due = self._next_end(entries, until)
                if begun:
                    state.delete_timers.added.append((begun[-1].time, key))
                yield line.closed, sum(ENTRY_BYTES + len(entry.parts) for entry in begun)
            if line.due != NEVER:
                state.close_timers.added.append((line.due, key))
        self._request(requests)

    def _emit_early(self, state: WindowPartition, keys: list[bytes]) -> None:
        """Emit early results for the keys' open sliding windows that have changed."""
        requests: list[_Request] = []
        for key, line in zip(keys, state.timelines.load(keys), strict=True):
            since = max(line.changed, line.closed + 1)
            line.changed = NEVER
            state.timelines.unfold(key, line, since - self._entry_life_ms)
            for end, ranges in self._windows(line.entries, since, NEVER):
                requests.append((key, line.group, end, line.entries, ranges, [(_INSERT, EARLY)], state.partition))
        self._request(requests)

    def _stored(self, state: WindowPartition, key: bytes, since: int, until: int) -> list[WindowResult]:
        """Return a key's windows whose end time is between `since` and `until`, inclusive."""
        line = state.timelines.read(key, since - self._entry_life_ms)
        windows = self._windows(line.entries, since, until)
        return self._computed(
            [
                (key, line.group, end, line.entries, ranges, [(_INSERT, None)], state.partition)
                for end, ranges in windows
            ]
        )

    def _next_end(self, entries: list[Entry], after: int) -> int:
        """Return the next time at which an entry enters or leaves the window, or NEVER.

        Only times greater than the argument `after` count.
        """
        return min(self._ends(entries, after + 1, NEVER, self._entry_life_ms), default=NEVER)

    @staticmethod
    def _ends(entries: list[Entry], since: int, until: int, life_ms: int | None) -> set[int]:
        """Return the times from `since` to `until` at which entries enter the window.

        With `life_ms`, also include the times at which they leave it.
        """
        ends = {entry.time for entry in entries}
        if life_ms is not None:
            ends.update(entry.start + life_ms for entry in entries)
        return {end for end in ends if since <= end <= until}

    def _windows(self, entries: list[Entry], since: int, until: int) -> Iterator[tuple[int, _Ranges]]:
        """Yield the end and the entry ranges of each non-empty window that ends between `since` and `until`."""
        times = list(map(entry_time, entries))
        delayed = [at for at, entry in enumerate(entries) if entry.time > entry.start]
        longest = max((entries[at].time - entries[at].start for at in delayed), default=0)
        for end in sorted(self._ends(entries, since, until, None if self._per_record else self._entry_life_ms)):
            start = end - self._size_ms
            first = bisect_left(times, start)
            after = bisect_right(times, end)
            ranges = []
            if delayed:  # Exclude entries that arrived late and whose own timestamp is before the window's start.
                near = min(after, bisect_left(times, start + longest))
                for at in delayed[bisect_left(delayed, first) : bisect_left(delayed, near)]:
                    if entries[at].start < start:
                        ranges += [(first, at)] if first < at else []
                        first = at + 1
            ranges += [(first, after)] if first < after else []
            if ranges:
                yield end, ranges

    def _request(self, requests: list[_Request]) -> None:
        """Queue windows to compute. A few wait for those of other partitions, because a merge has a fixed cost."""
        if len(self._requests) + len(requests) >= QUERY_ROWS:
            self._requests += requests
            self._compute()
            return
        lists = {id(request[3]): request[3] for request in requests}
        copies = {number: entries.copy() for number, entries in lists.items()}  # Timelines may change meanwhile.
        self._requests += [(*request[:3], copies[id(request[3])], *request[4:]) for request in requests]

    def _compute(self) -> None:
        """Compute the requested windows and queue their results. Report the windows that fail."""
        requests = self._requests
        self._requests = []
        for _, results in bisected(requests, self._computed, self._fail_result):
            self._results += results

    def _flush_results(self) -> None:
        self._compute()
        super()._flush_results()

    def _computed(self, requests: Sequence[_Request]) -> list[WindowResult]:
        """Merge the partial aggregates of each requested window, and return the results."""
        if not requests:
            return []
        parts: list[bytes] = []
        offsets: dict[int, int] = {}  # where each list of entries starts in `parts`
        rows = []
        for number, (_, _, _, entries, ranges, _, _) in enumerate(requests):
            offset = offsets.get(id(entries))
            if offset is None:
                offset = offsets[id(entries)] = len(parts)
                parts += [entry.parts for entry in entries]
            rows += [(number, offset + first, offset + after) for first, after in ranges]
        merged = self._parts.merge_ranges(parts, *np.asarray(rows, np.int64).T)
        return [
            (key, group, end - self._size_ms, end, window, change, headers, partition)
            for (key, group, end, _, _, results, partition), window in zip(requests, merged, strict=True)
            for change, headers in results
        ]


def _length(ranges: _Ranges) -> int:
    return sum(after - first for first, after in ranges)
