"""The header that names the fields of a record whose type is JSON and whose value is a string.

Without it, `{"doc": "123"}` could have the string "123" or the JSON text of a number, as captured tables write it.
Its value is a JSON array of the names. A record without such a field does not have the header.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

JSON_STRINGS_HEADER = "moldau.json.strings"

_FIELDS = msgspec.json.Decoder(dict[str, msgspec.Raw])
_NAMES = msgspec.json.Decoder(list[str])


def json_strings_header(value: bytes, json_fields: Sequence[str]) -> tuple[str, bytes] | None:
    """Return the header for a JSON object that has all of `json_fields`, or None if it needs none."""
    fields = _FIELDS.decode(value)
    names = [name for name in json_fields if memoryview(fields[name])[0] == ord('"')]
    return (JSON_STRINGS_HEADER, msgspec.json.encode(names)) if names else None


def marked_strings(value: Any, headers: Sequence[tuple[str, Any]]) -> dict[str, str]:
    """Return the string fields of a record's value that its header names. Raises ValueError."""
    if not headers or type(value) is not dict or (header := dict(headers).get(JSON_STRINGS_HEADER)) is None:
        return {}
    return {name: value[name] for name in _NAMES.decode(header) if type(value.get(name)) is str}


def with_renamed_marks(
    headers: Sequence[tuple[str, Any]], before: dict[str, Any], after: Any
) -> Sequence[tuple[str, Any]]:
    """Return the headers of a transformed value. A string that moved to another field is known by its identity."""
    if type(after) is not dict or not (marked := marked_strings(before, headers)):
        return headers
    identities = set(map(id, marked.values()))
    moved = [name for name, value in after.items() if id(value) in identities and before.get(name) is not value]
    header = msgspec.json.encode([*marked, *moved])
    return [(name, header if name == JSON_STRINGS_HEADER else value) for name, value in headers]
