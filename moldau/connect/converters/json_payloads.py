"""Converts values to and from Kafka Connect's JSON payloads. Logical types have these forms:

    decimal    base64 of the unscaled number, or a JSON number with decimal.format=NUMERIC
    timestamp  milliseconds since 1970      date  days since 1970      time  milliseconds since midnight

Decimals without a fixed scale and times with microseconds are text. NaN and the infinities are the
strings "NaN", "Infinity" and "-Infinity".
"""

from __future__ import annotations

import base64
import math
import re
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec

from moldau.connect.converters.base import ConversionFailed
from moldau.connect.converters.inference import infer_schema
from moldau.connect.converters.logical_types import needs_text, scale_of, scaled, to_text, unscaled
from moldau.connect.json_numbers import NON_FINITE, non_finite_text
from moldau.connect.records import Schema

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_EPOCH_DAY = _EPOCH.date()
_MS = timedelta(milliseconds=1)

_DAY_MS = 86_400_000
_NANOSECONDS = re.compile(r"[.,][0-9]{6}0*[1-9]")

# Types that need no conversion for JSON.
PLAIN = frozenset({str, int, float, bool, type(None), msgspec.Raw})


def to_json(value: Any, numeric: bool, schema: Schema | None = None, with_schema: bool = False) -> bytes:
    """Encode a value as a JSON payload, or raise ConversionFailed.

    `with_schema` means that the record will also carry a schema: either `schema` or an inferred one.
    """
    kind = type(value)
    try:
        is_object = kind is dict and (schema is None or schema.keys is None)
        if kind in PLAIN or (is_object and PLAIN.issuperset(map(type, value.values()))):
            plain = msgspec.json.encode(value)
            # msgspec writes null for NaN and the infinities.
            if b"null" not in plain or not _has_non_finite(value.values() if kind is dict else (value,)):
                return plain
        # The schema is needed only to get the scale of decimals that are written in Base64.
        if schema is None and with_schema and not numeric:
            schema = infer_schema(value)
        return msgspec.json.encode(to_payload(value, numeric, schema, with_schema))
    except (TypeError, UnicodeEncodeError, ValueError) as error:
        raise ConversionFailed(f"the value cannot be written as JSON: {error}") from None


def _has_non_finite(values: Iterable[Any]) -> bool:
    return not all(math.isfinite(value) for value in values if type(value) is float)


