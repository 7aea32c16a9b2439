"""Converts a captured column's value to the Python type of the user's field.

Nothing is guessed or rounded. Units and scales come from the record's schema or from the header `moldau.types`. A value
is rejected if its unit or scale is unknown, or if the Python type cannot hold it exactly.

Conversions raise ArithmeticError, LookupError, TypeError and ValueError.
"""

from __future__ import annotations

import base64
import math
import re
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

import msgspec
from msgspec import inspect as mi

from moldau.serialization.changes.column_types import UNKNOWN_TYPE, ColumnType
from moldau.serialization.changes.time_types import DAY_NS, INFINITE_DAYS, INFINITE_TIMESTAMPS, TIME_UNITS
from moldau.serialization.schemas.values import EPOCH, decimal_of
from moldau.serialization.structs import shapes

Conversion = Callable[[Any], Any]

# This decoder and encoder keep all digits of fractional numbers.
load_json = msgspec.json.Decoder(float_hook=Decimal).decode
dump_json = msgspec.json.Encoder(decimal_format="number").encode

_BASE64 = re.compile(r"([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")
_DECIMALS = ("Decimal", "VariableScaleDecimal")
_TEMPORAL = (mi.DateType, mi.TimeType, mi.DateTimeType, mi.TimeDeltaType)
_DOCUMENTS = (mi.DictType, mi.StructType, mi.TypedDictType, mi.DataclassType, mi.CollectionType)
_NEEDS_SCHEMA = "write the topic with schemas (schemas.enable=true, Avro or JSON Schema)"

_INFINITIES: dict[type, dict[int, str]] = {date: INFINITE_DAYS, datetime: INFINITE_TIMESTAMPS}


def temporal(kind: type, unit_ns: int, value: Any) -> Any:
    """Convert an integer count of time units to `kind`: date, time, datetime or timedelta.

    Other values are returned unchanged. A timestamp without a time zone is taken as UTC, as Debezium writes it.
    """
    if type(value) is not int:
        return value
    if infinity := _INFINITIES.get(kind, {}).get(value):
        raise ValueError(f"a {kind.__name__} cannot hold {infinity}; declare the field as a str")
    micros, rest = divmod(value * unit_ns, 1000)
    if rest:
        raise ValueError(f"{value} has nanoseconds, which a {kind.__name__} cannot hold")
    if kind is time and not 0 <= value * unit_ns < DAY_NS:
        raise ValueError(f"{value} is not a time of day; declare the field as a timedelta")
    try:
        span = timedelta(microseconds=micros)
        if kind is timedelta:
            return span
        moment = EPOCH + span
    except OverflowError:
        raise ValueError(f"{value} is outside the years 1 to 9999") from None
    if kind is datetime:
        return moment
    return moment.date() if kind is date else moment.time()


def decimal(column: ColumnType, value: Any) -> Decimal:
    """Return a decimal from any of the forms of `decimal.handling.mode` and `decimal.format`."""
    if isinstance(value, dict):
        return decimal_of(_binary(value["value"]), value["scale"])
    if isinstance(value, str | bytes) and column.name == "Decimal" and column.scale is not None:
        return decimal_of(_binary(value), column.scale)
    if isinstance(value, bytes) or (isinstance(value, str) and not column.name and _BASE64.fullmatch(value)):
        raise ValueError(f"the scale of {value!r} is unknown; {_NEEDS_SCHEMA}, or set decimal.format=NUMERIC")
    try:
        return Decimal(str(value))
    except ArithmeticError:
        raise ValueError(f"{value!r} is not a decimal") from None


def key_part(column: ColumnType, value: Any) -> Any:
    """Convert one column of a record key to its natural Python type, such as Decimal or datetime."""
    if value is None:
        return None
    if column.name in _DECIMALS:
        return decimal(column, value)
    if column.name == "ZonedTimestamp":
        return datetime.fromisoformat(value)
    if column.name in TIME_UNITS:
        kind, unit_ns = TIME_UNITS[column.name]
        return msgspec.convert(temporal(kind, unit_ns, value), kind)
    if column.name == "bytes":
        return _binary(value)
    return float(value) if column.name.startswith(("float", "double")) else value


def conversion(column: ColumnType, wanted: mi.Type) -> Conversion | None:
    """Return a function that prepares a column's non-null values for being decoded from JSON as `wanted`.

    Return None if the values need no conversion.
    """
    wanted = shapes.single_type(wanted)
    if column.name == "Json":
        return None if isinstance(wanted, mi.StrType | mi.AnyType) else load_json
    # Parse text columns as JSON too, because MariaDB stores JSON as text.
    if column.name in ("string", "") and isinstance(wanted, _DOCUMENTS):
        return partial(_document, _conversion(column, wanted))
    return _conversion(column, wanted)


def _document(otherwise: Conversion | None, value: Any) -> Any:
    """Parse a string as JSON. Convert any other value with `otherwise`, if that is given."""
    if isinstance(value, str):
        return load_json(value)
    return value if otherwise is None else otherwise(value)


