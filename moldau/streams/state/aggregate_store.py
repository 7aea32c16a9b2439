"""The in-memory state store of one aggregation in one partition: parts by group, one layered frame per window.

A layered frame is like an LSM tree: a small frame of recent changes, and older frames that are each several times
larger than the next. An update rewrites the small frame and only looks up keys in the others, so its cost barely grows
with the number of groups. The state depends only on the rows put in, so a changelog of them rebuilds it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import reduce
from typing import Any

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.engine.partial_aggregates import WINDOW, Aggregator

_MIN_LAYER_ROWS = 4096  # rows; a separate layer is not worthwhile for fewer
_GROWTH_FACTOR = 4  # than the next newer frame
_INDEX_THRESHOLD = 8  # use the index if a frame has this many times the rows wanted; otherwise a scan is faster

Hashes = npt.NDArray[np.uint64]


class _Layer:
    __slots__ = ("_index", "_keys", "rows")

    def __init__(self, rows: pl.DataFrame, keys: Sequence[str]) -> None:
        self.rows = rows
        self._keys = keys
        self._index: tuple[Hashes, npt.NDArray[Any]] | None = None  # sorted key hashes and their row numbers

    def having(self, by: pl.DataFrame, hashes: Hashes) -> pl.DataFrame:
        """The rows with the keys of `by`. `hashes` are the hashes of those keys, sorted and unique."""
        rows = self.rows
        if rows.height > _INDEX_THRESHOLD * len(hashes):
            if self._index is None:
                own = _hashes(rows, self._keys)
                order = own.arg_sort().to_numpy()
                self._index = own.to_numpy()[order], order
            known, order = self._index
            first, after = (np.searchsorted(known, hashes, side) for side in ("left", "right"))
            there = after > first
            places = [first[there]]
            while (there := after > first + len(places)).any():  # other keys with the same hash
                places.append(first[there] + len(places))
            rows = rows[order[np.concatenate(places)]]
        return rows.join(by, on=self._keys, how="semi")


def _hashes(rows: pl.DataFrame, keys: Sequence[str]) -> pl.Series:
    # Equal numbers must hash equally, including 0.0 and -0.0.
    exact = [pl.col(key) + 0.0 if rows.schema[key].is_float() else pl.col(key) for key in keys]
    return rows.select(exact).fill_nan(0.0).hash_rows()


class LayeredFrame:
    """Rows by key; a later row replaces an earlier one."""

    __slots__ = ("_keys", "_older", "_recent")

    def __init__(self, empty: pl.DataFrame, keys: Sequence[str]) -> None:
        self._older: tuple[_Layer, ...] = ()  # the newest last
        self._recent = empty
        self._keys = keys

    def change(self, by: pl.DataFrame, merge: Callable[[Sequence[pl.DataFrame]], pl.DataFrame]) -> pl.DataFrame:
        """Merge rows into those with the same keys, and return the merged rows.

        A polars call costs as much as a thousand rows, and usually the same few keys change repeatedly.
        """
        recent = self._recent.join(by, on=self._keys, how="semi") if self._recent.height else self._recent
        found = recent
        if self._older and recent.height < by.height:
            hashes = np.unique(_hashes(by, self._keys).to_numpy())
            frames = [recent, *(each.having(by, hashes) for each in reversed(self._older))]
            frames = [frame for frame in frames if frame.height]
            if len(frames) > 1:
                found = pl.concat(frames).unique(self._keys, keep="first", maintain_order=True)
            elif frames:
                (found,) = frames
        merged = merge([found, by])
        if recent.height == self._recent.height:
            self._recent = merged
        elif recent.height:
            self._recent = _replaced(self._recent, merged, self._keys)
        else:
            self._recent = pl.concat([self._recent, merged])
        self._fold()
        return merged

    def get(self, by: pl.DataFrame) -> pl.DataFrame:
        """The rows with the keys of `by`."""
        recent = self._recent.join(by, on=self._keys, how="semi")
        if not self._older:
            return recent
        hashes = np.unique(_hashes(by, self._keys).to_numpy())
        frames = [recent, *(each.having(by, hashes) for each in reversed(self._older))]
        return pl.concat(frames).unique(self._keys, keep="first")

    def put(self, rows: pl.DataFrame) -> None:
        """Add rows, or replace those with the same keys."""
        self._recent = _replaced(self._recent, rows, self._keys)
        self._fold()

    def _fold(self) -> None:
        if self._recent.height <= _MIN_LAYER_ROWS:
            return
        rows, older = self._recent, list(self._older)
        while older and older[-1].rows.height < _GROWTH_FACTOR * rows.height:
            rows = _replaced(older.pop().rows, rows, self._keys)
        # In this order: queries of other threads read `_recent` first.
        self._older = (*older, _Layer(rows, self._keys))
        self._recent = self._recent.clear()

    def all(self) -> pl.DataFrame:
        recent = self._recent
        newest_last = [*(each.rows for each in self._older), recent]
        return reduce(lambda older, newer: _replaced(older, newer, self._keys), newest_last)

    def find(self, where: pl.Expr) -> pl.DataFrame:
        """The row of the one key that `where` matches, if any."""
        found = self._recent.filter(where)
        for each in reversed(self._older):
            if found.height:
                break
            found = each.rows.filter(where)
        return found

    def size(self) -> int:
        """Bytes, estimated."""
        return int(self._recent.estimated_size() + sum(each.rows.estimated_size() for each in self._older))

    def copy(self) -> LayeredFrame:
        """An independent copy. It is cheap because frames are immutable."""
        found = LayeredFrame(self._recent, self._keys)
        found._older = self._older
        return found


def _replaced(older: pl.DataFrame, newer: pl.DataFrame, keys: Sequence[str]) -> pl.DataFrame:
    if not older.height:
        return newer
    return pl.concat([older.join(newer, on=keys, how="anti"), newer])


class AggregateStore:
    def __init__(self, aggregator: Aggregator) -> None:
        self._aggregator = aggregator
        self._empty = pl.DataFrame(schema=aggregator.schema)
        self._windows: dict[int, LayeredFrame] = {}

    def merge(self, parts: pl.DataFrame) -> pl.DataFrame:
        """Merge the parts of a batch and return the new state of their groups. If it raises, nothing has changed."""
        changed = []
        begun = []
        updated = {}
        for window, rows in _by_window(parts):
            if window in self._windows:
                updated[window] = self._windows[window].copy()
                changed.append(updated[window].change(rows, self._aggregator.merge))
            else:
                begun.append(rows)
        if begun:
            # In one call: after a pause of the program, thousands of windows may begin and end in a batch.
            merged = self._aggregator.merge([self._empty, *begun])
            for window, rows in _by_window(merged):
                self._layers(window).put(rows)
            changed.append(merged)
        self._windows.update(updated)
        return changed[0] if len(changed) == 1 else pl.concat([self._empty, *changed])

    def get(self, keys: pl.DataFrame) -> pl.DataFrame:
        """The stored rows of some groups and windows. `keys` may have duplicates and further columns."""
        found = [self._windows[window].get(rows) for window, rows in _by_window(keys) if window in self._windows]
        return pl.concat([self._empty, *found])

    def restore(self, rows: pl.DataFrame) -> None:
        """Load changelog rows without merging: the last row of a group wins."""
        rows = rows.unique(self._aggregator.keys, keep="last")
        for window, part in _by_window(rows):
            self._layers(window).put(part)

    def copy(self) -> list[LayeredFrame]:
        """All rows as they are now, for another thread."""
        return [layers.copy() for layers in self._windows.values()]

    def drop(self, before: int) -> pl.DataFrame:
        """Remove the windows that start before a time, and return their rows."""
        gone = sorted(window for window in self._windows if window < before)
        frames = [self._windows.pop(window).all() for window in gone]
        return pl.concat(frames) if frames else self._empty

    def remove(self, window: int) -> pl.DataFrame:
        """Remove one window and return its rows."""
        return self._windows.pop(window).all() if window in self._windows else self._empty

    def size(self, window: int) -> int:
        """The bytes of a window, estimated."""
        return self._windows[window].size()

    def __contains__(self, window: int) -> bool:
        return window in self._windows

    def windows(self) -> list[int]:
        """The start times of the stored windows."""
        return sorted(self._windows)

    def window(self, start: int) -> pl.DataFrame:
        return self._windows[start].all() if start in self._windows else self._empty

    def find(self, start: int, where: pl.Expr) -> pl.DataFrame:
        """The row of the one group in a window that `where` matches, if any."""
        return self._windows[start].find(where) if start in self._windows else self._empty

    def _layers(self, window: int) -> LayeredFrame:
        if window not in self._windows:
            self._windows[window] = LayeredFrame(self._empty, self._aggregator.keys)
        return self._windows[window]


def _by_window(rows: pl.DataFrame) -> list[tuple[int, pl.DataFrame]]:
    windows = rows[WINDOW]
    if rows.height and windows.min() == windows.max():
        return [(int(windows[0]), rows)]
    return [(int(part[WINDOW][0]), part) for part in rows.partition_by(WINDOW)]  # with as_dict it takes far longer
