"""Decides which row is visible for each key and time, when several rows of a re-keyed table share a key.

Its `RowTimelines` use this key:

    key_prefix(new key) + original key    the row, for the times at which it has the new key

As in `KeyedRows`, the row with the greatest original key is visible. There is one exception: a row can be backdated,
which makes it valid before its own timestamp. In that earlier period, it is visible only if no other row has the key.
"""

from __future__ import annotations

from collections import defaultdict
from heapq import heappop, heappush

import polars as pl

from moldau.streams.columnar.batch import ROW_KEY
from moldau.streams.columnar.frames import cells
from moldau.streams.execution.operator import GROUP_KEY
from moldau.streams.operators.versions.spans import ACTUAL, VersionsOperator, spans_of
from moldau.streams.state.keyed_store import key_prefix
from moldau.streams.state.replaced_rows import Version
from moldau.streams.state.row_timelines import FOREVER, Span, differences, spans_between

Priority = tuple[int, int]  # the lowest wins

_SHARED_PIECE_MAX = 1 << 15  # Batches are enlarged if many rows share a key, but only up to this many rows.


class KeyedVersions(VersionsOperator):
    # Used to size the next batch. It counts the extra rows that the last `_take` read because they share a key.
    _read_rows = 0

    def _take_piece(self, most: int) -> int:
        # Use larger batches if many rows share a key, because every batch has to read all of those rows again.
        return super()._take_piece(max(most, min(self._read_rows, _SHARED_PIECE_MAX)))

    def _take(self, frame: pl.DataFrame) -> None:
        """Store the versions of re-keyed rows, and emit how the visible row of each key changes over time."""
        by_key: dict[bytes, dict[bytes, list[Span]]] = defaultdict(lambda: defaultdict(list))
        for key, row_key, span in zip(frame[GROUP_KEY], cells(frame, ROW_KEY, b""), spans_of(frame), strict=True):
            by_key[key][key_prefix(key) + row_key].append(span)
        self._read_rows = 0
        for key, rows in by_key.items():
            since = min(span.start for spans in rows.values() for span in spans)
            entries = sorted({*rows, *self._rows.history.keys_with(key_prefix(key))}, reverse=True)
            self._read_rows += len(entries) - 1
            old = self._winners(entries, since)
            for entry, spans in rows.items():
                self._rows.assign(entry, spans)
            for change in differences(old, self._winners(entries, since)):
                self._results.add(key, *change)

    def _winners(self, entries: list[bytes], since: int) -> list[Version]:
        """Return which value a key has at each time from `since` on.

        `entries` holds the store keys of the rows that share this key, in priority order.
        """
        starting: dict[int, list[tuple[Priority, int, bytes]]] = {}
        for place, entry in enumerate(entries):
            for start, end, value in spans_between(self._rows.versions_from(entry, since), since, FOREVER):
                claims = starting.setdefault(start, [])
                if value is not None:
                    claims.append(((not value.startswith(ACTUAL), place), end, value))
        winners: list[Version] = []
        current: list[tuple[Priority, int, bytes]] = []
        for time in sorted(starting):
            for claim in starting[time]:
                heappush(current, claim)
            while current and current[0][1] <= time:
                heappop(current)
            winner = current[0][2] if current else None
            if not winners or winners[-1][1] != winner:
                winners.append((time, winner))
        return winners