def _conversion(column: ColumnType, wanted: mi.Type) -> Conversion | None:
    """Choose the conversion from a column's type to one non-union type. Return None if none is needed."""
    if column.name == "bytes" and isinstance(wanted, mi.StrType):
        return _utf8
    if column.name == "bytes" and isinstance(wanted, mi.UUIDType):
        return lambda value: UUID(bytes=_binary(value))
    if isinstance(wanted, mi.BoolType) and column.name != "boolean":  # MySQL's BOOLEAN is a TINYINT
        return lambda value: bool(value) if value in (0, 1) else value
    if isinstance(wanted, mi.IntType) and column.name == "Bits":
        return lambda value: int.from_bytes(_binary(value), "little")
    if isinstance(wanted, mi.IntType) and column.name in _DECIMALS:
        return lambda value: int(number) if (number := decimal(column, value)) == int(number) else number
    if isinstance(wanted, mi.CollectionType) and column.name == "EnumSet":
        return lambda value: value.split(",") if value else []
    if column.name == "array" or isinstance(wanted, mi.CollectionType):
        item = conversion(column.items or UNKNOWN_TYPE, getattr(wanted, "item_type", mi.AnyType()))
        return item and partial(_items, item)
    if column.name in _DECIMALS or isinstance(wanted, mi.DecimalType):
        is_number = isinstance(wanted, mi.FloatType)
        return partial(decimal, column) if is_number else lambda value: str(decimal(column, value))
    if column.name in TIME_UNITS:
        return _time_conversion(column.name, wanted)
    if isinstance(wanted, _TEMPORAL):
        return _without_unit
    if isinstance(wanted, mi.BytesType) and column.name == "string":
        return partial(_reject, "it is text; declare the field as a str, or set binary.handling.mode=bytes")
    return None if isinstance(wanted, mi.IntType | mi.StrType | mi.BoolType) else _named_floats


def naming_infinities(column: ColumnType, wanted: mi.Type) -> Conversion | None:
    """Return `conversion`'s function, except that an infinite date or timestamp becomes its name, not an error."""
    wanted = shapes.single_type(wanted)
    if column.items is not None and isinstance(wanted, mi.CollectionType):
        item = naming_infinities(column.items, wanted.item_type)
        return item and partial(_items, item)
    if column.name in TIME_UNITS and isinstance(wanted, mi.DateType | mi.DateTimeType):
        return _time_conversion(column.name, mi.AnyType())
    return conversion(column, wanted)


def captured_fields(column: ColumnType, wanted: mi.Type) -> Conversion | None:
    """Return a function that converts a column's dates, times and decimals to their types in `wanted`.

    Nested fields are converted in place. Return None if there is nothing to convert.
    """
    wanted = shapes.single_type(wanted)
    if isinstance(wanted, mi.StructType) and column.fields:
        fields = ((field.encode_name, field.type) for field in wanted.fields)
        converted = {name: convert for name, kind in fields if (convert := captured_fields(column.of(name), kind))}
        return partial(_fields, converted) if converted else None
    if isinstance(wanted, mi.CollectionType) and column.items is not None:
        item = captured_fields(column.items, wanted.item_type)
        return item and partial(_items, item)
    if isinstance(wanted, mi.DecimalType) and column.name == "VariableScaleDecimal":
        return partial(decimal, column)
    is_time = isinstance(wanted, _TEMPORAL) and column.name in TIME_UNITS
    return _time_conversion(column.name, wanted) if is_time else None


def _fields(conversions: dict[str, Conversion], row: Any) -> Any:
    """Convert the non-null fields of a row in place, and return the row."""
    for name, convert in conversions.items() if row else ():
        if row.get(name) is not None:
            row[name] = convert(row[name])
    return row


def _time_conversion(name: str, wanted: mi.Type) -> Conversion:
    """Return the conversion from a semantic time type, such as MicroTimestamp, to `wanted`."""
    kind, unit_ns = TIME_UNITS[name]
    if isinstance(wanted, mi.StrType | mi.AnyType) and kind in _INFINITIES:
        return lambda value: _INFINITIES[kind].get(value) or temporal(kind, unit_ns, value)
    if not isinstance(wanted, mi.IntType | mi.FloatType):
        # A time can be read as a timedelta, because MySQL's TIME can be up to 838 hours.
        is_span = kind is time and isinstance(wanted, mi.TimeDeltaType)
        return partial(temporal, timedelta if is_span else kind, unit_ns)
    # The target field is a number. Moldau interprets a numeric time as milliseconds, so accept only the type Timestamp,
    # which has that unit.
    if name == "Timestamp":
        return lambda value: shapes.epoch_milliseconds(value) if isinstance(value, datetime) else value
    return partial(_reject, f"its type is {name}, and a number has no unit; declare the field as a {kind.__name__}")


def _without_unit(value: Any) -> Any:
    """Return a date or time value unchanged. Raise ValueError for a number, whose unit is unknown."""
    if isinstance(value, int | float | Decimal):
        raise ValueError(f"the unit of {value} is unknown; {_NEEDS_SCHEMA}, or declare the field as an int")
    return value


def _named_floats(value: Any) -> Any:
    """Replace NaN and the infinities with their names, because the JSON encoder would write null."""
    if isinstance(value, dict):
        return {name: _named_floats(item) for name, item in value.items()}
    if isinstance(value, float) and not math.isfinite(value):
        return str(Decimal(value))
    return _items(_named_floats, value)


def _items(convert: Conversion, value: Any) -> Any:
    """Apply `convert` to the non-null items of a list. Return any other value unchanged."""
    return [None if item is None else convert(item) for item in value] if isinstance(value, list) else value


def _binary(value: str | bytes) -> bytes:
    return value if isinstance(value, bytes) else base64.b64decode(value, validate=True)


def _utf8(value: str | bytes) -> str:
    try:
        return _binary(value).decode()
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8; declare the field as bytes") from None


def _reject(reason: str, _value: Any) -> None:
    raise ValueError(reason)
