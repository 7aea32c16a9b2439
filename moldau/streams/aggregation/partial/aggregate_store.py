"""Stores the partial aggregates of one table partition, in one `LayeredFrame` per window.

The state depends only on the rows that were put and deleted, so a changelog of those rows rebuilds it. A change
replaces a window's frame with a copy, so that queries can read the committed frames without a lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.aggregation.partial.layered_frame import LayeredFrame
from moldau.streams.aggregation.partial.ordered_groups import group_pages
from moldau.streams.aggregation.partial.partial_aggregates import WINDOW, Aggregator
from moldau.streams.aggregation.partial.spilled_rows import SpilledRows, is_sortable, spilled_windows
from moldau.streams.columnar.columns import to_column
from moldau.streams.columnar.frames import take_rows
from moldau.streams.columnar.grouping import ROWS_MIN
from moldau.streams.state.disk_store import DiskStore
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.row_tuples import Row
from moldau.streams.state.size_limit import SizeLimit
from moldau.streams.state.time_progress import UNKNOWN


class AggregateView:
    """Reads the stored partial aggregates of a table. `Aggregator.finish` turns them into results."""

    def __init__(self, aggregator: Aggregator, empty: pl.DataFrame, windows: dict[int, LayeredFrame]) -> None:
        self._aggregator = aggregator
        self._empty = empty
        self._windows = windows
        self.retired: dict[int, None] = {}  # hidden windows that are waiting to be deleted, oldest first
        # Caches the sorted start times of the windows, together with the `_windows` dict that they were computed from.
        self._sorted: tuple[dict[int, LayeredFrame], list[int]] | None = None

    def __contains__(self, window: int) -> bool:
        return window in self._windows and window not in self.retired

    def windows(self) -> list[int]:
        """Return the sorted starts of the windows that are not retired. The list is cached, so do not modify it."""
        windows = self._windows
        known = self._sorted
        if known is None or known[0] is not windows:
            known = self._sorted = windows, sorted(window for window in windows if window not in self.retired)
        return known[1]

    def layers(self, window: int) -> LayeredFrame | None:
        """Return the frame of a window for reading, or None if the window has no rows."""
        return self._windows.get(window)

    def memory_rows(self, window: int) -> int:
        return self._windows[window].memory_rows()

    def is_spilled(self, window: int) -> bool:
        layers = self._windows.get(window)
        return layers is not None and layers.spilled is not None

    def window(self, start: int) -> pl.DataFrame:
        """Return all rows of a window in one frame. `slices` needs less memory."""
        layers = self._windows.get(start)
        return layers.all() if layers else self._empty

    def slices(self, start: int) -> Iterator[pl.DataFrame]:
        """Yield the rows of a window in one or more frames, in any order."""
        layers = self._windows.get(start)
        return layers.slices() if layers else iter([self._empty])

    def group_pages(self, windows: Sequence[int], after: bytes = b"") -> Iterator[tuple[pl.DataFrame, bytes]]:
        """Yield the rows of several windows in pages ordered by group, each page with its last group."""
        return group_pages([self._windows[window] for window in windows], self._aggregator, after)

    def pane_pages(self, window: int) -> Iterator[pl.DataFrame]:
        """Yield the rows of a window in small frames. The iterator stays valid across commits."""
        if self.is_spilled(window):
            return (rows for rows, _ in self.group_pages([window]))
        return chain.from_iterable(rows.iter_slices() for rows in self.slices(window))

    def get(self, keys: pl.DataFrame) -> pl.DataFrame:
        """Return the stored rows for the groups and windows in `keys`, which may have duplicates and other columns."""
        frames = [layers.get(rows) for window, rows in _by_window(keys) if (layers := self._windows.get(window))]
        return pl.concat([self._empty, *frames])

    def find(self, window: int, group: Sequence[Any]) -> pl.DataFrame:
        """Return a group's row in a window, or an empty frame. Raise ValueError if `group` has the wrong length."""
        if len(group) != len(self._aggregator.group):
            raise ValueError(f"a key needs a value for each of {', '.join(self._aggregator.group)}")
        layers = self._windows.get(window)
        if layers is None or (key := self._key([*group, window])) is None:
            return self._empty
        return layers.get(key)

    def range(self, window: int, start: Sequence[Any] = (), stop: Sequence[Any] = (), most: int = 100) -> pl.DataFrame:
        """Return a window's first rows with `start <= group < stop`, sorted by group. `most` is the row limit.

        `start` and `stop` hold values for the first group-by columns. An empty sequence means no limit. An invalid
        bound raises ValueError.
        """
        names = self._aggregator.group
        low, high = self._key(start), self._key(stop)
        if low is None or high is None or max(len(start), len(stop)) > len(names):
            raise ValueError(f"the bounds of a range must be values of {', '.join(names)}")
        if (layers := self._windows.get(window)) is None or not most:
            return self._empty
        below = _less(high) if stop else pl.lit(True)
        wanted = below & ~_less(low)
        is_sorted = is_sortable([self._empty.schema[name] for name in names])
        # Rank nulls first explicitly, because `bottom_k`, unlike `sort`, puts them last.
        nulls_first = [part for name in names for part in (pl.col(name).is_not_null(), pl.col(name))]
        order = nulls_first if self._aggregator.has_nulls else names
        rows = self._empty
        for frame in layers.copy(spilled=not is_sorted).slices(wanted):
            rows = pl.concat([rows, frame]).bottom_k(most, by=order)
        taken = 0
        for stored, current in layers.spilled_from(low if start else None) if is_sorted else ():
            rows = pl.concat([rows, current.filter(wanted)])
            taken += current.height
            if taken >= most or not stored.tail(1).filter(below).height:
                break
        return rows.sort(names).head(most)

    def _key(self, values: Sequence[Any]) -> pl.DataFrame | None:
        """Return the values as one row of the leading key columns. Return None if a value does not fit its column."""
        columns = zip(self._aggregator.keys, self._aggregator.kinds, values, strict=False)
        try:
            key = pl.DataFrame(
                [to_column(name, kind, [value], is_untyped=not kind.is_exact) for name, kind, value in columns]
            )
        except (TypeError, ValueError, OverflowError, pl.exceptions.PolarsError):
            return None
        nulls = sum(value is None for value in values) if self._aggregator.has_nulls else 0
        return None if sum(column.null_count() for column in key) > nulls else key


