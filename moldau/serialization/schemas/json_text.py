"""Reads and writes the JSON of schemas as Confluent's registry does.

Reading allows comments, rejects NaN, and limits size and depth. Writing matches Jackson's output exactly, because a
registry identifies a schema by its text.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterable, Mapping
from typing import Any, NoReturn

from moldau.core.base import options
from moldau.serialization.schemas import limits
from moldau.serialization.schemas.errors import SchemaError, excerpt

_STRING_OR_COMMENT = re.compile(r'("(?>(?:[^"\\]|\\.)*)")|/\*.*?\*/|//[^\n]*', re.DOTALL)
_ESCAPED = re.compile(r'[\x00-\x1f"\\]')
_SHORT_ESCAPES = {'"': '\\"', "\\": "\\\\", "\b": "\\b", "\t": "\\t", "\n": "\\n", "\f": "\\f", "\r": "\\r"}
_MAX_DIGITS = 1000


def read(text: str) -> Any:
    """Parse a schema's JSON text. Raise SchemaError if it is invalid, too long or too deeply nested."""
    if len(text) > limits.MAX_TEXT:
        raise SchemaError(f"the schema has {len(text):,} characters, the limit is {limits.MAX_TEXT:,}")
    text = text.removeprefix("\ufeff")
    try:
        text.encode()
    except UnicodeEncodeError:
        raise SchemaError("the schema holds half of a surrogate pair, which is not valid Unicode") from None
    try:
        value = _load(text)
    except json.JSONDecodeError as error:
        if "/*" not in text and "//" not in text:
            raise _no_json(text, error) from None
        try:
            value = _load(_STRING_OR_COMMENT.sub(lambda match: match[1] or " ", text))
        except json.JSONDecodeError:
            raise _no_json(text, error) from None
    check_depth(value)
    return value


def _load(text: str) -> Any:
    try:
        return json.loads(text, parse_int=_integer, parse_float=_float, parse_constant=_constant)
    except RecursionError:
        raise too_deep() from None


def _no_json(text: str, error: json.JSONDecodeError) -> SchemaError:
    if not text.strip():
        return SchemaError("the schema is empty")
    near = excerpt(text[max(0, error.pos - 10) : error.pos + 20])
    return SchemaError(f"invalid JSON: {error.msg} in line {error.lineno}, column {error.colno}, near {near!r}")


def too_deep() -> SchemaError:
    return SchemaError(f"nested deeper than {limits.MAX_DEPTH} levels")


def _integer(digits: str) -> int:
    if len(digits) > _MAX_DIGITS:
        raise SchemaError(f"a number has {len(digits):,} digits; the limit is {_MAX_DIGITS:,}")
    return int(digits)


def _float(digits: str) -> float:
    number = float(digits)
    if math.isinf(number):
        raise SchemaError(f"the number {excerpt(digits)} is too large")
    return number


def _constant(name: str) -> NoReturn:
    raise SchemaError(f"{name} is not valid JSON")


def check_depth(value: Any) -> None:
    """Raise SchemaError if a value is nested too deeply. The check itself does not recurse."""
    level: list[Any] = [value]
    for _ in range(limits.MAX_DEPTH):
        if not (level := [inner for outer in level for inner in _inner(outer)]):
            return
    raise too_deep()


def _inner(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    return value if isinstance(value, list) else ()


def write(value: Any) -> str:
    """Return a value as compact JSON, exactly as Java's Jackson writes it."""
    if isinstance(value, str):
        return _string(value)
    parts = []  # Avoid a comprehension here. Its extra stack frame would halve the nesting depth that can be written.
    if isinstance(value, Mapping):
        for key, inner in value.items():
            parts.append(f"{_string(key)}:{write(inner)}")
        return "{" + ",".join(parts) + "}"
    if isinstance(value, list | tuple):
        parts += map(write, value)
        return "[" + ",".join(parts) + "]"
    return java_double(value) if isinstance(value, float) else json.dumps(value)


def _string(text: str) -> str:
    return '"' + _ESCAPED.sub(lambda match: _SHORT_ESCAPES.get(match[0]) or f"\\u{ord(match[0]):04X}", text) + '"'


def java_double(number: float) -> str:
    """Format a double as Java does, such as 1.0E10. NaN and the infinities are quoted."""
    return options.java_double(number) if math.isfinite(number) else f'"{json.dumps(number)}"'
