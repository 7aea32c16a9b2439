"""Reads a table's state by window.

The store holds panes. A pane is the aggregate of the records that belong to the same set of windows (see
`window_assignment`). A window is read by merging its panes.

Methods that return rows set WINDOW to the window's start. Where several panes contribute, a group has several rows,
which `combine` merges. That is a separate step because it may run a user's function.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator, Sequence
from functools import reduce
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.aggregation.partial.aggregate_store import AggregateView
from moldau.streams.aggregation.partial.partial_aggregates import WINDOW, Aggregator
from moldau.streams.aggregation.partial.window_assignment import first_pane, pane_bounds, pane_windows
from moldau.streams.columnar.frames import constant_column
from moldau.streams.dsl.windows import Hopping
from moldau.streams.execution.stream_time import Timestamps
from moldau.streams.state.closed_windows import ClosedWindows
from moldau.streams.state.time_progress import FUTURE, UNKNOWN

_ROWS_AT_ONCE = 1 << 18
_START = "\0start"  # the start of a window, beside the id of one of its panes


class WindowView:
    """Reads a table whose windows do not overlap, or which has no windows. Each window is stored as one pane."""

    def __init__(self, store: AggregateView, aggregator: Aggregator, closings: ClosedWindows) -> None:
        self._store = store
        self._aggregator = aggregator
        self._closings = closings
        self._empty = pl.DataFrame(schema=aggregator.schema)

    def starts(self, since: int = UNKNOWN, before: int = FUTURE) -> list[int]:
        """Return the starts of the windows that have records, in order."""
        return self._stored(since, before)

    def _stored(self, since: int, before: int) -> list[int]:
        """Return the stored pane ids in `[since, before)`. There may be very many, so a binary search is used."""
        panes = self._store.windows()
        return panes[bisect_left(panes, since) : bisect_left(panes, before)]

    def window(self, start: int) -> pl.DataFrame:
        """Return the rows of a window, one per group."""
        return self._store.window(start)

    def slices(self, start: int) -> Iterator[pl.DataFrame]:
        """Yield the rows of a window in at least one frame, without loading all rows from disk at once."""
        return self._store.slices(start)

    def find(self, start: int, group: Sequence[Any]) -> pl.DataFrame:
        """Return the row of one group in a window, or an empty frame."""
        return self._store.find(start, group)

    def between(self, start: int, low: Sequence[Any], high: Sequence[Any], most: int) -> pl.DataFrame:
        """Return a window's first rows with `low <= group < high`. `most` is the row limit."""
        return self._store.range(start, low, high, most)

    def rows(self, starts: Sequence[int]) -> Iterator[pl.DataFrame]:
        """Yield the rows of the given windows, combining small windows into larger frames."""
        frames = []
        count = 0
        for window in self._each(starts):
            frames.append(window)
            count += window.height
            if count >= _ROWS_AT_ONCE:
                yield pl.concat(frames)
                frames = []
                count = 0
        if count:
            yield pl.concat(frames)

    def _each(self, starts: Sequence[int]) -> Iterator[pl.DataFrame]:
        """Yield one frame per window, or several frames for a window that has spilled to disk."""
        for start in starts:
            yield from self.slices(start) if self._store.is_spilled(start) else [self.window(start)]

    def touched(self, keys: pl.DataFrame, starts: Sequence[int]) -> pl.DataFrame:
        """Return the stored rows for `keys`, but only from the windows whose start is in `starts`."""
        return self._store.get(keys.filter(pl.col(WINDOW).is_in(starts)))

    def windows_of(self, panes: pl.Series) -> set[int]:
        """Return the starts of the windows that the given panes belong to."""
        return set(panes.unique().to_list())

    def combine(self, rows: pl.DataFrame) -> pl.DataFrame:
        """Merge the rows that a group has in several panes. Here a window has only one pane, so nothing changes."""
        return rows

    def panes(self, start: int) -> list[int]:
        return [start]

    def panes_of(self, starts: Collection[int]) -> Collection[int]:
        """Return the ids of the panes that may belong to any of these windows."""
        return starts

    def pages(self, start: int, after: bytes = b"") -> Iterator[tuple[pl.DataFrame, bytes]]:
        """Yield the rows of a window in pages, each with the key of its last group.

        To resume after a page, pass its key as `after`.
        """
        for rows, last_group in self._store.group_pages(self.panes(start), after):
            yield rows.with_columns(pl.lit(start, pl.Int64).alias(WINDOW)), last_group

    def unused_panes(self, since: int, before: int) -> list[int]:
        """Return the ids of the stored windows that start in `[since, before)` and are no longer retained."""
        return [pane for pane in self._stored(since, before) if not self._closings.is_kept(pane)]


