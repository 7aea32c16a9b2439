"""Defines the batch of records that passes through a program's steps.

It offers columns to expressions, and Python objects to functions.

`frame` has a column for each field that an expression has needed. It also has five internal columns: the key, the
timestamp, the stream time on arrival, the index into `rows`, and the index of the input record (the "origin"). Steps
filter only the frame, and leave `rows` unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import cache, lru_cache
from itertools import compress
from typing import Any

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.columns import DTYPES, field_column, to_column
from moldau.streams.columnar.frames import QUERY_ROWS, are_same, set_columns, stacked, take_rows
from moldau.streams.columnar.headers import last_values
from moldau.streams.columnar.json_cells import ROWS_MIN, cell_class, parsed_cells
from moldau.streams.dsl.values.field_types import RECORD_MARK, TYPE_MARK
from moldau.streams.dsl.values.schema import ValueType

KEY = "\0key"
TIME = "\0time"
STREAM_TIME = "\0stream_time"
ROW = "\0row"
ORIGIN = "\0origin"
HEADERS = "\0headers"  # the packed headers; this column may be absent if no record has headers
ROW_KEY = "\0row_key"  # the original key of a re-keyed result, which identifies its table row
ROW_TIME, ROW_HEADERS = "\0row_time", "\0row_headers"  # the timestamp and headers stored with a table row
SAME_VALUE = "\0same_value"  # marks both records of an update that changes only the timestamp or headers
CHANGE = "\0change"  # a `ChangeKind`; without this column, every record is an INSERT

_ROW_NUMBERS = pl.Series(np.arange(QUERY_ROWS, dtype=np.uint32))


class ChangeKind(IntEnum):
    """The meaning of a record in a stream of updates. Negative kinds retract an earlier record with that value."""

    INSERT = 1  # also the new value of an updated row
    UPDATE_BEFORE = -1  # not written to topics, because an INSERT with the same key follows
    RETRACT = -2  # written with the header `moldau.retraction`, because the key alone does not identify the row
    DELETE = -3  # written as a tombstone


@dataclass(slots=True)
class LazyValues:
    """The values of a batch, decoded on demand, so that filtered-out records are never decoded.

    `decode` returns the values at the given indexes. `json`, if set, returns their original JSON. `cells`, if set,
    returns one field of all values, as described in `json_cells`. `json` and `cells` return None if the values must be
    decoded. `field`, if set, returns one declared field of all values as Python objects, without building the values.
    """

    decode: Callable[[Sequence[int]], list[Any]]
    size: int
    json: Callable[[Any], pl.Series | None] | None = None
    cells: Callable[[str], pl.Series | None] | None = None
    field: Callable[[str], Sequence[Any]] | None = None

    def __call__(self) -> list[Any]:
        return self.decode(range(self.size))


def deferred_values(
    build: Callable[[], list[Any]],
    size: int,
    cells: Callable[[str], pl.Series | None] | None = None,
    json: Callable[[Any], pl.Series | None] | None = None,
    field: Callable[[str], Sequence[Any]] | None = None,
) -> LazyValues:
    """Return a batch's values in lazy form. The function `build` creates all of them on first use.

    The results of the functions `build` and `cells` are cached.
    """
    values: list[Any] = []

    def decode(at: Sequence[int]) -> list[Any]:
        values.extend(() if values else build())
        return values if at == range(size) else [values[index] for index in at]

    return LazyValues(decode, size, json, cache(cells) if cells and size >= ROWS_MIN else None, field)


class ColumnBatch:
    """A batch of records as a frame of columns, plus their values as Python objects.

    `rows` may be a function, which builds the objects when they are first needed.
    """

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
        """The values as Python objects, including filtered-out records. The ROW column holds indexes into this list."""
        if callable(self._rows):
            self._rows = self._rows()
        return self._rows

    @property
    def has_rows(self) -> bool:
        """Whether the values exist as Python objects. If so, a user function may have modified them."""
        return not callable(self._rows)

    def selected(self) -> list[Any]:
        """Return the value of each record in the frame, in order."""
        if isinstance(self._rows, LazyValues) and len(self) < self._rows.size:
            return self._rows.decode(self.frame[ROW].to_list())
        return list(self.each_value())

    def each_value(self) -> Iterator[Any]:
        """Build all values if necessary, and iterate over those of the records in the frame."""
        rows = self.rows
        indexes = self.frame.get_column(ROW)
        if len(indexes) >= max(QUERY_ROWS, len(rows) // 2):
            numbers = indexes.to_numpy()
            if (numbers[1:] > numbers[:-1]).all():  # A mask needs no Python integer for each record.
                mask = np.zeros(len(rows), np.bool_)
                mask[numbers] = True
                return compress(rows, mask.tobytes())
        return map(rows.__getitem__, indexes.to_list())

    def original_json(self) -> pl.Series | None:
        """Return the undecoded JSON of each record, or None if it was not kept."""
        if isinstance(self._rows, LazyValues) and self._rows.json is not None:
            return self._rows.json(self.frame[ROW].to_numpy())
        return None

    def cells(self, name: str) -> pl.Series | None:
        """Return one field of all records as a column, in the form that the values have in JSON (see `json_cells`).

        Return None if the field must be read from Python objects.
        """
        if self.has_rows or (kind := self.value.schema.get(name)) is None or cell_class(kind) is None:
            return None
        if kind.is_exact and name in self.frame.columns and self.frame[name].dtype == DTYPES[kind]:
            return self.frame[name]
        cells = self._rows.cells(name) if isinstance(self._rows, LazyValues) and self._rows.cells else None
        return None if cells is None else take_rows(cells.to_frame(), self.frame[ROW].to_numpy()).to_series()

    def keys(self) -> list[bytes | None]:
        return self.frame[KEY].to_list()

    def with_fields(self, names: Iterable[str]) -> pl.DataFrame:
        """Add any missing columns for the fields `names` to the frame, and return it.

        A value that does not fit its column raises OverflowError, ValueError or TypeError.
        """
        present = self.frame.columns
        missing = [name for name in names if name not in present or self.frame[name].dtype.is_object()]
        columns = []
        values = None
        for name in missing:
            if name.startswith(RECORD_MARK):
                column: pl.Series | None = _record_column(name, self.frame)
            elif (field := self.value.schema.plain_name(name)) in present and not self.frame[field].dtype.is_object():
                column = self.frame[field]
            else:
                column = self._column_without_values(name)
            if column is None:
                values = values or self.selected()
                columns.append(field_column(name, values, self.value))
            else:
                columns.append(column.alias(name))
        if columns:
            self.frame = set_columns(self.frame, columns)
        return self.frame

    def _column_without_values(self, name: str) -> pl.Series | None:
        """Return a field's column, or None if the values must be built to get it."""
        rows = self._rows
        kind = self.value.schema.get(name)
        if not isinstance(rows, LazyValues) or kind is None:
            return None
        if rows.cells is not None and (cells := self.cells(name)) is not None:
            return parsed_cells(cells, kind)
        if rows.field is None or not kind.is_exact:
            return None
        indexes = self.frame.get_column(ROW).to_list()
        return to_column(name, kind, list(map(rows.field(name).__getitem__, indexes)))

    def projected(self, passed: Mapping[str, str], value: ValueType) -> ColumnBatch | None:
        """Return the same frame with values that have only the `passed` fields, given as new name to old name.

        Return None if the frame would have to change, because it has columns of fields or omits some values.
        """
        rows = self._rows
        source = self.value
        if callable(rows) and not isinstance(rows, LazyValues):
            return None
        size = rows.size if isinstance(rows, LazyValues) else len(rows)
        if size != self.frame.height or field_columns(self.frame) or not set(passed.values()) <= source.schema.keys():
            return None

        if not isinstance(rows, LazyValues):  # A function's result may lack a field, and that must raise now.
            fields = [source.field_values(passed[name], rows) for name in value.schema]
            return ColumnBatch(self.frame, value, value.from_fields(fields))
        decoded = deferred_values(rows, size)

        def field(name: str) -> Sequence[Any]:
            return rows.field(passed[name]) if rows.field else source.field_values(passed[name], decoded())

        def build() -> list[Any]:
            return value.from_fields(list(map(field, value.schema)))

        def cells(name: str) -> pl.Series | None:
            is_same = source.schema[passed[name]] == value.schema[name]
            return rows.cells(passed[name]) if is_same and rows.cells else None

        return ColumnBatch(
            self.frame, value, deferred_values(build, size, cells, field=field if value.is_struct else None)
        )

    def copied(self) -> ColumnBatch:
        """Return a batch with copies of the values, which a user's function may modify."""
        return numbered_batch(self.frame, self.value, self.value.copies(self.selected()))

    def materialized(self) -> ColumnBatch:
        """Return a batch with its values built as Python objects.

        If a function modifies these objects, later steps see the change.
        """
        return ColumnBatch(self.frame, self.value, self.rows)

    def having(self, frame: pl.DataFrame) -> ColumnBatch:
        """Return a batch with the same value objects and another frame."""
        return ColumnBatch(frame, self.value, self._rows)


