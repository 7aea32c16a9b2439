"""Parses the text of PostgreSQL's arrays, hstores, bit strings and vectors. Invalid text raises ValueError."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import msgspec

from moldau.connect.converters.bit_strings import BitString
from moldau.core.base.java_order import java_order, string_hash

_QUOTED = rb'"((?:[^"\\]|\\.)*)"'
_ELEMENT = re.compile(_QUOTED + rb"|([^,{}]+)", re.DOTALL)
_PAIR = re.compile(_QUOTED + rb"=>(?:" + _QUOTED + rb"|NULL)", re.DOTALL)
_BACKSLASH = re.compile(rb"\\(.)", re.DOTALL)
_CONSTANT = re.compile(
    r"\(*(?:B?'((?:[^']|'')*)'|(-?[0-9.]+(?:e[+-]?[0-9]+)?|true|false))(?:\)|::[\w .\"]+(?:\([0-9,]+\))?[\w ]*)*"
)


def _unquoted(text: bytes) -> bytes:
    return _BACKSLASH.sub(rb"\1", text) if b"\\" in text else text


def array(text: bytes, parse: Callable[[bytes], Any]) -> list[Any]:
    """Parse a one-dimensional array, and apply `parse` to each element that is not NULL."""
    content = text[text.index(b"{") + 1 : -1]  # skip the optional bounds, such as "[0:2]="
    if content.startswith(b"{"):
        raise ValueError("only arrays of one dimension are supported")
    elements = []
    for match in _ELEMENT.finditer(content):
        quoted, bare = match.group(1, 2)
        if bare is None:
            elements.append(parse(_unquoted(quoted)))
        else:
            elements.append(None if bare == b"NULL" else parse(bare))
    return elements


def hstore(text: bytes) -> dict[str, str | None]:
    return {
        _unquoted(match[1]).decode(): None if match[2] is None else _unquoted(match[2]).decode()
        for match in _PAIR.finditer(text)
    }


def hstore_json(text: bytes) -> str:
    """Convert an hstore to JSON text. The keys are in the order of Java's HashMap, as Debezium writes them."""
    pairs = hstore(text)
    return msgspec.json.encode({key: pairs[key] for key in java_order(pairs, string_hash, 16)}).decode()


def bits(text: bytes) -> bytes:
    """Convert a bit string to the bytes of a little-endian number."""
    number = int(text or b"0", 2)
    return number.to_bytes((number.bit_length() + 7) // 8, "little")


def varying_bits(text: bytes) -> BitString:
    """Convert a bit string to bytes together with its length, because the bytes lose leading zeros."""
    return BitString(bits(text), len(text))


def vector(text: bytes) -> list[float]:
    return [float(number) for number in text[1:-1].split(b",") if number]


def sparse_vector(text: bytes) -> dict[str, Any]:
    pairs, _, dimensions = text.rpartition(b"/")
    elements = (pair.split(b":") for pair in pairs[1:-1].split(b",") if pair)
    return {"dimensions": int(dimensions), "vector": {int(index): float(value) for index, value in elements}}


def constant(expression: str) -> bytes | None:
    """Return the value of a column's default expression as text, or None if the expression is not a constant."""
    match = _CONSTANT.fullmatch(expression)
    if match is None:
        return None
    return (match[2] or match[1].replace("''", "'")).encode()
