"""Stores the rows of one window of an aggregation, by key.

A layered frame is like an LSM tree: a small frame of recent changes, older frames that are each several times larger
than the next, and perhaps rows on disk. An update rewrites the small frame and only looks up keys in the others, so its
cost barely grows with the number of groups.

A few rows can also be read and written as tuples, without polars queries. They are kept in a dict on top of the recent
frame, and are merged into it when the dict is full or a frame is needed.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial, reduce
from typing import Any, Literal

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import WINDOW
from moldau.streams.aggregation.partial.spilled_rows import DELETED, SpilledRows
from moldau.streams.columnar.batch import ROW, row_numbers
from moldau.streams.columnar.frames import select_columns, take_rows
from moldau.streams.state.row_tuples import NO_TUPLES, Key, Row, from_tuples, to_tuples

_TUPLE_ROWS = 2048  # the most rows to keep as tuples
_MIN_LAYER_ROWS = 4096  # Recent changes become a separate layer once they exceed this many rows.
_GROWTH_FACTOR = 4  # how many times larger a layer is than the next newer one
_INDEX_THRESHOLD = 8  # A lookup uses the index if the frame's rows outnumber the wanted keys by this factor.
_INDEXED_ROWS = 1 << 18  # Layers with this many rows are indexed in advance, to keep the first query fast.
_ROW_BYTES = 12  # the size of one index entry
_VIEW_BYTES = 16  # the overhead per string, which `estimated_size` leaves out
_FRAME_BYTES = 2048
# The measured ratio of peak memory to data size. Merging or spilling layers needs the old rows, the new rows, hash
# tables and sort keys at the same time.
_COPIES = 4

Hashes = npt.NDArray[np.uint64]


class _Layer:
    """An immutable frame of rows, with a hash index that is built on demand."""

    __slots__ = ("_index", "_keys", "height", "rows")

    def __init__(self, rows: pl.DataFrame, keys: Sequence[str]) -> None:
        self.rows = rows
        self.height = rows.height
        self._keys = keys
        self._index: tuple[Hashes, npt.NDArray[Any]] | None = None

    def index(self) -> tuple[Hashes, npt.NDArray[Any]]:
        """Return the sorted key hashes and their row numbers, computing them on first use."""
        if self._index is None:
            hashes = _hashes(self.rows, self._keys)
            order = hashes.arg_sort().to_numpy()
            self._index = hashes.to_numpy()[order], order
        return self._index

    def find(self, key: Key, key_hash: int) -> Row | None:
        """Return the row or the deletion marker with this key, or None."""
        known, order = self.index()
        hashes = known.data
        at = bisect_left(hashes, key_hash)
        while at < self.height and hashes[at] == key_hash:
            row = self.rows.row(order.item(at))
            if row[: len(key)] == key:
                return row
            at += 1
        return None

    def having(self, by: pl.DataFrame, hashes: Callable[[], Hashes]) -> pl.DataFrame:
        """Return the rows with the keys in `by`. `hashes` returns the hashes of those keys, sorted and unique."""
        rows = self.rows
        if rows.height > _INDEX_THRESHOLD * by.height:
            known, order = self.index()
            first, after = (np.searchsorted(known, hashes(), side) for side in ("left", "right"))
            is_hit = after > first
            if not is_hit.any():
                return rows.clear()
            places = [first[is_hit]]
            while (is_hit := after > first + len(places)).any():  # Include other rows with the same hash.
                places.append(first[is_hit] + len(places))
            rows = rows[order[np.concatenate(places)]]
        return _joined(rows, by, self._keys, "semi")


def _joined(rows: pl.DataFrame, by: pl.DataFrame, keys: Sequence[str], how: Literal["semi", "anti"]) -> pl.DataFrame:
    """Return the rows whose keys are in `by`, or with "anti" the other rows."""
    # All rows have the same window, and polars joins much faster on one column than on two.
    return rows.join(by, on=[name for name in keys if name != WINDOW], how=how, nulls_equal=True)


def _distinct_hashes(rows: pl.DataFrame, keys: Sequence[str]) -> Hashes:
    """Return the sorted hashes of the keys, without repeats. `np.unique` takes ten times as long."""
    hashes = np.sort(_hashes(rows, keys).to_numpy())
    return np.delete(hashes, np.flatnonzero(hashes[1:] == hashes[:-1]))


def _hashes(rows: pl.DataFrame, keys: Sequence[str]) -> pl.Series:
    columns = select_columns(rows, keys)
    if any(dtype.is_float() for dtype in columns.dtypes):  # equal numbers must hash equally, including 0.0 and -0.0
        columns = columns.with_columns(pl.col(pl.Float64).add(0.0).fill_nan(0.0))
    return columns.hash_rows()


class LayeredFrame:
    """Holds rows by key in layers, where a newer row replaces an older one.

    All rows, and the keys of all lookups, belong to one window. Any thread may read an instance that is no longer
    being changed.
    """

    __slots__ = ("_base", "_keys", "_memory_bytes", "_merged", "_older", "_tuples", "spilled")

    def __init__(self, empty: pl.DataFrame, keys: Sequence[str], spilled: SpilledRows | None = None) -> None:
        self.spilled = spilled
        self._older: tuple[_Layer, ...] = ()  # the newest last
        self._keys = keys
        self._base = _Layer(empty, keys)  # the recent changes before those in `_tuples`
        self._tuples = NO_TUPLES
        self._merged: pl.DataFrame | None = empty  # caches `_recent`
        self._memory_bytes: int | None = None  # caches the size of the frames

    @property
    def _recent(self) -> pl.DataFrame:
        """All recent changes as one frame."""
        if self._merged is None:
            base = self._base.rows
            self._merged = _replaced(base, from_tuples(self._tuples.rows(), base.schema), self._keys)
        return self._merged

    @_recent.setter
    def _recent(self, rows: pl.DataFrame) -> None:
        self._base = _Layer(rows, self._keys)
        self._tuples = NO_TUPLES
        self._merged = rows

    def put_tuples(self, rows: Iterable[Row]) -> None:
        """Add rows, or replace those with the same keys. The keys must be the leading columns."""
        self._tuples = self._tuples.updated(rows, len(self._keys))
        self._merged = None
        if self._tuples.height > _TUPLE_ROWS:
            self._recent = self._recent.rechunk()
            self._fold()

    @staticmethod
    def find_rows(
        frames: Sequence[LayeredFrame | None], keys: Sequence[Key], schema: Mapping[str, Any]
    ) -> list[Row | None]:
        """Look up each key in the frame at the same index, and return its row or None."""
        rows: list[Row | None] = []
        colder = []
        for at, (frame, key) in enumerate(zip(frames, keys, strict=True)):
            rows.append(None if frame is None else frame._tuples.get(key))
            if frame is not None and rows[at] is None and (frame._base.height or frame._older or frame.spilled):
                colder.append((at, frame))
        if not colder:
            return rows
        wanted = from_tuples([keys[at] for at, _ in colder], schema)
        on_disk = defaultdict(list)
        for (at, frame), key_hash in zip(colder, _hashes(wanted, wanted.columns).to_list(), strict=True):
            if (row := frame._find_in_layers(keys[at], key_hash)) is not None:
                is_deleted = len(row) > len(schema) and row[-1]
                rows[at] = None if is_deleted else row[: len(schema)]
            elif frame.spilled is not None:
                on_disk[frame.spilled].append(at)
        for spilled, indexes in on_disk.items():
            if (stored := spilled.get(from_tuples([keys[at] for at in indexes], schema))) is not None:
                found = {row[: wanted.width]: row for row in to_tuples(stored)}
                for at in indexes:
                    rows[at] = found.get(keys[at])
        return rows

    def _find_in_layers(self, key: Key, key_hash: int) -> Row | None:
        for layer in (self._base, *reversed(self._older)):
            if layer.height and (row := layer.find(key, key_hash)) is not None:
                return row
        return None

    def change(self, by: pl.DataFrame, merge: Callable[[Sequence[pl.DataFrame]], pl.DataFrame]) -> pl.DataFrame:
        """Merge the rows of `by` into the stored rows with the same keys, and return the merged rows.

        Usually the same few keys change repeatedly. That case has a fast path with fewer polars calls, because each
        call costs as much as processing a thousand rows.
        """
        if by.height > _MIN_LAYER_ROWS:  # The result would be folded into these layers, with a second join.
            self._absorb(by.height)
        recent = self._recent
        found = recent.hstack([row_numbers(ROW, recent.height)])
        found = _joined(found, by, self._keys, "semi") if recent.height else found
        places = found.drop_in_place(ROW).to_numpy()
        merged = merge([self._with_older(found, by), by])
        if found.height == recent.height:
            self._recent = merged
        elif found.height:
            self._recent = _concat([take_rows(recent, np.delete(np.arange(recent.height), places)), merged])
        else:
            self._recent = _concat([self._recent, merged])
        self._fold()
        return merged

    def get(self, by: pl.DataFrame) -> pl.DataFrame:
        """Return the rows with the keys in `by`."""
        recent = self._recent
        return self._with_older(_joined(recent, by, self._keys, "semi") if recent.height else recent, by)

    def _with_older(self, rows: pl.DataFrame, by: pl.DataFrame) -> pl.DataFrame:
        """Complete a lookup of the keys in `by`. Keys that `rows` lacks are searched in older layers and on disk."""
        if self._older and rows.height < by.height:
            hashes = cache(partial(_distinct_hashes, by, self._keys))
            frames = [rows, *(layer.having(by, hashes) for layer in reversed(self._older))]
            frames = [frame for frame in frames if frame.height]
            if len(frames) > 1:
                rows = _concat(frames).unique(self._keys, keep="first", maintain_order=True)
            elif frames:
                (rows,) = frames
        if self.spilled is not None and rows.height < by.height:
            missing = _joined(by, rows, self._keys, "anti") if rows.height else by
            if (stored := self.spilled.get(missing)) is not None:
                rows = _concat([rows, stored]) if rows.height else stored
        return live_rows(rows)

    def put(self, rows: pl.DataFrame) -> None:
        """Add rows, or replace those with the same keys."""
        self._recent = _replaced(self._recent, rows, self._keys)
        self._fold()

    def delete(self, keys: pl.DataFrame) -> None:
        """Delete rows. `keys` must have only the key columns, and no duplicates."""
        if self._older or self.spilled is not None:
            self.put(_concat([self._recent.clear(), keys.with_columns(pl.lit(True).alias(DELETED))]))
        else:
            self._recent = _joined(self._recent, keys, self._keys, "anti")
            self._memory_bytes = None

    def _fold(self) -> None:
        """Turn the recent rows into a layer once there are enough, merging older layers of similar size into it."""
        self._memory_bytes = None
        if self._recent.height <= _MIN_LAYER_ROWS:
            return
        self._absorb()
        rows = self._recent if self._older or self.spilled is not None else live_rows(self._recent)
        self._older = (*self._older, _Layer(rows, self._keys))
        self._recent = live_rows(rows.clear())

    def _absorb(self, added: int = 0) -> None:
        """Move each layer into the recent rows if it is not much larger than they are, or than `added` new rows."""
        while self._older and self._older[-1].height < _GROWTH_FACTOR * max(self._recent.height, added):
            self._recent = _replaced(self._older[-1].rows, self._recent, self._keys)
            self._older = self._older[:-1]

    def in_memory(self) -> pl.DataFrame:
        """Return the rows that are held in memory, including deletion markers."""
        if not self._older:
            return self._recent
        return reduce(lambda newer, older: _replaced(older, newer, self._keys), self._frames())

    def all(self) -> pl.DataFrame:
        return live_rows(self.in_memory()) if self.spilled is None else pl.concat(self.slices())

    def slices(self, where: pl.Expr | None = None) -> Iterator[pl.DataFrame]:
        """Yield all rows in one or more frames, reading the disk gradually. `where` may read only key columns."""
        newer: list[pl.DataFrame] = []
        for frame in self._frames():
            rows = frame if where is None else frame.filter(where)
            yield live_rows(self._without(rows, newer))
            newer.append(rows)
        for frame in () if self.spilled is None else self.spilled.slices():
            yield self._unchanged(frame if where is None else frame.filter(where))

    def spilled_from(self, start: pl.DataFrame | None) -> Iterator[tuple[pl.DataFrame, pl.DataFrame]]:
        """Yield the rows on disk from a key on, in sorted slices.

        Each slice is yielded as (all rows, current rows). A row is current if no row in memory has replaced it.
        """
        for frame in () if self.spilled is None else self.spilled.slices(start):
            yield frame, self._unchanged(frame)

    def _unchanged(self, spilled: pl.DataFrame) -> pl.DataFrame:
        """Return the rows from disk that no row in memory replaces."""
        hashes = cache(partial(_distinct_hashes, spilled, self._keys))
        return self._without(spilled, [self._recent, *(layer.having(spilled, hashes) for layer in self._older)])

    def _without(self, rows: pl.DataFrame, newer: Sequence[pl.DataFrame]) -> pl.DataFrame:
        """Return the rows whose keys do not occur in any of the `newer` frames."""
        for frame in newer:
            if frame.height:
                rows = _joined(rows, frame, self._keys, "anti")
        return rows

    def _frames(self) -> list[pl.DataFrame]:
        """Return the frames of all layers in memory, newest first."""
        return [self._recent, *(layer.rows for layer in reversed(self._older))]

    @property
    def is_flat(self) -> bool:
        """Whether the rows in memory are a single small frame without deletion markers."""
        return not self._older and DELETED not in self._base.rows.columns

    def is_empty(self) -> bool:
        deleted = [frame[DELETED].count() if DELETED in frame.columns else 0 for frame in self._frames()]
        if any(frame.height - markers > sum(deleted) for frame, markers in zip(self._frames(), deleted, strict=True)):
            return False
        return not any(frame.height for frame in self.slices())

    def memory_rows(self) -> int:
        """Return the number of rows in memory. A key that is in several layers counts several times."""
        return self._tuples.height + sum(layer.height for layer in (self._base, *self._older))

    def memory_bytes(self) -> int:
        if self._memory_bytes is None:
            frames = [layer.rows for layer in (self._base, *self._older) if layer.height]
            views = sum(dtype in (pl.String, pl.Binary) for dtype in self._base.rows.dtypes)
            row = _ROW_BYTES + views * _VIEW_BYTES
            sizes = (int(frame.estimated_size()) + row * frame.height + _FRAME_BYTES for frame in frames)
            self._memory_bytes = _COPIES * sum(sizes)
        # The tuples count twice, because a read may add a frame with the same rows.
        return self._memory_bytes + (2 * self._tuples.size_bytes + _COPIES * _FRAME_BYTES if self._tuples.height else 0)

    def prepare_queries(self) -> None:
        for layer in self._older:
            if layer.height >= _INDEXED_ROWS:
                layer.index()

    def copy(self, *, spilled: bool = True) -> LayeredFrame:
        """Return an independent copy, optionally without the rows on disk. The immutable frames are shared."""
        clone = LayeredFrame.__new__(LayeredFrame)
        clone.spilled = self.spilled if spilled else None
        clone._older = self._older
        clone._keys = self._keys
        clone._base = self._base
        clone._tuples = self._tuples
        clone._merged = self._merged
        clone._memory_bytes = self._memory_bytes
        return clone


def _concat(frames: Sequence[pl.DataFrame]) -> pl.DataFrame:
    return pl.concat(frames, how="diagonal" if any(DELETED in frame.columns for frame in frames) else "vertical")


def live_rows(rows: pl.DataFrame) -> pl.DataFrame:
    """Return the rows that are not deletion markers."""
    return rows.filter(rows[DELETED].is_null()).drop(DELETED) if DELETED in rows.columns else rows


def _replaced(older: pl.DataFrame, newer: pl.DataFrame, keys: Sequence[str]) -> pl.DataFrame:
    """Combine two frames, so that rows of `newer` replace rows of `older` with the same keys."""
    if not older.height or not newer.height:
        return older if older.height else newer
    return _concat([_joined(older, newer, keys, "anti"), newer])
