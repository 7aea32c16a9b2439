"""Keeps track of the windows of a stored aggregation. It adds these keys to the store of `StoredGroups`:

    "w" + window    empty: the window has had records
    "c" + window    a `ClosedWindow`: the window has a result that may be corrected
    "r" + window    empty: the window is retired, and some of its entries are not deleted yet
    "d" + group     empty: the group has changed since the last early results
    "t"             msgpack [the first window that is not final, the ranges of expired ones, a `ClosingCursor` or nil]

These earlier formats are still read:

    "c" + window    a `ClosedWindow` that lacks the size field
    "o" + window    empty: the window has no result yet
    "t"             msgpack [the first window that is not final, the first that has not expired]
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

import msgspec

from moldau.streams.aggregation.partial.result_headers import EARLY
from moldau.streams.aggregation.stored.outranked_rows import OUTRANKED, outranked_count
from moldau.streams.aggregation.stored.stored_groups import OnFailure, StoredGroups, key_of_group, window_prefixes
from moldau.streams.aggregation.window_rules import ROW_BYTES, ClosedRows, WindowRules
from moldau.streams.dsl.topology import AggregationNode
from moldau.streams.execution.changes import RowChanges
from moldau.streams.execution.operator import OperatorContext
from moldau.streams.state.closed_windows import ClosedWindow, ClosedWindows, ClosingCursor
from moldau.streams.state.keyed_store import key_time, prefix_end, time_key
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

_KNOWN = b"w"
_OPEN = b"o"
_CLOSED = b"c"
_RETIRED = b"r"
_CHANGED = b"d"
_TIMES = b"t"


class _Times(NamedTuple):
    final_before: int
    expired: list[tuple[int, int]] | int
    cursor: ClosingCursor | None = None


_encode = msgspec.msgpack.encode
_decode_times = msgspec.msgpack.Decoder(_Times).decode
_decode_closing = msgspec.msgpack.Decoder(ClosedWindow).decode


class StoredWindows:
    """The `WindowStore` of an aggregation that keeps its groups in a keyed store."""

    def __init__(
        self,
        what: AggregationNode,
        context: OperatorContext,
        groups: StoredGroups,
        results: RowChanges,
        failed: OnFailure,
    ) -> None:
        self._group = what.group
        self._context = context
        self._store = context.store
        self._committed = context.store.view
        self._groups = groups
        self._results = results
        self._failed = failed
        self._saved_times = self._store.get(_TIMES) or _encode(_Times(UNKNOWN, []))
        self._closings = self._restored()
        self._deleted = b""  # the last deleted key, where the next scan resumes
        self.rules = WindowRules(what, self._closings, self, context.in_pieces, once=context.clock.once)

    def _restored(self) -> ClosedWindows:
        """Load from the store which windows are final, revisable or expired."""
        final_before, expired, cursor = _decode_times(self._saved_times)
        if isinstance(expired, int):
            expired = [] if expired == UNKNOWN else [(UNKNOWN, expired)]
        closed = self._store.range(_CLOSED, prefix_end(_CLOSED))
        revisable = {key_time(key[1:]): _decode_closing(value) for key, value in closed}
        closings = ClosedWindows(self._group)
        closings.restore(final_before, revisable, expired, cursor)
        return closings

    def open(self, window: int) -> None:
        """Record that a window has received records."""
        if self._store.get(_KNOWN + time_key(window)) is None:
            self._store.put(_KNOWN + time_key(window), b"")

    def mark_changed(self, group: bytes) -> None:
        self._store.put(_CHANGED + group, b"")

    def advance(self, progress: TimeProgress, now_ms: int) -> TimeProgress:
        """Close the windows that are due, and save their state. Return how far the output's event time has advanced."""
        progress = self.rules.advance(progress, now_ms)
        closings = self._closings
        times = _encode(_Times(closings.final_before, closings.expired, closings.cursor))
        if times != self._saved_times:
            self._saved_times = times
            self._store.put(_TIMES, times)
        return progress

    # For queries.

    def committed_starts(self) -> list[int]:
        return [key_time(key[1:]) for key, _ in self._committed.range(_KNOWN, prefix_end(_KNOWN))]

    def is_committed(self, window: int) -> bool:
        return self._committed.get(_KNOWN + time_key(window)) is not None

    # The methods of `WindowStore`, which `WindowRules` calls.

    def starts(self, since: int, before: int) -> list[int]:
        return [key_time(key[1:]) for key, _ in self._store.range(_KNOWN + time_key(since), _KNOWN + time_key(before))]

    def emit_closed(self, starts: Sequence[int], after: bytes, most_rows: int) -> list[ClosedRows]:
        """Emit about `most_rows` results of closing windows, in the order of `starts`."""
        pieces = []
        for window in starts:
            pieces.append(self._emit_window(window, after, most_rows))
            after = b""
            most_rows = most_rows - pieces[-1].rows
            if not most_rows:
                break
        self._results.flush()
        return pieces

    def _emit_window(self, window: int, after: bytes, most_rows: int) -> ClosedRows:
        """Emit up to `most_rows` results of a closing window, starting after the group `after`."""
        time = self.rules.result_time(window)
        early_ms = self._group.early_ms
        rows = 0
        start = key_of_group(after) + b"\0" if after else b""
        for group, result in self._groups.results(window, start, failed=self._failed):
            early = self._groups.get(group) if early_ms == 0 else None  # Read a separate copy, which may be mutated.
            self._results.add(key_of_group(group), time, early, result)
            if early_ms:
                self._store.delete(_CHANGED + group)
            if (rows := rows + 1) == most_rows:
                return ClosedRows(rows, group)
        return ClosedRows(rows, values=self._stored_values(window))

    def _stored_values(self, window: int) -> int:
        """Return the number of input values that a window stores, as far as they count towards `revise_bytes`."""
        timing = self._group.timing
        if not timing.rules.revises:
            return 0
        values = self._groups.count_values(window, timing.revise_bytes // ROW_BYTES + 1)
        return values + outranked_count(self._store, window)

    def emit_early(self, starts: Sequence[int], *, every_group: bool) -> None:
        """Emit early results of the given open windows, for the changed groups or for every group."""
        for window in starts:
            time = self.rules.result_time(window)
            prefix = _CHANGED + time_key(window)
            groups = (key[1:] for key, _ in self._store.range(prefix, prefix_end(prefix)))
            changed = ((group, self._groups.get(group, self._failed)) for group in groups)
            for group, result in self._groups.results(window, failed=self._failed) if every_group else changed:
                self._results.add(key_of_group(group), time, None, result, EARLY)
        self._store.delete_range(_CHANGED, prefix_end(_CHANGED))

    def save_closing(self, window: int, closing: ClosedWindow | None) -> None:
        self._store.put_or_delete(_CLOSED + time_key(window), None if closing is None else _encode(closing))

    def add_waiting(self, size: int) -> None:
        self._store.add_waiting(size)

    def shorten(self, time: int) -> None:
        self._context.shorten(time)

    def retire(self, since: int, before: int) -> None:
        """Hide the windows that start in `[since, before)`, and mark them for deletion."""
        for window in map(time_key, self.starts(since, before)):
            self._store.delete(_KNOWN + window)
            self._store.put(_RETIRED + window, b"")

    @property
    def has_retired(self) -> bool:
        return any(self._store.range(_RETIRED, prefix_end(_RETIRED)))

    def delete_retired(self, most_rows: int) -> int:
        """Delete up to `most_rows` store entries of windows that are marked for deletion. Return their number."""
        count = 0
        for marker, _ in self._store.range(_RETIRED, prefix_end(_RETIRED)):
            window = marker[1:]
            prefixes = sorted([_CHANGED + window, *window_prefixes(window), OUTRANKED + window, _OPEN + window, marker])
            start = self._deleted if self._deleted[1:9] == window else b""
            for prefix in (prefix for prefix in prefixes if prefix >= start[:9]):
                for key, _ in islice(self._store.range(max(prefix, start), prefix_end(prefix)), most_rows - count):
                    self._store.delete(key)
                    self._deleted = key
                    count = count + 1
                if count == most_rows:
                    return count
        return count
