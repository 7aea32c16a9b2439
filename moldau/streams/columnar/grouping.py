"""Groups and sorts large batches with kernels and NumPy, which is much faster than polars' `group_by`.

The kernels handle integer and string keys. Polars is used for other keys, and when Numba is not installed.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from itertools import takewhile
from operator import eq
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.frames import QUERY_ROWS, select_columns, take_columns, take_rows
from moldau.streams.columnar.records import Numbers, load_kernels

ROWS_MIN = 2048  # Smaller batches skip the kernels, so that tests need not wait for compilation.
_SIMPLE_TYPES = {pl.Int64, pl.String, pl.Binary}
_INLINE_BYTES = 12  # Arrow stores strings up to this size inside their 16-byte view, padded with zeros.
_MULTIPLIER = np.uint64(secrets.randbits(64) | 1)  # random, so that nobody can craft colliding keys
_INDEX = "\0index"
_BYTE_MASKS = np.array([(1 << 64) - (1 << 64 - 8 * size) for size in range(9)], np.uint64)  # keep the leading bytes
# A run is a series of adjacent rows with equal keys. If the average run has at least _RUN_ROWS rows, whole runs are
# grouped instead of single rows.
_RUN_ROWS = 256
_SAMPLE_ROWS = 16
_SLOTS_PER_ROW = 8  # Keys are hashed if direct indexing would need more slots per row than this.


class Groups(NamedTuple):
    """An assignment of rows to groups. Groups are numbered in the order of their first rows."""

    firsts: Numbers  # the first row of each group
    numbers: Numbers  # the group of each row

    def counts(self) -> Numbers:
        return np.bincount(self.numbers, minlength=len(self.firsts))

    def sums(self, values: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the sum of each group, in the type of `values`."""
        sums = np.zeros(len(self.firsts), values.dtype)
        np.add.at(sums, self.numbers, values)
        return sums

    def reduced(self, column: pl.Series, operation: str) -> Numbers | None:
        """Return the sum, min or max of each group.

        Return None if the column is not Int64, has nulls, or could overflow in a sum.
        """
        if operation not in ("sum", "min", "max") or column.dtype != pl.Int64 or column.null_count():
            return None
        values = column.to_numpy()
        if operation != "sum":
            return values[self.extreme_rows(values, is_max=operation == "max")]
        if max(int(values.max()), -int(values.min())) * len(values) >= 1 << 63:
            return None
        return self.sums(values)

    def extreme_rows(self, values: Numbers, *, is_max: bool) -> Numbers:
        """Return, for each group, the index of the first row with the group's largest or smallest value."""
        extremes = values[self.firsts]
        if len(values) >= ROWS_MIN and (kernels := load_kernels("grouping_kernels")) is not None:
            rows = self.firsts.copy()
            kernels.find_extremes(self.numbers, values, is_max, extremes, rows)
            return rows
        (np.maximum if is_max else np.minimum).at(extremes, self.numbers, values)
        tied = np.flatnonzero(values == extremes[self.numbers])
        rows = np.full(len(extremes), len(values))
        np.minimum.at(rows, self.numbers[tied], tied)
        return rows

    def rows_with_extreme(self, values: Numbers, *, is_max: bool) -> Numbers:
        """Return all rows that have the largest or smallest value of their group."""
        return np.flatnonzero(values == values[self.extreme_rows(values, is_max=is_max)][self.numbers])


def groups_of(keys: Sequence[pl.Series]) -> Groups | None:
    """Group rows by the key columns without polars.

    Return None if the batch is small or Numba is missing. Also return None if a key is null, or is neither an integer
    nor a string.
    """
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
    words = []
    hashed = []
    for column, integers in zip(keys, cells, strict=True):
        if column.dtype == pl.Int64 or integers.view(np.int32)[:, 0].max() <= _INLINE_BYTES:
            words += list(integers.T)
        else:
            words.append(column.hash().to_numpy().view(np.int64))
            hashed.append(column)
    groups = _groups_of_words(words)
    if hashed and not all(map(pl.Series.equals, hashed, take_columns(hashed, groups.firsts[groups.numbers]))):
        return None  # A hash collision has put different values into one group.
    return groups


