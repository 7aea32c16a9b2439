"""Converts decoded values of any format to the DSL's representation of their SQL types.

As in DuckDB, FLOAT, DOUBLE and DECIMAL values are rounded, and TIMESTAMP and TIMESTAMPTZ values lose their nanoseconds.
In all other cases, a reader raises ValueError if the type cannot hold a value exactly.
"""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import ROUND_HALF_UP, Context, Decimal, DecimalException, InvalidOperation
from functools import lru_cache, partial
from typing import Any, cast
from uuid import UUID

import msgspec
from duckdb.sqltypes import DuckDBPyType

from moldau.serialization.changes import cell_rules as rules
from moldau.serialization.changes.column_types import UNKNOWN_TYPE, ColumnType
from moldau.serialization.changes.column_values import dump_json, key_part, load_json
from moldau.serialization.changes.payloads import UNREADABLE
from moldau.serialization.changes.time_types import INFINITE_TEXTS, TIME_UNITS
from moldau.serialization.schemas.values import EPOCH
from moldau.serialization.structs.shapes import epoch_milliseconds
from moldau.streams.columnar.serde import named_floats
from moldau.streams.dsl.values.rounding import FINITE_DAYS, NOT_FINITE, TOO_MANY_PLACES
from moldau.streams.sql.topics.intervals import clock_text, interval_of, parse_interval
from moldau.streams.sql.values.types import (
    INTEGERS,
    LISTS,
    LOCAL_TIMESTAMPS,
    STRUCTS,
    TIMESTAMPTZ,
    members,
    precision_and_scale,
)

ValueReader = Callable[[Any, ColumnType], Any]  # takes a value, and its type according to the record's schema
OnRounding = Callable[[], None] | None

INT64 = range(-(1 << 63), 1 << 63)

_BITS = {"tinyint": 8, "smallint": 16, "integer": 32}
ENCODED = {*TIME_UNITS, "Decimal", "VariableScaleDecimal", "bytes"}
_UNCONVERTED = {"varchar": str, "boolean": bool, "double": float}
_CELL_KINDS = {"varchar": rules.TEXT, "boolean": rules.BOOL, "uuid": rules.UUID, "date": rules.TIME}
_UNIT_MICROS = {"timestamp_s": 10**6, "timestamp_ms": 1000}
_NANOSECONDS = re.compile(r"[.,]\d{6}0*[1-9]")
_EPOCH_TEXT = re.compile(r"-?\d+")
_FLOAT32 = struct.Struct("<f")
_BOOLEANS = {True: True, False: False, "true": True, "false": False}  # 1 and 0 also match, as True and False
_ASCII_LOWER = {code: code + 32 for code in range(ord("A"), ord("Z") + 1)}


def folded(name: str) -> str:
    """Return a name in lower case, as DuckDB compares names. Only ASCII letters are changed."""
    return name.lower() if name.isascii() else name.translate(_ASCII_LOWER)


def is_json(kind: DuckDBPyType) -> bool:
    return str(kind) == "JSON"


def integer_range(kind: DuckDBPyType) -> range:
    """Return the values that a SQL integer type can hold, limited to signed 64-bit integers."""
    bits = _BITS.get(kind.id.removeprefix("u"), 64)
    return range(1 << min(bits, 63)) if kind.id.startswith("u") else range(-(1 << bits - 1), 1 << bits - 1)


def value_reader(
    kind: DuckDBPyType,
    zone: tzinfo,
    *,
    has_json_text: bool = False,
    on_rounding: OnRounding = None,
    on_infinity: OnRounding = None,
) -> ValueReader:
    """Return a function that validates a decoded value and converts it for the SQL type `kind`.

    `zone` applies to a TIMESTAMPTZ value that has no time zone. `has_json_text` means that JSON values arrive as
    strings. `on_rounding` is called before a number is rounded to the scale of its DECIMAL, and may raise ValueError.
    Without that function, such a number is rejected. `on_infinity` does the same for an infinite date or timestamp,
    which becomes one of `FINITE_DAYS`.
    """
    reader_of = partial(
        value_reader, zone=zone, has_json_text=has_json_text, on_rounding=on_rounding, on_infinity=on_infinity
    )
    inner = {name: reader_of(member) for name, member in members(kind).items()}
    if kind.id in LISTS:
        return partial(_list, inner["child"], cast("int | None", dict(kind.children).get("size")))
    if kind.id in STRUCTS:
        return partial(read_fields, inner)
    if kind.id == "map":
        return partial(_map, inner)
    return partial(_json, has_json_text) if is_json(kind) else _scalar_reader(kind, zone, on_rounding, on_infinity)


