"""Provides faster replacements for the polars operations that run for every batch.

Polars plans a query for `select`, `drop`, `with_columns`, `gather` and `repeat`, and runs it in another thread. That
costs as much as the work on tens of thousands of rows. These functions give the same results in the calling thread.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import numpy as np
import numpy.typing as npt
import polars as pl

_CHUNKED_SLOWDOWN = 8  # Reading a row from a chunked column costs as much as copying this many rows.


def frame_of(columns: list[pl.Series]) -> pl.DataFrame:
    """Build a frame from columns of equal length, without the slow checks of the DataFrame constructor."""
    return columns[0].to_frame().hstack(columns[1:], in_place=True) if columns else pl.DataFrame()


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
    for column in columns:
        if column.name in names:
            frame.replace_column(names.index(column.name), column)
        else:
            frame.hstack([column], in_place=True)
    return frame


def take_rows(frame: pl.DataFrame, indexes: npt.NDArray[Any]) -> pl.DataFrame:
    """Return the rows at `indexes`, which must not be negative."""
    if len(indexes) == frame.height and (indexes[1:] > indexes[:-1]).all():
        return frame.rechunk()
    return frame_of(take_columns(frame.get_columns(), indexes))


def take_columns(columns: Iterable[pl.Series], indexes: npt.NDArray[Any]) -> list[pl.Series]:
    rows, most = pl.Series(indexes.astype(np.uint32, copy=False)), _CHUNKED_SLOWDOWN * len(indexes)
    return [(column.rechunk() if column.n_chunks() > 1 and len(column) < most else column)[rows] for column in columns]


def cells(frame: pl.DataFrame, name: str, default: Any) -> list[Any]:
    """Return a column as a list, with `default` for nulls or if the column is missing."""
    if name not in frame.columns:
        return [default] * frame.height
    column = frame[name]
    return (column.fill_null(default) if column.null_count() and default is not None else column).to_list()


def constant_column(name: str, value: Any, dtype: Any, count: int) -> pl.Series:
    return pl.Series(name, [value], dtype).new_from_index(0, count)
