"""**An added column** is `NULL` in older rows until capture has read the table again.

A `NOT NULL` column gets its constant default at once, unless several sources share the table. Debezium sends no events
for older rows, so send it an `execute-snapshot` signal.

Implementation:
Gives a new column's default to the rows of events that are older than the column.

The source gave it to those rows without any event. That is certain only for a required field: an optional one may have
got its default after it was added, and then its old rows are NULL. The sink fills the rows that the target has when it
adds the column, but older events may be written after that: those of the same batch, and those of other partitions.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec import structs

from moldau.connect.records import Schema, SinkRecord, TopicPartition
from moldau.connect.sql.database import SqlTable, TableName
from moldau.connect.sql.sink.debezium_types import has_constant_default
from moldau.connect.sql.sink.migrations.renames import RENAMES, steps_in


def is_filled(schema: Schema) -> bool:
    """Whether the rows that are older than the field's column get its default."""
    return not schema.optional and has_constant_default(schema)


class _Added(NamedTuple):
    schema: Schema
    # The first event with the field. A later one without it was written after the source dropped the column.
    first_offsets: dict[TopicPartition, int]


class AddedColumns:
    """The columns with a default that this task creates. A batch that is retried gets the same defaults."""

    def __init__(self) -> None:
        self._added: defaultdict[tuple[TableName, str], dict[str, _Added]] = defaultdict(dict)  # by table and topic

    def with_defaults(
        self, name: TableName, table: SqlTable | None, rows: Sequence[SinkRecord]
    ) -> Sequence[SinkRecord]:
        """`rows` are those of envelopes, and `table` has not been fitted to them yet."""
        firsts = {
            (row.topic, row.original_topic, row.partition, id(row.value_schema)): row
            for row in reversed(rows)
            if row.value is not None
        }.values()
        for row in firsts:
            self._note(name, table, row)
        if not any(self._lacking(name, row) for row in firsts):
            return rows
        schemas: dict[tuple[object, ...], Schema] = {}
        completed = []
        for row in rows:
            if row.value is not None and row.value_schema is not None and (lacking := self._lacking(name, row)):
                form = (row.topic, id(row.value_schema), *lacking)
                if form not in schemas:
                    schemas[form] = structs.replace(row.value_schema, fields={**row.value_schema.fields, **lacking})
                defaults = {field: schema.default for field, schema in lacking.items()}
                completed.append(structs.replace(row, value=row.value | defaults, value_schema=schemas[form]))
            else:
                completed.append(row)
        return completed

    def _note(self, name: TableName, table: SqlTable | None, row: SinkRecord) -> None:
        added, origin = self._added[name, row.origin.topic], row.origin
        for field, schema in _fields(row):
            if field not in added and is_filled(schema) and (table is None or table.column(field) is None):
                added[field] = _Added(schema, {})
            if field in added:
                offsets = added[field].first_offsets
                offsets[origin] = min(row.offset, offsets.get(origin, row.offset))

    def _lacking(self, name: TableName, row: SinkRecord) -> dict[str, Schema]:
        origin = row.origin
        return {
            field: each.schema
            for field, each in self._added[name, origin.topic].items()
            if row.value_schema is not None
            and field not in row.value_schema.fields
            and row.offset <= each.first_offsets.get(origin, row.offset)
            and not _is_after_drop(row, field)
        }


def _is_after_drop(row: SinkRecord, field: str) -> bool:
    """Offsets do not tell that if the row's partition never had the field."""
    header = dict(row.headers).get(RENAMES)
    return header is not None and any(step.old == field for step in steps_in(row, header))


def _fields(row: SinkRecord) -> Iterable[tuple[str, Schema]]:
    return () if row.value_schema is None else row.value_schema.fields.items()
