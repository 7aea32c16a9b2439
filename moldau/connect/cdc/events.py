"""Turns a table's changes into records with Debezium's keys, envelopes, tombstones and headers.

`op` is `r` for a row of a snapshot, `c` for an insert, `u` for an update, `d` for a delete and `t` for a truncate.

Moldau adds its own headers. For example, `moldau.snapshot` tells sinks that a table was read again or truncated. An
empty table has no record to put this header on. The connector then sends a *carrier*: a record that changes nothing and
only carries the header.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec import structs

from moldau.client.views.captured_tables import MASKED, SourceType
from moldau.connect.cdc.connector import DEBEZIUM_VERSION, CaptureSource
from moldau.connect.cdc.key_masks import key_masking
from moldau.connect.cdc.masks import Mask
from moldau.connect.cdc.names import TableId, adjusted
from moldau.connect.cdc.schemas import INT64, STRING, TRANSACTION_BLOCK, optional, stand_in, zero
from moldau.connect.cdc.transactions import TransactionMetadata
from moldau.connect.converters.json_payloads import to_json
from moldau.connect.records import Schema, SourceRecord
from moldau.connect.source_texts import InexactRow, header_form
from moldau.core.base.errors import ConfigError
from moldau.serialization.changes.headers import TEXTS_HEADER
from moldau.serialization.changes.placeholder import PLACEHOLDER, SUPERSEDED, Placeholder
from moldau.serialization.changes.snapshot_marks import SNAPSHOT_HEADER, SnapshotMark
from moldau.serialization.repeated_records import CARRIER

_PLACEHOLDER = Placeholder(PLACEHOLDER)
Row = Sequence[Any]  # a value for each of a table's columns, as its schema describes it
Source = Mapping[str, Any]

_ORIGIN = ("connector", "name", "db", "schema", "table")


class Column(NamedTuple):
    """A column of a captured table, independent of the kind of database.

    `schema` has the column's default and says whether it is optional. It is None if the column's type is not supported,
    and the column is then left out of the records.
    """

    name: str
    schema: Schema | None
    type_name: str = ""  # the database's name for the type
    length: int | None = None
    scale: int | None = None
    # The value that replaces NULL in a required column without a default. If this is None, the zero value of the
    # schema's type is used.
    zero: Any = None
    source_type: SourceType | None = None  # for the table's declaration; no record has it


class Field(NamedTuple):
    """A column as it appears in a record's key or value."""

    name: str
    at: int  # the column's index in a row
    schema: Schema
    mask: Mask | None
    stand_in: Any  # the value to write if the row has None


def source_block(connector: CaptureSource, database: str, time_us: int, snapshot: str = "false") -> dict[str, Any]:
    """Return the fields of an event's `source` that all databases share, in the order of `source_schema`."""
    return {
        "version": DEBEZIUM_VERSION,
        "connector": connector.connector_name,
        "name": connector.prefix,
        "ts_ms": time_us // 1000,
        "snapshot": snapshot,
        "db": database,
        "sequence": None,
        "ts_us": time_us,
        "ts_ns": time_us * 1000,
    }


