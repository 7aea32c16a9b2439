"""Recognizes the envelope of a change event."""

from __future__ import annotations

from typing import Any

from moldau.connect.transforms.base import Record
from moldau.connect.transforms.data import fields_of, parsed
from moldau.serialization.changes.time_types import TIME_PACKAGE, TIMESTAMP_UNITS_PER_SECOND
from moldau.serialization.changes.wrappers import is_table_change

# The number of units per second for each numeric timestamp type, by schema name.
UNITS_PER_SECOND: dict[str | None, int] = {
    TIME_PACKAGE + name: units for name, units in TIMESTAMP_UNITS_PER_SECOND.items()
}


def envelope_of(record: Record) -> dict[str, Any] | None:
    """Return the record's value if it is a change event, or None for a tombstone, a heartbeat and the like.

    Debezium checks only the schema's name. Moldau's default converter writes no schemas, so a value without a schema is
    recognized by its fields.
    """
    schema = record.value_schema
    if schema is not None:
        is_envelope = record.value is not None and (schema.name or "").endswith(".Envelope")
        return fields_of(record.value, schema) if is_envelope else None
    value = parsed(record.value)
    return value if is_table_change(value) else None
