"""A batch of one partition's records passing through the steps: columns for expressions, rows for functions.

`frame` has a column for each field that an expression has needed, and five internal ones: key, timestamp, stream time
on arrival, index in `rows`, and index of the input record it came from (its origin). Steps filter the frame; `rows` is
only indexed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.columnar.polars_expressions import DTYPES
from moldau.streams.dsl.schema import ValueType

KEY = "\0key"
TIME = "\0time"
STREAM_TIME = "\0stream_time"
ROW = "\0row"
ORIGIN = "\0origin"
INTERNAL_COLUMNS = (KEY, TIME, STREAM_TIME, ROW, ORIGIN)


class ColumnBatch:
    """`rows` may be a function that builds them lazily, for batches that started as columns."""

    __slots__ = ("_rows", "frame", "value")

    def __init__(
        self, frame: pl.DataFrame, value: ValueType, rows: Sequence[Any] | Callable[[], Sequence[Any]]
    ) -> None:
        self.frame = frame
        self.value = value
        self._rows = rows

    def __len__(self) -> int:
        return self.frame.height

    @property
    def rows(self) -> Sequence[Any]:
        """All rows that `ROW` points to."""
        if callable(self._rows):
            self._rows = self._rows()
        return self._rows

    def selected(self) -> list[Any]:
        """The value of each record, in order."""
        rows = self.rows
        return [rows[index] for index in self.frame[ROW].to_list()]

    def keys(self) -> list[bytes | None]:
        return self.frame[KEY].to_list()

    def with_fields(self, names: Iterable[str]) -> pl.DataFrame:
        """The frame with a column for each of `names`. Raises OverflowError for an integer beyond 64 bits."""
        missing = [name for name in names if name not in self.frame.columns]
        if missing:
            values = self.selected()
            self.frame = self.frame.with_columns(_column(name, values, self.value) for name in missing)
        return self.frame

    def copied(self) -> ColumnBatch:
        """The same records with values of their own, which a user's function may change."""
        return ColumnBatch(
            self.frame.with_columns(row_numbers(ROW, len(self))), self.value, self.value.copies(self.selected())
        )

    def having(self, frame: pl.DataFrame) -> ColumnBatch:
        """A batch with the same rows and a filtered `frame`."""
        return ColumnBatch(frame, self.value, self._rows)


def row_numbers(name: str, count: int) -> pl.Series:
    return pl.Series(name, np.arange(count, dtype=np.uint32))


def _column(name: str, values: Sequence[Any], value: ValueType) -> pl.Series:
    found = [getattr(each, name) for each in values] if value.is_struct else values
    try:
        return pl.Series(name, found, dtype=DTYPES[value.schema[name]], strict=True)
    except TypeError:
        raise OverflowError(f"the field {name!r} holds an integer beyond 64 bits") from None
