"""Reads and writes JSON without changing the digits of numbers: 19.90 stays 19.90."""

from __future__ import annotations

import json
from decimal import Decimal
from typing import Any

import msgspec

_ENCODER = msgspec.json.Encoder(decimal_format="number")
_LINE_LENGTH = 360


def decode(text: str | bytes) -> Any:
    return json.loads(text, parse_float=Decimal)


def encode(value: Any) -> str:
    """Return a value as one line."""
    return msgspec.json.format(_ENCODER.encode(value), indent=0).decode()


def encode_indented(value: Any, indent: str = "") -> str:
    """Return a value for a file. Only long objects and lists are split, so that most records take one line."""
    line = encode(value)
    if len(line) <= _LINE_LENGTH or not isinstance(value, dict | list):
        return line
    inner = indent + " "
    if isinstance(value, dict):
        lines = [f"{inner}{encode(name)}: {encode_indented(member, inner)}" for name, member in value.items()]
    else:
        lines = [inner + encode_indented(element, inner) for element in value]
    return "\n".join([line[0], ",\n".join(lines), indent + line[-1]])
