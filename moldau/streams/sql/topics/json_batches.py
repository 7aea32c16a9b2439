"""Decodes whole batches of JSON rows, faster than `SqlRows.row` but with the same result.

A batch that the fast paths cannot handle is decoded row by row.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from operator import attrgetter
from typing import Any, Protocol

import msgspec
import polars as pl
from duckdb.sqltypes import DuckDBPyType

from moldau.serialization.changes.payloads import UNREADABLE, Payload, PayloadReader, json_payload
from moldau.streams.columnar.columns import DTYPES
from moldau.streams.columnar.json_cells import UUID_TEXT
from moldau.streams.columnar.projection import MAX_FIELDS, JsonProjection
from moldau.streams.columnar.records import RecordColumns, load_kernels
from moldau.streams.columnar.serde import ValueSerde, format_hint
from moldau.streams.columnar.value_decoders import RecordDecoder
from moldau.streams.dsl.values.schema import FieldType, ValueType, value_type
from moldau.streams.sql.topics.field_check import FieldCheck
from moldau.streams.sql.topics.value_readers import INT64, integer_range, is_json
from moldau.streams.sql.values.types import INTEGERS, TIMESTAMPTZ, field_type, precision_and_scale

_TIMESTAMPS = ("timestamp", TIMESTAMPTZ)
# These SQL types are parsed from the text of a JSON value. Each maps to the type that the JSON value has.
_FROM_TEXT: dict[str, Any] = {"decimal": float, "date": str, "uuid": str}
_EPOCH_MS = range(-62_135_596_800_000, 253_402_300_800_000)  # the years 1 to 9999
_ENVELOPE = ("schema", "payload")  # the fields of the envelope that Kafka Connect's JsonConverter may add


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

    def row(self, payload: Payload) -> Any:
        """Build a row from a decoded value. Raise ValueError if it is not a valid row."""


def is_plain(kind: DuckDBPyType) -> bool:
    """Return whether JSON values of this SQL type can be used in the DSL without conversion."""
    return kind.id in (*INTEGERS, "double", "boolean", "varchar") and not is_json(kind)


def _integer_ranges(rows: DeclaredRows) -> dict[str, range]:
    return {rows.attributes[name]: integer_range(kind) for name, kind in rows.columns.items() if kind.id in INTEGERS}


def _has_batch_names(rows: DeclaredRows) -> bool:
    """Return whether a table's column names allow batch decoding.

    The names must need no escaping. They also must not include both `schema` and `payload`, because the row would look
    like a Kafka Connect envelope.
    """
    return rows.has_plain_names and not {column.lower() for column in rows.columns} >= set(_ENVELOPE)


class RowDecoder(RecordDecoder):
    """Decodes record values to the rows of a SQL table, a whole batch at once if possible."""

    def __init__(self, rows: DeclaredRows, read: PayloadReader) -> None:
        """Prepare to decode record values into the rows of a SQL table, with a fast path for plain JSON."""
        super().__init__(self._row)
        self._rows = rows
        self._read_payload = read
        self._ranges = _integer_ranges(rows)
        is_plain_json = read is json_payload and rows.is_plain and not rows.columns.keys() <= set(_ENVELOPE)
        self._strict = ValueSerde(rows.value) if is_plain_json else None

    def _row(self, data: bytes) -> Any:
        try:
            payload = self._read_payload(data)
        except UNREADABLE as error:
            raise ValueError(f"{error}{format_hint(data) if self._read_payload is json_payload else ''}") from None
        return self._rows.row(payload)

    def decode_batch(self, records: RecordColumns) -> list[Any] | None:
        """Decode all records at once, or return None if they must be decoded one by one.

        This works only if every value is valid and has every column under its exact name, because the row class has no
        defaults.
        """
        if self._strict is None or (values := self._strict.decode_batch(records)) is None:
            return None
        for name, bounds in self._ranges.items():
            numbers = list(filter(None, map(attrgetter(name), values)))
            if numbers and not (min(numbers) in bounds and max(numbers) in bounds):
                return None
        required = (attrgetter(self._rows.attributes[column]) for column in self._rows.required)
        return None if any(None in map(field, values) for field in required) else values


class ColumnProjection:
    """Reads some columns of a SQL table directly from a batch of JSON records, without creating rows.

    Timestamps are first tried as text, and then as epoch milliseconds.
    """

    def __init__(self, rows: DeclaredRows, needed: Sequence[str]) -> None:
        """Prepare to read the `needed` fields. For an unsupported table, `read` always returns None."""
        self._needed = needed
        self._check_fields = rows.check_fields
        self._times = [rows.attributes[column] for column, kind in rows.columns.items() if kind.id in _TIMESTAMPS]
        self._ranges = {name: bounds for name, bounds in _integer_ranges(rows).items() if bounds != INT64}
        self._ranges |= dict.fromkeys(self._times, _EPOCH_MS)
        self._texts = {rows.attributes[column]: kind for column, kind in rows.columns.items() if kind.id in _FROM_TEXT}
        self._projections: list[JsonProjection] = []
        is_flat = all(is_plain(kind) or kind.id in (*_TIMESTAMPS, *_FROM_TEXT) for kind in rows.columns.values())
        is_supported = is_flat and rows.text_column is None and _has_batch_names(rows)
        if is_supported and len(rows.columns) < MAX_FIELDS and (kernels := load_kernels("json_kernels")):
            names = [*needed, *self._ranges, *self._texts]
            for time in [datetime, int] if self._times else [int]:
                value = value_type(_flat_struct(rows, time))
                self._projections.append(JsonProjection(value, names, kernels, checks_case=True, as_text=self._texts))

    def read(self, records: RecordColumns) -> dict[str, pl.Series] | None:
        """Return the needed columns of a batch, or None if the records must be decoded one by one."""
        for projection in self._projections:
            if (spans := records.spans) is not None and (columns := projection.read(spans)) is not None:
                return self._checked(columns) if self._starts_with_row(records) else None
        return None

    def _starts_with_row(self, records: RecordColumns) -> bool:
        """Return whether the batch's first value looks like a row, and not like a change event."""
        try:
            for value in filter(None, records.values_at([0])):
                self._check_fields(json_payload(value)[0])
        except UNREADABLE:
            return False
        return True

    def _checked(self, columns: dict[str, pl.Series]) -> dict[str, pl.Series] | None:
        """Convert raw JSON columns to their declared types. Return None if any value does not fit."""
        for name, bounds in self._ranges.items():
            column = columns[name]
            if column.dtype == pl.Int64:
                if any(end is not None and end not in bounds for end in (column.min(), column.max())):
                    return None
                if name in self._times:
                    columns[name] = (column * 1000).cast(DTYPES[FieldType.DATETIME])
        for name, kind in self._texts.items():
            if (parsed := _parsed(columns[name], kind)) is None:
                return None
            columns[name] = parsed
        return {name: columns[name] for name in self._needed}


