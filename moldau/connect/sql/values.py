"""Each value is converted to its column's type if that loses nothing, and is rejected otherwise.

- A missing field leaves its column unchanged; a `null` field sets it to `NULL`. A field also matches a column whose
  name differs only in case.
- The types of new columns come from the record schemas, or else from the values in the first batch. Lists and objects
  become `jsonb`. A batch of integers creates a `bigint` column, which rejects a later `10.5`: create such columns
  yourself. For log records, the column is widened.
- A string is converted if nothing is lost: `"12"`, `"NaN"`, `"Infinity"` and `"-Infinity"` to a number,
  `"2026-03-01T12:00:00Z"` to a timestamp, JSON to `json`. PostgreSQL parses strings for `uuid`, enums, arrays and all
  other types.
- A string for a JSON column is JSON text, as database sources write it, so `"123"` is a number. To store strings, name
  their fields in the header `moldau.json.strings`, such as `["doc"]`; SQL views do so. A path names nested strings:
  `/docs` the items of a list for a `jsonb[]` column, and `/order/doc` a field that a transform moves to the top level.
  Views mark whole JSON values, not the strings that a transform takes out of one. Only JSON columns and arrays of JSON
  are affected. `moldau.types.header=false` ignores this header.
- A number means milliseconds for a timestamp and days for a date. With schemas, Debezium's types are read in their own
  units.
"""

from __future__ import annotations

import base64
import math
import re
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import Context, Decimal
from enum import Enum
from typing import Any

import msgspec
import sqlalchemy as sa
from sqlalchemy.types import TypeEngine

from moldau.connect.json_numbers import NON_FINITE, non_finite_text, with_non_finite_as_text
from moldau.connect.records import Schema

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_WHOLE = re.compile(r"-?(0|[1-9][0-9]*)")
_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?|NaN|-?Infinity")
_NANOSECONDS = re.compile(r"[.,][0-9]{6}0*[1-9]")
_AFTER_MICROSECONDS = re.compile(r"(?<=[.,][0-9]{6})[0-9]+")
# PostgreSQL's own text for what Python has no value for: the database reads it.
_FAR_DATE = re.compile(r"-?infinity|[0-9]{5,7}-[0-9-]{5}|[0-9-]{10} BC")
_FAR_TIMESTAMP = re.compile(r"(?:[0-9]{5,6}|9999|0001|[0-9]{4}(?=.* BC))-[0-9-]{5} [0-9:.]{8,15}([-+][0-9:]+)?( BC)?")
_END_OF_DAY = re.compile(r"24:00:00([-+][0-9:]+)?")
_INTEGER_DIGITS = 40  # more than any column has; int() of 1e999999999 would take minutes
_JSON = msgspec.json.Encoder(decimal_format="number")


class ValueChanged(ValueError):
    """A column would round or truncate a value."""


class ColumnKind(Enum):
    """The column types that need different conversions."""

    BOOLEAN = "a boolean"
    INTEGER = "a whole number"
    FLOAT = "a number"
    DECIMAL = "a decimal number"
    TEXT = "text"
    BYTES = "bytes"
    DATE = "a date"
    TIME = "a time"
    LOCAL_TIMESTAMP = "a timestamp without time zone"
    TIMESTAMP = "a timestamp"
    JSON = "JSON"
    ANY = "a value"  # a column of SQLite without a type
    OTHER = "a value that only the database knows"  # uuid, arrays, enumerations: given as text, which it reads


def kind_of(column: TypeEngine[Any]) -> ColumnKind:
    """The kind of a column's type, as SQLAlchemy found it."""
    if isinstance(column, sa.DateTime):
        return ColumnKind.TIMESTAMP if column.timezone else ColumnKind.LOCAL_TIMESTAMP
    if isinstance(column, sa.Enum):
        return ColumnKind.OTHER
    return next((kind for type_, kind in _KINDS if isinstance(column, type_)), ColumnKind.OTHER)


