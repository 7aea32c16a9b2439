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


def with_json_texts(fields: dict[str, Any], header: bytes) -> dict[str, Any]:
    """Return the fields, with JSON text in place of the strings that the header names. Raises ValueError."""
    names = [name for name in _NAMES.decode(header) if type(fields.get(name)) is str]
    return fields | {name: msgspec.json.encode(fields[name]).decode() for name in names}