def to_payload(value: Any, numeric: bool, schema: Schema | None, with_schema: bool = True) -> Any:
    """Return `value` with its logical types in their JSON forms. Raise ValueError if there is no such form."""
    if isinstance(value, float):
        return value if math.isfinite(value) else non_finite_text(value)
    if type(value) in PLAIN:
        return value
    if isinstance(value, dict):
        fields, items = ({}, None) if schema is None else (schema.fields, schema.items)
        if with_schema and schema is not None and schema.keys is not None and schema.keys.type != "string":
            return [
                [to_payload(key, numeric, schema.keys), to_payload(item, numeric, items)] for key, item in value.items()
            ]
        return {name: to_payload(item, numeric, fields.get(name, items), with_schema) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [to_payload(item, numeric, None if schema is None else schema.items, with_schema) for item in value]
    if isinstance(value, bytes):
        return bytes(value)  # msgspec rejects subclasses of bytes
    return _logical_payload(value, numeric, schema, with_schema)


def _logical_payload(value: Any, numeric: bool, schema: Schema | None, with_schema: bool) -> Any:
    """Return a decimal, a date, a time or a timestamp in its JSON form."""
    is_number = numeric and not with_schema and isinstance(value, Decimal) and value.is_finite()
    if schema is not None and needs_text(schema) and not is_number:
        return to_text(value)
    if isinstance(value, Decimal):
        scale = scale_of(value)
        if numeric:
            return msgspec.Raw(format(value, "f").encode())
        if schema is not None and schema.type == "decimal":
            scale = schema.scale or 0
        return base64.b64encode(unscaled(value, scale)).decode()
    if isinstance(value, datetime):
        if value.tzinfo is None:
            raise ValueError("a datetime without a time zone is not supported")
        return (value - _EPOCH) // _MS
    if isinstance(value, date):
        return (value - _EPOCH_DAY).days
    if isinstance(value, time):
        return ((value.hour * 60 + value.minute) * 60 + value.second) * 1000 + value.microsecond // 1000
    return value


class NumberReading(NamedTuple):
    """How JSON numbers with fractions are parsed, and the matching readers for `from_payload`."""

    float_hook: Callable[[str], Any] | None
    readers: Readers


def number_reading(schema: Schema) -> NumberReading:
    """Choose how to read the numbers of a schema's payloads. A decimal field would lose digits as a float."""
    return NumberReading(Decimal, _EXACT_READERS) if _has_decimals(schema) else NumberReading(None, _READERS)


def payload_reader(schema: Schema) -> Callable[[msgspec.Raw], Any]:
    """Return a function that decodes the JSON payloads of a schema."""
    float_hook, readers = number_reading(schema)
    decode = msgspec.json.Decoder(float_hook=float_hook).decode
    convert = from_payload(schema, readers)
    return lambda payload: convert(decode(payload))


def _has_decimals(schema: Schema) -> bool:
    inner = (*schema.fields.values(), schema.items)
    return schema.type == "decimal" or any(part is not None and _has_decimals(part) for part in inner)


def from_payload(schema: Schema, readers: Readers | None = None) -> Callable[[Any], Any]:
    """Return a function that converts a decoded JSON payload to a value of the schema."""
    readers = readers or _READERS
    convert = readers.get(schema.type)
    if needs_text(schema):
        return _optional(_TEXT_READERS[schema.type])
    if schema.type == "decimal":
        return _optional(lambda value: _decimal(value, schema.scale or 0))
    if schema.type == "array" and schema.items is not None:
        item = from_payload(schema.items, readers)
        return _optional(lambda value: [item(element) for element in value])
    if schema.type == "struct":
        special = {
            name: from_payload(field, readers) for name, field in schema.fields.items() if _needs_reader(field, readers)
        }
        if special:
            return _optional(lambda value: _struct(value, special))
    if schema.type == "map" and schema.items is not None:
        items = from_payload(schema.items, readers)
        return _optional(
            lambda value: {
                name: items(element) for name, element in (value.items() if isinstance(value, dict) else value)
            }
        )
    return (lambda value: value) if convert is None else _optional(convert)


def _needs_reader(schema: Schema, readers: Readers) -> bool:
    return schema.type in readers or schema.type in ("decimal", "array", "struct", "map")


def _struct(value: dict[str, Any], special: Mapping[str, Callable[[Any], Any]]) -> dict[str, Any]:
    """Convert the `special` fields of a struct in place, and return the struct."""
    for name, convert in special.items():
        if name in value:
            value[name] = convert(value[name])
    return value


def _optional(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Wrap `convert` so that it passes None through and raises ConversionFailed for a bad value."""

    def read(value: Any) -> Any:
        try:
            return None if value is None else convert(value)
        except (TypeError, ValueError, ArithmeticError, AttributeError) as error:
            raise ConversionFailed(f"{value!r} does not match its schema: {error}") from None

    return read


def _decimal(value: Any, scale: int) -> Decimal:
    if isinstance(value, str):
        return scaled(base64.b64decode(value, validate=True), scale)
    return Decimal(str(value))


def _time_of_text(text: str) -> time | str:
    """Parse an ISO time. If Python cannot hold it, return the text, which a database may still accept."""
    try:
        return text if text.startswith("24") or _NANOSECONDS.search(text) else time.fromisoformat(text)
    except ValueError:
        return text


def _timestamp_of_text(text: str) -> datetime | str:
    """Parse an ISO timestamp. Return the text if it is invalid, lacks a time zone or has nanoseconds."""
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        return text
    return text if at.tzinfo is None or _NANOSECONDS.search(text) else at


def _float(value: Any) -> Any:
    """Convert a decoded JSON value to a float. The strings for NaN and the infinities are accepted too."""
    # A list can occur here, because a multidimensional PostgreSQL array has a one-dimensional schema.
    if isinstance(value, list):
        return [_float(item) for item in value]
    if isinstance(value, str):
        return NON_FINITE.get(value, value)
    return float(value) if isinstance(value, Decimal) else value


def _time(value: int) -> time:
    if not 0 <= value < _DAY_MS:
        raise ValueError("a time must be less than 24 hours")
    return (datetime.min + value * _MS).time()


def _exact_float(value: Any) -> Any:
    return float(value) if type(value) is int else _float(value)


Readers = Mapping[str, Callable[[Any], Any]]

_READERS: Readers = {
    "bytes": lambda value: base64.b64decode(value, validate=True),
    "timestamp": lambda value: _EPOCH + value * _MS,
    "date": lambda value: _EPOCH_DAY + timedelta(days=value),
    "time": _time,
    "float": _float,
    "double": _float,
}
_TEXT_READERS: Readers = {
    "decimal": lambda value: Decimal(str(value)),
    "time": _time_of_text,
    "timestamp": _timestamp_of_text,
}
_EXACT_READERS: Readers = {**_READERS, "float": _exact_float, "double": _exact_float}
