"""Provides faster replacements for the polars operations that run for every batch.

Polars plans a query for `select`, `drop`, `with_columns`, `gather` and `repeat`, and runs it in another thread. That
costs as much as the work on tens of thousands of rows. These functions give the same results in the calling thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from operator import eq
from typing import Any

import numpy as np
import numpy.typing as npt
import polars as pl

QUERY_ROWS = 512  # Fewer rows than this are processed faster in Python than by a polars query.
_FILTERED_ROWS = 1 << 16  # Fewer rows than this are filtered faster column by column than by a query.
_ALL_INDEXES = np.arange(QUERY_ROWS, dtype=np.uint32).tobytes()
_CHUNKED_SLOWDOWN = 8  # Reading a row from a chunked column costs as much as copying this many rows.


def frame_of(columns: list[pl.Series]) -> pl.DataFrame:
    """Build a frame from columns of equal length, without the slow checks of the DataFrame constructor."""
    if len(columns) > 1:
        return columns[0].to_frame().hstack(columns[1:], in_place=True)
    return columns[0].to_frame() if columns else pl.DataFrame()


def stacked(frames: Sequence[pl.DataFrame]) -> pl.DataFrame:
    """Concatenate one or more frames that have the same columns."""
    result = frames[0].clone()
    for frame in frames[1:]:
        result.vstack(frame, in_place=True)
    return result


def select_columns(frame: pl.DataFrame, names: Iterable[str]) -> pl.DataFrame:
    return frame_of(list(map(frame.get_column, names)))


def drop_columns(frame: pl.DataFrame, *names: str) -> pl.DataFrame:
    """Return the frame without the named columns. Unknown names are ignored."""
    frame = frame.clone()
    for name in set(names).intersection(frame.columns):
        frame.drop_in_place(name)
    return frame


def set_columns(frame: pl.DataFrame, columns: Iterable[pl.Series]) -> pl.DataFrame:
    """Return a frame with the columns added or replaced. Each column must have the frame's height."""
    frame, names = frame.clone(), frame.columns
    added = []
    for column in columns:
        if (name := column.name) in names:
            frame.replace_column(names.index(name), column)
        else:
            added.append(column)
    return frame.hstack(added, in_place=True) if added else frame


def filter_rows(frame: pl.DataFrame, condition: pl.Expr | pl.Series) -> pl.DataFrame:
    """Return the rows for which the condition is true."""
    if frame.height >= (_FILTERED_ROWS if isinstance(condition, pl.Series) else QUERY_ROWS):
        return frame.filter(condition)
    flags = condition if isinstance(condition, pl.Series) else frame.select_seq(condition).to_series()
    return frame_of([column.filter(flags) for column in frame.get_columns()])


def take_rows(frame: pl.DataFrame, indexes: npt.NDArray[Any]) -> pl.DataFrame:
    """Return the rows at `indexes`, which must not be negative."""
    if len(indexes) == frame.height and not np.count_nonzero(indexes[1:] <= indexes[:-1]):
        return frame.rechunk()
    return frame_of(take_columns(frame.get_columns(), indexes))


def take_columns(columns: Iterable[pl.Series], indexes: npt.NDArray[Any]) -> list[pl.Series]:
    """Return each column's values at `indexes`, which must not be negative."""
    count = len(indexes)
    indexes = indexes.astype(np.uint32, copy=False)
    if count < QUERY_ROWS:
        columns = list(columns)
        data = indexes.tobytes()
        if _ALL_INDEXES.startswith(data) and set(map(len, columns)) == {count}:
            return [column.rechunk() for column in columns]
        rows = _index_column(data)
    else:
        columns = list(columns)
        if set(map(len, columns)) == {count} and not np.count_nonzero(indexes[1:] <= indexes[:-1]):
            return [column.rechunk() for column in columns]
        rows = pl.Series(indexes)
    most = _CHUNKED_SLOWDOWN * count
    return [(column.rechunk() if column.n_chunks() > 1 and len(column) < most else column)[rows] for column in columns]


def listed_values(column: pl.Series, indexes: npt.NDArray[Any]) -> list[Any]:
    """Return a column's values at `indexes` as a list."""
    if len(column) < QUERY_ROWS:
        return list(map(column.to_list().__getitem__, indexes.tolist()))
    return take_columns([column], indexes)[0].to_list()


@lru_cache(256)
def _index_column(data: bytes) -> pl.Series:
    """Convert indexes to a column. It is cached, because callers often take the same rows from several columns."""
    return pl.Series(np.frombuffer(data, np.uint32))


def are_same(ours: pl.Series, theirs: pl.Series) -> npt.NDArray[np.bool_]:
    """Compare two columns of integers, strings or bytes row by row. Null equals null."""
    if not ours.null_count() and not theirs.null_count():
        return (ours == theirs).to_numpy()
    if len(ours) < QUERY_ROWS:
        return np.fromiter(map(eq, ours.to_list(), theirs.to_list()), np.bool_, len(ours))
    return ours.eq_missing(theirs).to_numpy()


def cells(frame: pl.DataFrame, name: str, default: Any) -> list[Any]:
    """Return a column as a list, with `default` for nulls or if the column is missing."""
    if name not in frame.columns:
        return [default] * frame.height
    column = frame[name]
    return (column.fill_null(default) if column.null_count() and default is not None else column).to_list()


def array_column(name: str, values: npt.NDArray[np.int64]) -> pl.Series:
    """Convert an array to a column. This is faster than `pl.Series` for a few values that are all equal."""
    is_small = 0 < len(values) < QUERY_ROWS and values.dtype == np.int64
    if is_small and values.tobytes() == values[:1].tobytes() * len(values):
        return constant_column(name, int(values[0]), pl.Int64, len(values))
    return pl.Series(name, values)


def constant_column(name: str, value: int | str | bytes | None, dtype: Any, count: int) -> pl.Series:
    return _single_value(name, value, dtype).new_from_index(0, count)


@lru_cache(256, typed=True)
def _single_value(name: str, value: int | str | bytes | None, dtype: Any) -> pl.Series:
    """Return a column with one row. It is cached, because building a column takes ten times as long as repeating it."""
    return pl.Series(name, [value], dtype)