class TableEvents:
    """Builds the records of one version of a table. Create another one when its columns change."""

    def __init__(
        self,
        connector: CaptureSource,
        table: TableId,
        columns: Sequence[Column],
        primary_key: Sequence[str],
        source_schema: Schema,
        transactions: TransactionMetadata | None = None,
    ) -> None:
        """Derive the table's topic, and the fields and schemas of its keys and values."""
        self._connector = connector
        self._transactions = transactions
        self._skipped = frozenset(connector.skipped_operations)
        self._tombstones = connector.tombstones
        self._skips_unchanged = connector.skips_unchanged
        self.table = table
        self.topic = connector.topic(*table)
        self.headers = connector.history.headers(table)
        self._width = len(columns)
        known = {
            column.name: self._field(at, column, column.schema)
            for at, column in enumerate(columns)
            if column.schema is not None
        }
        key = connector.message_key(table, list(known), primary_key)
        self.key_fields = [self._key_field(known[name], columns[known[name].at]) for name in key if name in known]
        selected = (field for name, field in known.items() if connector.columns.match(f"{table}.{name}"))
        self.fields = [self._masked(field, columns[field.at]) for field in selected]
        self.column_names = [columns[field.at].name for field in self.fields]
        source_types = {field.name: MASKED if field.mask else columns[field.at].source_type for field in self.fields}
        connector.history.source_types[table] = {name: kind for name, kind in source_types.items() if kind}
        keys = connector.history.key_fields.setdefault(self.topic, {}).setdefault(table, [])
        keys += [field.name for field in self.key_fields if field.name not in keys]
        for used in (self.key_fields, self.fields):
            _require_distinct(table, columns, used)
        self.key_schema = self._struct("Key", self.key_fields) if self.key_fields else None
        row = optional(self._struct("Value", self.fields))
        fields = {"before": row, "after": row, "source": source_schema, "transaction": TRANSACTION_BLOCK, "op": STRING}
        times = dict.fromkeys(("ts_ms", "ts_us", "ts_ns"), optional(INT64))
        self.value_schema = Schema("struct", name=self._name("Envelope"), version=2, fields=fields | times)

    def _name(self, last: str) -> str:
        """Return the schema name `TOPIC.LAST`, adjusted as `schema.name.adjustment.mode` says."""
        return adjusted(f"{self.topic}.{last}", self._connector.schema_adjustment)

    def _struct(self, last: str, fields: Sequence[Field]) -> Schema:
        return Schema("struct", name=self._name(last), fields={field.name: field.schema for field in fields})

    def _field(self, at: int, column: Column, schema: Schema) -> Field:
        """Describe how the column at index `at` appears as a field in change events."""
        name = adjusted(column.name, self._connector.field_adjustment, is_field=True)
        has_own_zero = column.zero is not None and not schema.optional and schema.default is None
        return Field(name, at, schema, None, column.zero if has_own_zero else stand_in(schema))

    def _key_field(self, field: Field, column: Column) -> Field:
        """Return a column's field as it appears in keys. Raise ConfigError if it would reveal a hidden column."""
        schema, mask = key_masking(self._connector, self.table, column.name, field.schema, column.length)
        return field._replace(schema=schema, mask=mask)

    def _masked(self, field: Field, column: Column) -> Field:
        """Return the field with the column's mask applied. If configured, add the database type to the schema.

        Raise ConfigError if a mask names a column that is not text.
        """
        connector = self._connector
        name = f"{self.table}.{column.name}"
        for rule in connector.masks:
            if rule.columns.match(name) and (masking := rule.apply(field.schema, column.length)):
                field = field._replace(schema=masking[0], mask=masking[1])
                break
            if rule.hides and rule.columns.spells_out(name):
                raise ConfigError(
                    f"a column.mask setting matches {name} of type {column.type_name}, but masks apply only to text. "
                    "Exclude the column, or remove it from the mask setting to publish its values"
                )
        type_name = f"{self.table}.{column.type_name}"
        if connector.propagated_columns.match(name) or connector.propagated_types.match(type_name):
            facts = {"type": column.type_name.upper(), "length": column.length, "scale": column.scale}
            facts["name"] = column.name
            extra = {f"__debezium.source.column.{key}": str(value) for key, value in facts.items() if value is not None}
            return field._replace(schema=structs.replace(field.schema, parameters={**field.schema.parameters, **extra}))
        return field

    def key(self, row: Row) -> dict[str, Any] | None:
        return _values(self.key_fields, row) if self.key_fields else None

    def read(self, row: Row, source: Source) -> SourceRecord:
        """Return the record for a row of a snapshot."""
        return self._record("r", self.key(row), None, row, source, is_change=False)

    def create(self, row: Row, source: Source) -> list[SourceRecord]:
        return [] if "c" in self._skipped else [self._record("c", self.key(row), None, row, source)]

    def update(self, before: Row | None, after: Row, source: Source) -> list[SourceRecord]:
        """Return the records for an update, or an empty list if the settings skip it.

        A change of the key becomes a delete and a create. Each of them has the other key in a header.
        """
        key = self.key(after)
        if before is not None and self.changes_key(before, after):
            old = self.key(before)
            deleted = self.delete(before, source, self._key_header("newkey", key))
            if "c" in self._skipped:
                return deleted
            created = self._record("c", key, None, after, source, self._key_header("oldkey", old))
            lacks_values = _PLACEHOLDER.fields(created.value["after"])
            if lacks_values and deleted and self._connector.reread_obstacle(self.table) is None:
                created = structs.replace(created, headers=(*created.headers, SUPERSEDED))
            return [*deleted, created]
        if "u" in self._skipped:
            return []
        if self._skips_unchanged and before is not None and self._is_unchanged(before, after):
            return []
        return [self._record("u", key, before, after, source)]

    def _is_unchanged(self, before: Row, after: Row) -> bool:
        old, new = (row.texts if isinstance(row, InexactRow) else {} for row in (before, after))
        return all(before[at] == after[at] and old.get(at) == new.get(at) for _, at, *_ in self.fields)

    def changes_key(self, before: Row, after: Row) -> bool:
        return any(before[field.at] != after[field.at] for field in self.key_fields)

    def delete(self, row: Row, source: Source, *headers: tuple[str, bytes]) -> list[SourceRecord]:
        """Return the change event for a deleted row, followed by a tombstone if tombstones are enabled."""
        if "d" in self._skipped:
            return []
        record = self._record("d", self.key(row), row, None, source, *headers)
        return [record, structs.replace(record, value=None, value_schema=None)] if self._tombstones else [record]

    def truncate(self, source: Source) -> list[SourceRecord]:
        return [] if "t" in self._skipped else [self._record("t", None, None, None, source)]

    def carrier(self, source: Source, mark: SnapshotMark) -> list[SourceRecord]:
        """Return a record that tells sinks about a snapshot of an empty table, without changing any row.

        The record exists only to carry a header with the snapshot's id and state (`mark`). For a table with a key, the
        record is a tombstone whose key fields are all zero. No reader can mistake that for a row or a change. If the
        topic gets no tombstones, the record is a delete event with that key.

        For a table without a key, the record is a truncate event. Truncates are otherwise avoided, because a compacted
        topic rejects records without keys, and consumers may not expect them. The result is empty if the table's
        columns are unknown.
        """
        if not self.fields:
            return []
        row = [None] * self._width
        if self.key_fields:
            zeros = {field.name: zero(field.schema) for field in self.key_fields}
            for field in self.key_fields:
                row[field.at] = zeros[field.name]
            record = self._record("d", zeros, row, None, source, is_change=False)
        else:
            record = self._record("t", None, None, None, source, is_change=False)
        mark = structs.replace(mark, carrier=True)
        if self.key_fields and self._tombstones and self._connector.destinations.passes_tombstones(self.topic):
            record = structs.replace(record, value=None, value_schema=None)
            origin = tuple((name, source[name]) for name in _ORIGIN if source.get(name))
            mark = structs.replace(mark, source=origin, time_ms=source.get("ts_ms"))
        others = (header for header in record.headers if header[0] != SNAPSHOT_HEADER)
        return [structs.replace(record, headers=(*others, CARRIER, mark.header))]

    def _texts_header(self, row: InexactRow) -> tuple[tuple[str, bytes], ...]:
        """Return a header with the exact text of a row's inexact values.

        A value is inexact if it loses information in the record. Key columns and masked columns are left out. Return an
        empty tuple if no value remains.
        """
        # Leave out key columns, so that a sink stores the key as it appears in the record. A later delete looks for the
        # key in that form.
        keys = {field.at for field in self.key_fields}
        fields = (field for field in self.fields if field.mask is None and field.at not in keys)
        inexact = [field for field in fields if field.at in row.texts]
        values = _values(inexact, row)
        texts = {field.name: (header_form(values[field.name]), row.texts[field.at]) for field in inexact}
        return ((TEXTS_HEADER, msgspec.json.encode(texts)),) if texts and self._connector.sends_types_header else ()

    def _key_header(self, name: str, key: dict[str, Any] | None) -> tuple[str, bytes]:
        return f"__debezium.{name}", to_json(key, True, self.key_schema)

    def _record(
        self,
        op: str,
        key: Any,
        before: Row | None,
        after: Row | None,
        source: Source,
        *headers: tuple[str, bytes],
        is_change: bool = True,
    ) -> SourceRecord:
        """Build a record with Debezium's envelope. If `is_change` is false, it is not counted in a transaction."""
        transactions = self._transactions if is_change else None
        current = self.headers
        if after is None:
            common = current.deletes
        elif op == "r":
            common = current.reads
        else:
            common = current.rows
        if type(after) is InexactRow:
            headers = (*headers, *self._texts_header(after))
        now_ns = time.time_ns()
        value = {
            "before": None if before is None else _values(self.fields, before),
            "after": None if after is None else _values(self.fields, after),
            "source": source,
            "transaction": None if transactions is None else transactions.count(self.table),
            "op": op,
            "ts_ms": now_ns // 1_000_000,
            "ts_us": now_ns // 1000,
            "ts_ns": now_ns,
        }
        key_schema = None if key is None else self.key_schema
        all_headers = (*headers, *common) if headers else common
        return SourceRecord(self.topic, value, key, None, all_headers, self.value_schema, key_schema)


def _require_distinct(table: TableId, columns: Sequence[Column], fields: Sequence[Field]) -> None:
    """Raise ConfigError if two columns get the same field name."""
    places: dict[str, int] = {}
    for field in fields:
        if (first := places.setdefault(field.name, field.at)) != field.at:
            raise ConfigError(
                f"the columns {columns[first].name} and {columns[field.at].name} of {table} would both be the field "
                f"{field.name}; set field.name.adjustment.mode=avro_unicode"
            )


def _values(fields: Sequence[Field], row: Row) -> dict[str, Any]:
    """Return a row's values by field name, with masks applied. None is replaced by the field's `stand_in` value."""
    values = {}
    for name, at, _, mask, absent in fields:
        value = row[at]
        if value is None:
            value = absent
        values[name] = value if mask is None else mask(value)
    return values