def _groups_of_words(words: list[Numbers]) -> Groups:
    """Group rows by integer columns.

    If the values of the first column lie in a narrow range, they are used as array indexes. Otherwise the keys are
    hashed.
    """
    count = len(words[0])
    hashing = load_kernels()
    kernels = load_kernels("grouping_kernels")
    assert hashing is not None
    assert kernels is not None
    words = [column for column in words if column[0] != column[-1] or (column != column[0]).any()]
    if not words:
        return Groups(np.zeros(1, np.int64), np.zeros(count, np.int64))
    firsts = np.empty(count, np.int64)
    numbers = np.empty(count, np.int64)
    groups = -1
    least = int(words[0].min())
    if (span := int(words[0].max()) - least + 1) <= _SLOTS_PER_ROW * count:
        others = np.array(words[1:], np.int64).reshape(-1, count)
        slots = np.zeros(span, np.uint32)
        earlier = np.empty(count, np.uint32)
        groups = kernels.number_by_slots(words[0] - least, others, slots, earlier, firsts, numbers)
    if groups < 0:
        bits = (count * 3 // 2).bit_length()
        slots = np.zeros(1 << bits, np.uint32)
        groups = hashing.number_rows(np.array(words), _MULTIPLIER, bits, slots, firsts, numbers)
    return Groups(firsts[:groups], numbers)


def few_groups(columns: Sequence[pl.Series | Numbers]) -> Groups | None:
    """Group a small batch with a dict. Return None if it is large, or if a key is neither an integer nor a string."""
    if (count := len(columns[0])) >= QUERY_ROWS:
        return None
    lists = []
    for column in columns:
        if isinstance(column, np.ndarray):
            lists.append(column.tolist())
        elif type(column.dtype) in _SIMPLE_TYPES:
            lists.append(column.to_list())
        else:
            return None
        if len(lists) == 1 < len(columns) and len(set(lists[0])) == count:
            return Groups(np.arange(count), np.arange(count))
    keys = lists[0] if len(lists) == 1 else zip(*lists, strict=True)
    known: dict[Any, int] = {}
    rows = list(map(known.setdefault, keys, range(count)))
    if len(known) == count:
        return Groups(np.arange(count), np.arange(count))
    firsts = np.fromiter(known.values(), np.int64, len(known))
    return Groups(firsts, firsts.searchsorted(rows))


def find_groups(keys: pl.DataFrame) -> Groups:
    """Group the rows of `keys` by all its columns, with a dict or a kernel if possible and otherwise with polars."""
    columns = keys.get_columns()
    if (groups := few_groups(columns) or groups_of(columns)) is not None:
        return groups
    rows = first_rows(keys, keys.columns).to_numpy()
    is_first = rows == np.arange(len(rows))
    return Groups(np.flatnonzero(is_first), (np.cumsum(is_first) - 1)[rows])


def first_rows(frame: pl.DataFrame, by: Sequence[str]) -> pl.Series:
    """Return, for each row, the index of the first row of its group."""
    columns = [frame[name] for name in by]
    if (groups := few_groups(columns) or groups_of(columns)) is not None:
        return pl.Series(groups.firsts.astype(np.uint32)[groups.numbers])
    return frame.with_row_index(_INDEX).select(pl.first(_INDEX).over(by)).to_series()


def sorted_by(frame: pl.DataFrame, by: Sequence[str]) -> pl.DataFrame:
    """Sort a frame by keys that are unique.

    Integer keys and the start of a string are packed into one number, which NumPy sorts much faster than polars sorts
    strings or several columns.
    """
    if frame.height < ROWS_MIN:
        return frame.sort(by) if frame.height > 1 else frame
    keys = list(takewhile(lambda column: not column.null_count(), map(frame.get_column, by)))
    columns = [column.to_numpy() for column in takewhile(lambda column: column.dtype == pl.Int64, keys)]
    if len(columns) < len(keys) and keys[len(columns)].dtype == pl.String:
        columns += _leading_bytes(keys[len(columns)])
    while columns and (codes := _packed(columns)) is None:
        columns.pop()
    if not columns or codes is None:
        return frame.sort(by)
    if (codes[1:] > codes[:-1]).all():
        return frame
    order = sort_order(codes)
    is_repeated = np.diff(codes[order], prepend=-1) == 0
    if len(ties := np.flatnonzero(is_repeated | np.roll(is_repeated, -1))):
        tied = take_rows(select_columns(frame, by), order[ties])
        order[ties] = order[ties][tied.with_row_index(_INDEX).sort(by)[_INDEX].to_numpy()]
    return take_rows(frame, order)


def _leading_bytes(texts: pl.Series) -> list[Numbers]:
    """Return the eight bytes after the common prefix of all strings, as two columns. Zeros pad a short string."""
    skipped = sum(takewhile(bool, map(eq, str(texts.min()).encode(), str(texts.max()).encode())))
    array = texts.alias("texts").to_arrow(compat_level=pl.CompatLevel.oldest())
    _, bounds, content = array.buffers()
    ends = np.frombuffer(bounds, np.int64, len(texts) + 1, 8 * array.offset)
    data = np.concatenate([np.frombuffer(content, np.uint8), np.zeros(8, np.uint8)])
    words = np.ndarray((len(data) - 7,), ">u8", data, 0, (1,))[ends[:-1] + skipped]
    words = (words & _BYTE_MASKS[np.minimum(np.diff(ends) - skipped, 8)]).view(np.int64)
    return [words >> 32 & 0xFFFF_FFFF, words & 0xFFFF_FFFF]


def sort_order(*columns: Numbers) -> Numbers:
    """Return the indexes that sort rows stably by the given columns.

    Each row's index is put into the low bits of its key, because a plain sort is much faster than `argsort`.
    """
    indexes = np.arange(len(columns[0]))
    bits = len(indexes).bit_length()
    if not bits or (codes := _packed(columns)) is None:
        return np.lexsort(columns[::-1])
    if (codes[1:] >= codes[:-1]).all():
        return indexes
    if int(codes.max()) >> (63 - bits):
        order = np.argsort(codes)  # several times faster than a stable sort
        ranks = np.cumsum(np.diff(codes[order], prepend=0) != 0)
        codes = ranks
        indexes = order
    codes <<= bits
    codes |= indexes
    codes.sort()
    codes &= (1 << bits) - 1
    return codes


def _packed(columns: Sequence[Numbers]) -> Numbers | None:
    """Pack integer columns into one non-negative sort key per row. Return None if that needs over 63 bits."""
    codes = None
    size = 1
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
    """View a column as a matrix of integers, with one row for each value.

    The row is the number itself, or Arrow's 16-byte view of a string. Equal rows mean equal values. But equal long
    strings can have different rows, because their views hold positions in a buffer.
    """
    if column.dtype == pl.Int64:
        return column.to_numpy().reshape(-1, 1)
    array = column.alias("keys").to_arrow(compat_level=pl.CompatLevel.newest())
    return np.frombuffer(array.buffers()[1], np.int64, 2 * len(column), 16 * array.offset).reshape(-1, 2)


def _run_starts(cells: Sequence[Numbers]) -> Numbers | None:
    """Return the start index of each run of equal keys. Return None if the runs are too short to speed up grouping."""
    starts = [np.zeros(1, np.int64)]
    for column in cells:
        if (column[:_SAMPLE_ROWS] != column[0]).any():
            return None
        differs = column[1:] != column[:-1]
        if np.count_nonzero(differs) * _RUN_ROWS > len(column):
            return None
        starts.append(np.flatnonzero(differs) // column.shape[1] + 1)
    return np.unique(np.concatenate(starts))
