"""Copies the headers of a stream program's corrections into their values, for sinks that only append.

A correction is a record with the header of a revision, a retraction or an early result. Its value gets two fields:

    {"page": "home", "views": 3, "_revision": 1, "_retracted": false}

All other records stay unchanged, so that a topic without corrections gives the same target with and without marks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import structs

from moldau.connect.records import Schema, SinkRecord
from moldau.connect.transforms.data import parsed
from moldau.connect.transforms.schemas import SchemaCache
from moldau.serialization.retractions import is_correction, is_retraction, revision_of

REVISION_FIELD = "_revision"
RETRACTED_FIELD = "_retracted"
MARK_SCHEMAS = {REVISION_FIELD: Schema("int64", optional=True), RETRACTED_FIELD: Schema("boolean", optional=True)}
SKIPPED_REVISIONS = "skipped_revisions"  # the counter of corrections that a target could not store
_VALUE_FIELD = "value"  # holds a value that is not an object; Parquet files have the same column for such values


class RevisionMarks:
    """Marks the corrections among a sink's records, except those for which `is_applied` returns True."""

    def __init__(self, is_applied: Callable[[SinkRecord], bool]) -> None:
        self._is_applied = is_applied
        self._schemas = SchemaCache(_marked_schema)

    def marked(self, records: Sequence[SinkRecord]) -> list[SinkRecord]:
        """Return the records with their marks. A tombstone has no value to mark, and stays a tombstone."""
        return [
            self._marked(record) if needs_marks(record) and not self._is_applied(record) else record
            for record in records
        ]

    def _marked(self, record: SinkRecord) -> SinkRecord:
        """Return a correction with the marks in its value and its schema."""
        marks = {REVISION_FIELD: revision_of(record.headers), RETRACTED_FIELD: is_retraction(record.headers)}
        value = parsed(record.value)
        schema = record.value_schema
        # Text and bytes keep their type, because some formats can write nothing else.
        if isinstance(value, str):
            return structs.replace(record, value=_marked_json(value, marks).decode())
        if isinstance(value, bytes):
            return structs.replace(record, value=_marked_json(value, marks))
        is_object = isinstance(value, dict) and (schema is None or schema.type == "struct")
        fields = value if is_object else {_VALUE_FIELD: value}
        return structs.replace(record, value=fields | marks, value_schema=schema and self._schemas.get(schema))


def needs_marks(record: SinkRecord) -> bool:
    """Return whether a record is a correction with a value."""
    return bool(record.headers) and record.value is not None and is_correction(record.headers)


def _marked_schema(schema: Schema) -> Schema:
    """Return the schema of the marked values whose own schema is `schema`."""
    if schema.type != "struct":
        return Schema("struct", fields={_VALUE_FIELD: schema, **MARK_SCHEMAS})
    return structs.replace(schema, fields={**schema.fields, **MARK_SCHEMAS})


def _marked_json(content: str | bytes, marks: dict[str, Any]) -> bytes:
    """Return a JSON object with the content and the marks. If the content is JSON, its values keep their spelling."""
    with suppress(ValueError, RecursionError):
        return msgspec.json.encode(msgspec.json.decode(content, type=dict[str, msgspec.Raw]) | marks)
    value: object = content  # Bytes that are not text become Base64.
    with suppress(ValueError, RecursionError):
        value = content.decode() if isinstance(content, bytes) else content
        value = msgspec.json.decode(content, type=msgspec.Raw)
    return msgspec.json.encode({_VALUE_FIELD: value, **marks})
