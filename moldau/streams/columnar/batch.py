"""A batch of one partition's records passing through the steps: columns for expressions, rows for functions.

`frame` has a column for each field that an expression has needed, and five internal ones: key, timestamp, stream time
on arrival, index in `rows`, and index of the input record it came from (its origin). Steps filter the frame; `rows` is
only indexed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.columnar.columns import field_column
from moldau.streams.columnar.headers import last_values
from moldau.streams.dsl.values.field_types import RECORD_MARK, TYPE_MARK
from moldau.streams.dsl.values.schema import ValueType

KEY = "\0key"
TIME = "\0time"
STREAM_TIME = "\0stream_time"
ROW = "\0row"
ORIGIN = "\0origin"
HEADERS = "\0headers"  # cells of `pack_headers`; may be absent if no record has headers
ROW_KEY = "\0row_key"  # of an updated result with a new key: the key that it had, which identifies its row
ROW_TIME, ROW_HEADERS = "\0row_time", "\0row_headers"  # what a table has stored with a row; see `row_metadata`
SAME_VALUE = "\0same_value"  # true for both records of an update that changes only those
CHANGE = "\0change"  # a `ChangeKind`; without this column, every record is an INSERT


class ChangeKind(IntEnum):
    """What a record of an updating stream means. The negative ones take back an earlier record with the same value."""

    INSERT = 1  # also the new value of an updated row
    UPDATE_BEFORE = -1  # an INSERT with the same key follows, so topics do not get this one
    RETRACT = -2  # written with the header `moldau.retraction`, because its key does not identify it
    DELETE = -3  # written as a tombstone


@dataclass(frozen=True, slots=True)
class LazyValues:
    """The `rows` of a batch, which `decode` gives for some indexes. After a filter, the others are never decoded.

    `json` gives them as they were read, if only that will be needed.
    """

    decode: Callable[[Sequence[int]], list[Any]]
    size: int
    json: Callable[[Any], pl.Series] | None = None

    def __call__(self) -> list[Any]:
        return self.decode(range(self.size))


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

    @property
    def has_rows(self) -> bool:
        """Whether the values exist as objects. If not, no function can have changed them."""
        return not callable(self._rows)

    def selected(self) -> list[Any]:
        """The value of each record, in order."""
        if isinstance(self._rows, LazyValues) and len(self) < self._rows.size:
            return self._rows.decode(self.frame[ROW].to_list())
        rows = self.rows
        return [rows[index] for index in self.frame[ROW].to_list()]

    def original_json(self) -> pl.Series | None:
        """The value of each record as it was read; see `LazyValues`."""
        if isinstance(self._rows, LazyValues) and self._rows.json is not None:
            return self._rows.json(self.frame[ROW].to_numpy())
        return None

    def keys(self) -> list[bytes | None]:
        return self.frame[KEY].to_list()

    def with_fields(self, names: Iterable[str]) -> pl.DataFrame:
        """The frame with a column for each of `names`. Raises as `field_column`."""
        missing = [name for name in names if name not in self.frame.columns or self.frame[name].dtype == pl.Object]
        if missing:
            values = [] if all(name.startswith(RECORD_MARK) for name in missing) else self.selected()
            self.frame = self.frame.with_columns(
                _record_column(name, self.frame)
                if name.startswith(RECORD_MARK)
                else field_column(name, values, self.value)
                for name in missing
            )
        return self.frame

    def copied(self) -> ColumnBatch:
        """The same records with values of their own, which a user's function may change."""
        return numbered_batch(self.frame, self.value, self.value.copies(self.selected()))

    def materialized(self) -> ColumnBatch:
        """The same records with their values as objects, so that later steps see what a function does to them."""
        return ColumnBatch(self.frame, self.value, self.rows)

    def having(self, frame: pl.DataFrame) -> ColumnBatch:
        """A batch with the same rows and a filtered `frame`."""
        return ColumnBatch(frame, self.value, self._rows)


def numbered_batch(frame: pl.DataFrame, value: ValueType, rows: Sequence[Any]) -> ColumnBatch:
    """Return the batch of records whose values are `rows`, in the same order."""
    return ColumnBatch(frame.with_columns(row_numbers(ROW, frame.height)), value, rows)


def internal_columns(frame: pl.DataFrame) -> list[str]:
    """The columns that describe a record besides its value. They stay when the value is replaced."""
    return [name for name in frame.columns if name.startswith("\0")]


def concat_rows(frames: list[pl.DataFrame]) -> pl.DataFrame:
    """Frames of records as one. An optional column, such as CHANGE, may be missing in some."""
    joined = pl.concat(frames, how="diagonal")
    if CHANGE in joined.columns and joined[CHANGE].null_count():
        return joined.with_columns(pl.col(CHANGE).fill_null(int(ChangeKind.INSERT)))
    return joined


def with_keys(frame: pl.DataFrame, keys: pl.Series) -> pl.DataFrame:
    """Under another key, a tombstone might delete other rows too. It becomes a retraction, which names its row."""
    if CHANGE in frame.columns:
        is_moved = (frame[CHANGE] == ChangeKind.DELETE) & frame[KEY].ne_missing(keys)
        frame = frame.with_columns(frame[CHANGE].set(is_moved, int(ChangeKind.RETRACT)))
    return frame.with_columns(keys.alias(KEY))


def row_numbers(name: str, count: int) -> pl.Series:
    return pl.Series(name, np.arange(count, dtype=np.uint32))


def row_metadata(frame: pl.DataFrame) -> tuple[pl.Series, pl.Series]:
    """The timestamps and headers that steps read: those stored with a table's row, or else the record's."""
    headers = frame[HEADERS] if HEADERS in frame.columns else pl.Series(dtype=pl.Binary).clear(frame.height)
    if ROW_TIME not in frame.columns:
        return frame[TIME], headers
    is_stored = frame[ROW_TIME].is_not_null()
    return frame[ROW_TIME].zip_with(is_stored, frame[TIME]), frame[ROW_HEADERS].zip_with(is_stored, headers)


def _record_column(name: str, frame: pl.DataFrame) -> pl.Series:
    """The column of a `RecordExpr`."""
    part, _, declared = name.removeprefix(RECORD_MARK).rpartition(TYPE_MARK)
    if part == "key":
        found = frame[KEY]
    elif part == "headers":
        found = row_metadata(frame)[1]
    else:
        times, headers = row_metadata(frame)
        found = times if part == "timestamp" else last_values(headers, part.removeprefix("header "))
    try:
        return (found.cast(pl.String) if declared == "str" else found).alias(name)
    except pl.exceptions.PolarsError:
        raise ValueError(f"the {part} is not UTF-8: read it as bytes") from None


def evaluated(frame: pl.DataFrame, columns: Sequence[pl.Expr]) -> pl.DataFrame:
    """`frame.select`, but with all its rows even if every column is a constant."""
    found = frame.select(columns)
    return found if found.height == frame.height else found[[0] * frame.height]
