r"""Maps each MySQL column type to Debezium's field schema, and to a function that converts its values.

Some results differ from Debezium's on purpose. BOOLEAN and REAL columns get the same field type whether their table was
first seen in a snapshot or in a DDL statement. Snapshots keep all digits of a FLOAT. The YEAR 0000 becomes 0. A large
BIGINT UNSIGNED never wraps around to a negative number.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, NoReturn

from msgspec import structs

from moldau.connect.cdc import schemas
from moldau.connect.cdc.mysql import columns
from moldau.connect.cdc.mysql.columns import DAY_US, Column, Moment, date_of
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.names import TableId
from moldau.connect.converters.logical_types import clock_text, mysql_float
from moldau.connect.records import Schema

Convert = Callable[[Any], Any]  # raises ValueError or Inexact
Mapped = tuple[Schema, Convert | None]

_SIGNED = {"tinyint": Schema("int8"), "smallint": schemas.INT16, "bigint": schemas.INT64}
_UNSIGNED = {"tinyint": schemas.INT16, "int": schemas.INT64}
_VECTOR = structs.replace(schemas.semantic("array", "data.FloatVector"), items=schemas.FLOAT)
_FLOAT = struct.Struct("<f")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Inexact(Exception):
    """Raised when a date cannot be converted exactly. The record gets `value` instead, as in Debezium.

    For a zero date, `value` may be None.
    """

    def __init__(self, value: Any) -> None:
        self.value = value


def cell_text(column: Column, cell: Any) -> str | None:
    """Return a cell as MySQL would print it. This is used for cells that could not be converted exactly.

    Return None if the column's type has no such text.
    """
    if column.type == "time":
        return clock_text(cell)
    if column.type == "timestamp":  # the zero date is the only TIMESTAMP that cannot be converted exactly
        return "0000-00-00 00:00:00"
    if column.type in ("date", "datetime"):
        year, month, day, micros = cell
        clock = "" if column.type == "date" else f" {clock_text(micros).removesuffix('.000000')}"
        return f"{year:04}-{month:02}-{day:02}{clock}"
    return str(cell) if column.type in columns.INTEGERS else None


def mapped(settings: BinlogSettings, table: TableId, column: Column, *, padded: bool) -> Mapped:
    """Return a column's field schema and conversion function. The function is None if the values need no conversion.

    With `padded`, a TIMESTAMP keeps the trailing zeros of its fraction. Debezium keeps them in changes, but not in
    snapshots.
    """
    schema, convert = _mapped(settings, table, column, padded)
    return structs.replace(schema, optional=column.nullable, default=_default(column, schema, convert)), convert


def _default(column: Column, schema: Schema, convert: Convert | None) -> Any:
    """Convert a column's default into the default of its field. Return None if it has none or cannot be converted."""
    if column.default is None or convert is None:
        return column.default
    is_zero_date = (column.default_text or "").startswith("0000-") and column.type in ("date", "datetime", "timestamp")
    if is_zero_date and column.nullable:
        return None
    if column.type == "timestamp":
        return _instant(column.default, column.length or 0)
    try:
        return schemas.stand_in(schema) if is_zero_date else convert(column.default)
    except Inexact as inexact:
        return inexact.value
    except ValueError:
        return None


