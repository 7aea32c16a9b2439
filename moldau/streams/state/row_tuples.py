"""Converts between frames and Python tuples, in which a few rows are read and written faster than by polars queries."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.columnar.frames import QUERY_ROWS, frame_of, take_rows

Row = tuple[Any, ...]
Key = tuple[Any, ...]  # the leading values of a row

_SORTABLE_TYPES = {pl.Int64, pl.String, pl.Binary}


def fits_tuples(schema: Mapping[str, Any], keys: Sequence[str]) -> bool:
    """Return whether rows can be kept in a dict. Python cannot hash nested keys, and does not find a NaN again."""
    return not any(dtype.is_nested() or (name in keys and dtype.is_float()) for name, dtype in schema.items())


def to_tuples(frame: pl.DataFrame) -> list[Row]:
    return list(zip(*map(pl.Series.to_list, frame.get_columns()), strict=True))


def from_tuples(rows: Collection[Row], schema: Mapping[str, Any]) -> pl.DataFrame:
    """Build a frame from rows. Rows that are shorter than the schema, such as keys, give only the leading columns."""
    if not rows:
        return pl.DataFrame(schema=schema)
    columns = zip(schema.items(), zip(*rows, strict=True), strict=False)
    return frame_of([pl.Series(name, list(values), dtype) for (name, dtype), values in columns])


def sorted_as_tuples(frame: pl.DataFrame, by: Sequence[str]) -> pl.DataFrame | None:
    """Sort a small frame stably. Return None if it is large, or if Python may order its keys unlike polars."""
    if frame.height >= QUERY_ROWS:
        return None
    columns = list(map(frame.get_column, by))
    if any(column.null_count() or type(column.dtype) not in _SORTABLE_TYPES for column in columns):
        return None
    keys = list(zip(*map(pl.Series.to_list, columns), strict=True))
    return take_rows(frame, np.array(sorted(range(len(keys)), key=keys.__getitem__), np.uint32))
