"""Writes and reads the header `moldau.json.strings`. The header says which JSON fields hold a string.

The capture connectors write a database's JSON columns as text, so `{"doc": "123"}` could mean the string "123" or the
number 123. The header removes the doubt: it is a JSON array of the fields that really are strings. Records without such
a field have no header.

A string in a list, struct or map is named by a path, such as `/order/doc`. The path is a JSON Pointer that omits list
indexes. The segment `*` matches every key.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

JSON_STRINGS_HEADER = "moldau.json.strings"

_FIELDS = msgspec.json.Decoder(dict[str, msgspec.Raw])
_NAMES = msgspec.json.Decoder(list[str])
_ITEMS = msgspec.json.Decoder(list[msgspec.Raw])

_Headers = Sequence[tuple[str, Any]]


def path_of(field: str) -> str:
    """Return a field name as one escaped JSON Pointer segment, with its leading slash."""
    return "/" + field.replace("~", "~0").replace("/", "~1")


def json_strings_header(value: bytes, json_fields: Sequence[str]) -> tuple[str, bytes] | None:
    """Return the `moldau.json.strings` header for a record. Return None if no JSON field holds a string.

    `value` is a JSON object. `json_fields` are names or paths.
    """
    fields = _FIELDS.decode(value)
    names = [
        name
        for name in json_fields
        if (memoryview(fields[name])[0] == ord('"') if name in fields else _has_string(value, _keys(name)))
    ]
    return (JSON_STRINGS_HEADER, msgspec.json.encode(names)) if names else None


def marked_fields(value: Any, headers: _Headers) -> dict[str, Any]:
    """Return the top-level strings and lists that the header `moldau.json.strings` names, by field.

    Raise ValueError if the header is invalid.
    """
    if not (names := _names(value, headers)):
        return {}
    strings = {name: value[name] for name in names if type(value.get(name)) is str}
    if len(strings) == len(names):
        return strings
    return strings | {
        name: field for name, field in value.items() if type(field) in (str, list) and path_of(name) in names
    }


def with_marks(headers: _Headers, value: Any, fields: Sequence[str]) -> _Headers:
    """Return the headers, with these fields of the record's value added to the header `moldau.json.strings`."""
    others = [header for header in headers if header[0] != JSON_STRINGS_HEADER]
    return [*others, (JSON_STRINGS_HEADER, msgspec.json.encode([*_names(value, headers), *fields]))]


def marked_values(value: Any, headers: _Headers) -> list[Any]:
    """Return the strings and lists in the fields that the header `moldau.json.strings` names, at any depth.

    Raise ValueError if the header is invalid.
    """
    paths = [[name] if name in value else _keys(name) for name in _names(value, headers)]
    return [item for path in paths if path for item in _at(value, path)]


def with_renamed_marks(headers: _Headers, before: dict[str, Any], marked: Sequence[Any], after: Any) -> _Headers:
    """Update the header `moldau.json.strings` after a transform has moved fields. Return all headers.

    `before` and `after` are the record's value before and after the transform. `marked` holds the values of the fields
    that the header listed before the transform. These values are found in `after` by object identity.
    """
    if not (names := _names(after, headers)):
        return headers
    identities = set(map(id, marked))
    moved = [
        name if type(value) is str else path_of(name)
        for name, value in after.items()
        if id(value) in identities and before.get(name) is not value
    ]
    kept = [name for name in names if name.startswith("/") or type(before.get(name)) is str]
    header = msgspec.json.encode([*kept, *moved])
    return [(name, header if name == JSON_STRINGS_HEADER else value) for name, value in headers]


def _names(value: Any, headers: _Headers) -> list[str]:
    """Return the names and paths in the header `moldau.json.strings`, or [] if it is missing or does not apply."""
    if not headers or type(value) is not dict or (header := dict(headers).get(JSON_STRINGS_HEADER)) is None:
        return []
    return _NAMES.decode(header)


def _keys(path: str) -> list[str]:
    """Split a JSON Pointer into its unescaped keys."""
    return [key.replace("~1", "/").replace("~0", "~") for key in path.split("/")[1:]]


def _matching(fields: Mapping[str, Any], key: str) -> list[Any]:
    return [value for name, value in fields.items() if key in (name, "*")]


def _has_string(text: bytes | msgspec.Raw, keys: Sequence[str]) -> bool:
    """Return whether the JSON text may have a string at the path `keys`.

    Numbers stay undecoded, because Python rejects some valid JSON numbers.
    """
    first = chr(memoryview(text)[0])
    if not keys:
        # This can also be true for a list of objects. Naming such a list in the header is harmless.
        return first != "{" and b'"' in bytes(text)
    if first == "[":
        return any(_has_string(item, keys) for item in _ITEMS.decode(text))
    return first == "{" and any(_has_string(field, keys[1:]) for field in _matching(_FIELDS.decode(text), keys[0]))


def _at(root: dict[str, Any], path: Sequence[str]) -> Iterator[Any]:
    """Yield the strings and lists at or below a path of keys, descending into every list on the way.

    CPython shares one object between equal strings of one character. Such a string is therefore replaced with a new
    object, because callers recognize the yielded values by identity. Otherwise an equal string in another field would
    match too.
    """
    pending: list[tuple[Any, Sequence[str]]] = [(root, path)]
    while pending:
        parent, keys = pending.pop()
        if type(parent) is list:
            children = [(index, keys) for index in range(len(parent))]
        else:
            children = [(name, keys[1:]) for name in parent if not keys or keys[0] in (name, "*")]
        for place, rest in children:
            if not rest and type(parent[place]) is str and len(parent[place]) == 1:
                parent[place] = "".join((parent[place], ""))
            if not rest and type(parent[place]) in (str, list):
                yield parent[place]
            if type(parent[place]) in (list, dict):
                pending.append((parent[place], rest))
