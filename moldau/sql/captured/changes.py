"""Converts the records of a captured table to the messages that `CapturedRows` applies.

A row is a JSON object with the current names of its columns. The declared types are applied only to current rows,
because a row from before a migration need not fit them.

An unusable record does not fail the query at once either. Its row becomes a JSON object with the field PROBLEM, which a
later change, truncate or snapshot removes like any other row.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

import msgspec
import numpy as np

from moldau.client.views.captured_tables import TableDeclaration
from moldau.serialization.changes.events import RowHeaders
from moldau.serialization.changes.payloads import UNREADABLE
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.schema_cache import SchemaCache, wait_for_registry
from moldau.serialization.settings import SerializerSettings
from moldau.serialization.structs.registry import StructRegistry
from moldau.sql.errors import QueryError
from moldau.sql.run import QueryRun
from moldau.sql.topics.log import selected
from moldau.streams.app import App
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.dsl.captured_tables import DEBEZIUM
from moldau.streams.dsl.values.schema import value_type
from moldau.streams.engine.sources.change_events import TableChanges
from moldau.streams.engine.topic_formats import TopicFormats
from moldau.streams.state.formats.captured_format import (
    ChangeMessage,
    EventOrigin,
    RowChange,
    SkippedChange,
    decode_message,
)

PROBLEM = "\0problem"  # no column can have this name

_UNDECLARED = "its columns were renamed or dropped, and the connector has not declared that yet; run the query again"
_KEYLESS = "it updates or deletes a row of a table without a key; give the table a primary key"
_UNREADABLE = f"it is not a valid change event; run {snapshot_command()}"
_OUT_OF_RANGE = {PROBLEM: "the value is out of range; correct it in the database"}

_Messages = Iterator[tuple[bytes, ChangeMessage]]


class ChangeReader:
    """Decodes the change events of one table, with the converters that stream programs use."""

    def __init__(self, run: QueryRun, table: TableDeclaration) -> None:
        """Plan how to read the table's topic. Raise QueryError if that is impossible."""
        self._topic = table.topic
        self._renames = {(rename.old, rename.new) for rename in table.renames}
        app = App("query")
        try:
            rows = app.table(
                table.topic,
                format=table.format,
                key_format=table.key_format,
                changes=DEBEZIUM,
                renames=table.timed_renames,
                name="captured",
            )
        except ValueError as error:
            raise QueryError(f"the declaration of {table.topic} is invalid ({error}): restart its connector") from None
        rows.to("rows")  # This sink never runs. Without a sink, the plan would leave out the source.
        plan = app.plan()
        [[root]] = plan.sources.values()
        registry = None
        if plan.uses_registry:
            if run.registry is None:
                raise QueryError(f"the format of {table.topic} needs a schema registry: set MOLDAU_REGISTRY")
            registry = StructRegistry(SchemaCache(SerializerSettings(), [run.registry]))
        self._formats = TopicFormats(plan, registry)
        self._read_value = self._formats.payload_reader(table.topic, table.format)
        source = plan.stream_of(root)
        self._changes = TableChanges(
            source, value_type(dict), self._formats, unreadable_value=_OUT_OF_RANGE, keys_by_offset=True
        )

    def messages(self, run: QueryRun, partition: int, records: RecordColumns) -> _Messages:
        """Yield the row key and the message of each change in a partition's next records."""
        if ids := self._formats.schema_ids(self._topic, records):
            fetch = partial(self._formats.fetch, ids)
            wait_for_registry(fetch, timeout_s=run.connection.timeout_s, on_wait=lambda _: run.check())
        cells, indexes = records.header_runs()
        are_declared = np.array(list(map(self._has_declared_renames, cells)))[indexes]
        if not are_declared.all():
            yield _problem(partition, records, int(np.flatnonzero(~are_declared)[-1]), _UNDECLARED)
            records = selected(records, are_declared)
        for index in records.keys.is_null().arg_true():
            if self._changes_earlier_row(records.values[index]):
                yield _problem(partition, records, index, _KEYLESS)
        if len(records):
            yield from self._converted(partition, records)

    def _converted(self, partition: int, records: RecordColumns) -> _Messages:
        """Convert records to messages. An unreadable record replaces the row of its key, if that key is readable."""
        rejected: dict[int, int] = {}  # the index of each unreadable record, by offset

        def reject(index: int, _error: object) -> None:
            rejected[int(records.offsets[index])] = index

        self._changes.partitions = partition
        messages = self._changes.convert(records, reject).records
        for key, value in zip(messages.keys.to_list(), messages.values, strict=True):
            message = decode_message(value or b"")
            if isinstance(message, SkippedChange):
                _, message = _problem(partition, records, rejected.pop(message.origin.offset), _UNREADABLE)
            yield key, message
        for index in rejected.values():
            yield _problem(partition, records, index, _UNREADABLE)

    def _has_declared_renames(self, packed_headers: bytes | None) -> bool:
        """Return whether the declaration has all renames in a record's headers. The converter rejects invalid ones."""
        with suppress(*UNREADABLE):
            return all(rename[:2] in self._renames for rename in RowHeaders(unpack_headers(packed_headers)).renames)
        return True

    def _changes_earlier_row(self, value: bytes | None) -> bool:
        with suppress(*UNREADABLE):
            return value is not None and self._read_value(value)[0]["op"] in ("u", "d")
        return False


def _problem(partition: int, records: RecordColumns, index: int, reason: str) -> tuple[bytes, RowChange]:
    """Return a row that says why a record is unusable, and a key that only such rows of its partition have."""
    offset = int(records.offsets[index])
    time_ms = int(records.timestamps[index])
    origin = EventOrigin(0, 0, 0, partition, offset, time_ms, (time_ms, 0))
    row = {PROBLEM: f"the record at offset {offset} of partition {partition} cannot be applied, because {reason}"}
    return b"\xff%d" % partition, RowChange(origin, msgspec.json.encode(row), (), False)
