"""The columns of MySQL and MariaDB become these fields.

| Column | Field |
|---|---|
| integers | the smallest type that holds them; `TINYINT(1)` is `int8` |
| `BIGINT UNSIGNED` from 2^63 | decimal |
| `BIT(n)` | `int8` up to 7 bits, else `int64` |
| `TIMESTAMP`, `DATETIME` | timestamp; only `DATETIME` depends on `db.timezone` |
| `YEAR` | date, or `int16` with `yearIsDateType=false` |
| `TIME` outside a day, zero dates | string; see the URL parameter `zeroDateTimeBehavior` |
| `JSON`, `ENUM`, `SET`, `UUID`, `INET6` | string |
| binary and spatial types | bytes |

Implementation:
The types of MySQL's columns, and the record fields for their values.

Types are SQLAlchemy's, chosen so that `kind_of` is right: every binary type is LargeBinary, TIMESTAMP has a zone.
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
# Signed and unsigned.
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
    """The type for a text of SHOW COLUMNS, such as `decimal(10,2) unsigned`."""
    found = _DECLARED.match(declared)
    assert found is not None
    name, size, scale = found[1].lower(), int(found[2]) if found[2] else None, int(found[3]) if found[3] else None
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
    """The schema of the values that Kafka Connect has a type for."""
    if isinstance(column, mysql.TINYINT) and column.display_width == 1 and address.has_booleans:
        return Schema("boolean", optional=True)
    if type(column) in _INTEGER_SCHEMAS:
        return Schema(_INTEGER_SCHEMAS[type(column)][getattr(column, "unsigned", False)], optional=True)
    if isinstance(column, mysql.BIT):
        bits = column.length or 1
        is_boolean = bits == 1 and address.has_booleans
        return Schema("boolean" if is_boolean else "int8" if bits < 8 else "int64", optional=True)
    if isinstance(column, mysql.YEAR):
        return Schema("date" if address.year_is_date else "int16", optional=True)
    return column_schema(column)


def field(
    column: TypeEngine[Any], values: Sequence[Any], address: MySQLAddress
) -> tuple[Schema | list[Schema], Sequence[Any]]:
    """`Database.field` for PyMySQL's values. A zero date and a TIME outside a day become text."""
    schema = schema_of(column, address)
    if isinstance(column, mysql.BIT):
        values = [int.from_bytes(each) if isinstance(each, bytes) else each for each in values]
    if schema.type == "boolean":
        return schema, [None if each is None else bool(each) for each in values]
    if schema.type == "float":
        return schema, [each and mysql_float(each) for each in values]
    if schema.type == "int64" and max(filter(None, values), default=0) >= 2**63:
        values = [Decimal(each) if each and each >= 2**63 else each for each in values]
        return [_UNSIGNED_64 if isinstance(each, Decimal) else schema for each in values], values
    if schema.type == "time":
        values = [None if each is None else _time(each) for each in values]
    elif schema.type in ("date", "timestamp"):
        if isinstance(column, mysql.YEAR):
            values = [None if each is None else date(each, 1, 1) if each else "0000" for each in values]
        if str in map(type, values):
            least = date.min if schema.type == "date" else datetime.min
            values = [_zero_date(each, least, address) if isinstance(each, str) else each for each in values]
        if schema.type == "timestamp":
            values = [each.replace(tzinfo=UTC) if isinstance(each, datetime) else each for each in values]
    else:
        return schema, values
    if str in map(type, values):
        return [_TEXT if isinstance(each, str) else schema for each in values], values
    return schema, values


def _zero_date(text: str, least: date, address: MySQLAddress) -> date | str | None:
    if address.zero_dates == "text" or text.strip("0-:. "):  # only a part of it is zero
        return text
    if address.zero_dates == "exception":
        raise ValueError(f"a row has the date {text}: set zeroDateTimeBehavior=CONVERT_TO_NULL in connection.url")
    return least if address.zero_dates == "round" else None


def _time(length: timedelta) -> Any:
    if timedelta(0) <= length < _DAY:
        return (datetime.min + length).time()
    return clock_text(length // timedelta(microseconds=1)).removesuffix(".000000")


def result_columns(connection: Any, subquery: str) -> list[tuple[str, TypeEngine[Any]]]:
    """The names and types of a query's columns."""
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT * FROM {subquery} LIMIT 0")
        # The public description lacks the sign and the character set.
        return [(each.name, declared_type(_declared(each))) for each in cursor._result.fields]


def _declared(described: Any) -> str:
    is_unsigned = bool(described.flags & _UNSIGNED_FLAG)
    name = _PROTOCOL_TYPES.get(described.type_code, "blob" if described.charsetnr == _BINARY_CHARSET else "text")
    if name == "decimal":  # the length includes the point and the sign
        return f"decimal({described.length - bool(described.scale) - (not is_unsigned)},{described.scale})"
    size = min(described.scale, 6) if "time" in name else described.length
    return f"{name}({size}){' unsigned' if is_unsigned else ''}"


_UNSIGNED_FLAG, _BINARY_CHARSET = 32, 63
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
