"""Converts column values to record fields with Kafka Connect schemas.

A type that Kafka Connect lacks becomes a string, from which the sink restores the same value.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, date, datetime, time
from functools import lru_cache
from typing import Any

import sqlalchemy as sa
from sqlalchemy.types import TypeEngine

from moldau.connect.records import Schema, SchemaType
from moldau.connect.sql.values import ColumnKind, convert, kind_of

_TEXT = Schema("string", optional=True)
_PLAIN: dict[ColumnKind, SchemaType] = {
    ColumnKind.BOOLEAN: "boolean",
    ColumnKind.FLOAT: "double",
    ColumnKind.TEXT: "string",
    ColumnKind.BYTES: "bytes",
    ColumnKind.DATE: "date",
    ColumnKind.TIME: "time",
    ColumnKind.TIMESTAMP: "timestamp",
    ColumnKind.LOCAL_TIMESTAMP: "timestamp",
    ColumnKind.JSON: "string",
    ColumnKind.OTHER: "string",
}
_ITEMS = (ColumnKind.BOOLEAN, ColumnKind.INTEGER, ColumnKind.FLOAT, ColumnKind.TEXT)


def is_read_as_text(column: TypeEngine[Any]) -> bool:
    """Whether a column must be selected as text."""
    if isinstance(column, sa.ARRAY):
        return kind_of(column.item_type) not in _ITEMS
    if isinstance(column, sa.Time):
        return column.timezone  # Kafka Connect's time has no zone
    return kind_of(column) in (ColumnKind.JSON, ColumnKind.OTHER)


def parsed_times(kind: ColumnKind, texts: Sequence[str | None]) -> list[Any]:
    """Dates or times for PostgreSQL's texts. Those that Python does not have, such as infinity, stay text."""
    parse = date.fromisoformat if kind is ColumnKind.DATE else _time if kind is ColumnKind.TIME else _timestamp

    def parsed(text: str) -> Any:
        try:
            return text if text.endswith("BC") else parse(text)
        except (ValueError, OverflowError):
            return text

    return [None if text is None else parsed(text) for text in texts]


def _time(text: str) -> time | str:
    return text if text.startswith("24") else time.fromisoformat(text)


def _timestamp(text: str) -> datetime:
    at = datetime.fromisoformat(text)
    return at if at.tzinfo is None else at.astimezone(UTC)


def field(column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema | list[Schema], Sequence[Any]]:
    """The schema of a column, and its values for records.

    Where values need different schemas there is one for each: a record does not depend on the others of its batch.
    """
    kind = kind_of(column)
    if is_read_as_text(column):
        return _TEXT, values
    if kind is ColumnKind.DECIMAL:
        return _decimals(values, getattr(column, "scale", None) or 0)
    if kind is ColumnKind.LOCAL_TIMESTAMP:  # taken as UTC
        values = [value.replace(tzinfo=UTC) if isinstance(value, datetime) else value for value in values]
    schema = _schema(column)
    if schema.type != "string" and str in map(type, values):
        return [_TEXT if isinstance(value, str) else schema for value in values], values
    return schema, values


def _schema(column: TypeEngine[Any]) -> Schema:
    if isinstance(column, sa.ARRAY):
        return Schema("array", optional=True, items=_schema(column.item_type))
    kind = kind_of(column)
    if kind is ColumnKind.INTEGER:
        small, big = isinstance(column, sa.SmallInteger), isinstance(column, sa.BigInteger)
        return Schema("int16" if small else "int64" if big else "int32", optional=True)
    return Schema("float" if isinstance(column, sa.REAL) else _PLAIN[kind], optional=True)


def _decimals(values: Sequence[Any], declared_scale: int) -> tuple[Schema | list[Schema], Sequence[Any]]:
    """Each with its own scale. NaN and the infinities are text."""
    exponents = [-max(declared_scale, 0) if value is None else value.as_tuple().exponent for value in values]
    different = set(exponents)
    if not all(isinstance(each, int) for each in different):
        values = [value if value is None or value.is_finite() else str(value) for value in values]
    return (_decimal_schema(different.pop()) if len(different) == 1 else list(map(_decimal_schema, exponents))), values


@lru_cache(maxsize=1000)
def _decimal_schema(exponent: int | str) -> Schema:
    return Schema("decimal", optional=True, scale=-exponent) if isinstance(exponent, int) else _TEXT


def sqlite_field(column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema, Sequence[Any]]:
    """`field` for SQLite, where the values' own types take precedence over the column's."""
    found = set(map(type, values)) - {type(None)}
    kind = kind_of(column)
    if kind in _WRITTEN_AS_TEXT and found == {str}:
        try:
            return Schema(_PLAIN[kind], optional=True), convert(_WRITTEN_AS_TEXT[kind], values)
        except ValueError:
            return Schema("string", optional=True), values
    if kind is ColumnKind.BOOLEAN and set(values) <= {0, 1, None}:
        return Schema("boolean", optional=True), [None if value is None else bool(value) for value in values]
    if not found:
        stored = {
            ColumnKind.INTEGER: "int64",
            ColumnKind.FLOAT: "double",
            ColumnKind.DECIMAL: "double",
            ColumnKind.BYTES: "bytes",
        }
        return Schema(stored.get(kind, "string"), optional=True), values  # type: ignore[arg-type]
    if found == {int, float} and all(abs(value) <= 2**53 for value in values if type(value) is int):
        return Schema("double", optional=True), convert(ColumnKind.FLOAT, values)
    if len(found) > 1:
        return Schema("string", optional=True), convert(ColumnKind.TEXT, values)
    return Schema(_STORED[found.pop()], optional=True), values


_WRITTEN_AS_TEXT = {
    ColumnKind.DATE: ColumnKind.DATE,
    ColumnKind.TIME: ColumnKind.TIME,
    ColumnKind.TIMESTAMP: ColumnKind.TIMESTAMP,
    ColumnKind.LOCAL_TIMESTAMP: ColumnKind.TIMESTAMP,
}
_STORED: dict[type, SchemaType] = {int: "int64", float: "double", str: "string", bytes: "bytes"}