class HoppingView(WindowView):
    """Reads a table with hopping windows. Each window is merged from panes, the slices that windows share."""

    def __init__(self, store: AggregateView, aggregator: Aggregator, closings: ClosedWindows) -> None:
        """Create a view that reads hopping windows from a store of partial aggregates."""
        super().__init__(store, aggregator, closings)
        assert isinstance(aggregator.what.group.window, Hopping)
        self._window = aggregator.what.group.window
        self._keep_ms = aggregator.what.group.keep_ms

    def starts(self, since: int = UNKNOWN, before: int = FUTURE) -> list[int]:
        """Return the starts of the retained windows that have records, in order."""
        every = self._window.every_ms
        following = -(-max(since, self._closings.final_before - self._keep_ms) // every) * every
        first, last = pane_bounds(self._window, self._reaching(following, before))
        is_wanted = first < before
        starts: list[int] = []
        for low, high in sorted(zip(first[is_wanted].tolist(), last[is_wanted].tolist(), strict=True)):
            starts += range(max(low, following), min(high + 1, before), every)
            following = max(following, high + every)
        return [start for start in starts if self._closings.is_kept(start)]

    def _reaching(self, since: int, before: int) -> Timestamps:
        """Return the ids of the panes (time slices) that may belong to a window starting in `[since, before)`."""
        bounds = (first_pane(self._window, time) for time in (since, before + self._window.size_ms))
        return np.asarray(self._stored(*bounds), np.int64)

    def panes(self, start: int) -> list[int]:
        """Return the ids of the stored panes of a window, oldest first."""
        if start % self._window.every_ms or not self._closings.is_kept(start):
            return []
        panes = self._reaching(start, start + 1)
        first, last = pane_bounds(self._window, panes)
        is_wanted = (first <= start) & (start <= last)
        # Sort by age, because the result of a reduce may depend on the order. If two panes have the same last window,
        # the pane that belongs to more windows is older.
        return [
            pane
            for _, _, pane in sorted(zip(*(array[is_wanted].tolist() for array in (last, first, panes)), strict=True))
        ]

    def panes_of(self, starts: Collection[int]) -> Collection[int]:
        """Return the ids of the stored panes that may belong to any of these windows, in the order of `panes`."""
        overlap = self._window.overlap
        return sorted(self._reaching(min(starts), max(starts) + 1).tolist(), key=lambda pane: (pane // overlap, -pane))

    def window(self, start: int) -> pl.DataFrame:
        return self.combine(self._as(start, [self._store.window(pane) for pane in self.panes(start)]))

    def slices(self, start: int) -> Iterator[pl.DataFrame]:
        """Yield the rows of a window.

        A spilled window is read in ranges of groups, to keep a group's panes together.
        """
        return map(self.combine, self._each([start]))

    def find(self, start: int, group: Sequence[Any]) -> pl.DataFrame:
        return self.combine(self._as(start, [self._store.find(pane, group) for pane in self.panes(start)]))

    def between(self, start: int, low: Sequence[Any], high: Sequence[Any], most: int) -> pl.DataFrame:
        panes = [self._store.range(pane, low, high, most) for pane in self.panes(start)]
        return self.combine(self._as(start, panes)).sort(self._aggregator.group).head(most)

    def _each(self, starts: Sequence[int]) -> Iterator[pl.DataFrame]:
        """Yield the unmerged pane rows of each window, reusing the panes that consecutive windows share."""
        loaded: dict[int, pl.DataFrame] = {}
        for start in starts:
            panes = self.panes(start)
            if any(map(self._store.is_spilled, panes)):
                yield from (rows for rows, _ in self.pages(start))
                continue
            loaded = {pane: loaded[pane] if pane in loaded else self._store.window(pane) for pane in panes}
            yield self._as(start, list(loaded.values()))

    def _as(self, start: int, panes: list[pl.DataFrame]) -> pl.DataFrame:
        """Concatenate the rows of panes, and set their WINDOW column to `start`."""
        rows = reduce(pl.DataFrame.vstack, panes, self._empty.clone())
        return rows.replace_column(rows.get_column_index(WINDOW), constant_column(WINDOW, start, pl.Int64, rows.height))

    def touched(self, keys: pl.DataFrame, starts: Sequence[int]) -> pl.DataFrame:
        """Return the rows of the affected groups, for each window in `starts`.

        A window consists of time slices, called panes. `keys` holds (group, pane) pairs. A group is affected if `keys`
        pairs it with a pane of the window. The result has a row for each of the group's panes in the window.
        """
        names = self._aggregator.keys
        pairs = [(start, pane) for start in starts for pane in self.panes(start)]
        parts = pl.DataFrame(pairs, {_START: pl.Int64, WINDOW: pl.Int64}, orient="row")
        changed = [(start, pane) for pane in keys[WINDOW].unique() for start in pane_windows(self._window, pane)]
        windows = pl.DataFrame(changed, parts.schema, orient="row")
        affected = keys.select(names).join(windows, on=WINDOW, maintain_order="left").drop(WINDOW)
        wanted = parts.join(affected.unique(maintain_order=True), on=_START, maintain_order="left_right")
        stored = self._store.get(wanted.select(names).unique())
        rows = wanted.join(stored, on=names, nulls_equal=True, maintain_order="left")
        return rows.with_columns(pl.col(_START).alias(WINDOW)).select(self._empty.columns)

    def windows_of(self, panes: pl.Series) -> set[int]:
        """Return the starts of the retained windows that the given panes belong to."""
        starts = {start for pane in panes.unique().to_list() for start in pane_windows(self._window, pane)}
        return set(filter(self._closings.is_kept, starts))

    def combine(self, rows: pl.DataFrame) -> pl.DataFrame:
        return self._aggregator.merge([self._empty, rows]) if rows.height else rows

    def unused_panes(self, since: int, before: int) -> list[int]:
        panes = self._reaching(since, before).tolist()
        is_kept = self._closings.is_kept
        return [pane for pane in panes if not any(map(is_kept, reversed(pane_windows(self._window, pane))))]


def window_view(store: AggregateView, aggregator: Aggregator, closings: ClosedWindows) -> WindowView:
    view = HoppingView if isinstance(aggregator.what.group.window, Hopping) else WindowView
    return view(store, aggregator, closings)
