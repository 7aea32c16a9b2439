"""Reads and writes JSON as PostgreSQL does.

DuckDB's JSON functions round numbers to floats, take the first of duplicate keys, and accept invalid documents.
PostgreSQL keeps all digits and takes the last key. Its type `json` also keeps the text of each value.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any, NoReturn

_EXPONENT_MAX = 1000  # jsonb writes numbers without an exponent, so a short number could otherwise fill the memory
_VALUE_START = re.compile(r"[^\s,:]")


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"invalid input syntax for type json: {name} is not a JSON value")


_DECODER = json.JSONDecoder(parse_float=Decimal, parse_int=Decimal, parse_constant=_reject_constant)
_ENCODER = json.JSONEncoder(ensure_ascii=False)


def load(document: str) -> Any:
    """Parse a document. All numbers become Decimals. Raise ValueError if it is not valid."""
    try:
        return _DECODER.decode(document)
    except (json.JSONDecodeError, RecursionError) as error:
        raise ValueError(f"invalid input syntax for type json: {error}") from None


def dump(value: Any, indent: str = "") -> str:
    """Return the text of a jsonb value. If `indent` is a line break, each member gets a line of its own."""
    inner = indent and indent + "    "
    if isinstance(value, dict):
        keys = sorted_keys(value)
        return "{" + _listed([f"{inner}{dump(key)}: {dump(value[key], inner)}" for key in keys], indent) + "}"
    if isinstance(value, list):
        return "[" + _listed([inner + dump(element, inner) for element in value], indent) + "]"
    if isinstance(value, Decimal):
        if abs(value.adjusted()) > _EXPONENT_MAX:
            raise ValueError(f"a jsonb number with an exponent beyond {_EXPONENT_MAX} is not supported; use json")
        return f"{value:zf}"
    if isinstance(value, str) and "\0" in value:
        raise ValueError(r"unsupported Unicode escape sequence: \u0000 cannot be converted to text")
    return _ENCODER.encode(value)


def sorted_keys(value: dict[str, Any]) -> list[str]:
    """Return an object's keys in the order of jsonb, which puts shorter keys first."""
    return sorted(value, key=lambda key: (len(key.encode()), key))


def type_of(document: str) -> str:
    """Return the type of a valid document's value, as `json_typeof` names it."""
    names = {"{": "object", "[": "array", '"': "string", "t": "boolean", "f": "boolean", "n": "null"}
    return names.get(document.lstrip()[0], "number")


def elements(document: str) -> list[str]:
    """Return the text of each element of a valid array. Raise ValueError for another type."""
    return [text for _, text in _children(document, "array")]


def members(document: str) -> list[tuple[str, str]]:
    """Return the key and the value's text for each member of a valid object. Raise ValueError for another type."""
    children = _children(document, "object")
    return [(key, text) for (key, _), (_, text) in zip(children, children, strict=True)]


def _children(document: str, kind: str) -> Iterator[tuple[Any, str]]:
    """Yield the value and the text of each element of an array, or of each key and value of an object."""
    if type_of(document) != kind:
        raise ValueError(f"expected a JSON {kind}, but got a JSON {type_of(document)}; filter with jsonb_typeof")
    content = document.strip()[1:-1]
    end = 0
    while start := _VALUE_START.search(content, end):
        value, end = _DECODER.raw_decode(content, start.start())
        yield value, content[start.start() : end]


def _listed(items: list[str], indent: str) -> str:
    return ("," if indent else ", ").join(items) + indent
