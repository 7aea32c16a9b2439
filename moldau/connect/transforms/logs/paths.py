"""Finds and changes fields by dotted names.

Parsers flatten {"http": {"status": 200}} to {"http.status": 200}, but converters do not. The name `http.status` finds
both forms, and the flattened form takes precedence.
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from decimal import Decimal
from functools import lru_cache
from typing import Any

import msgspec

from moldau.connect.json_numbers import exact_number
from moldau.connect.parsing.failures import severity_of_text

Path = tuple[str, ...]

_DECODER = msgspec.json.Decoder(float_hook=exact_number)
_ENCODED = (msgspec.Raw, bytes)


def readable(data: Any) -> Any:
    """Decode raw JSON to a value and bytes to text. Return anything else unchanged."""
    if type(data) not in _ENCODED:
        return data
    return data.decode(errors="replace") if type(data) is bytes else _DECODER.decode(data)


def is_number(value: Any) -> bool:
    return type(value) in (int, float, Decimal)


def path_of(data: Any, name: str) -> Path | None:
    """Resolve a dotted field name to a path of keys. Return None if there is no such field."""
    if type(data) is msgspec.Raw:
        data = readable(data)
    if not isinstance(data, dict):
        return None
    if name in data:
        return (name,)
    dot = name.find(".")
    while dot >= 0:
        if name[:dot] in data and (rest := path_of(data[name[:dot]], name[dot + 1 :])):
            return (name[:dot], *rest)
        dot = name.find(".", dot + 1)
    return None


def field_of(data: Any, name: str) -> Any:
    """Return the field with a dotted name, or None. Plain text has the fields `message` and `severity`."""
    if type(data) is dict and name in data:
        return readable(data[name])
    if type(data) is str:
        if name == "severity":
            return severity_of_text(data)
        return data if name == "message" else None
    if (path := path_of(data, name)) is None:
        return None
    for key in path:
        data = readable(data[key])
    return data


def field_or_parts(data: Any, name: str) -> Any:
    """Return the field with a dotted name, or None if it is missing.

    A flattened object is put together again: for `http`, the field `http.status` gives `{"status": ...}`.
    """
    if (field := field_of(data, name)) is not None or type(data) is not dict:
        return field
    return parts_of(data, name) or None


def part_names(fields: Iterable[Any], name: str) -> list[str]:
    """Return the names of the flattened subfields of `name`, such as `http.status` for `http`."""
    prefix = f"{name}."
    return [part for part in fields if type(part) is str and part.startswith(prefix)]


def moves_object(old: str, new: str, later_fields: Collection[str]) -> bool:
    """Return whether renaming `old` to `new` should also rename the flattened subfields of `old`.

    The subfields keep their names if `new` is itself a subfield of `old`, as in renaming `user` to `user.name`. They
    also keep their names if a later transform, such as a mask, still refers to `old`.
    """
    return old not in later_fields and not part_names([new, *later_fields], old)


def parts_of(fields: dict[str, Any], name: str) -> dict[str, Any]:
    """Return the flattened subfields of `name`, without their prefix. For `http`, `http.status` becomes `status`.

    The subfields may be inside a struct, such as the target field of Parse.
    """
    first, dot, rest = name.partition(".")
    nested = parts_of(fields[first], rest) if dot and type(fields.get(first)) is dict else None
    return nested or {part[len(name) + 1 :]: fields[part] for part in part_names(fields, name)}


def place_for(fields: dict[str, Any], name: str) -> Path:
    """Return the path of a field. For a new field, the path descends into existing structs as far as it can."""
    if path := path_of(fields, name):
        return path
    first, dot, rest = name.partition(".")
    return (first, *place_for(fields[first], rest)) if dot and type(fields.get(first)) is dict else (name,)


def with_field(fields: dict[str, Any], path: Path, value: Any) -> dict[str, Any]:
    """Return a copy of `fields` with `value` at `path`."""
    return {**fields, path[0]: with_field(readable(fields[path[0]]), path[1:], value) if path[1:] else value}


def taken(fields: dict[str, Any], path: Path) -> tuple[dict[str, Any], Any]:
    """Return a copy of `fields` without the field at `path`, and that field's value."""
    rest = fields.copy()
    if not path[1:]:
        return rest, rest.pop(path[0])
    rest[path[0]], value = taken(readable(fields[path[0]]), path[1:])
    return rest, value


def with_parts(exceptions: Sequence[str], is_chosen: Callable[[str], bool]) -> list[str]:
    """Extend a list of globs so that it also matches flattened subfields.

    For example, `http.*` is added for the glob `http`. This is done only if `is_chosen(glob)` is true.
    """
    return [*exceptions, *(f"{glob}.*" for glob in exceptions if is_chosen(glob))]


def glob_matcher(globs: Sequence[str]) -> Callable[[str], bool]:
    """Return a function that tests whether a dotted name matches any of the globs. `*` also matches dots."""
    match = re.compile("|".join(map(fnmatch.translate, globs)) or "(?!)").match
    cached = lru_cache(maxsize=4096)(lambda name: match(name) is not None)
    return lambda name: cached(name) if len(name) <= 256 else match(name) is not None
