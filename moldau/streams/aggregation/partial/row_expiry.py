"""With `ttl=`, a row that has had no record for that long by the clock is deleted.

Topics get a tombstone, later steps get a retraction, and the next record starts a new row. In a large table, the
tombstone can be up to ten seconds late for each million rows. The length of `ttl` may change between runs. Adding or
removing the argument changes the stored state, and only a table without `ttl=` can be rebuilt.

Implementation:

Finds the rows of a table without windows whose time to live has run out.

Each row has the clock time of its last update. There is no index by that time, which would double the changelog.
Instead the table is scanned when its oldest row is due, and a large table less often.
"""

from __future__ import annotations

import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import NO_WINDOW, UPDATED
from moldau.streams.engine.stream_time import UNKNOWN
from moldau.streams.state.aggregate_store import AggregateStore

_ROWS_PER_MS = 100  # a million rows are scanned at most every ten seconds
_DELETES_MAX = 200_000  # in one commit


class RowExpiry:
    def __init__(self, store: AggregateStore, ttl_ms: int) -> None:
        self._store = store
        self._ttl_ms = ttl_ms
        self._oldest_ms = UNKNOWN  # no row was last updated before this
        self._next_scan_ms = UNKNOWN

    def stamped(self, parts: pl.DataFrame, now_ms: int) -> pl.DataFrame:
        self._oldest_ms = min(self._oldest_ms, now_ms)
        return parts.with_columns(pl.lit(now_ms, pl.Int64).alias(UPDATED))

    def expired(self, added: pl.DataFrame | None, now_ms: int) -> pl.DataFrame | None:
        """The rows to delete before `added` is merged. Its own groups never wait for a scan."""
        until = now_ms - self._ttl_ms
        if until < self._oldest_ms:
            return None
        frames = [] if added is None else [self._store.get(added).filter(pl.col(UPDATED) <= until)]
        if now_ms >= self._next_scan_ms:
            frames += self._scan(until, now_ms)
        return pl.concat(frames) if frames else None

    def _scan(self, until: int, now_ms: int) -> list[pl.DataFrame]:
        frames, oldest_ms, count, found = [], now_ms, 0, 0
        for rows in self._store.slices(NO_WINDOW):
            times = rows[UPDATED].to_numpy()
            frames.append(rows.filter(pl.Series(times <= until)).head(_DELETES_MAX - found))
            found += frames[-1].height
            if found == _DELETES_MAX:
                return frames  # the next commit continues
            oldest_ms, count = int(times[times > until].min(initial=oldest_ms)), count + rows.height
        self._oldest_ms, self._next_scan_ms = oldest_ms, now_ms + count // _ROWS_PER_MS
        return frames