def numbered_batch(frame: pl.DataFrame, value: ValueType, rows: Sequence[Any] | LazyValues) -> ColumnBatch:
    """Return the batch of records whose values are `rows`, in the same order."""
    return ColumnBatch(set_columns(frame, [row_numbers(ROW, frame.height)]), value, rows)


def internal_columns(frame: pl.DataFrame) -> list[str]:
    """Return the names of the metadata columns, which are kept when a record's value is replaced."""
    return [name for name in frame.columns if name.startswith("\0")]


def field_columns(frame: pl.DataFrame) -> list[str]:
    """Return the names of the columns that are not `internal_columns`."""
    return [name for name in frame.columns if name[:1] != "\0"]


def concat_rows(frames: list[pl.DataFrame]) -> pl.DataFrame:
    """Concatenate frames of records. Some frames may lack an optional column, such as CHANGE."""
    joined = frames[0]
    if len(frames) > 1:
        names = joined.columns
        is_alike = all(frame.columns == names for frame in frames)
        joined = stacked(frames) if is_alike else pl.concat(frames, how="diagonal")
    if CHANGE in joined.columns and joined[CHANGE].null_count():
        return joined.with_columns(pl.col(CHANGE).fill_null(int(ChangeKind.INSERT)))
    return joined


def with_keys(frame: pl.DataFrame, keys: pl.Series) -> pl.DataFrame:
    """Replace the keys of records.

    A deletion whose key changes becomes a retraction, because a tombstone under the new key could delete other rows.
    """
    columns = [keys.alias(KEY)]
    if CHANGE in frame.columns and frame[CHANGE].min() == ChangeKind.DELETE:
        changes = frame[CHANGE].to_numpy(writable=True)
        changes[(changes == int(ChangeKind.DELETE)) & ~are_same(frame[KEY], keys)] = ChangeKind.RETRACT
        columns.append(pl.Series(CHANGE, changes))
    return set_columns(frame, columns)


