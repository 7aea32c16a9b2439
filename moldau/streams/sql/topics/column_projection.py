"""Reads some columns of a SQL table from a batch of JSON values, with the same result as `SqlRows.row`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Protocol

import msgspec
import polars as pl
from duckdb.sqltypes import DuckDBPyType

from moldau.serialization.changes.payloads import UNREADABLE, Payload, json_payload
from moldau.streams.columnar.columns import DTYPES
from moldau.streams.columnar.projections.projection import MAX_FIELDS, JsonProjection
from moldau.streams.columnar.projections.projection_protocol import Columns, fewest_unusual
from moldau.streams.columnar.projections.text_columns import from_text
from moldau.streams.columnar.records import ValueSpans, load_kernels
from moldau.streams.dsl.values.schema import FieldType, ValueType, value_type
from moldau.streams.sql.topics.field_check import FieldCheck
from moldau.streams.sql.topics.value_readers import INT64, integer_range, is_json
from moldau.streams.sql.values.types import INTEGERS, TIMESTAMPTZ, field_type, precision_and_scale

if TYPE_CHECKING:
    from moldau.serialization.schema_cache import CachedSchema

_TIMESTAMPS = ("timestamp", TIMESTAMPTZ)
# These SQL types are parsed from the text of a JSON value. Each maps to the type that the JSON value has.
_FROM_TEXT: dict[str, Any] = {"decimal": float, "date": str, "uuid": str}
_EPOCH_MS = range(-62_135_596_800_000, 253_402_300_800_000)  # the years 1 to 9999
ENVELOPE = ("schema", "payload")  # the fields of the envelope that Kafka Connect's JsonConverter may add


class DeclaredRows(Protocol):
    """The part of `SqlRows` that the batch decoders use."""

    columns: Mapping[str, DuckDBPyType]
    attributes: Mapping[str, str]
    required: Sequence[str]
    text_column: str | None
    value: ValueType
    check_fields: FieldCheck
    has_plain_names: bool
    is_plain: bool
    schema: CachedSchema | None

    def row(self, payload: Payload) -> Any:
        """Build a row from a decoded value. Raise ValueError if it is not a valid row."""


def is_plain(kind: DuckDBPyType) -> bool:
    """Return whether JSON values of this SQL type can be used in the DSL without conversion."""
    return kind.id in (*INTEGERS, "double", "boolean", "varchar") and not is_json(kind)


def integer_ranges(rows: DeclaredRows) -> dict[str, range]:
    return {rows.attributes[name]: integer_range(kind) for name, kind in rows.columns.items() if kind.id in INTEGERS}


def _has_batch_names(rows: DeclaredRows) -> bool:
    """Return whether a table's column names allow batch decoding.

    The names must need no escaping. They also must not include both `schema` and `payload`, because the row would look
    like a Kafka Connect envelope.
    """
    return rows.has_plain_names and not {column.lower() for column in rows.columns} >= set(ENVELOPE)


def is_flat(rows: DeclaredRows) -> bool:
    """Return whether all columns of a table have types that can be read by column."""
    kinds = rows.columns.values()
    return rows.text_column is None and all(is_plain(kind) or kind.id in (*_TIMESTAMPS, *_FROM_TEXT) for kind in kinds)


class ColumnLimits:
    """Checks the ranges of a table's SQL types, and converts epoch milliseconds. `names` has the fields it needs."""

    def __init__(self, rows: DeclaredRows, needed: Sequence[str]) -> None:
        self._needed = needed
        self.times = [rows.attributes[column] for column, kind in rows.columns.items() if kind.id in _TIMESTAMPS]
        self._ranges = {name: bounds for name, bounds in integer_ranges(rows).items() if bounds != INT64}
        self._ranges |= dict.fromkeys(self.times, _EPOCH_MS)
        for column, kind in rows.columns.items():
            if kind.id == "decimal":
                limit = 10 ** precision_and_scale(kind)[0]
                self._ranges[rows.attributes[column]] = range(1 - limit, limit)
        self.names = [*needed, *self._ranges]

    def checked(self, columns: Columns) -> Columns | None:
        """Return the needed columns, or None if any value does not fit."""
        for name, bounds in self._ranges.items():
            if columns[name].dtype != pl.Datetime:
                numbers = columns[name].to_physical()
                if any(end is not None and end not in bounds for end in (numbers.min(), numbers.max())):
                    return None
                if name in self.times:
                    columns[name] = (numbers * 1000).cast(DTYPES[FieldType.DATETIME])
        return {name: columns[name] for name in self._needed}


class ColumnProjection:
    """Reads some columns of a SQL table directly from a batch of JSON records, without creating rows.

    Timestamps are first tried as text, and then as epoch milliseconds.
    """

    def __init__(self, rows: DeclaredRows, needed: Sequence[str]) -> None:
        """Prepare to read the `needed` fields. For an unsupported table, `read` always returns None."""
        self._check_fields = rows.check_fields
        self._limits = ColumnLimits(rows, needed)
        self._texts = {
            rows.attributes[name]: field_type(kind) for name, kind in rows.columns.items() if kind.id in _FROM_TEXT
        }
        self._projections: list[JsonProjection] = []
        is_supported = is_flat(rows) and _has_batch_names(rows)
        if is_supported and len(rows.columns) < MAX_FIELDS and (kernels := load_kernels("json_kernels")):
            names = [*self._limits.names, *self._texts]
            for time in [datetime, int] if self._limits.times else [int]:
                value = value_type(_flat_struct(rows, time))
                self._projections.append(JsonProjection(value, names, kernels, checks_case=True, as_text=self._texts))

    def read(self, values: ValueSpans) -> Columns | None:
        """Return the needed columns of a batch, or None if the records must be decoded one by one."""
        for projection in self._projections:
            if (columns := projection.read(values)) is not None:
                return self._checked(columns) if self._starts_with_row(values) else None
        return None

    def unusual(self, values: ValueSpans) -> list[int] | None:
        return fewest_unusual(self._projections, values)

    def _starts_with_row(self, values: ValueSpans) -> bool:
        """Return whether the batch's first value looks like a row, and not like a change event."""
        try:
            for value in filter(None, values.taken(slice(1)).to_list()):
                self._check_fields(json_payload(value)[0])
        except UNREADABLE:
            return False
        return True

    def _checked(self, columns: Columns) -> Columns | None:
        """Convert raw JSON columns to their declared types. Return None if any value does not fit."""
        for name, kind in self._texts.items():
            if (parsed := from_text(columns[name], kind)) is None:
                return None
            columns[name] = parsed
        return self._limits.checked(columns)


def _flat_struct(rows: DeclaredRows, time: type) -> type:
    """Return the Struct that describes a table's JSON to the compiled parser, with timestamps of the type `time`."""
    fields: list[Any] = []
    for column, kind in rows.columns.items():
        name = rows.attributes[column]
        python = time if kind.id in _TIMESTAMPS else _FROM_TEXT.get(kind.id, field_type(kind).python)
        fields.append((name, python) if column in rows.required else (name, python | None, None))
    # Make the compiled parser reject Kafka Connect's envelopes. In an envelope, `schema` and `payload` are objects, so
    # declaring one of them as a string makes parsing fail.
    guard = next(name for name in ENVELOPE if name not in map(str.lower, rows.columns))
    names = {attribute: column for column, attribute in rows.attributes.items()}
    return msgspec.defstruct("Flat", [*fields, (guard, str, "")], rename=names, kw_only=True)
