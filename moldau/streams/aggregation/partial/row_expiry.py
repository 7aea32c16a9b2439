"""Finds the rows whose time to live has run out, in a table without windows.

Each row holds the clock time of its last update. An index on that time would double the changelog. Instead, the table
is scanned when its oldest row expires. Large tables are scanned less often.
"""

from __future__ import annotations

import polars as pl

from moldau.streams.aggregation.partial.aggregate_store import AggregateStore
from moldau.streams.aggregation.partial.partial_aggregates import NO_WINDOW, UPDATED
from moldau.streams.state.time_progress import UNKNOWN

# Sets the pause between scans for expired rows. After a scan of a million rows, the pause is ten seconds.
_ROWS_PER_MS = 100
_DELETES_MAX = 200_000  # the maximum number of rows that one commit's scan deletes


class RowExpiry:
    """Stamps rows with their update time, and finds the rows that have not been updated for `ttl_ms`."""

    def __init__(self, store: AggregateStore, ttl_ms: int) -> None:
        self._store = store
        self._ttl_ms = ttl_ms
        self._oldest_ms = UNKNOWN  # a lower bound for the update times of all rows
        self._next_scan_ms = UNKNOWN

    def is_scan_due(self, now_ms: int) -> bool:
        return now_ms - self._ttl_ms >= self._oldest_ms and now_ms >= self._next_scan_ms

    def updated(self, now_ms: int) -> None:
        """Note that rows have got `now_ms` as their update time. The clock may have gone back."""
        self._oldest_ms = min(self._oldest_ms, now_ms)

    def stamped(self, parts: pl.DataFrame, now_ms: int) -> pl.DataFrame:
        """Return the partial aggregates with `now_ms` as their update time."""
        self.updated(now_ms)
        return parts.with_columns(pl.lit(now_ms, pl.Int64).alias(UPDATED))

    def expired(self, added: pl.DataFrame | None, now_ms: int) -> pl.DataFrame | None:
        """Return the expired rows, which must be deleted before the new partial aggregates in `added` are merged.

        The groups in `added` are always checked. Other groups are checked only when a scan is due.
        """
        until = now_ms - self._ttl_ms
        if until < self._oldest_ms:
            return None
        frames = [] if added is None else [self._store.get(added).filter(pl.col(UPDATED) <= until)]
        if now_ms >= self._next_scan_ms:
            frames += self._scan(until, now_ms)
        return pl.concat(frames) if frames else None

    def _scan(self, until: int, now_ms: int) -> list[pl.DataFrame]:
        """Return a limited number of rows last updated at or before `until`, and schedule the next scan."""
        frames = []
        oldest_ms = now_ms
        count = 0
        expired = 0
        for rows in self._store.slices(NO_WINDOW):
            times = rows[UPDATED].to_numpy()
            frames.append(rows.filter(pl.Series(times <= until)).head(_DELETES_MAX - expired))
            expired += frames[-1].height
            if expired == _DELETES_MAX:
                return frames  # The next commit scans for the remaining rows.
            oldest_ms = int(times[times > until].min(initial=oldest_ms))
            count = count + rows.height
        self._oldest_ms = oldest_ms
        self._next_scan_ms = now_ms + count // _ROWS_PER_MS
        return frames