def _scalar_reader(kind: DuckDBPyType, zone: tzinfo, on_rounding: OnRounding, on_infinity: OnRounding) -> ValueReader:
    """Return the reader for a scalar SQL type, with a fast path for values that need no conversion."""
    read = partial(_scalar, _conversion(kind, zone, on_rounding), str(kind))
    if kind.id in ("date", *LOCAL_TIMESTAMPS, TIMESTAMPTZ):
        return partial(_finite_time, read, on_infinity)
    if kind.id in INTEGERS:
        bounds = integer_range(kind)
        low, high = bounds.start, bounds.stop
        return lambda value, types: (
            value if type(value) is int and low <= value < high and types.name not in ENCODED else read(value, types)
        )
    if (cls := _UNCONVERTED.get(kind.id)) is None:
        return read
    return lambda value, types: value if type(value) is cls and types.name not in ENCODED else read(value, types)


def with_advice(readers: Mapping[str, ValueReader], advice: str) -> dict[str, ValueReader]:
    """Return readers that add the sentence `advice` to their errors."""
    return {name: partial(_advised, read, advice) for name, read in readers.items()}


def _advised(read: ValueReader, advice: str, value: Any, types: ColumnType) -> Any:
    try:
        return read(value, types)
    except ValueError as error:
        raise ValueError(f"{error}. {advice}") from None


def narrowed_rule(kind: DuckDBPyType, rule: rules.CellRule) -> rules.CellRule:
    """Restrict a rule of the compiled JSON converter to the non-null values that fit a SQL type.

    For these values, the rule gives the same JSON as converting with `value_reader` and then encoding the result.
    """
    if kind.id in INTEGERS:
        return rule._replace(accepts=rule.accepts & rules.INT, low=integer_range(kind)[0], high=integer_range(kind)[-1])
    if kind.id == "decimal":
        precision, scale = precision_and_scale(kind)
        return rule._replace(accepts=rule.accepts & rules.DECIMAL, high=min(rule.high, 10**precision - 1), scale=scale)
    if kind.id == "double":  # A float may round a number with more than 15 digits.
        return rule._replace(accepts=rule.accepts & rules.FLOAT, high=10**15 - 1)
    if kind.id in ("timestamp", TIMESTAMPTZ):
        return rule._replace(accepts=rules.INSTANT if rule.accepts & rules.TEXT else rule.accepts & rules.TIME)
    return rule._replace(accepts=0 if is_json(kind) else rule.accepts & _CELL_KINDS.get(kind.id, 0))


def read_fields(readers: Mapping[str, ValueReader], value: Any, types: ColumnType) -> dict[str, Any] | None:
    """Convert the fields of a decoded object, each with its reader.

    A missing field is null. Names are matched case-insensitively, but an exact match takes precedence.
    """
    if value is None:
        return None
    if not isinstance(value, dict):
        raise ValueError(f"{_shown(value)} is not an object")
    fields = {}
    spellings = None
    field_types = types.fields
    for name, read in readers.items():
        if (spelled := name) not in value:
            spellings = spellings or _spellings(tuple(value))
            spelled = spellings.get(folded(name), name)
        try:
            fields[name] = read(value.get(spelled), field_types.get(spelled, UNKNOWN_TYPE))
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None
    return fields


@lru_cache(64)
def _spellings(names: tuple[Any, ...]) -> dict[str, Any]:
    """Map the case-folded form of each field name to its original spelling."""
    return {folded(str(name)): name for name in names}


def _list(read: ValueReader, size: int | None, value: Any, types: ColumnType) -> list[Any] | None:
    """Convert each item of a decoded array with `read`. If `size` is set, the array must have that length."""
    if value is None:
        return None
    if not isinstance(value, list | tuple) or size not in (None, len(value)):
        raise ValueError(f"{_shown(value)} is not an array{f' of {size} items' if size else ''}")
    return [read(item, types.items or UNKNOWN_TYPE) for item in value]


