"""Carries a row's large values across a change of its key.

PostgreSQL does not log a TOAST value that an UPDATE left unchanged. If the UPDATE changed the key, Debezium sends a
delete and a create, and the value is only in the row that the delete removes. The two events may be in different
batches or partitions, so the delete stores the values in the target, and the create takes them out:

    moldau_connect_key_changes   id | content

`id` is the SHA-256 of the connector, the table and the LSN that both events have. `content` is a MessagePack map from
columns to values. The table is created when it is first needed, and holds only key changes that are half applied.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Any

import msgspec
import sqlalchemy as sa

from moldau.connect.converters.base import ConversionFailed
from moldau.connect.converters.json_payloads import from_payload
from moldau.connect.records import SinkRecord
from moldau.connect.sql.database import KEY_CHANGES_TABLE, Database, SqlTable, TableName
from moldau.connect.sql.sink.row_writer import RowWriter
from moldau.connect.sql.sink.tables import TargetTables
from moldau.connect.sql.values import ColumnKind
from moldau.serialization.changes.wrappers import unwrapped_key

NEW_KEY, OLD_KEY = "__debezium.newkey", "__debezium.oldkey"  # headers of the delete, and of the create

_NAME = TableName(None, KEY_CHANGES_TABLE)
_COLUMNS: dict[str, sa.types.TypeEngine[Any]] = {"id": sa.String(64), "content": sa.LargeBinary()}
_LARGE = (ColumnKind.TEXT, ColumnKind.BYTES, ColumnKind.JSON, ColumnKind.OTHER, ColumnKind.DECIMAL, ColumnKind.ANY)


def header(record: SinkRecord, name: str) -> bytes | None:
    return next((value for each, value in record.headers if each == name), None)


class KeyChanges:
    """Its methods get the flat record of an event, after all earlier records were written."""

    def __init__(self, database: Database, tables: TargetTables, rows: RowWriter, connector: str) -> None:
        self._db = database
        self._tables = tables
        self._rows = rows
        self._connector = connector

    def save(self, name: TableName, lsn: object, delete: SinkRecord) -> None:
        table = self._tables.get(name)
        if table is None or self._other_row(table, delete, NEW_KEY) is not None:  # the create came first
            return
        if values := self._row(table, delete):
            saved = self._tables.get(_NAME) or self._tables.created(_NAME, _COLUMNS, ["id"])
            self._db.upsert(saved, list(_COLUMNS), ["id"], [(self._id(name, lsn), msgspec.msgpack.encode(values))])

    def take(self, name: TableName, lsn: object, create: SinkRecord, fields: Sequence[str]) -> dict[str, Any]:
        """The values of these fields in the row with the old key, as far as the target has had them."""
        table, saved, key = self._tables.get(name), self._tables.get(_NAME), (self._id(name, lsn),)
        if table is None:
            return {}
        values: dict[str, Any] | None = None
        if saved is not None and (found := self._db.lookup(saved, ["content"], ["id"], key)):
            self._db.delete(saved, ["id"], [key])
            values = msgspec.msgpack.decode(found[0])
        elif fields:  # the delete is in another partition, and has not come yet
            values = self._other_row(table, create, OLD_KEY)
        return {field: values[column] for field in fields if values and (column := table.column(field)) in values}

    def _id(self, name: TableName, lsn: object) -> str:
        return hashlib.sha256(msgspec.json.encode([self._connector, name, lsn])).hexdigest()

    def _row(self, table: SqlTable, record: SinkRecord) -> dict[str, Any] | None:
        keys, key = self._rows.key_values(table, record)
        if not keys:
            return None
        columns = [column for column, kind in table.kinds.items() if kind in _LARGE and column not in keys]
        found = self._db.lookup(table, [*columns, keys[0]], keys, key)
        return None if found is None else dict(zip(columns, found, strict=False))

    def _other_row(self, table: SqlTable, record: SinkRecord, name: str) -> dict[str, Any] | None:
        """The row of the key in a header; None also if the header is not in the JSON form of the record's key."""
        try:
            key = unwrapped_key(msgspec.json.decode(header(record, name) or b""))
            if record.key_schema is not None:
                key = from_payload(record.key_schema)(key)
            other = msgspec.structs.replace(record, key=key, value=key)
            self._rows.key_values(table, other)
        except (ValueError, ConversionFailed):
            return None
        return self._row(table, other)