_KINDS: tuple[tuple[type[TypeEngine[Any]], ColumnKind], ...] = (
    (sa.Boolean, ColumnKind.BOOLEAN),
    (sa.Integer, ColumnKind.INTEGER),
    (sa.Float, ColumnKind.FLOAT),
    (sa.Numeric, ColumnKind.DECIMAL),
    (sa.JSON, ColumnKind.JSON),
    (sa.String, ColumnKind.TEXT),
    (sa.LargeBinary, ColumnKind.BYTES),
    (sa.Date, ColumnKind.DATE),
    (sa.Time, ColumnKind.TIME),
)


def convert(kind: ColumnKind, values: Sequence[Any]) -> Sequence[Any]:
    """The values of a column. Raises ValueError where one does not fit."""
    if kind in _AS_IS and set(map(type, values)) <= _AS_IS[kind]:
        return values
    to = _CONVERSIONS[kind]
    return [None if value is None else to(value) for value in values]


def convert_inexactly(kind: ColumnKind, value: Any) -> Any:
    """`convert` for a value that may lose the digits which its kind cannot hold. Raises ValueError."""
    if kind is ColumnKind.FLOAT:
        return float(_decimal(value, kind))
    if kind is ColumnKind.DATE and isinstance(value, datetime):
        value = (value.astimezone(UTC) if value.tzinfo else value).date()
    elif kind in (ColumnKind.TIME, ColumnKind.TIMESTAMP, ColumnKind.LOCAL_TIMESTAMP) and isinstance(value, str):
        value = _AFTER_MICROSECONDS.sub("", value)
    return _CONVERSIONS[kind](value)


def in_zone(kind: ColumnKind, values: Sequence[Any], zone: tzinfo) -> Sequence[Any]:
    """Timestamps for a database whose times without a zone are in `zone`. `convert` rejects what is left unchanged."""

    def local(value: Any) -> Any:
        try:
            _require_microseconds(value)
            at = datetime.fromisoformat(value) if isinstance(value, str) else value
            at = _EPOCH + timedelta(milliseconds=at) if type(at) is int else at
            if not isinstance(at, datetime):
                return value
            if kind is ColumnKind.TIMESTAMP:
                return at if at.tzinfo else at.replace(tzinfo=zone).astimezone(UTC)
            return at.astimezone(zone).replace(tzinfo=None) if at.tzinfo else at
        except (ValueError, OverflowError):
            return value

    return list(map(local, values)) if kind in (ColumnKind.TIMESTAMP, ColumnKind.LOCAL_TIMESTAMP) else values


_AS_IS: dict[ColumnKind, set[type]] = {
    ColumnKind.BOOLEAN: {bool, type(None)},
    ColumnKind.INTEGER: {int, type(None)},
    ColumnKind.FLOAT: {float, type(None)},
    ColumnKind.DECIMAL: {Decimal, int, type(None)},
    ColumnKind.TEXT: {str, type(None)},
    ColumnKind.BYTES: {bytes, type(None)},
    ColumnKind.DATE: {date, type(None)},
    ColumnKind.TIME: {time, type(None)},
}


def abbreviate_value(value: Any) -> str:
    """A value for a message."""
    shown = str(value) if isinstance(value, Decimal | date | time) else repr(value)
    return shown if len(shown) < 80 else shown[:77] + "..."


def _not_convertible(kind: ColumnKind, value: Any) -> ValueError:
    return ValueError(f"{abbreviate_value(value)} is not {kind.value}")


def _boolean(value: Any) -> bool:
    if value in (0, 1) and not isinstance(value, str | bytes):
        return bool(value)
    if isinstance(value, str) and value.lower() in ("true", "false"):
        return value.lower() == "true"
    raise _not_convertible(ColumnKind.BOOLEAN, value)


def _integer(value: Any) -> int:
    if isinstance(value, int):
        return int(value)
    if isinstance(value, float | Decimal):
        number = Decimal(str(value))  # the digits as they were written: 1e18 need not be that float exactly
        if number.is_finite() and number.adjusted() < _INTEGER_DIGITS and number == int(number):
            return int(number)
    # A string such as 007 is not a number: its zeros matter.
    if isinstance(value, str) and _WHOLE.fullmatch(value):
        return int(value)
    raise _not_convertible(ColumnKind.INTEGER, value)