def _map(readers: Mapping[str, ValueReader], value: Any, types: ColumnType) -> list[Any] | None:
    """Convert a decoded object, or a list of key-value entries, to the entries of a SQL MAP."""
    if isinstance(value, dict):
        entry = ColumnType(fields={"value": types.items or UNKNOWN_TYPE})
        value = [{"key": key, "value": item} for key, item in value.items()]
        types = ColumnType(items=entry)
    entries = _list(partial(read_fields, readers), None, value, types)
    if entries and len({repr(entry["key"]) for entry in entries if entry and entry["key"] is not None}) < len(entries):
        raise ValueError("the keys of a map must be unique and not null")
    return entries


def _json(has_json_text: bool, value: Any, types: ColumnType) -> str | None:
    """Return the normalized JSON text for a value of a JSON column."""
    if value is None:
        return None
    is_text = (has_json_text or types.name in ("Json", "string")) and isinstance(value, str)
    try:
        return dump_json(load_json(value) if is_text else named_floats(value)).decode()
    except msgspec.DecodeError:
        raise ValueError(f"{_shown(value)} is not JSON") from None


def _scalar(convert: Callable[[Any], Any], kind: str, value: Any, types: ColumnType) -> Any:
    """Decode a scalar's logical type, if any, and convert the value. Raise ValueError if the value does not fit."""
    if value is None:
        return None
    try:
        return convert(key_part(types, value) if types.name in ENCODED else value)
    except UNREADABLE as error:
        reason = f": {error}" if type(error) is ValueError else ""
        raise ValueError(f"{_shown(value)} does not fit {kind}{reason}") from None


def _finite_time(read: ValueReader, on_infinity: OnRounding, value: Any, types: ColumnType) -> Any:
    """Convert a date or a timestamp with `read`. Replace an infinity, or raise ValueError if that is not allowed."""
    if type(value) is not str or (name := INFINITE_TEXTS.get(value, value)) not in FINITE_DAYS:
        return read(value, types)
    if on_infinity is None:
        raise ValueError(f"it is {name}, but {NOT_FINITE}")
    on_infinity()
    return read(f"{FINITE_DAYS[name]}T00:00:00Z", UNKNOWN_TYPE)


def _shown(value: Any) -> str:
    """Return a short text of a value for an error message."""
    return f"{value!s:.60}" if isinstance(value, Decimal | date) else f"{value!r:.60}"


def _conversion(kind: DuckDBPyType, zone: tzinfo, on_rounding: OnRounding) -> Callable[[Any], Any]:
    """Return the function that converts a non-null decoded value for a scalar SQL type."""
    if kind.id in (*INTEGERS, "null"):
        return partial(_integer, integer_range(kind))
    if kind.id == "decimal":
        precision, scale = precision_and_scale(kind)
        context = Context(precision, ROUND_HALF_UP, traps=[InvalidOperation])
        return partial(_decimal, context, Decimal(1).scaleb(-scale), on_rounding)
    if kind.id in (*LOCAL_TIMESTAMPS, TIMESTAMPTZ):
        if kind.id == "timestamp_ns":
            return _exact_timestamp
        return partial(_timestamp, zone if kind.id == TIMESTAMPTZ else UTC, _UNIT_MICROS.get(kind.id, 1))
    if kind.id == "enum":
        labels = cast("list[str]", kind.children[0][1])
        return {label: f"{code:0{len(str(len(labels)))}} {label}" for code, label in enumerate(labels)}.__getitem__
    return _CONVERSIONS[kind.id]


def _integer(bounds: range, value: Any) -> int:
    """Convert a value to an integer within `bounds`. A datetime becomes epoch milliseconds."""
    if isinstance(value, datetime):
        value = epoch_milliseconds(_timestamp(UTC, 1000, value))
    number = value if type(value) is int else Decimal(str(value))
    if not bounds.start <= number < bounds.stop:
        raise ValueError(f"the range is {bounds.start} to {bounds.stop - 1}")
    if number != int(number):
        raise ValueError("it has a fraction")
    return int(number)


