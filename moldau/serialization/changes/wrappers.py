"""Recognizes the objects that JsonConverter and change capture put around a row."""

from __future__ import annotations

from typing import Any

_CONNECT_TYPES = (
    "struct",
    "array",
    "map",
    "string",
    "bytes",
    "boolean",
    "float",
    "double",
    "int8",
    "int16",
    "int32",
    "int64",
)


def is_wrapped(value: Any) -> bool:
    """Whether JsonConverter has written the value with its schema."""
    if type(value) is not dict or len(value) != 2 or "payload" not in value or "schema" not in value:
        return False
    return value["schema"] is None or (type(value["schema"]) is dict and value["schema"].get("type") in _CONNECT_TYPES)


def is_envelope(value: Any) -> bool:
    if type(value) is not dict or type(value.get("source")) is not dict or type(value.get("op")) is not str:
        return False
    return "before" in value or "after" in value or "connector" in value["source"]