def is_nearest(stored: float, number: Decimal) -> bool:
    """Whether a float gives back all digits of `number`, as it does for 0.1 and for 0.10000000000000001."""
    if not math.isfinite(stored):
        return False
    if Decimal(repr(stored)) == number:
        return True
    digits = len("".join(map(str, number.as_tuple().digits)).rstrip("0"))
    return Context(prec=max(digits, 1)).create_decimal_from_float(stored) == number


def _float(value: Any) -> float:
    if isinstance(value, float) or (isinstance(value, int) and abs(value) <= 2**53):
        return float(value)
    number = _decimal(value, ColumnKind.FLOAT)
    if number.is_finite() and not is_nearest(float(number), number):
        raise ValueChanged(f"a floating-point column would round {abbreviate_value(value)}: use a numeric column")
    return float(number)


def _decimal(value: Any, kind: ColumnKind = ColumnKind.DECIMAL) -> Decimal:
    if isinstance(value, int | Decimal):
        return Decimal(value)
    if isinstance(value, float) or (isinstance(value, str) and _NUMBER.fullmatch(value)):
        try:
            return Decimal(str(value))
        except ArithmeticError:
            pass  # an exponent of 19 digits
    raise _not_convertible(kind, value)


def text_of(value: Any) -> str:
    """Any value as text: what has no text of its own as JSON."""
    if isinstance(value, str):
        return value
    if isinstance(value, Decimal | date | time):
        return str(value)
    if isinstance(value, float) and not math.isfinite(value):
        return non_finite_text(value)
    return _json_text(value)


def _json_text(value: Any) -> str:
    text = _JSON.encode(value)
    # msgspec writes null for NaN and the infinities.
    return (_JSON.encode(with_non_finite_as_text(value)) if b"null" in text else text).decode()


def _bytes(value: Any) -> bytes:
    # JSON without schemas has bytes as Base64, here and in Kafka Connect.
    if isinstance(value, bytes):
        return value
    try:
        return base64.b64decode(value, validate=True)
    except (ValueError, TypeError):
        raise _not_convertible(ColumnKind.BYTES, value) from None


def _date(value: Any) -> date | str:
    if isinstance(value, str) and _FAR_DATE.fullmatch(value):
        return value
    try:
        if isinstance(value, datetime):
            at = _timestamp(value)
            assert isinstance(at, datetime)
            if at.astimezone(UTC).time() != time():
                raise ValueChanged(f"{abbreviate_value(value)} is not a date")
            return at.astimezone(UTC).date()
        if isinstance(value, date):
            return value
        if type(value) is int:
            return (_EPOCH + timedelta(days=value)).date()
        return date.fromisoformat(value)
    except ValueChanged:
        raise
    except (ValueError, TypeError, OverflowError):
        raise _not_convertible(ColumnKind.DATE, value) from None


def _require_microseconds(value: Any) -> None:
    if isinstance(value, str) and _NANOSECONDS.search(value):
        raise ValueChanged(
            f"{abbreviate_value(value)} has nanoseconds, and a column keeps only microseconds: use a text column"
        )


def _time(value: Any) -> time | str:
    if isinstance(value, str) and _END_OF_DAY.fullmatch(value):
        return value
    _require_microseconds(value)
    try:
        if isinstance(value, time):
            return value
        if type(value) is int and 0 <= value < 86_400_000:
            return (_EPOCH + timedelta(milliseconds=value)).time()
        return time.fromisoformat(value)
    except (ValueError, TypeError):
        raise _not_convertible(ColumnKind.TIME, value) from None


def _timestamp(value: Any) -> datetime | str:
    """A text or number without time zone is in UTC."""
    if isinstance(value, str):
        if value in ("infinity", "-infinity"):
            return value
        if far := _FAR_TIMESTAMP.fullmatch(value):
            return value if far[1] else f"{value.removesuffix(' BC')}+00{far[2] or ''}"
        _require_microseconds(value)
    try:
        if type(value) is int:
            return _EPOCH + timedelta(milliseconds=value)
        if type(value) is date:
            return datetime.combine(value, time(), UTC)
        at = value if isinstance(value, datetime) else datetime.fromisoformat(value)
        return at.replace(tzinfo=UTC) if at.tzinfo is None else at
    except (ValueError, TypeError, OverflowError):
        raise _not_convertible(ColumnKind.TIMESTAMP, value) from None


