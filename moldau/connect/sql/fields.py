"""Column values become record fields with Kafka Connect's types.

- Types that Kafka Connect lacks (`json`, `uuid`, enums and others) are read as strings. So are values that its types
  cannot hold: `NaN`, `infinity`, years before 1 or after 9999, `24:00:00`, arrays with custom bounds. The sink stores
  them unchanged. Values of `timestamp` without time zone are in `db.timezone`.
- `numeric(p,s)` is a decimal with that precision and scale. `numeric` without them is a decimal with `scale=None`,
  which keeps all digits, NaN and the infinities.
- With a schema registry, the schema is named after the table and depends only on the declared column types. A row with
  a value that its type cannot hold is then a bad record: `infinity`, an array with several dimensions, or in SQLite
  text in an integer column or a number in a date column. To read such a column, cast it to text in a view. A SQLite
  column without a type is a string.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, date, datetime, time
from typing import Any

import sqlalchemy as sa
from sqlalchemy.types import TypeEngine

from moldau.connect.converters.logical_types import PRECISION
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
        values = [value if value is None or value.is_finite() else str(value) for value in values]
    if kind is ColumnKind.LOCAL_TIMESTAMP:  # taken as UTC
        values = [value.replace(tzinfo=UTC) if isinstance(value, datetime) else value for value in values]
    schema = column_schema(column)
    if schema.type != "string" and schema.scale is not None and str in map(type, values):
        return [_TEXT if isinstance(value, str) else schema for value in values], values
    return schema, values


def column_schema(column: TypeEngine[Any]) -> Schema:
    """The schema of the values that fit the type of a column which is not read as text."""
    if isinstance(column, sa.ARRAY):
        return Schema("array", optional=True, items=column_schema(column.item_type))
    kind = kind_of(column)
    if kind is ColumnKind.DECIMAL:
        return _decimal_schema(column)
    if kind is ColumnKind.INTEGER:
        small, big = isinstance(column, sa.SmallInteger), isinstance(column, sa.BigInteger)
        return Schema("int16" if small else "int64" if big else "int32", optional=True)
    return Schema("float" if isinstance(column, sa.REAL) else _PLAIN[kind], optional=True)


def _decimal_schema(column: TypeEngine[Any]) -> Schema:
    """PostgreSQL allows a negative scale, and one above the precision; Avro allows neither."""
    precision, scale = getattr(column, "precision", None), getattr(column, "scale", None) or 0
    if precision is None:
        return Schema("decimal", optional=True, scale=None)
    digits = max(precision - min(scale, 0), scale)
    return Schema("decimal", optional=True, scale=max(scale, 0), parameters={PRECISION: str(digits)})


def fixed_sqlite_field(column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema, Sequence[Any]]:
    """The schema of the declared type, whatever the values are. A value that does not fit it is left unchanged."""
    kind = kind_of(column)
    type_: SchemaType = {**_PLAIN, **_SQLITE_NUMBERS}[kind]
    wanted = _WRITTEN_AS_TEXT.get(kind) or _SQLITE_KINDS[type_]

    def fitted(value: Any) -> Any:
        # Only text is a time: a number could be seconds, milliseconds or days. Only bytes are bytes.
        if (kind in _WRITTEN_AS_TEXT) != isinstance(value, str) and type_ != "string":
            return value
        try:
            return convert(wanted, [value])[0]
        except ValueError:
            return value

    return Schema(type_, optional=True), list(map(fitted, values))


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
_SQLITE_NUMBERS: dict[ColumnKind, SchemaType] = {ColumnKind.INTEGER: "int64", ColumnKind.DECIMAL: "double"}
_SQLITE_KINDS = {
    "boolean": ColumnKind.BOOLEAN,
    "int64": ColumnKind.INTEGER,
    "double": ColumnKind.FLOAT,
    "string": ColumnKind.TEXT,
    "bytes": ColumnKind.BYTES,
}
