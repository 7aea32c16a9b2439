"""Numbers the groups of a large batch with a kernel, which takes a fraction of the time of polars' `group_by`.

It handles the usual keys: integers and strings. For all others, and without Numba, callers use polars.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import polars as pl

from moldau.streams.columnar.records import Numbers, load_kernels

ROWS_MIN = 2048  # so that a small test does not wait for the kernel to compile
_INLINE_BYTES = 12  # Arrow keeps a string of this size in the 16 bytes of its view, and pads it with zeros
_MULTIPLIER = np.uint64(secrets.randbits(64) | 1)  # unknown to whoever chooses the keys
_INDEX = "\0index"
_OPERATIONS = {"sum": np.add, "min": np.minimum, "max": np.maximum}


class Groups(NamedTuple):
    """Groups are numbered in the order of their first rows."""

    firsts: Numbers  # the first row of each group
    numbers: Numbers  # the group of each row

    def counts(self) -> Numbers:
        return np.bincount(self.numbers, minlength=len(self.firsts))

    def reduced(self, column: pl.Series, operation: str) -> Numbers | None:
        """The sum, min or max of each group. None unless the column has only integers whose sums cannot overflow."""
        if operation not in _OPERATIONS or column.dtype != pl.Int64 or column.null_count():
            return None
        values = column.to_numpy()
        if operation == "sum" and max(int(values.max()), -int(values.min())) * len(values) >= 1 << 63:
            return None
        found = np.zeros(len(self.firsts), np.int64) if operation == "sum" else values[self.firsts]
        _OPERATIONS[operation].at(found, self.numbers, values)
        return found


def groups_of(keys: Sequence[pl.Series]) -> Groups | None:
    """None if polars has to group these columns."""
    count = len(keys[0])
    if count < ROWS_MIN or (kernels := load_kernels()) is None:
        return None
    if any(column.null_count() or column.dtype not in (pl.Int64, pl.String, pl.Binary) for column in keys):
        return None
    words, hashed = [], []
    for column in keys:
        if (own := _words(column)) is None:
            own = [column.hash().to_numpy().view(np.int64)]
            hashed.append(column.rechunk())
        words += own
    firsts, numbers = np.empty(count, np.int64), np.empty(count, np.int64)
    bits = (count * 3 // 2).bit_length()
    slots = np.zeros(1 << bits, np.uint32)
    firsts = firsts[: kernels.number_rows(np.stack(words), _MULTIPLIER, bits, slots, firsts, numbers)]
    if any((column != column.gather(firsts[numbers])).any() for column in hashed):  # two values have one hash
        return None
    return Groups(firsts, numbers)


def first_rows(frame: pl.DataFrame, by: Sequence[str]) -> pl.Series:
    """For each row, the index of the first row of its group."""
    if (groups := groups_of([frame[name] for name in by])) is not None:
        return pl.Series(groups.firsts.astype(np.uint32)[groups.numbers])
    return frame.with_row_index(_INDEX).select(pl.first(_INDEX).over(by)).to_series()


def sorted_by(frame: pl.DataFrame, by: Sequence[str]) -> pl.DataFrame:
    """`frame.sort`, for keys that are distinct. Polars sorts several columns far more slowly than NumPy sorts one."""
    if frame.height < ROWS_MIN:
        return frame.sort(by) if frame.height > 1 else frame
    codes, size = np.zeros(frame.height, np.int64), 1
    for name in by:
        if frame[name].dtype != pl.Int64 or frame[name].null_count():
            break
        values = frame[name].to_numpy()
        least = int(values.min())
        span = int(values.max()) - least + 1
        if (size := size * span) >= 1 << 63:
            break
        codes = codes * span + (values - least)
    order = np.argsort(codes) if size > 1 else None
    # The first columns often decide the order alone.
    if order is None or not np.diff(codes[order]).all():
        return frame.sort(by)
    return frame.rechunk()[order]


def _words(column: pl.Series) -> list[Any] | None:
    """Arrays of integers that are equal where the values are. None for long strings."""
    if column.dtype == pl.Int64:
        return [column.to_numpy()]
    array = column.rechunk().alias("keys").to_arrow(compat_level=pl.CompatLevel.newest())
    views = np.frombuffer(array.buffers()[1], np.int64, 2 * len(column), 16 * array.offset)
    return [views[::2], views[1::2]] if views.view(np.int32)[::4].max() <= _INLINE_BYTES else None