def _local_timestamp(value: Any) -> datetime | str:
    at = _timestamp(value)
    try:
        if isinstance(at, str):
            far = _FAR_TIMESTAMP.fullmatch(at)
            if far is None or not far[1].strip("+-0:"):
                return at
            at = datetime.fromisoformat(at)  # the database would ignore its zone
        return at.astimezone(UTC).replace(tzinfo=None)
    except (ValueError, OverflowError):
        raise _not_convertible(ColumnKind.LOCAL_TIMESTAMP, value) from None


def _json(value: Any) -> str:
    """A text is JSON already, as for every column whose text the database reads."""
    if not isinstance(value, str):
        return _json_text(value)
    try:
        msgspec.json.decode(value, type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError):
        raise _not_convertible(ColumnKind.JSON, value) from None
    return value


def _any(value: Any) -> Any:
    if isinstance(value, Decimal) and value.is_finite() and is_nearest(float(value), value):
        return float(value)
    return value if isinstance(value, int | float | bytes) else text_of(value)


def _other(value: Any) -> Any:
    return value if isinstance(value, list) else text_of(value)


_CONVERSIONS: dict[ColumnKind, Callable[[Any], Any]] = {
    ColumnKind.BOOLEAN: _boolean,
    ColumnKind.INTEGER: _integer,
    ColumnKind.FLOAT: _float,
    ColumnKind.DECIMAL: _decimal,
    ColumnKind.TEXT: text_of,
    ColumnKind.BYTES: _bytes,
    ColumnKind.DATE: _date,
    ColumnKind.TIME: _time,
    ColumnKind.LOCAL_TIMESTAMP: _local_timestamp,
    ColumnKind.TIMESTAMP: _timestamp,
    ColumnKind.JSON: _json,
    ColumnKind.ANY: _any,
    ColumnKind.OTHER: _other,
}


def column_type(schema: Schema | None, values: Sequence[Any]) -> TypeEngine[Any] | None:
    """The type of a new column; None if there is no schema and all values are None."""
    if schema is not None:
        return _BY_SCHEMA[schema.type]
    present = [each for each in values if each is not None]
    found = set(map(type, present))
    if not found:
        return None
    if found == {int}:
        return sa.BigInteger() if all(-(2**63) <= each < 2**63 for each in present) else sa.Numeric()
    if found != {str} and all(type(each) in (int, float, Decimal) or _is_non_finite(each) for each in present):
        try:
            convert(ColumnKind.FLOAT, present)
        except ValueError:
            return sa.Numeric()
        return sa.Double()
    if len(found) > 1:
        return sa.Text()
    return next((column for type_, column in _BY_VALUE if issubclass(next(iter(found)), type_)), sa.Text())


def _is_non_finite(value: Any) -> bool:
    return isinstance(value, str) and value in NON_FINITE


# In this order: a bool is an int, and a datetime a date.
_BY_VALUE: tuple[tuple[type, TypeEngine[Any]], ...] = (
    (bool, sa.Boolean()),
    (int, sa.BigInteger()),
    (float, sa.Double()),
    (str, sa.Text()),
    (bytes, sa.LargeBinary()),
    (Decimal, sa.Numeric()),
    (datetime, sa.DateTime(timezone=True)),
    (date, sa.Date()),
    (time, sa.Time()),
    (dict, sa.JSON()),
    (list, sa.JSON()),
)

_BY_SCHEMA: dict[str, TypeEngine[Any]] = {
    "int8": sa.SmallInteger(),
    "int16": sa.SmallInteger(),
    "int32": sa.Integer(),
    "int64": sa.BigInteger(),
    "float": sa.Double(),
    "double": sa.Double(),
    "boolean": sa.Boolean(),
    "string": sa.Text(),
    "bytes": sa.LargeBinary(),
    "decimal": sa.Numeric(),
    "date": sa.Date(),
    "time": sa.Time(),
    "timestamp": sa.DateTime(timezone=True),
    "array": sa.JSON(),
    "map": sa.JSON(),
    "struct": sa.JSON(),
}
