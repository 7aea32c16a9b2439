"""Recognizes Debezium's change events and metadata records, with or without schemas."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Any

import msgspec

from moldau.connect.records import Schema, SinkRecord
from moldau.serialization.changes.snapshot_marks import find_mark
from moldau.serialization.changes.wrappers import is_table_change

_TRANSACTION = frozenset({"status", "id", "event_count", "data_collections"})
_METADATA_SCHEMAS = (
    "io.debezium.connector.common.Heartbeat",
    "io.debezium.connector.common.TransactionMetadataValue",
    ".SchemaChangeValue",
)


# This is an IntEnum for speed. Hashing a plain Enum runs Python code, and happens for each record.
class EventKind(IntEnum):
    CHANGE = 1  # an envelope with a row's change, or a truncate
    METADATA = 2  # a heartbeat, schema change, transaction boundary or logical message


def may_be_events(fields: Sequence[str]) -> bool:
    """Return whether schemaless records with these fields could be Debezium events."""
    has_source = "source" in fields and ("op" in fields or "ddl" in fields)
    return has_source or "data_collections" in fields or tuple(fields) == ("ts_ms",)


def event_kind(record: SinkRecord) -> EventKind | None:
    """Classify a record as a Debezium change or as Debezium metadata. Return None for other records.

    An event that a transform has flattened counts as an ordinary record.
    """
    value = record.value
    if not isinstance(value, dict) or not ("source" in value or "ts_ms" in value or "data_collections" in value):
        return None
    name = (record.value_schema and record.value_schema.name) or ""
    source = value.get("source")
    is_declared = isinstance(source, dict) and ("connector" in source or name.endswith(".Envelope"))
    if (is_declared or record.value_schema is None) and is_table_change(value):
        return EventKind.CHANGE
    if is_declared and ((value.get("op") == "m" and "message" in value) or "ddl" in value):
        return EventKind.METADATA
    is_heartbeat = len(value) == 1 and record.origin.topic.startswith("__debezium-heartbeat")
    is_transaction = value.keys() >= _TRANSACTION and value["status"] in ("BEGIN", "END")
    return EventKind.METADATA if is_heartbeat or is_transaction or name.endswith(_METADATA_SCHEMAS) else None


def with_carrier_source(record: SinkRecord) -> SinkRecord:
    """Convert a tombstone whose snapshot header names a source to a delete event. Leave other records unchanged.

    Unlike a tombstone, a delete event names its source table, which the sink needs to choose the target table.
    """
    if record.value is None and (mark := find_mark(record.headers)) is not None and mark.source:
        return msgspec.structs.replace(record, value={"op": "d", "before": None, "source": dict(mark.source)})
    return record


def as_in_topic(record: SinkRecord) -> SinkRecord:
    """Return a change event with its rows as the converter decoded them.

    This undoes the conversion to the types in the header `moldau.types`.
    """
    if record.untyped_rows is None:
        return record
    return msgspec.structs.replace(record, value=record.value | record.untyped_rows, value_schema=None)


def changed_row(envelope: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a change event's new row, or else its old row, or else an empty dict."""
    row = envelope.get("after") or envelope.get("before")
    return row if isinstance(row, dict) else {}


def row_schema(record: SinkRecord) -> Schema | None:
    """Return the schema of the rows in a change event, or None if the event has no schema."""
    return None if record.value_schema is None else record.value_schema.fields.get("after")