class AggregateStore(AggregateView):
    """The writable store of a table's partial aggregates.

    Its own reads see uncommitted changes. Other threads read `view`, which is the state as of the last commit.
    """

    def __init__(self, aggregator: Aggregator, budget: MemoryBudget | None = None) -> None:
        """Create an empty store of partial aggregates. Other threads read its committed state through `view`."""
        super().__init__(aggregator, pl.DataFrame(schema=aggregator.schema), {})
        self.view = AggregateView(aggregator, self._empty, {})
        self.memory_bytes = 0
        self._budget = budget
        self._is_changed = False  # whether the store has changed since the last commit
        self._disk: DiskStore | None = None
        self._dropped: list[SpilledRows] = []  # rows of removed windows that still have to be deleted from disk
        if budget is not None:
            budget.add(self)

    def merge(self, parts: pl.DataFrame, limit: SizeLimit | None = None) -> pl.DataFrame:
        """Merge partial aggregates, and return the new rows of their groups. An exception changes nothing."""
        changed = []
        begun = []
        updated = {}
        # Set the rows of new windows aside first. They are all merged in one call below, so splitting them by window
        # would waste time.
        if parts.height >= ROWS_MIN:
            is_later = parts[WINDOW].to_numpy() > max(self._windows, default=UNKNOWN)
            if is_later.any():
                begun.append(take_rows(parts, np.flatnonzero(is_later)))
                parts = take_rows(parts, np.flatnonzero(~is_later))
        for window, rows in _by_window(parts):
            if window in self._windows:
                updated[window] = self._windows[window].copy()
                changed.append(updated[window].change(rows, self._aggregator.merge))
            else:
                begun.append(rows)
        if begun:
            # Merge all new windows in one call, because after a pause a batch may contain thousands of them.
            changed.append(self._aggregator.merge([self._empty, *begun]))
        if limit is not None:
            for rows in changed:
                self._aggregator.check_size(rows, limit)
        if begun:
            self.put(changed[-1])
        self._windows.update(updated)
        self._set_changed(True)
        return changed[0] if len(changed) == 1 else pl.concat([self._empty, *changed])

    def put(self, rows: pl.DataFrame) -> None:
        """Add rows with distinct keys, or replace those with the same keys."""
        for window, part in _by_window(rows):
            self._changing(window).put(part)

    def put_tuples(self, rows: Iterable[Row]) -> None:
        """Add or replace a few rows without polars queries."""
        window_at = len(self._aggregator.group)
        by_window: dict[int, list[Row]] = {}
        for row in rows:
            by_window.setdefault(row[window_at], []).append(row)
        for window, own in by_window.items():
            self._changing(window).put_tuples(own)

    def delete(self, keys: pl.DataFrame) -> None:
        """Remove the rows of some groups and windows. `keys` may have duplicates and further columns."""
        keys = keys.select(self._aggregator.keys).filter(pl.col(WINDOW).is_in(list(self._windows)))
        for window, part in _by_window(keys.unique()):
            layers = self._changing(window)
            layers.delete(part)
            if layers.is_empty():
                self.remove(window)

    def retire(self, window: int) -> None:
        """Hide a window from `windows` and from queries. Snapshots keep it until it is removed."""
        self._sorted = None
        self.retired[window] = None
        self._set_changed(True)

    def _changing(self, window: int) -> LayeredFrame:
        """Return a window's frame for writing. It is copied first, so that queries keep the committed version."""
        known = self._windows.get(window)
        if known is None:
            self._sorted = None
        self._windows[window] = known.copy() if known else LayeredFrame(self._empty, self._aggregator.keys)
        self._set_changed(True)
        return self._windows[window]

    def remove(self, window: int) -> None:
        self.retired.pop(window, None)
        layers = self._windows.pop(window)
        self._sorted = None
        self._set_changed(True)
        if layers.spilled is not None:
            self._dropped.append(layers.spilled)

    # Restoring, committing and spilling.

    def restore(self, rows: pl.DataFrame, deleted: pl.DataFrame | None = None) -> None:
        """Apply changes from the changelog, at most one per key. Move rows to disk if memory runs short."""
        self.put(rows)
        if deleted is not None and deleted.height:
            self.delete(deleted)
        self._publish()
        if self._budget is not None:
            self._budget.enforce()

    def restore_spilled(self, directory: str) -> None:
        """Restore the windows from the on-disk database of a snapshot."""
        disk = self._open_disk(directory)
        for window in spilled_windows(disk):
            self._changing(window).spilled = SpilledRows(disk, self._aggregator, window)
        self._publish()

    def committed(self) -> None:
        """Make the changes of the transaction that has just committed visible to queries."""
        if self._is_changed:
            self._publish()
            self.prepare_queries()

    def prepare_queries(self) -> None:
        """Build the indexes of large frames now, so that the first query does not have to."""
        for layers in self._windows.values():
            layers.prepare_queries()

    def _set_changed(self, is_changed: bool) -> None:
        """Record whether there are uncommitted changes, and have the budget measure the store again."""
        self._is_changed = is_changed
        if self._budget is not None:
            self._budget.changed(self)

    def _publish(self) -> None:
        """Make the current state visible to queries, and update the memory usage."""
        self._set_changed(False)
        visible = {window: layers for window, layers in self._windows.items() if window not in self.retired}
        self.view._windows = visible
        self.view._sorted = None
        self.memory_bytes = sum(map(LayeredFrame.memory_bytes, self._windows.values()))

    def spill(self) -> None:
        """Move all rows from memory to disk. Do nothing while there are uncommitted changes."""
        if self._is_changed or not (self.memory_bytes or self._dropped):
            return
        disk = self._open_disk()
        while self._dropped:
            self._dropped.pop().drop()
        loaded = [(window, layers) for window, layers in sorted(self._windows.items()) if layers.memory_bytes()]
        targets = [layers.spilled or SpilledRows(disk, self._aggregator, window) for window, layers in loaded]
        rows = (target.entries(layers.in_memory()) for target, (_, layers) in zip(targets, loaded, strict=True))
        if targets:
            disk.write(chain(chain.from_iterable(rows), (target.window_entry() for target in targets)))
        for target, (window, _) in zip(targets, loaded, strict=True):
            self._windows[window] = LayeredFrame(self._empty, self._aggregator.keys, target)
        self._publish()

    def contents(self) -> tuple[Callable[[], Iterable[pl.DataFrame]], DiskStore | None]:
        """Return the state for a snapshot, directly after a commit.

        The result is a pair: a function that yields the rows, and the disk store or None. The function may run in
        another thread. If a disk store exists, the remaining rows are spilled to it first, and the function yields
        nothing.
        """
        self.committed()
        if self._disk is not None:
            self.spill()
            return tuple, self._disk
        windows = list(self._windows.values())
        return lambda: chain.from_iterable(layers.slices() for layers in windows), None

    def close(self) -> None:
        if self._budget is not None:
            self._budget.remove(self)

    def _open_disk(self, copied: str = "") -> DiskStore:
        if self._disk is None:
            assert self._budget is not None
            self._disk = self._budget.open_disk(self, copied)
        return self._disk


def _less(bound: pl.DataFrame) -> pl.Expr:
    """Return an expression for whether a row sorts before the single row of `bound`. Null sorts first."""
    less = pl.lit(False)
    for column in reversed(bound.get_columns()):
        cell = pl.col(column.name)
        value = pl.lit(column).first()
        less = (cell < value).fill_null(not column.null_count()) | (cell.eq_missing(value) & less)
    return less


def _by_window(rows: pl.DataFrame) -> list[tuple[int, pl.DataFrame]]:
    windows = rows[WINDOW]
    if rows.height and windows.min() == windows.max():
        return [(int(windows[0]), rows)]
    return [(int(part[WINDOW][0]), part) for part in rows.partition_by(WINDOW)]  # `as_dict=True` would be much slower.
