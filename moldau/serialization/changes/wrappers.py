"""Recognizes the wrappers around a row: JsonConverter's `schema` and `payload`, and Debezium's envelope."""

from __future__ import annotations

from typing import Any

# Callers that know only the field names recognize Debezium's envelope by these fields.
ENVELOPE_FIELDS = frozenset({"op", "source", "after"})

_ROW_OPERATIONS = ("c", "r", "u", "d")  # create, read by a snapshot, update, delete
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
    """Return whether a value is JsonConverter's wrapper of `schema` and `payload`."""
    if type(value) is not dict or len(value) != 2 or "payload" not in value or "schema" not in value:
        return False
    return value["schema"] is None or (type(value["schema"]) is dict and value["schema"].get("type") in _CONNECT_TYPES)


def unwrapped_key(key: Any) -> Any:
    """Return a key without the schema that JsonConverter may have put around it. The schema is not checked."""
    return key["payload"] if isinstance(key, dict) and key.keys() == {"schema", "payload"} else key


def is_envelope(value: Any, *, is_expected: bool = False) -> bool:
    """Return whether a value is an event in Debezium's envelope.

    An envelope has a string `op`, an object `source`, and at least one of `before`, `after` and `source.connector`.
    With `is_expected`, the user has declared that the topic holds change events, so `op` and `source` are enough.
    """
    if not (isinstance(value, dict) and isinstance(value.get("source"), dict) and isinstance(value.get("op"), str)):
        return False
    return is_expected or "before" in value or "after" in value or "connector" in value["source"]


def is_table_change(value: Any) -> bool:
    """Return whether a value is a Debezium envelope for a changed row or a truncate."""
    return is_envelope(value) and (
        (value["op"] in _ROW_OPERATIONS and ("after" in value or "before" in value)) or value["op"] == "t"
    )


def names_connector(value: Any) -> bool:
    """Return whether a value is a Debezium envelope with the field `source.connector`."""
    return isinstance(value, dict) and "op" in value and is_envelope(value) and "connector" in value["source"]
