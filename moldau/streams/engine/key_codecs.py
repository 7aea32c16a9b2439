"""Converts between the keys in topics and a program's internal keys. See `key_of` for the internal form.

Keys are compared as bytes, so equal values must get the same bytes. `key_format` says how a topic encodes its keys. A
key with fields is reduced to the values of those fields, so their order matters. `key_type` also normalizes each value:
for example, `1.50` becomes `1.5`, and `007` becomes `7`. Without these options, a key is used as it is.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import msgspec
import numpy as np

from moldau.core.base.decoding import described
from moldau.serialization.changes.column_types import UNKNOWN_TYPE, ColumnType, effective_type
from moldau.serialization.changes.column_values import dump_json, key_part, load_json
from moldau.serialization.changes.payloads import UNREADABLE, Payload, PayloadReader, json_payload, msgpack_payload
from moldau.serialization.changes.time_types import TIME_UNITS
from moldau.serialization.schemas.limits import MAX_DECIMAL_DIGITS
from moldau.serialization.wire_format import schema_in
from moldau.streams.columnar.serde import key_of
from moldau.streams.dsl.key_formats import JAVA_NUMBERS

KeyEncoder = Callable[[bytes], bytes]

_MSGPACK_MAPS = range(0x81, 0x90)  # the first byte of a map; no UTF-8 text starts with it
_NANOSECONDS = re.compile(r"[.,]\d{6}0*[1-9]")


def decoded_key(read: PayloadReader, data: bytes, declared: ColumnType = UNKNOWN_TYPE) -> bytes | None:
    """Convert a topic's key to the program's internal key. Raise ValueError if it cannot be read.

    A struct is reduced to the values of its fields. `declared` is the type to assume if the key has no schema.
    """
    try:
        key, types = read(data)
        types = effective_type(types, declared)
        if isinstance(key, dict):
            return key_of([key_part(types.of(name), part) for name, part in key.items()])
        if isinstance(key, msgspec.Raw):
            if types.name not in TIME_UNITS and types.name != "Decimal":
                return data
            key = load_json(data)
        return None if key is None else key_of([key_part(types, key)])
    except UNREADABLE as error:
        raise ValueError(f"the key {data[:60]!r} cannot be read: {error}") from None


def typed_key(key: bytes | None, kinds: Sequence[type]) -> bytes | None:
    """Normalize a key by parsing its parts as the types `kinds`. Raise ValueError if it does not fit them."""
    if key is None or not kinds:
        return key
    try:
        parts = load_json(key) if len(kinds) > 1 else [key.decode()]
        if not isinstance(parts, list) or len(parts) != len(kinds):
            raise ValueError(f"it is not an array of {len(kinds)} parts; a JSON object needs key_format")
        return key_of(list(map(_typed_part, parts, kinds)))
    except UNREADABLE as error:
        reason = "it is not a number" if isinstance(error, ArithmeticError) else error
        raise ValueError(f"the key {key[:60]!r} does not fit key_type: {reason}") from None


def _typed_part(part: Any, kind: Any) -> Any:
    """Parse one part of a key as `kind`. A datetime without a time zone is taken as UTC."""
    if part is None:
        return None
    text = str(part).rstrip(" ")
    value: Any = kind.fromisoformat(text) if issubclass(kind, date) else kind(text)
    has_nanoseconds = kind is datetime and _NANOSECONDS.search(text)
    if has_nanoseconds or (kind is Decimal and abs(value.adjusted()) > MAX_DECIMAL_DIGITS):
        raise ValueError("it has too many digits")
    return value.replace(tzinfo=UTC) if kind is datetime and value.tzinfo is None else value


def in_one_order(read: PayloadReader) -> PayloadReader:
    """Wrap a key reader, so that it raises ValueError if the order of the key's fields changes.

    Keys are compared by position, not by field name. Reordered fields would therefore identify a different row.
    """
    known: list[str] = []

    def checked(data: bytes) -> Payload:
        key, types = read(data)
        if isinstance(key, dict) and list(key) != known:
            if key.keys() == set(known):
                raise ValueError(f"earlier keys have the field order {', '.join(known)}; producers must use one order")
            known[:] = key
        return key, types

    return checked


def java_number(key_format: str, data: bytes) -> Payload:
    """Decode a key that one of Java's number serializers has written."""
    layout = JAVA_NUMBERS[key_format]
    if len(data) != layout.size:
        raise ValueError(f'key_format="{key_format}" needs {layout.size} bytes, not {len(data)}')
    (number,) = layout.unpack(data)
    # Use the shortest digits, as Java does, so that a float key equals the same number in a JSON value.
    return float(str(np.float32(number))) if key_format == "float" else number, UNKNOWN_TYPE


def captured_key(with_schema: PayloadReader | None, data: bytes) -> Payload:
    """Decode the key of a change event. Its format is detected, because it often differs from the value's."""
    if data.startswith((b"{", b'"')):
        return json_payload(data)
    if with_schema is not None and schema_in(data) is not None:
        return with_schema(data)
    if data.startswith((b"\0", b"\1")):
        raise ValueError('it is binary; set key_format, for example to "avro" or "long"')
    if data.startswith(b"Struct{"):
        raise ValueError("Java's StringConverter wrote it without types; change the connector's key.converter")
    if data and data[0] in _MSGPACK_MAPS:
        return msgpack_payload(data)
    return msgspec.Raw(data), UNKNOWN_TYPE  # a plain key, for example a column extracted by a transform


def java_number_encoder(key_format: str) -> KeyEncoder:
    """Return a function that encodes a key as Java's serializer for this number type does."""

    def write(number: float) -> bytes:
        data = JAVA_NUMBERS[key_format].pack(number)
        if key_format == "float" and str(rounded := java_number(key_format, data)[0]) != str(number):
            raise ValueError(f"it would become {rounded}")
        return data

    return key_encoder(key_format, float if key_format in ("float", "double") else int, write)


def key_encoder(key_format: str, kind: Any, write: Callable[[Any], bytes]) -> KeyEncoder:
    """Return a function that parses an internal key as `kind`, and serializes it with `write`.

    `kind` is a scalar type or a Struct. The function raises ValueError if the key does not fit.
    """
    fields = msgspec.structs.fields(described(kind)) if issubclass(kind, msgspec.Struct) else ()

    def typed(key: bytes) -> Any:
        if not fields:
            return _scalar(key, kind)
        if len(fields) == 1:
            return kind(**{fields[0].name: _scalar(key, fields[0].type)})
        if not isinstance(parts := load_json(key), list) or len(parts) != len(fields):
            raise ValueError(f"it does not have the {len(fields)} parts of {kind.__name__}")
        named = {field.encode_name: part for field, part in zip(fields, parts, strict=True)}
        return msgspec.json.decode(dump_json(named), type=kind)

    def encode(key: bytes) -> bytes:
        try:
            return write(typed(key))
        except (*UNREADABLE, struct.error) as error:
            raise ValueError(
                f'the key {key[:60]!r} cannot be written with key_format="{key_format}": {error}'
            ) from None

    return encode


def _scalar(key: bytes, kind: Any) -> Any:
    """Parse a key as a scalar type. Raise ValueError if a number would lose precision."""
    if kind is bytes:
        return key
    value = msgspec.convert(key.decode(), kind, strict=False)
    if type(value) in (int, float) and str(value) != "nan" and Decimal(str(value)) != Decimal(key.decode()):
        raise ValueError(f"it would become {value}")
    return value