def _decimal(context: Context, unit: Decimal, on_rounding: OnRounding, value: Any) -> Decimal:
    """Convert a value to a Decimal with the scale of `unit`. Raise ValueError if it does not fit."""
    number = Decimal(str(value))
    if not number.is_finite():
        raise ValueError("it is not finite")
    try:
        rounded = number.quantize(unit, context=context) or 0 * unit  # SQL has no negative zero
    except DecimalException:
        raise ValueError("it has too many digits; declare the column as a larger DECIMAL, or as DOUBLE") from None
    if rounded != number:
        if on_rounding is None:
            raise ValueError(TOO_MANY_PLACES)
        on_rounding()
    return rounded


def _double(value: Any) -> float:
    if type(value) is float:
        return value
    exact = value if type(value) is Decimal else Decimal(str(value))
    if math.isinf(number := float(exact)) and exact.is_finite():
        raise ValueError("it is out of range")
    return number


def _text(value: Any) -> str:
    """Convert a value for a VARCHAR column. Numbers and nested values become their JSON text."""
    if isinstance(value, str | bytes):
        return value if isinstance(value, str) else value.decode()
    plain = named_floats(msgspec.to_builtins(value, builtin_types=(Decimal,)))
    return plain if isinstance(plain, str) else dump_json(plain).decode()


def _timestamp(zone: tzinfo, unit_micros: int, value: Any) -> datetime:
    """Convert ISO 8601 text, a date or epoch milliseconds to a datetime in UTC.

    `zone` applies to a value without a time zone. Raise ValueError if the value is more precise than `unit_micros`.
    """
    if unit_micros != 1:
        _check_nanoseconds(value)
    if isinstance(value, str) and not _EPOCH_TEXT.fullmatch(value):
        moment = datetime.fromisoformat(value.upper().replace(" UTC", "Z"))
    elif isinstance(value, date):
        moment = datetime.combine(value, value.timetz() if isinstance(value, datetime) else time())
    else:
        moment = EPOCH + timedelta(milliseconds=_integer(INT64, value))
    if moment.microsecond % unit_micros:
        raise ValueError("it has too many digits")
    if moment.tzinfo is None:  # like DuckDB, take the later instant if a clock change makes the time ambiguous
        return max(moment.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1))
    return moment.astimezone(UTC)


def _exact_timestamp(value: Any) -> datetime:
    """Convert a value to a UTC datetime. Raise ValueError if it is more precise than microseconds."""
    _check_nanoseconds(value)
    return _timestamp(UTC, 1, value)


def _check_nanoseconds(value: Any) -> None:
    if _NANOSECONDS.search(value) if isinstance(value, str) else getattr(value, "nanosecond", 0):
        raise ValueError("it has a fraction of a microsecond; declare the column as TEXT, and cast it in the query")


def _date(value: Any) -> date:
    moment = _exact_timestamp(value)
    if moment.time() != time():
        raise ValueError("it has a time of day" if isinstance(value, str | date) else "write it as YYYY-MM-DD")
    return moment.date()


def _time(value: Any) -> str:
    """Convert a time of day to DuckDB's text for a TIME value."""
    if value == "24:00:00":
        return str(value)
    _check_nanoseconds(value)
    clock = value if isinstance(value, time) else time.fromisoformat(value)
    if clock.utcoffset():
        raise ValueError("it has a time zone")
    return clock_text(((clock.hour * 60 + clock.minute) * 60 + clock.second) * 10**6 + clock.microsecond)


def _interval(value: Any) -> str:
    _check_nanoseconds(value)
    return (interval_of(value) if isinstance(value, timedelta) else parse_interval(value)).carried()


_CONVERSIONS: dict[str, Callable[[Any], Any]] = {
    "boolean": _BOOLEANS.__getitem__,
    "double": _double,
    "float": lambda value: _FLOAT32.unpack(_FLOAT32.pack(_double(value)))[0],
    "varchar": _text,
    "blob": partial(msgspec.convert, type=bytes),
    "uuid": lambda value: UUID(bytes=value) if isinstance(value, bytes) else UUID(str(value)),
    "date": _date,
    "time": _time,
    "time_ns": _time,
    "interval": _interval,
}