def signs(frame: pl.DataFrame) -> npt.NDArray[np.int64]:
    """Return 1 for each new row, and -1 for each retraction."""
    if CHANGE not in frame.columns:
        return np.ones(frame.height, np.int64)
    numbers: npt.NDArray[np.int64] = np.sign(frame.get_column(CHANGE).to_numpy(), dtype=np.int64)
    return numbers


def row_numbers(name: str, count: int) -> pl.Series:
    if count < QUERY_ROWS:
        return _few_row_numbers(name, count).clone()
    return pl.Series(name, np.arange(count, dtype=np.uint32))


@lru_cache(4 * QUERY_ROWS)
def _few_row_numbers(name: str, count: int) -> pl.Series:
    return _ROW_NUMBERS.slice(0, count).alias(name)


def row_metadata(frame: pl.DataFrame) -> tuple[pl.Series, pl.Series]:
    """Return the timestamps and headers of records, preferring those that a table has stored with the row."""
    headers = frame[HEADERS] if HEADERS in frame.columns else pl.Series(dtype=pl.Binary).clear(frame.height)
    if ROW_TIME not in frame.columns:
        return frame[TIME], headers
    is_stored = frame[ROW_TIME].is_not_null()
    return frame[ROW_TIME].zip_with(is_stored, frame[TIME]), frame[ROW_HEADERS].zip_with(is_stored, headers)


def _record_column(name: str, frame: pl.DataFrame) -> pl.Series:
    """Return the column for an expression that reads a record's key, timestamp or headers."""
    part, _, declared = name.removeprefix(RECORD_MARK).rpartition(TYPE_MARK)
    if part == "key":
        column = frame[KEY]
    elif part == "headers":
        column = row_metadata(frame)[1]
    else:
        times, headers = row_metadata(frame)
        column = times if part == "timestamp" else last_values(headers, part.removeprefix("header "))
    try:
        return (column.cast(pl.String) if declared == "str" else column).alias(name)
    except pl.exceptions.PolarsError:
        raise ValueError(f"the {part} is not UTF-8: read it as bytes") from None


def evaluated(frame: pl.DataFrame, columns: Sequence[pl.Expr]) -> pl.DataFrame:
    """Evaluate expressions like `frame.select`, but keep the frame's height even if all are constants."""
    result = frame.select(columns)
    return result if result.height == frame.height else result[[0] * frame.height]
