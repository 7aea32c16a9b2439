"""Numbers the groups of a large batch with a kernel, which takes a fraction of the time of polars' `group_by`.

It handles the usual keys: integers and strings. For all others, and without Numba, callers use polars.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from itertools import takewhile
from typing import Any, NamedTuple

import numpy as np
import polars as pl

from moldau.streams.columnar.frames import take_columns, take_rows
from moldau.streams.columnar.records import Numbers, load_kernels

ROWS_MIN = 2048  # so that a small test does not wait for the kernel to compile
_INLINE_BYTES = 12  # Arrow keeps a string of this size in the 16 bytes of its view, and pads it with zeros
_MULTIPLIER = np.uint64(secrets.randbits(64) | 1)  # unknown to whoever chooses the keys
_INDEX = "\0index"
_RUN_ROWS, _SAMPLE_ROWS = 256, 16  # runs of this mean length are grouped in Python
_SLOTS_PER_ROW = 8  # a column with a wider range of values is hashed


class Groups(NamedTuple):
    """Groups are numbered in the order of their first rows."""

    firsts: Numbers  # the first row of each group
    numbers: Numbers  # the group of each row

    def counts(self) -> Numbers:
        return np.bincount(self.numbers, minlength=len(self.firsts))

    def reduced(self, column: pl.Series, operation: str) -> Numbers | None:
        """The sum, min or max of each group. None unless the column has only integers whose sums cannot overflow."""
        if operation not in ("sum", "min", "max") or column.dtype != pl.Int64 or column.null_count():
            return None
        values = column.to_numpy()
        if operation != "sum":
            return values[self.extreme_rows(values, is_max=operation == "max")]
        if max(int(values.max()), -int(values.min())) * len(values) >= 1 << 63:
            return None
        sums = np.zeros(len(self.firsts), np.int64)
        np.add.at(sums, self.numbers, values)
        return sums

    def extreme_rows(self, values: Numbers, *, is_max: bool) -> Numbers:
        """Return the first row of each group that has its largest or smallest value."""
        extremes = values[self.firsts]
        if len(values) >= ROWS_MIN and (kernels := load_kernels("grouping_kernels")) is not None:
            rows = self.firsts.copy()
            kernels.find_extremes(self.numbers, values, is_max, extremes, rows)
            return rows
        (np.maximum if is_max else np.minimum).at(extremes, self.numbers, values)
        tied, rows = np.flatnonzero(values == extremes[self.numbers]), np.full(len(extremes), len(values))
        np.minimum.at(rows, self.numbers[tied], tied)
        return rows

    def rows_with_extreme(self, values: Numbers, *, is_max: bool) -> Numbers:
        """Return all rows that have the largest or smallest value of their group."""
        return np.flatnonzero(values == values[self.extreme_rows(values, is_max=is_max)][self.numbers])


def groups_of(keys: Sequence[pl.Series]) -> Groups | None:
    """None if polars has to group these columns."""
    if len(keys[0]) < ROWS_MIN or load_kernels() is None:
        return None
    if any(column.null_count() or column.dtype not in (pl.Int64, pl.String, pl.Binary) for column in keys):
        return None
    keys = [column.rechunk() for column in keys]
    cells = list(map(_cells, keys))
    if (starts := _run_starts(cells)) is not None:
        runs = zip(*(column.to_list() for column in take_columns(keys, starts)), strict=True)
        known: dict[Any, int] = {}
        numbers = np.array([known.setdefault(key, len(known)) for key in runs], np.int64)
        firsts = starts[np.unique(numbers, return_index=True)[1]]
        return Groups(firsts, np.repeat(numbers, np.diff(starts, append=len(keys[0]))))
    words, hashed = [], []
    for column, own in zip(keys, cells, strict=True):
        if column.dtype == pl.Int64 or own.view(np.int32)[:, 0].max() <= _INLINE_BYTES:
            words += list(own.T)
        else:
            words.append(column.hash().to_numpy().view(np.int64))
            hashed.append(column)
    groups = _groups_of_words(words)
    if hashed and not all(map(pl.Series.equals, hashed, take_columns(hashed, groups.firsts[groups.numbers]))):
        return None  # two values have one hash
    return groups


def _groups_of_words(words: list[Numbers]) -> Groups:
    count, hashing, kernels = len(words[0]), load_kernels(), load_kernels("grouping_kernels")
    assert hashing is not None
    assert kernels is not None
    words = [column for column in words if column[0] != column[-1] or (column != column[0]).any()]
    if not words:
        return Groups(np.zeros(1, np.int64), np.zeros(count, np.int64))
    firsts, numbers, groups = np.empty(count, np.int64), np.empty(count, np.int64), -1
    least = int(words[0].min())
    if (span := int(words[0].max()) - least + 1) <= _SLOTS_PER_ROW * count:
        others = np.array(words[1:], np.int64).reshape(-1, count)
        slots, earlier = np.zeros(span, np.uint32), np.empty(count, np.uint32)
        groups = kernels.number_by_slots(words[0] - least, others, slots, earlier, firsts, numbers)
    if groups < 0:
        bits = (count * 3 // 2).bit_length()
        slots = np.zeros(1 << bits, np.uint32)
        groups = hashing.number_rows(np.array(words), _MULTIPLIER, bits, slots, firsts, numbers)
    return Groups(firsts[:groups], numbers)


def find_groups(keys: pl.DataFrame) -> Groups:
    """Like `groups_of`, for any columns."""
    if (groups := groups_of(keys.get_columns())) is not None:
        return groups
    rows = first_rows(keys, keys.columns).to_numpy()
    is_first = rows == np.arange(len(rows))
    return Groups(np.flatnonzero(is_first), (np.cumsum(is_first) - 1)[rows])


def first_rows(frame: pl.DataFrame, by: Sequence[str]) -> pl.Series:
    """For each row, the index of the first row of its group."""
    if (groups := groups_of([frame[name] for name in by])) is not None:
        return pl.Series(groups.firsts.astype(np.uint32)[groups.numbers])
    return frame.with_row_index(_INDEX).select(pl.first(_INDEX).over(by)).to_series()


def sorted_by(frame: pl.DataFrame, by: Sequence[str]) -> pl.DataFrame:
    """`frame.sort`, for keys that are distinct. Polars sorts several columns far more slowly than NumPy sorts one."""
    if frame.height < ROWS_MIN:
        return frame.sort(by) if frame.height > 1 else frame
    integers = takewhile(lambda column: column.dtype == pl.Int64 and not column.null_count(), map(frame.get_column, by))
    columns = [column.to_numpy() for column in integers]
    while columns and (codes := _packed(columns)) is None:
        columns.pop()
    if not columns or codes is None:
        return frame.sort(by)
    if (codes[1:] > codes[:-1]).all():
        return frame
    order = sort_order(codes)
    # The first columns often decide the order alone.
    return take_rows(frame, order) if len(columns) == len(by) or np.diff(codes[order]).all() else frame.sort(by)


def sort_order(*columns: Numbers) -> Numbers:
    """Return the indexes of a stable sort. Sorting numbers that end with their index is far faster than `argsort`."""
    indexes = np.arange(len(columns[0]))
    bits = len(indexes).bit_length()
    if not bits or (codes := _packed(columns)) is None:
        return np.lexsort(columns[::-1])
    if (codes[1:] >= codes[:-1]).all():
        return indexes
    if int(codes.max()) >> (63 - bits):
        order = np.argsort(codes)  # several times as fast as a stable one
        ranks = np.cumsum(np.diff(codes[order], prepend=0) != 0)
        codes, indexes = ranks, order
    codes <<= bits
    codes |= indexes
    codes.sort()
    codes &= (1 << bits) - 1
    return codes


def _packed(columns: Sequence[Numbers]) -> Numbers | None:
    """Return a number from 0 up for each row that sorts as the row does, or None if the ranges are too wide."""
    codes, size = None, 1
    for values in columns:
        least = int(values.min())
        span = int(values.max()) - least + 1
        if (size := size * span) >= 1 << 63:
            return None
        if codes is None:
            codes = values - least
        else:
            codes *= span
            codes += values - least
    return codes


def _cells(column: pl.Series) -> Numbers:
    """Return a row of integers for each value. Equal rows mean equal values; equal long strings may differ here."""
    if column.dtype == pl.Int64:
        return column.to_numpy().reshape(-1, 1)
    array = column.alias("keys").to_arrow(compat_level=pl.CompatLevel.newest())
    return np.frombuffer(array.buffers()[1], np.int64, 2 * len(column), 16 * array.offset).reshape(-1, 2)


def _run_starts(cells: Sequence[Numbers]) -> Numbers | None:
    """Return the first rows of the runs of equal keys, if those are long, as when the key is a window."""
    starts = [np.zeros(1, np.int64)]
    for column in cells:
        if (column[:_SAMPLE_ROWS] != column[0]).any():
            return None
        differs = column[1:] != column[:-1]
        if np.count_nonzero(differs) * _RUN_ROWS > len(column):
            return None
        starts.append(np.flatnonzero(differs) // column.shape[1] + 1)
    return np.unique(np.concatenate(starts))
