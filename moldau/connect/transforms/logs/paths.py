"""Finds and changes fields by dotted names.

Parsers flatten {"http": {"status": 200}} to {"http.status": 200}, and converters do not. So `http.status` means either,
and a name that exists with its dots comes first.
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
    """JSON that a source passed as it is, decoded; bytes as text; anything else unchanged."""
    if type(data) not in _ENCODED:
        return data
    return data.decode(errors="replace") if type(data) is bytes else _DECODER.decode(data)


def is_number(value: Any) -> bool:
    return type(value) in (int, float, Decimal)


def path_of(data: Any, name: str) -> Path | None:
    """The keys that lead to a field, or None if there is no such field."""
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
    """A field of a readable value, or None. A text has the fields `message` and `severity`."""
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
    """The same, but an object that a parser has flattened is returned as a struct of its parts."""
    if (field := field_of(data, name)) is not None or type(data) is not dict:
        return field
    return parts_of(data, name) or None


def part_names(fields: Iterable[Any], name: str) -> list[str]:
    """Return the names of the fields that an object was flattened to."""
    prefix = f"{name}."
    return [part for part in fields if type(part) is str and part.startswith(prefix)]


def moves_object(old: str, new: str, later_fields: Collection[str]) -> bool:
    """Return whether a rename applies to a flattened object. A later step, such as a mask, must still find it."""
    return old not in later_fields and not part_names([new, *later_fields], old)


def parts_of(fields: dict[str, Any], name: str) -> dict[str, Any]:
    """Return a flattened object's fields by their names within it. It may be in a struct, such as Parse's target."""
    first, dot, rest = name.partition(".")
    nested = parts_of(fields[first], rest) if dot and type(fields.get(first)) is dict else None
    return nested or {part[len(name) + 1 :]: fields[part] for part in part_names(fields, name)}


def place_for(fields: dict[str, Any], name: str) -> Path:
    """Where a field is, or else where it belongs: in the structs that its name begins with, as far as they exist."""
    if path := path_of(fields, name):
        return path
    first, dot, rest = name.partition(".")
    return (first, *place_for(fields[first], rest)) if dot and type(fields.get(first)) is dict else (name,)


def with_field(fields: dict[str, Any], path: Path, value: Any) -> dict[str, Any]:
    """A copy in which the field has this value."""
    return {**fields, path[0]: with_field(readable(fields[path[0]]), path[1:], value) if path[1:] else value}


def taken(fields: dict[str, Any], path: Path) -> tuple[dict[str, Any], Any]:
    """A copy without the field, and the field's value."""
    rest = fields.copy()
    if not path[1:]:
        return rest, rest.pop(path[0])
    rest[path[0]], value = taken(readable(fields[path[0]]), path[1:])
    return rest, value


def with_parts(exceptions: Sequence[str], is_chosen: Callable[[str], bool]) -> list[str]:
    """Return the globs, also for the flattened parts of each field that would be chosen without its exception."""
    return [*exceptions, *(f"{glob}.*" for glob in exceptions if is_chosen(glob))]


def glob_matcher(globs: Sequence[str]) -> Callable[[str], bool]:
    """Whether a dotted name matches one of the globs. `*` also matches dots."""
    match = re.compile("|".join(map(fnmatch.translate, globs)) or "(?!)").match
    cached = lru_cache(maxsize=4096)(lambda name: match(name) is not None)
    return lambda name: cached(name) if len(name) <= 256 else match(name) is not None
