"""A table's changes become records with Debezium's keys, envelopes, tombstones and headers.

- `op` is `r` for a row of a snapshot, `c` for an insert, `u` for an update, `d` for a delete and `t` for a truncate.
- A change of the key is a delete and a create, with the headers `__debezium.newkey` and `__debezium.oldkey`.
- In a topic's name, `_` replaces each character that Kafka does not allow. Tables whose names differ only in such
  characters share a topic, as in Debezium.
- A required field becomes optional when a null arrives for it. Debezium writes a zero.

Moldau adds these headers:

- `moldau.snapshot` is on each record from the time that a table is read again or truncated. An example is
  `{"id": 1798371000000, "topic": "shop.public.orders", "state": "last", "rows": 7}`. The states are `reading`, `last`,
  `read`, `truncated`, `stopped` and `kept`. `rows` counts the records with the first two.
- `moldau.repeated` marks rows that the connector sends again by itself. It is `table` if the whole table is read, `row`
  for the one row that shows a quiet table's new columns or ends a snapshot, and `empty` for a carrier. Stream programs,
  `EventRouter`, and sinks that append skip these records.
- `moldau.renames` is on each record after a column was renamed or dropped, as `[[OLD, NEW, PLACE], ...]`. NEW is null
  if the column was dropped, or got another kind of type, such as a date for a number.
- `moldau.cascades` is on MySQL's deletes if their child tables are read again.

A *carrier* is a record that only carries `moldau.snapshot`, with `"carrier": true`, for an empty table. It is a
tombstone for a key of zeros, or that key's delete if the topic has no tombstones. For a table without a key it is a
truncate, which is also sent before that table is read again. `moldau.reread.enabled=false` turns carriers off.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec import structs

from moldau.connect.cdc.connector import DEBEZIUM_VERSION, CaptureSource
from moldau.connect.cdc.masks import Mask
from moldau.connect.cdc.names import TableId, adjusted
from moldau.connect.cdc.schemas import INT64, STRING, TRANSACTION_BLOCK, optional, stand_in, zero
from moldau.connect.cdc.transactions import TransactionMetadata
from moldau.connect.converters.json_payloads import to_json
from moldau.connect.records import Schema, SourceRecord
from moldau.connect.source_texts import InexactRow, header_form
from moldau.core.base.errors import ConfigError
from moldau.serialization.changes.headers import TEXTS_HEADER
from moldau.serialization.changes.snapshot_marks import SNAPSHOT_HEADER, SnapshotMark
from moldau.serialization.repeated_records import CARRIER

Row = Sequence[Any]  # a value for each of a table's columns, as its schema describes it
Source = Mapping[str, Any]

_ORIGIN = ("connector", "name", "db", "schema", "table")


class Column(NamedTuple):
    """`schema` says whether it is optional and has its default. None: the type is not supported, and is left out."""

    name: str
    schema: Schema | None
    type_name: str = ""  # the database's
    length: int | None = None
    scale: int | None = None
    zero: Any = None  # for a required column without a value or default, if it is not the zero of the schema's type


class Field(NamedTuple):
    """A column in a key or value."""

    name: str
    at: int  # in a row
    schema: Schema
    mask: Mask | None
    stand_in: Any  # replaces None


def source_block(connector: CaptureSource, database: str, time_us: int, snapshot: str = "false") -> dict[str, Any]:
    """The common fields of `source`, in the order of `source_schema`."""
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
        self._connector = connector
        self._transactions = transactions
        self._skipped = frozenset(connector.skipped_operations)
        self._tombstones = connector.tombstones
        self._skips_unchanged = connector.skips_unchanged
        self.table = table
        self.topic = connector.topic(*table)
        self.headers = connector.history.headers(table)  # `rows` for creates and updates, `reads` for snapshots
        self._width = len(columns)
        known = {
            each.name: self._field(at, each, each.schema) for at, each in enumerate(columns) if each.schema is not None
        }
        self.key_fields = [
            known[name] for name in connector.message_key(table, list(known), primary_key) if name in known
        ]
        self.fields = [
            self._masked(each, columns[each.at])
            for name, each in known.items()
            if connector.columns.match(f"{table}.{name}")
        ]
        self.column_names = [columns[field.at].name for field in self.fields]
        for used in (self.key_fields, self.fields):
            _require_distinct(table, columns, used)
        self.key_schema = self._struct("Key", self.key_fields) if self.key_fields else None
        row = optional(self._struct("Value", self.fields))
        fields = {"before": row, "after": row, "source": source_schema, "transaction": TRANSACTION_BLOCK, "op": STRING}
        times = dict.fromkeys(("ts_ms", "ts_us", "ts_ns"), optional(INT64))
        self.value_schema = Schema("struct", name=self._name("Envelope"), version=2, fields=fields | times)

    def _name(self, last: str) -> str:
        return adjusted(f"{self.topic}.{last}", self._connector.schema_adjustment)

    def _struct(self, last: str, fields: Sequence[Field]) -> Schema:
        return Schema("struct", name=self._name(last), fields={each.name: each.schema for each in fields})

    def _field(self, at: int, column: Column, schema: Schema) -> Field:
        name = adjusted(column.name, self._connector.field_adjustment, is_field=True)
        has_own_zero = column.zero is not None and not schema.optional and schema.default is None
        return Field(name, at, schema, None, column.zero if has_own_zero else stand_in(schema))

    def _masked(self, field: Field, column: Column) -> Field:
        connector, name = self._connector, f"{self.table}.{column.name}"
        for rule in connector.masks:
            if rule.columns.match(name) and (found := rule.apply(field.schema, column.length)):
                field = field._replace(schema=found[0], mask=found[1])
                break
            if rule.hides and rule.columns.spells_out(name):
                raise ConfigError(
                    f"a column.mask setting names {name}, but masks apply only to text, and its type is "
                    f"{column.type_name}. Exclude the column. To publish its values, remove it from that setting"
                )
        type_name = f"{self.table}.{column.type_name}"
        if connector.propagated_columns.match(name) or connector.propagated_types.match(type_name):
            facts = {"type": column.type_name.upper(), "length": column.length, "scale": column.scale}
            more = {
                f"__debezium.source.column.{key}": str(value)
                for key, value in (facts | {"name": column.name}).items()
                if value is not None
            }
            return field._replace(schema=structs.replace(field.schema, parameters={**field.schema.parameters, **more}))
        return field

    def key(self, row: Row) -> dict[str, Any] | None:
        return _values(self.key_fields, row) if self.key_fields else None

    def read(self, row: Row, source: Source) -> SourceRecord:
        """A row of a snapshot."""
        return self._record("r", self.key(row), None, row, source, is_change=False)

    def create(self, row: Row, source: Source) -> list[SourceRecord]:
        return [] if "c" in self._skipped else [self._record("c", self.key(row), None, row, source)]

    def update(self, before: Row | None, after: Row, source: Source) -> list[SourceRecord]:
        """A change of the key becomes a delete and a create, which name each other's key in a header."""
        key = self.key(after)
        if before is not None and self.changes_key(before, after):
            old = self.key(before)
            deleted = self.delete(before, source, self._key_header("newkey", key))
            if "c" in self._skipped:
                return deleted
            return [*deleted, self._record("c", key, None, after, source, self._key_header("oldkey", old))]
        if "u" in self._skipped:
            return []
        if self._skips_unchanged and before is not None and self._is_unchanged(before, after):
            return []
        return [self._record("u", key, before, after, source)]

    def _is_unchanged(self, before: Row, after: Row) -> bool:
        old, new = (row.texts if isinstance(row, InexactRow) else {} for row in (before, after))
        return all(before[at] == after[at] and old.get(at) == new.get(at) for _, at, *_ in self.fields)

    def changes_key(self, before: Row, after: Row) -> bool:
        return any(before[each.at] != after[each.at] for each in self.key_fields)

    def delete(self, row: Row, source: Source, *headers: tuple[str, bytes]) -> list[SourceRecord]:
        if "d" in self._skipped:
            return []
        record = self._record("d", self.key(row), row, None, source, *headers)
        return [record, structs.replace(record, value=None, value_schema=None)] if self._tombstones else [record]

    def truncate(self, source: Source) -> list[SourceRecord]:
        return [] if "t" in self._skipped else [self._record("t", None, None, None, source)]

    def carrier(self, source: Source, mark: SnapshotMark) -> list[SourceRecord]:
        """Records that are true of an empty table and change nothing in it, to carry a mark.

        With a key it is a tombstone for a key of zeros, which no reader can take for a row or a change. Where readers
        get no tombstones it is that key's delete. A truncate has no key, which a compacted topic rejects, and
        consumers that get no truncates by default may not know them. A table of unknown columns has no carrier.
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
            mark = structs.replace(mark, source=tuple((name, source[name]) for name in _ORIGIN if source.get(name)))
        others = (header for header in record.headers if header[0] != SNAPSHOT_HEADER)
        return [structs.replace(record, headers=(*others, CARRIER, mark.header))]

    def _texts_header(self, row: InexactRow) -> tuple[tuple[str, bytes], ...]:
        keys = {field.at for field in self.key_fields}  # a delete must find the row by what the key has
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
        transactions = self._transactions if is_change else None
        current = self.headers
        common = current.deletes if after is None else current.reads if op == "r" else current.rows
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
        return SourceRecord(
            self.topic,
            value,
            key,
            None,
            (*headers, *common) if headers else common,
            self.value_schema,
            key_schema,
        )


def _require_distinct(table: TableId, columns: Sequence[Column], fields: Sequence[Field]) -> None:
    places: dict[str, int] = {}
    for field in fields:
        if (first := places.setdefault(field.name, field.at)) != field.at:
            raise ConfigError(
                f"the columns {columns[first].name} and {columns[field.at].name} of {table} would both be the field "
                f"{field.name}; set field.name.adjustment.mode=avro_unicode"
            )


def _values(fields: Sequence[Field], row: Row) -> dict[str, Any]:
    found = {}
    for name, at, _, mask, absent in fields:
        value = row[at]
        if value is None:
            value = absent
        found[name] = value if mask is None else mask(value)
    return found
