"""Chooses the DuckDB type under which SQL offers each field of a captured row."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.views.captured_tables import OPAQUE_TYPES, SourceType
from moldau.connect.converters.logical_types import PRECISION
from moldau.connect.records import Schema

_DIGITS_MAX = 38
_FREE_SCALE = 9  # for decimals without a fixed scale, or with more digits than DuckDB has
_BY_TYPE = {
    "boolean": "BOOLEAN",
    "int8": "SMALLINT",
    "int16": "SMALLINT",
    "int32": "INTEGER",
    "int64": "BIGINT",
    "float": "FLOAT",
    "double": "DOUBLE",
    "string": "VARCHAR",
    "bytes": "BLOB",
    "date": "DATE",
    "time": "TIME",
    "timestamp": "TIMESTAMP",
}
# The keys are Debezium's semantic types, without their packages.
_BY_NAME = {
    **dict.fromkeys(("Time", "MicroTime", "NanoTime", "IsoTime"), "TIME"),
    **dict.fromkeys(("Timestamp", "MicroTimestamp", "NanoTimestamp", "IsoTimestamp"), "TIMESTAMP"),
    "Date": "DATE",
    "ZonedTimestamp": "TIMESTAMPTZ",
    "MicroDuration": "INTERVAL",
    "Interval": "INTERVAL",
    "Json": "JSON",
    "Uuid": "UUID",
    "VariableScaleDecimal": f"DECIMAL({_DIGITS_MAX},{_FREE_SCALE})",
}
_INEXACT = ("Bits", "Interval", "IsoDate", "NanoDuration", "ZonedTime")


def sql_type(schema: Schema, source: SourceType | None) -> str:
    """Return a field's SQL type. Structs and maps, such as geometries, are JSON."""
    if schema.type == "array" and schema.items is not None:
        return f"{sql_type(schema.items, source)}[]"
    if source == SourceType("hstore"):  # the operators of JSON would give other results than hstore's
        return "VARCHAR"
    if schema.type == "decimal":
        return _decimal(int(schema.parameters.get(PRECISION, _DIGITS_MAX)), schema.scale or 0)
    return _BY_NAME.get((schema.name or "").rpartition(".")[2]) or _BY_TYPE.get(schema.type, "JSON")


def is_inexact(schema: Schema, source: SourceType | None) -> bool:
    """Return whether a field only borrows the SQL type of another kind of field, as a geometry borrows JSON."""
    if schema.type == "array" and schema.items is not None:
        return is_inexact(schema.items, source)
    name = (schema.name or "").rpartition(".")[2]
    is_nested = schema.type in ("struct", "map") and name not in _BY_NAME
    return is_nested or name in _INEXACT or source == SourceType("hstore")


def source_type(name: str, modifier: int, labels: Sequence[str] | None) -> SourceType | None:
    """Return what a declaration says about a type of PostgreSQL, or None if its SQL type behaves in the same way."""
    if labels:
        return SourceType(name, tuple(labels))
    loses_scale = name == "numeric" and (modifier < 0 or modifier >> 16 > _DIGITS_MAX)
    return SourceType(name) if loses_scale or name in ("bpchar", "inet", "json", "varchar", *OPAQUE_TYPES) else None


def mysql_source_type(name: str, members: tuple[str, ...]) -> SourceType | None:
    """Return what a declaration says about a type of MySQL, or None if its SQL type behaves in the same way."""
    if name != "enum":
        return None
    # Without strict mode, MySQL stores an invalid value as the empty string, which sorts first.
    return SourceType(name, members if "" in members else ("", *members))


def _decimal(precision: int, scale: int) -> str:
    """Return the DECIMAL for a database's decimal, whose scale may be negative or greater than its precision."""
    places = max(scale, 0)
    digits = max(precision - scale, 0) + places
    if digits > _DIGITS_MAX:
        return f"DECIMAL({_DIGITS_MAX},{min(places, _FREE_SCALE)})"
    return f"DECIMAL({digits},{places})"
