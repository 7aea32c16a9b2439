"""Converts between frames and Python tuples, in which a few rows are read and written faster than by polars queries."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from sys import getsizeof
from typing import Any, NamedTuple

import numpy as np
import polars as pl

from moldau.streams.columnar.frames import QUERY_ROWS, constant_column, frame_of, take_rows

Row = tuple[Any, ...]
Key = tuple[Any, ...]  # the leading values of a row

_SORTABLE_TYPES = {pl.Int8, pl.Int64, pl.String, pl.Binary}
_NEWEST_ROWS = 32
_ENTRY_BYTES = 200  # the size of a dict entry and its two tuples, without their values


class TupleRows(NamedTuple):
    """An immutable map from keys to rows. It has two dicts, so that most updates copy only the small one."""

    newest: dict[Key, Row]
    earlier: dict[Key, Row]
    height: int
    size_bytes: int

    def get(self, key: Key) -> Row | None:
        return self.newest.get(key) or self.earlier.get(key)

    def rows(self) -> Collection[Row]:
        return (self.earlier | self.newest).values()

    def updated(self, rows: Iterable[Row], key_size: int) -> TupleRows:
        """Return a copy in which these rows are added, or replace those with the same keys."""
        newest, earlier, height, size_bytes = self
        newest = newest.copy()
        for row in rows:
            key = row[:key_size]
            if old := newest.get(key) or earlier.get(key):
                size_bytes += sum(map(getsizeof, row[key_size:])) - sum(map(getsizeof, old[key_size:]))
            else:
                size_bytes += sum(map(getsizeof, row + key)) + _ENTRY_BYTES
                height += 1
            newest[key] = row
        if len(newest) > _NEWEST_ROWS:
            return TupleRows({}, earlier | newest, height, size_bytes)
        return TupleRows(newest, earlier, height, size_bytes)


NO_TUPLES = TupleRows(newest={}, earlier={}, height=0, size_bytes=0)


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
    return frame_of([_column(name, dtype, values) for (name, dtype), values in columns])


def _column(name: str, dtype: Any, values: tuple[Any, ...]) -> pl.Series:
    """Build a column. Windows and partitions are often the same in all rows, and repeating a value is faster."""
    if type(values[0]) is int and values.count(values[0]) == len(values):
        return constant_column(name, values[0], dtype, len(values))
    return pl.Series(name, list(values), dtype)


def sorted_as_tuples(frame: pl.DataFrame, by: Sequence[str]) -> pl.DataFrame | None:
    """Sort a small frame stably. Return None if it is large, or if Python may order its keys unlike polars."""
    if frame.height >= QUERY_ROWS:
        return None
    columns = list(map(frame.get_column, by))
    if any(column.null_count() or type(column.dtype) not in _SORTABLE_TYPES for column in columns):
        return None
    keys = list(zip(*map(pl.Series.to_list, columns), strict=True))
    order = sorted(range(len(keys)), key=keys.__getitem__)
    return frame if order == list(range(len(keys))) else take_rows(frame, np.array(order, np.uint32))
