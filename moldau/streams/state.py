"""The state of one aggregation in one partition: parts by group, one layered frame per window.

A layered frame is a small frame of what changed last, and older ones that are each several times as large as the next.
A change touches the small one, and looks up in the others what it needs: its cost hardly grows with the groups.
Everything is a function of the rows that were put in, so that a changelog of them rebuilds it.

Never here: where the changelog is.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import reduce
from typing import Any

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.partials import WINDOW, Aggregator

_LEAST_FOLDED = 4096  # rows; below that another frame is not worth it
_TIMES_LARGER = 4  # than the next newer frame
_LOOKED_UP = 8  # times more rows than are asked for: else going through all of them takes less

Hashes = npt.NDArray[np.uint64]


class _Frame:
    """Rows that stay as they are."""

    __slots__ = ("_index", "_keys", "rows")

    def __init__(self, rows: pl.DataFrame, keys: Sequence[str]) -> None:
        self.rows = rows
        self._keys = keys
        self._index: tuple[Hashes, npt.NDArray[Any]] | None = None  # hashes of keys in order, and where their rows are

    def having(self, by: pl.DataFrame, hashes: Hashes) -> pl.DataFrame:
        """Those that have the keys of `by`, whose hashes are given in order and once each."""
        rows = self.rows
        if rows.height > _LOOKED_UP * len(hashes):
            if self._index is None:
                own = _hashes(rows, self._keys)
                order = own.arg_sort().to_numpy()
                self._index = own.to_numpy()[order], order
            known, order = self._index
            first, behind = (np.searchsorted(known, hashes, side) for side in ("left", "right"))
            there = behind > first
            places = [first[there]]
            while (there := behind > first + len(places)).any():  # other keys with the same hash
                places.append(first[there] + len(places))
            rows = rows[order[np.concatenate(places)]]
        return rows.join(by, on=self._keys, how="semi")


def _hashes(rows: pl.DataFrame, keys: Sequence[str]) -> pl.Series:
    # Numbers that are equal have one hash: 0.0 is -0.0.
    exact = [pl.col(key) + 0.0 if rows.schema[key].is_float() else pl.col(key) for key in keys]
    return rows.select(exact).fill_nan(0.0).hash_rows()


class Layers:
    """Rows by their keys, of which later ones replace earlier ones."""

    __slots__ = ("_keys", "_older", "_recent")

    def __init__(self, empty: pl.DataFrame, keys: Sequence[str]) -> None:
        self._older: tuple[_Frame, ...] = ()  # the newest last
        self._recent = empty
        self._keys = keys

    def change(self, by: pl.DataFrame, merge: Callable[[Sequence[pl.DataFrame]], pl.DataFrame]) -> pl.DataFrame:
        """Merge rows into those with the same keys; the new rows of these keys.

        A call of polars takes as long as a thousand rows, and most often the same few keys change again and again.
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

    def put(self, rows: pl.DataFrame) -> None:
        """Add rows, or replace those with the same keys."""
        self._recent = _replaced(self._recent, rows, self._keys)
        self._fold()

    def _fold(self) -> None:
        if self._recent.height <= _LEAST_FOLDED:
            return
        rows, older = self._recent, list(self._older)
        while older and older[-1].rows.height < _TIMES_LARGER * rows.height:
            rows = _replaced(older.pop().rows, rows, self._keys)
        # In this order: queries of other threads read `_recent` first.
        self._older = (*older, _Frame(rows, self._keys))
        self._recent = self._recent.clear()

    def all(self) -> pl.DataFrame:
        recent = self._recent
        newest_last = [*(each.rows for each in self._older), recent]
        return reduce(lambda older, newer: _replaced(older, newer, self._keys), newest_last)

    def find(self, where: pl.Expr) -> pl.DataFrame:
        """The row of one key, which `where` fits, or none."""
        found = self._recent.filter(where)
        for each in reversed(self._older):
            if found.height:
                break
            found = each.rows.filter(where)
        return found

    def size(self) -> int:
        """Bytes, estimated."""
        return int(self._recent.estimated_size() + sum(each.rows.estimated_size() for each in self._older))

    def copy(self) -> Layers:
        """The same rows, whatever is put into this one later. Costs nothing: frames never change."""
        found = Layers(self._recent, self._keys)
        found._older = self._older
        return found


def _replaced(older: pl.DataFrame, newer: pl.DataFrame, keys: Sequence[str]) -> pl.DataFrame:
    if not older.height:
        return newer
    return pl.concat([older.join(newer, on=keys, how="anti"), newer])


class State:
    """See the module."""

    def __init__(self, aggregator: Aggregator) -> None:
        self._aggregator = aggregator
        self._empty = pl.DataFrame(schema=aggregator.schema)
        self._windows: dict[int, Layers] = {}

    def merge(self, parts: pl.DataFrame) -> pl.DataFrame:
        """Add the parts of a batch; the new state of the groups they are of. If it raises, nothing has changed."""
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

    def restore(self, rows: pl.DataFrame) -> None:
        """Take rows of the changelog as they are; the last one of a group holds."""
        rows = rows.unique(self._aggregator.keys, keep="last")
        for window, part in _by_window(rows):
            self._layers(window).put(part)

    def copy(self) -> list[Layers]:
        """All rows as they are now, for another thread."""
        return [layers.copy() for layers in self._windows.values()]

    def drop(self, before: int) -> pl.DataFrame:
        """Remove the windows that begin before a time; their rows."""
        gone = sorted(window for window in self._windows if window < before)
        frames = [self._windows.pop(window).all() for window in gone]
        return pl.concat(frames) if frames else self._empty

    def remove(self, window: int) -> pl.DataFrame:
        """Remove one window; its rows."""
        return self._windows.pop(window).all() if window in self._windows else self._empty

    def size(self, window: int) -> int:
        """The bytes of a window, estimated."""
        return self._windows[window].size()

    def __contains__(self, window: int) -> bool:
        return window in self._windows

    def windows_except(self, known: Mapping[int, object]) -> list[int]:
        return sorted(self._windows.keys() - known.keys())

    def windows(self) -> list[int]:
        """Where the windows begin that are kept."""
        return sorted(self._windows)

    def window(self, start: int) -> pl.DataFrame:
        """All rows of one window."""
        return self._windows[start].all() if start in self._windows else self._empty

    def find(self, start: int, where: pl.Expr) -> pl.DataFrame:
        """The row of one group in a window, which `where` fits, or none."""
        return self._windows[start].find(where) if start in self._windows else self._empty

    def _layers(self, window: int) -> Layers:
        if window not in self._windows:
            self._windows[window] = Layers(self._empty, self._aggregator.keys)
        return self._windows[window]


def _by_window(rows: pl.DataFrame) -> list[tuple[int, pl.DataFrame]]:
    windows = rows[WINDOW]
    if rows.height and windows.min() == windows.max():
        return [(int(windows[0]), rows)]
    return [(int(part[WINDOW][0]), part) for part in rows.partition_by(WINDOW)]  # with as_dict it takes far longer