def _parsed(texts: pl.Series, kind: DuckDBPyType) -> pl.Series | None:
    """Convert a text column to decimals, dates or UUIDs. Return None if any text is unusual or invalid."""
    if not texts.str.contains(f"^{_notation(kind)}$").all():
        return None
    if kind.id != "date":
        return texts.cast(DTYPES[field_type(kind)])
    dates = texts.str.to_date("%Y-%m-%d", strict=False)
    return dates if dates.null_count() == texts.null_count() else None


def _notation(kind: DuckDBPyType) -> str:
    """Return a regular expression for the standard text of a DECIMAL, DATE or UUID value."""
    if kind.id == "decimal":
        precision, scale = precision_and_scale(kind)
        return rf"-?(0|[0-9]{{0,{precision - scale}}})(\.[0-9]{{0,{scale}}})?"
    return "[1-9][0-9]{3}-[0-9]{2}-[0-9]{2}" if kind.id == "date" else UUID_TEXT


def _flat_struct(rows: DeclaredRows, time: type) -> type:
    """Return the Struct that describes a table's JSON to the compiled parser, with timestamps of the type `time`."""
    fields: list[Any] = []
    for column, kind in rows.columns.items():
        name = rows.attributes[column]
        python = time if kind.id in _TIMESTAMPS else _FROM_TEXT.get(kind.id, field_type(kind).python)
        fields.append((name, python) if column in rows.required else (name, python | None, None))
    # Make the compiled parser reject Kafka Connect's envelopes. In an envelope, `schema` and `payload` are objects, so
    # declaring one of them as a string makes parsing fail.
    guard = next(name for name in _ENVELOPE if name not in map(str.lower, rows.columns))
    names = {attribute: column for column, attribute in rows.attributes.items()}
    return msgspec.defstruct("Flat", [*fields, (guard, str, "")], rename=names, kw_only=True)
