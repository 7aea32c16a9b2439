"""Converts MySQL's binary JSON to the text that Debezium writes: without spaces, and with exact numbers."""

from __future__ import annotations

import base64
import json
from decimal import Decimal

from moldau.connect.cdc.mysql.values import cells
from moldau.connect.converters.logical_types import clock_text

_LARGE_OBJECT = 1
_LARGE_ARRAY = 3
_LITERAL = 4
_DOUBLE = 11
_STRING = 12
_OPAQUE = 15
_INTEGERS = {kind: cells.fixed(code) for kind, code in zip(range(5, 11), "hHiIqQ", strict=True)}
_READ_DOUBLE = cells.fixed("d")
_DECIMAL, _DATE, _TIME, _DATETIMES = 246, 10, 11, (7, 12)  # the column types of opaque values


def json_text(content: bytes) -> str:
    """Convert a binary JSON value to text. A NOT NULL column may be empty, which gives "null", as on the server."""
    return _value(content, content[0], 1) if content else "null"


def _value(data: bytes, kind: int, at: int) -> str:
    """Return the JSON text of the binary value of type `kind` at offset `at`."""
    if kind <= _LARGE_ARRAY:
        return _container(data, at, 4 if kind & 1 else 2, is_object=kind <= _LARGE_OBJECT)
    if kind == _LITERAL:
        return ("null", "true", "false")[data[at]]
    if kind in _INTEGERS:
        return str(_INTEGERS[kind](data, at)[0])
    if kind == _DOUBLE:
        number = _READ_DOUBLE(data, at)[0]
        return repr(number) if not number or 1e-3 <= abs(number) < 1e7 else str(Decimal(number))
    if kind == _STRING:
        return _string(_counted(data, at))
    if kind == _OPAQUE:
        return _opaque(data[at], _counted(data, at + 1))
    raise ValueError(f"unknown JSON type {kind}")


def _container(data: bytes, start: int, width: int, *, is_object: bool) -> str:
    """Return the JSON text of a binary object or array.

    The layout is: the count, the size, each key's offset and length, and each value's type and offset. A small value is
    stored in place of its offset.
    """

    def number(at: int, size: int = width) -> int:
        return int.from_bytes(data[at : at + size], "little")

    count = number(start)
    at = start + 2 * width
    keys = []
    for _ in range(count if is_object else 0):
        key_at = start + number(at)
        keys.append(_string(data[key_at : key_at + number(at + width, 2)]))
        at += width + 2
    values = []
    for _ in range(count):
        kind = data[at]
        is_inline = _LITERAL <= kind <= (8 if width == 4 else 6)
        values.append(_value(data, kind, at + 1 if is_inline else start + number(at + 1)))
        at += width + 1
    if is_object:
        return "{" + ",".join(f"{key}:{value}" for key, value in zip(keys, values, strict=True)) + "}"
    return f"[{','.join(values)}]"


def _counted(data: bytes, at: int) -> bytes:
    """Read a byte string that is prefixed with its length as a varint."""
    length = shift = 0
    while True:
        length |= (data[at] & 0x7F) << shift
        at = at + 1
        shift = shift + 7
        if data[at - 1] < 0x80:
            return data[at : at + length]


def _string(content: bytes) -> str:
    return json.dumps(content.decode(), ensure_ascii=False)


def _opaque(column_type: int, content: bytes) -> str:
    """Return the JSON text of a SQL value inside binary JSON: a decimal, a date or time, or else Base64."""
    if column_type == _DECIMAL:
        return format(cells.decimal(content[0], content[1])(content, 2)[0], "f")
    if column_type not in (_DATE, _TIME, *_DATETIMES):
        return f'"{base64.b64encode(content).decode()}"'
    packed = int.from_bytes(content, "little", signed=True)
    whole, micros = divmod(abs(packed), 1 << 24)
    if column_type == _TIME:
        return f'"{"-" * (packed < 0)}{_clock(cells.clock_micros(whole) + micros)}"'
    year, month, day, clock = cells.moment(whole, micros)
    time = "" if column_type == _DATE else " " + _clock(clock)
    return f'"{year:04}-{month:02}-{day:02}{time}"'


def _clock(micros: int) -> str:
    """Format microseconds as HH:MM:SS.ffffff, without trailing zeros in the fraction."""
    return clock_text(micros).rstrip("0").removesuffix(".")
