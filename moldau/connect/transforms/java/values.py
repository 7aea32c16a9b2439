"""Numbers, times and text as Java converts them."""

from __future__ import annotations

import base64
import math
import re
import struct
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

import msgspec

from moldau.connect.converters.logical_types import shortest_float
from moldau.connect.json_numbers import non_finite_text
from moldau.connect.records import Schema
from moldau.connect.transforms.base import TransformFailed
from moldau.connect.transforms.java.date_format import DAY_MS, DateFormat
from moldau.core.base.options import java_double

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
DECIMAL = re.compile(r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,4})?")  # what a BigDecimal reads

ISO_DATE = DateFormat("yyyy-MM-dd")
ISO_TIME = DateFormat("HH:mm:ss.SSS'Z'")
ISO_TIMESTAMP = DateFormat("yyyy-MM-dd'T'HH:mm:ss.SSS'Z'")

_MS = timedelta(milliseconds=1)
_FLOAT32 = struct.Struct("f")


def wrapped(number: int, bits: int) -> int:
    """Return the low bits of a number as a signed integer, as a narrowing cast does in Java."""
    half = 1 << bits - 1
    return (number + half) % (2 * half) - half


def clamped(number: float, bits: int) -> int:
    """Truncate a float to an integer, clamped to the signed range of `bits` bits. NaN becomes 0."""
    half = 1 << bits - 1
    return 0 if number != number else int(max(-half, min(half - 1, number)))


def truncated_division(number: int, divisor: int) -> int:
    return number // divisor if number >= 0 else -(-number // divisor)


def exact_float32(number: float) -> float:
    """Round a number to the nearest 32-bit float, keeping all digits of that float."""
    try:
        rounded: float = _FLOAT32.unpack(_FLOAT32.pack(number))[0]
    except OverflowError:
        return math.copysign(math.inf, number)
    return rounded


def float32(number: float) -> float:
    """Round a number to the nearest 32-bit float, in the shortest decimal form that identifies it.

    Records hold 32-bit floats in this form.
    """
    return shortest_float(exact_float32(number))


def millis_of(value: date | time) -> int:
    """Return the milliseconds since 1970 of a timestamp or date, or since midnight of a time."""
    if isinstance(value, time):
        value = datetime.combine(EPOCH, value, UTC)
    elif not isinstance(value, datetime):
        value = datetime.combine(value, time(), UTC)
    elif value.tzinfo is None:
        raise TransformFailed("the record has a datetime without a time zone")
    return (value - EPOCH) // _MS


def datetime_of(millis: int) -> datetime:
    try:
        return EPOCH + millis * _MS
    except OverflowError:
        raise TransformFailed("a time is outside the years 1 to 9999; check its unit") from None


def time_text(millis: int) -> str:
    """Format milliseconds as an ISO time, date or timestamp, choosing by the value as Kafka Connect does.

    Anything before 1970-01-02 is written as just a time of day.
    """
    if millis < DAY_MS:
        return ISO_TIME.format(millis)
    return (ISO_TIMESTAMP if millis % DAY_MS else ISO_DATE).format(millis)


def scalar_text(value: Any) -> str:
    """Return a scalar as the text that Kafka Connect writes for it."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str | int | Decimal):
        return str(value)
    if isinstance(value, float):
        return java_double(value) if math.isfinite(value) else non_finite_text(value)
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, date | time):
        return time_text(millis_of(value))
    if isinstance(value, msgspec.Raw):
        return bytes(value).decode()
    raise TransformFailed(f"a {type(value).__name__} cannot be written as text")


def header_value(value: Any, schema: Schema | None = None) -> bytes | None:
    """Encode a header value as Kafka Connect's SimpleHeaderConverter does."""
    if value is None:
        return None
    return (_nested_text(value, schema) if isinstance(value, dict | list | tuple) else scalar_text(value)).encode()


def _nested_text(value: Any, schema: Schema | None) -> str:
    """Return the JSON-like text that SimpleHeaderConverter writes for a container or one of its items."""
    items = None if schema is None else schema.items
    if isinstance(value, list | tuple):
        return f"[{','.join(_nested_text(item, items) for item in value)}]"
    if isinstance(value, dict):
        if schema is not None and schema.type == "struct":
            entries = [(name, or_default(value.get(name), field), field) for name, field in schema.fields.items()]
            texts = [f"{_nested_text(name, None)}:{_nested_text(item, field)}" for name, item, field in entries]
        else:
            texts = [f"{_nested_text(key, None)}:{_nested_text(item, items)}" for key, item in value.items()]
        return f"{{{','.join(texts)}}}"
    if isinstance(value, str | bytes):
        return '"' + scalar_text(value).replace("\\", "\\\\").replace('"', '\\"') + '"'
    return "null" if value is None else scalar_text(value)


def or_default(value: Any, schema: Schema) -> Any:
    return schema.default if value is None else value
