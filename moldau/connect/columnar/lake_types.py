"""Turns the declared types of captured tables and views into the types of a lake's columns, and converts the values.

Numbers always get the widest type of their kind, so that a wider type at the source needs no new column. All fields
become optional. A value that its column cannot hold, such as a date before the year 1, becomes null. An infinite date
becomes the first or last date. In both cases the original is reported, so that the sink can store it elsewhere.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from functools import partial
from typing import Any, NamedTuple

from msgspec import structs

from moldau.connect.columnar.values import UNWRITABLE, plain_json
from moldau.connect.converters.logical_types import PRECISION, scaled
from moldau.connect.declared_views import UNKNOWN
from moldau.connect.json_numbers import NON_FINITE
from moldau.connect.records import Schema
from moldau.serialization.changes.time_types import (
    INFINITE_DAYS,
    INFINITE_TEXTS,
    INFINITE_TIMESTAMPS,
    TIME_PACKAGE,
    TIME_UNITS,
)

Path = tuple[str, ...]
Unfit = dict[str, Any]  # the values that their columns cannot hold, by the path of their field
Convert = Callable[[Any, Unfit], Any]
# Says whether the column at a path takes values of a type. If it does not, the values keep the form of the topic.
Takes = Callable[[Path, Schema], bool]

LOCAL_TIMESTAMP = "moldau.connect.LocalTimestamp"  # the schema name of a timestamp without a zone
# The end of the name of a column that holds a field's values of a later type. See `type_label`.
TYPE_SUFFIX = re.compile(r"__(long|double|decimal\d+|text|boolean|bytes|date|time|timestamp(tz)?|struct|map)(_list)*")

_DIGITS_MAX = 38
_EXACT = Context(prec=_DIGITS_MAX, traps=[Inexact, InvalidOperation])
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NANOSECONDS = re.compile(r"[.,]\d{6}0*[1-9]")
_INFINITE_TEXTS = INFINITE_TEXTS | {"infinity": "infinity", "-infinity": "-infinity"}
_VARIABLE_DECIMAL = "io.debezium.data.VariableScaleDecimal"
_BITS = "io.debezium.data.Bits"

_TEXT = Schema("string", True)
_LONG = Schema("int64", True)
_DOUBLE = Schema("double", True)
_DATE = Schema("date", True)
_TIME = Schema("time", True, micros=True)
_INSTANT = Schema("timestamp", True, micros=True)
_LOCAL = Schema("timestamp", True, LOCAL_TIMESTAMP, micros=True)
_DIGITS = Schema("decimal", True, scale=None)  # It is stored as text.
_TEMPORAL = {date: _DATE, time: _TIME, datetime: _LOCAL}
_ISO_TEXTS = {"IsoDate": _DATE, "IsoTime": _TIME, "IsoTimestamp": _LOCAL, "ZonedTimestamp": _INSTANT}
_CLASSES: dict[str, Any] = {"date": date, "time": time, "timestamp": datetime}

# A view writes these types as JSON, which does not tell them from text, whole numbers or objects.
_VIEW_TEXT = Schema("string", name="moldau.connect.ViewText")
_VIEW_BYTES = Schema("bytes", name="moldau.connect.ViewBytes")
_VIEW_DOUBLE = Schema("double", name="moldau.connect.ViewDouble")
_VIEW_DECIMAL = re.compile(r"DECIMAL\(\d+, ?(\d\d?)\)")
_VIEW_INTEGER = re.compile(r"U?(INTEGER|(TINY|SMALL|BIG|HUGE)INT)")
_VIEW_TYPES = {
    "BOOLEAN": Schema("boolean"),
    "BLOB": _VIEW_BYTES,
    "DATE": _DATE,
    "TIMESTAMP WITH TIME ZONE": _INSTANT,
    **dict.fromkeys(("TIMESTAMP", "TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS"), _LOCAL),
    **dict.fromkeys(("TIME", "TIME_NS"), _TIME),
    **dict.fromkeys(("FLOAT", "DOUBLE"), _VIEW_DOUBLE),
}


class LakeType(NamedTuple):
    """The type of a column, and the conversion of its non-null values. `convert` is None if they need none."""

    schema: Schema
    convert: Convert | None = None


class _Infinite(ValueError):
    """A date or timestamp is infinite. `nearest` is the closest value that a column can hold."""

    def __init__(self, name: str, kind: type) -> None:
        super().__init__(name)
        self.name = name
        end = (datetime.max if name == "infinity" else datetime.min).replace(tzinfo=UTC)
        self.nearest = end.date() if kind is date else end


def view_schema(columns: Mapping[str, str]) -> Schema | None:
    """Return the schema of a view's JSON records, given its DuckDB types. Return None if a type is unknown."""
    if not columns or UNKNOWN in columns.values():
        return None
    return Schema("struct", fields={name: _view_field(text) for name, text in columns.items()})