def _mapped(settings: BinlogSettings, table: TableId, column: Column, padded: bool) -> Mapped:
    """Choose the field schema and the conversion function for a column's type."""
    kind = column.type
    if kind in columns.INTEGERS:
        return (schemas.BOOLEAN, bool) if _is_boolean(settings, table, column) else _integer(settings, column)
    if kind == "decimal":
        return schemas.decimal(settings.decimal_mode, column.length, column.scale)
    if kind == "float" and column.scale is None:
        return schemas.FLOAT, mysql_float
    if kind == "bit":
        length = column.length or 1
        if length == 1:
            return schemas.BOOLEAN, bool
        return schemas.bits(length), lambda value: value.to_bytes((length + 7) // 8, "little")
    if kind in columns.BINARIES:
        return schemas.binary(settings.binary_mode)
    if kind in ("enum", "set"):
        allowed = (member.replace(",", "\\,") for member in column.members)
        return (schemas.enum if kind == "enum" else schemas.enum_set)(allowed), None
    if kind in columns.SPATIAL:
        return (schemas.POINT, _point) if kind == "point" else (schemas.GEOMETRY, _geometry)
    if kind == "timestamp":
        digits = (column.length or 0) if padded else None
        zero = None if column.nullable or column.default else _instant(0, digits)
        return schemas.ZONED_TIMESTAMP, lambda value: _instant(value, digits) if value else _replace(zero)
    if kind == "time":
        return _time(settings.time_mode)
    if kind in ("date", "datetime"):
        return _dated(settings, column)
    return _PLAIN.get(kind, (schemas.STRING, None))


def _replace(value: Any) -> NoReturn:
    """Raise Inexact, so that the record gets `value` as a substitute."""
    raise Inexact(value)


def _is_boolean(settings: BinlogSettings, table: TableId, column: Column) -> bool:
    """Return whether TinyIntOneToBooleanConverter is configured for this column."""
    selected = settings.boolean_columns
    if selected is None or column.type != "tinyint" or (settings.booleans_need_width and column.length != 1):
        return False
    return not selected or selected.match(f"{table}.{column.name}")


def _integer(settings: BinlogSettings, column: Column) -> Mapped:
    """Return the field schema and conversion function of an integer column."""
    if not column.unsigned or column.type != "bigint":
        return (_UNSIGNED if column.unsigned else _SIGNED).get(column.type, schemas.INT32), None
    if settings.unsigned_mode == "precise":
        return schemas.decimal("precise", 20, 0)[0], Decimal
    return schemas.INT64, _long


def _long(value: int) -> int:
    """Return a BIGINT UNSIGNED value unchanged, or raise ValueError if it does not fit into int64."""
    if value >> 63:
        raise ValueError("the value does not fit into int64; set bigint.unsigned.handling.mode=precise")
    return value


def _geometry(value: bytes) -> dict[str, Any]:
    return {"wkb": value[4:], "srid": int.from_bytes(value[:4], "little") or None, "extensions": None}


def _point(value: bytes) -> dict[str, Any]:
    if len(value) != 25:
        raise ValueError("the value is not a point")
    x, y = struct.unpack_from("<2d" if value[4] else ">2d", value, 9)
    return {"x": x, "y": y, "wkb": value[4:], "srid": int.from_bytes(value[:4], "little") or None}


def _vector(value: bytes) -> list[float]:
    return [mysql_float(number) for (number,) in _FLOAT.iter_unpack(value)]


def _iso_clock(micros: int, digits: int | None = None) -> str:
    clock, _, fraction = clock_text(micros).partition(".")
    fraction = fraction.rstrip("0") if digits is None else fraction[:digits]
    return f"{clock}.{fraction}Z" if fraction else f"{clock}Z"


def _instant(micros: int, digits: int | None = None) -> str:
    """Format microseconds since 1970 as an ISO 8601 timestamp in UTC."""
    days, clock = divmod(micros, DAY_US)
    return f"{date_of(days).isoformat()}T{_iso_clock(clock, digits)}"


def _of_day(micros: int) -> int:
    """Return a TIME value unchanged, or raise ValueError if it is negative or at least 24 hours."""
    if not 0 <= micros < DAY_US:
        raise ValueError("the value is not a time of day; set time.precision.mode=adaptive_time_microseconds")
    return micros


def _nanoseconds(micros: int) -> int:
    if abs(micros * 1000) >> 63:
        raise ValueError("the value does not fit into int64; set time.precision.mode=microseconds")
    return micros * 1000


def _datetime(micros: int) -> datetime:
    return _EPOCH + timedelta(milliseconds=micros // 1000)


def _time(mode: str) -> Mapped:
    """Return the field schema and conversion function of a TIME column for a `time.precision.mode`."""
    if mode == "connect":
        return Schema("time"), lambda value: _datetime(_of_day(value)).time()
    if mode == "isostring":
        return schemas.ISO_TIME, lambda value: _iso_clock(_of_day(value))
    return (schemas.NANO_TIME, _nanoseconds) if mode == "nanoseconds" else (schemas.MICRO_TIME, None)


# The schema and conversion function for each time.precision.mode. The functions take microseconds since 1970.
_DATES: dict[str, tuple[Schema, Convert]] = {
    "connect": (Schema("date"), lambda micros: date_of(micros // DAY_US)),
    "isostring": (schemas.ISO_DATE, lambda micros: f"{date_of(micros // DAY_US).isoformat()}Z"),
}
_DATETIMES: dict[str, tuple[Schema, Convert]] = {
    "connect": (Schema("timestamp"), _datetime),
    "isostring": (schemas.ISO_TIMESTAMP, _instant),
    "microseconds": (schemas.MICRO_TIMESTAMP, int),
    "nanoseconds": (schemas.NANO_TIMESTAMP, _nanoseconds),
}
_PLAIN: dict[str, Mapped] = {
    "float": (schemas.DOUBLE, None),  # FLOAT(M,D)
    "double": (schemas.DOUBLE, None),
    "year": (schemas.YEAR, None),
    "json": (schemas.JSON, None),
    "uuid": (schemas.UUID, None),
    "vector": (_VECTOR, _vector),
}


def _dated(settings: BinlogSettings, column: Column) -> Mapped:
    """Return the field schema and conversion function of a DATE or DATETIME column."""
    mode = settings.time_mode
    adjusts = settings.adjusts_years
    finish: Convert
    if column.type == "date":
        schema, finish = _DATES.get(mode, (schemas.DATE, lambda micros: micros // DAY_US))
    elif mode in _DATETIMES or (column.length or 0) > 3:
        schema, finish = _DATETIMES.get(mode, _DATETIMES["microseconds"])
    else:
        schema, finish = schemas.TIMESTAMP, lambda micros: micros // 1000

    def convert(value: Moment) -> Any:
        year, month, day, micros = value
        if not (year and month and day):
            raise Inexact(None)
        if year < 100 and adjusts is not False:
            adjusted = convert((year + (2000 if year < 70 else 1900), month, day, micros))
            return adjusted if adjusts else _replace(adjusted)
        return finish(columns.days_since_epoch(year, month, day) * DAY_US + micros)

    return schema, convert
