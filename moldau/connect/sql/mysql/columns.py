"""Maps the column types of MySQL and MariaDB to SQLAlchemy types, and their values to record fields.

The SQLAlchemy types are chosen so that `kind_of` classifies them correctly. Every binary type is LargeBinary, and
TIMESTAMP has a zone.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql
from sqlalchemy.types import TypeEngine

from moldau.connect.converters.logical_types import PRECISION, clock_text, mysql_float
from moldau.connect.records import Schema, SchemaType
from moldau.connect.sql.fields import column_schema
from moldau.connect.sql.mysql.address import MySQLAddress

_TEXT = Schema("string", optional=True)
_UNSIGNED_64 = Schema("decimal", optional=True, scale=0, parameters={PRECISION: "20"})
_DECLARED = re.compile(r"(\w+)(?:\((\d+)(?:,(\d+))?\))?")
_INTEGERS: dict[str, Any] = {
    "tinyint": mysql.TINYINT,
    "smallint": mysql.SMALLINT,
    "mediumint": mysql.MEDIUMINT,
    "int": mysql.INTEGER,
    "bigint": mysql.BIGINT,
}
# The schema types for a signed and for an unsigned column.
_INTEGER_SCHEMAS: dict[type, tuple[SchemaType, SchemaType]] = {
    mysql.TINYINT: ("int8", "int16"),
    mysql.SMALLINT: ("int16", "int32"),
    mysql.MEDIUMINT: ("int32", "int32"),
    mysql.INTEGER: ("int32", "int64"),
    mysql.BIGINT: ("int64", "int64"),
}
_BYTES = re.compile(r".*(binary|blob|point|linestring|polygon)|geom.*|vector")
_DAY = timedelta(days=1)


def declared_type(declared: str) -> TypeEngine[Any]:
    """Return the SQLAlchemy type for a type from SHOW COLUMNS, such as `decimal(10,2) unsigned`."""
    match = _DECLARED.match(declared)
    assert match is not None
    name = match[1].lower()
    size = int(match[2]) if match[2] else None
    scale = int(match[3]) if match[3] else None
    if name in _INTEGERS:
        integer: TypeEngine[Any] = _INTEGERS[name](size, unsigned="unsigned" in declared)
        return integer
    if _BYTES.fullmatch(name):
        return sa.LargeBinary(size)
    types: dict[str, TypeEngine[Any]] = {
        "decimal": sa.Numeric(size, scale),
        "float": sa.REAL(),
        "double": sa.Double(),
        "bit": mysql.BIT(size),
        "year": mysql.YEAR(),
        "date": sa.Date(),
        "time": mysql.TIME(fsp=size or 0),
        "datetime": mysql.DATETIME(fsp=size or 0),
        "timestamp": mysql.TIMESTAMP(timezone=True, fsp=size or 0),
        "json": sa.JSON(),
    }
    return types.get(name, sa.String(size) if name.endswith("char") else sa.Text())


def schema_of(column: TypeEngine[Any], address: MySQLAddress) -> Schema:
    """Return the Connect schema for the ordinary values of a MySQL column."""
    if isinstance(column, mysql.TINYINT) and column.display_width == 1 and address.has_booleans:
        return Schema("boolean", optional=True)
    if type(column) in _INTEGER_SCHEMAS:
        return Schema(_INTEGER_SCHEMAS[type(column)][getattr(column, "unsigned", False)], optional=True)
    if isinstance(column, mysql.BIT):
        bits = column.length or 1
        if bits == 1 and address.has_booleans:
            return Schema("boolean", optional=True)
        return Schema("int8" if bits < 8 else "int64", optional=True)
    if isinstance(column, mysql.YEAR):
        return Schema("date" if address.year_is_date else "int16", optional=True)
    return column_schema(column)


def field(
    column: TypeEngine[Any], values: Sequence[Any], address: MySQLAddress
) -> tuple[Schema | list[Schema], Sequence[Any]]:
    """Convert a column's values from PyMySQL for records, and return their schema and the new values.

    Some values do not fit the column's schema. Zero dates and TIME values outside a day become text, and integers of
    2^63 or more become decimals. If there are such values, a list with one schema per value is returned.
    """
    schema = schema_of(column, address)
    if isinstance(column, mysql.BIT):
        values = [int.from_bytes(value) if isinstance(value, bytes) else value for value in values]
    if schema.type == "boolean":
        return schema, [None if value is None else bool(value) for value in values]
    if schema.type == "float":
        return schema, [value and mysql_float(value) for value in values]
    if schema.type == "int64" and max(filter(None, values), default=0) >= 2**63:
        values = [Decimal(value) if value and value >= 2**63 else value for value in values]
        return [_UNSIGNED_64 if isinstance(value, Decimal) else schema for value in values], values
    if schema.type == "time":
        values = [None if value is None else _time(value) for value in values]
    elif schema.type in ("date", "timestamp"):
        if isinstance(column, mysql.YEAR):
            values = [None if year is None else _first_day(year) for year in values]
        if str in map(type, values):
            least = date.min if schema.type == "date" else datetime.min
            values = [_zero_date(value, least, address) if isinstance(value, str) else value for value in values]
        if schema.type == "timestamp":
            values = [value.replace(tzinfo=UTC) if isinstance(value, datetime) else value for value in values]
    else:
        return schema, values
    if str in map(type, values):
        return [_TEXT if isinstance(value, str) else schema for value in values], values
    return schema, values


def _zero_date(text: str, least: date, address: MySQLAddress) -> date | str | None:
    """Apply `zeroDateTimeBehavior` to a date such as 0000-00-00. `least` is the date to round to."""
    if address.zero_dates == "text" or text.strip("0-:. "):  # a partly zero date always stays text
        return text
    if address.zero_dates == "exception":
        raise ValueError(f"a row has the date {text}: set zeroDateTimeBehavior=CONVERT_TO_NULL in connection.url")
    return least if address.zero_dates == "round" else None


def _time(length: timedelta) -> Any:
    """Convert a MySQL TIME to a time of day, or to text if it is negative or at least 24 hours."""
    if timedelta(0) <= length < _DAY:
        return (datetime.min + length).time()
    return clock_text(length // timedelta(microseconds=1)).removesuffix(".000000")


def result_columns(connection: Any, subquery: str) -> list[tuple[str, TypeEngine[Any]]]:
    """Return the names and types of a query's columns."""
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT * FROM {subquery} LIMIT 0")
        # Use PyMySQL's private field list, because `cursor.description` lacks the signedness and the character set.
        return [(column.name, declared_type(_declared(column))) for column in cursor._result.fields]


def _declared(described: Any) -> str:
    """Return the type of a result column in the notation of SHOW COLUMNS."""
    is_unsigned = bool(described.flags & _UNSIGNED_FLAG)
    name = _PROTOCOL_TYPES.get(described.type_code, "blob" if described.charsetnr == _BINARY_CHARSET else "text")
    if name == "decimal":  # the length includes the point and the sign
        return f"decimal({described.length - bool(described.scale) - (not is_unsigned)},{described.scale})"
    size = min(described.scale, 6) if "time" in name else described.length
    return f"{name}({size}){' unsigned' if is_unsigned else ''}"


_UNSIGNED_FLAG = 32
_BINARY_CHARSET = 63
_PROTOCOL_TYPES = {
    1: "tinyint",
    2: "smallint",
    9: "mediumint",
    3: "int",
    8: "bigint",
    16: "bit",
    6: "text",
    245: "json",
    0: "decimal",
    246: "decimal",
    4: "float",
    5: "double",
    7: "timestamp",
    10: "date",
    11: "time",
    12: "datetime",
    13: "year",
}


def _first_day(year: int) -> date | str:
    """Return the first day of a YEAR value, or the text "0000" for MySQL's zero year."""
    return date(year, 1, 1) if year else "0000"