def _view_field(type_text: str) -> Schema:
    if type_text.endswith("[]"):
        return Schema("array", items=_view_field(type_text.removesuffix("[]")))
    if decimal := _VIEW_DECIMAL.fullmatch(type_text):
        return Schema("decimal", scale=int(decimal[1]))
    return _LONG if _VIEW_INTEGER.fullmatch(type_text) else _VIEW_TYPES.get(type_text, _VIEW_TEXT)


def lake_type(schema: Schema, takes: Takes, path: Path = ()) -> LakeType:
    """Return the column type for a declared type."""
    kept = structs.replace(schema, optional=True, default=None)
    if schema.type == "struct" and schema.name != _VARIABLE_DECIMAL:
        fields = {name: lake_type(field, takes, (*path, name)) for name, field in schema.fields.items()}
        converts = [(name, ".".join((*path, name)), field.convert) for name, field in fields.items() if field.convert]
        struct = structs.replace(kept, fields={name: field.schema for name, field in fields.items()})
        return LakeType(struct, partial(_struct, converts) if converts else None)
    if schema.type == "array" and schema.items is not None:
        item = lake_type(schema.items, takes, (*path, "element"))
        return LakeType(structs.replace(kept, items=item.schema), item.convert and partial(_items, item.convert))
    target, convert = _scalar(kept)
    if convert is None:
        return LakeType(target)
    return LakeType(target, lambda value, _unfit: convert(value)) if takes(path, target) else LakeType(kept)


def type_label(schema: Schema) -> str:
    """Return a word for the column type of a declared type. Types that share a column have the same word."""
    if schema.type == "array" and schema.items is not None:
        return f"{type_label(schema.items)}_list"
    column, _ = _scalar(schema)
    if column.type == "decimal":
        return "text" if column.scale is None else f"decimal{column.scale}"
    if column.type == "timestamp":
        return "timestamp" if column.name == LOCAL_TIMESTAMP else "timestamptz"
    return {"int64": "long", "string": "text"}.get(column.type, column.type)


def _scalar(schema: Schema) -> tuple[Schema, Callable[[Any], Any] | None]:
    """Return the column type for a type without parts, and the conversion of its values."""
    name = schema.name or ""
    time_name = name.removeprefix(TIME_PACKAGE) if name.startswith(TIME_PACKAGE) else ""
    kind, unit_ns = TIME_UNITS.get(time_name, (timedelta, 0))
    if kind in _TEMPORAL:
        return _TEMPORAL[kind], partial(_from_number, kind, unit_ns)
    if time_name in _ISO_TEXTS or schema.type in _CLASSES:
        target = _ISO_TEXTS.get(time_name) or structs.replace(schema, micros=True)
        return target, partial(_from_text, _CLASSES[target.type])
    if name == _VARIABLE_DECIMAL:
        return _DIGITS, _variable_decimal
    if schema.type == "decimal":
        return _decimal_type(schema)
    if name == _BITS:  # The values may be of a subclass of bytes.
        return schema, bytes
    if name in _VIEW_CONVERSIONS:
        return _VIEW_CONVERSIONS[name]
    if schema.type in ("int8", "int16", "int32"):
        return _LONG, None
    return (_DOUBLE if schema.type == "float" else schema), None


