"""Prepares captured records for a sink that stores whatever it gets, such as a file or a history table.

Two things in a captured topic are not data. A placeholder stands for a large value that did not change, and is removed.
A carrier (see `cdc.events`) says that the table is empty, and becomes a truncate event.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection, Sequence
from operator import attrgetter
from typing import Any

from msgspec import structs

from moldau.connect.records import Schema, SinkRecord
from moldau.connect.runtime.sink.declarations import changed_row, is_captured, is_truncate, unavailable_fields
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.snapshot_marks import find_mark
from moldau.serialization.changes.wrappers import names_connector

logger = logging.getLogger("moldau.connect")

_TOPIC = attrgetter("topic")


def may_be_captured(records: Sequence[SinkRecord]) -> bool:
    """Return whether a batch has a captured topic. Only the first and the last record of each topic are examined."""
    lasts = dict(zip(map(_TOPIC, records), records, strict=True))
    firsts = dict(zip(map(_TOPIC, reversed(records)), reversed(records), strict=True))
    return any(map(is_captured, (*firsts.values(), *lasts.values())))


def truncate_event(record: SinkRecord) -> SinkRecord | None:
    """Return the event that a history stores for a truncate, or None if the record is no truncate.

    The event's `before` is empty instead of null, so that ExtractNewRecordState rewrites it like a delete.
    """
    if not is_truncate(record):
        return None
    mark = find_mark(record.headers)
    source = record.value["source"] if names_connector(record.value) else dict(mark.source if mark else ())
    source = {"ts_ms": mark and mark.time_ms, **source}
    value = {"before": {}, "after": None, "source": source, "op": "t", "ts_ms": record.timestamp}
    headers = [header for header in record.headers if not header[0].startswith("moldau.")]
    return SinkRecord(record.topic, record.partition, record.offset, None, value, record.timestamp, headers)


def shows_truncate(transformed: SinkRecord) -> bool:
    """Return whether a truncate event still has its operation after the transforms, under any name."""
    return isinstance(transformed.value, dict) and "t" in transformed.value.values()


def without_fields(record: SinkRecord, fields: Collection[str]) -> SinkRecord:
    """Return a captured record whose changed row lacks these fields. A missing field differs from a null."""
    row = {name: value for name, value in (changed_row(record) or {}).items() if name not in fields}
    schema = record.value_schema
    if changed_row(record) is record.value:
        return structs.replace(record, value=row, value_schema=schema and _reduced(schema, fields))
    side = "after" if record.value.get("after") else "before"
    if schema is not None and side in schema.fields:
        schema = structs.replace(schema, fields={**schema.fields, side: _reduced(schema.fields[side], fields)})
    value: dict[str, Any] = record.value | {side: row}
    return structs.replace(record, value=value, value_schema=schema)


def _reduced(schema: Schema, fields: Collection[str]) -> Schema:
    return structs.replace(schema, fields={name: of for name, of in schema.fields.items() if name not in fields})


class PlaceholderFilter:
    """Removes the placeholders from one task's records, and counts them.

    In Debezium's envelope, a placeholder is part of the format, and its readers may expect it. It is removed there only
    if `in_envelopes` is true.
    """

    def __init__(self, connector: str, counts: Counter[str], *, in_envelopes: bool) -> None:
        self._connector = connector
        self._counts = counts
        self._in_envelopes = in_envelopes
        self._warnings = LogLimiter(logger)

    def filtered(self, records: Sequence[SinkRecord]) -> Sequence[SinkRecord]:
        """Return the records without the fields that hold a placeholder."""
        return list(map(self._filtered, records)) if may_be_captured(records) else records

    def _filtered(self, record: SinkRecord) -> SinkRecord:
        fields = unavailable_fields(record)
        if not fields or not (self._in_envelopes or changed_row(record) is record.value):
            return record
        self._counts["omitted_unchanged_values"] += len(fields)
        self._warnings.warn(
            "%s omits %s from some records of %s, because an update did not send the unchanged large value. Unless "
            "the target keeps a field's earlier value, give the source table REPLICA IDENTITY FULL",
            self._connector,
            ", ".join(fields),
            record.origin.topic,
            key=record.origin.topic,
        )
        return without_fields(record, fields)