def _struct(converts: list[tuple[str, str, Convert]], value: Any, unfit: Unfit) -> Any:
    if type(value) is not dict:
        return value
    row = value.copy()
    for name, path, convert in converts:
        if (item := row.get(name)) is None:
            continue
        try:
            row[name] = convert(item, unfit)
        except _Infinite as infinite:
            row[name] = infinite.nearest
            unfit[path] = infinite.name
        except UNWRITABLE:
            row[name] = None
            unfit[path] = item
    return row


def _items(convert: Convert, items: Any, unfit: Unfit) -> list[Any]:
    try:
        return [None if item is None else convert(item, unfit) for item in items]
    except _Infinite as infinite:
        raise ValueError("a list has an infinite item") from infinite


def _from_number(kind: type, unit_ns: int, value: int) -> date | time:
    """Convert Debezium's number for a date, a time or a timestamp."""
    if name := (INFINITE_DAYS if kind is date else INFINITE_TIMESTAMPS).get(value):
        raise _Infinite(name, kind)
    micros, nanos = divmod(value * unit_ns, 1000)
    at = _EPOCH + timedelta(microseconds=micros)
    if nanos or (kind is time and at.date() != _EPOCH.date()):
        raise ValueError("the value is too precise, or is not a time of day")
    if kind is datetime:
        return at
    return at.date() if kind is date else at.time()


def _from_text(kind: Any, value: Any) -> Any:
    """Convert ISO 8601 text, or the milliseconds of a timestamp. A timestamp without a zone is taken as UTC."""
    if type(value) is str:
        if name := _INFINITE_TEXTS.get(value):
            raise _Infinite(name, kind)
        if _NANOSECONDS.search(value):
            raise ValueError("the value is too precise")
        value = kind.fromisoformat(value.removesuffix("Z"))  # Debezium appends Z even to types that have no zone.
    elif type(value) is int and kind is datetime:
        value = _EPOCH + timedelta(milliseconds=value)
    if type(value) is not kind:
        raise TypeError(f"the value is not a {kind.__name__}")
    return value.replace(tzinfo=value.tzinfo or UTC).astimezone(UTC) if kind is datetime else value


def _decimal_type(schema: Schema) -> tuple[Schema, Callable[[Any], Any] | None]:
    """Return a decimal of 38 digits, or exact text if the declared numbers may have more."""
    precision = int(schema.parameters.get(PRECISION, _DIGITS_MAX))
    if schema.scale is None or max(precision, precision - schema.scale, schema.scale) > _DIGITS_MAX:
        return _DIGITS, None
    scale = max(schema.scale, 0)
    return Schema("decimal", True, scale=scale), partial(_decimal, Decimal(1).scaleb(-scale))


def _decimal(unit: Decimal, value: Any) -> Decimal:
    number = Decimal(str(value)).quantize(unit, context=_EXACT)
    if not number.is_finite():
        raise ValueError("the number is not finite")
    return number


def _variable_decimal(value: Any) -> Any:
    return scaled(value["value"], value["scale"]) if type(value) is dict else value


_VIEW_CONVERSIONS: dict[str | None, tuple[Schema, Callable[[Any], Any]]] = {
    _VIEW_TEXT.name: (_TEXT, lambda value: value if type(value) is str else plain_json(value).decode()),
    _VIEW_BYTES.name: (Schema("bytes", True), partial(base64.b64decode, validate=True)),
    _VIEW_DOUBLE.name: (_DOUBLE, lambda value: NON_FINITE.get(value, value) if type(value) is str else float(value)),
}
