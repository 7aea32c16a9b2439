"""Converts the cells of a captured MySQL table into Debezium's values.

Debezium's types cannot hold some values: a BIGINT UNSIGNED of 2^63 or more, a date such as 2026-00-00, or a year below
100. The record then has a substitute, and the header `moldau.texts` carries the original text to a SQL sink. A record
key has only the substitute, so two different rows may get the same key.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from moldau.connect.cdc import events, schemas
from moldau.connect.cdc.mysql.columns import Column, Table
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.values.type_mapping import Inexact, cell_text, mapped
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.schemas import INT32, INT64, STRING, optional
from moldau.connect.cdc.sql_types import mysql_source_type
from moldau.connect.cdc.transactions import TransactionMetadata
from moldau.connect.records import Schema
from moldau.connect.source_texts import InexactRow
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_SOURCE = {
    "table": optional(STRING),
    "server_id": INT64,
    "gtid": optional(STRING),
    "file": STRING,
    "pos": INT64,
    "row": INT32,
    "thread": optional(INT64),
    "query": optional(STRING),
}


def source_schema(settings: BinlogSettings) -> Schema:
    return schemas.source_schema(settings.connector_name, _SOURCE)


def source_block(
    settings: BinlogSettings, table: TableId, time_us: int, file: str, pos: int, snapshot: str = "false", **more: Any
) -> dict[str, Any]:
    """Return the `source` block of a MySQL event. `more` sets fields that only the binlog has, such as `gtid`."""
    specific = {"table": table.name or None, "server_id": 0, "gtid": None, "file": file, "pos": pos, "row": 0}
    common = events.source_block(settings, table.namespace, time_us, snapshot)
    return {**common, **specific, "thread": None, "query": None, **more}


def _event_column(column: Column, schema: Schema) -> events.Column:
    declared = mysql_source_type(column.type, column.members)
    return events.Column(column.name, schema, column.type_name, column.length, column.scale, source_type=declared)


class CapturedTable:
    """Converts a table's rows, for one version of its columns. `is_read` means that the rows come from a snapshot."""

    def __init__(
        self,
        settings: BinlogSettings,
        table: Table,
        transactions: TransactionMetadata | None = None,
        *,
        is_read: bool = False,
    ) -> None:
        self._settings = settings
        self.table = table
        # Format key columns in the same way for snapshots and for changes. Otherwise one row would have two different
        # keys in a compacted topic.
        key = settings.message_key(table.id, [column.name for column in table.columns], table.key)
        types = [
            mapped(settings, table.id, column, padded=not is_read or column.name in key) for column in table.columns
        ]
        columns = [_event_column(column, schema) for column, (schema, _) in zip(table.columns, types, strict=True)]
        self.events = events.TableEvents(settings, table.id, columns, table.key, source_schema(settings), transactions)
        self.used = {field.at for field in (*self.events.fields, *self.events.key_fields)}
        self._unwarned_keys = {field.at for field in self.events.key_fields}
        self._conversions = [(at, convert) for at, (_, convert) in enumerate(types) if convert and at in self.used]

    def values(self, cells: Sequence[Any]) -> list[Any]:
        """Convert a row's cells into Debezium's values.

        Raise ConfigError if a value cannot be converted and null is not allowed as a substitute.
        """
        row = list(cells)
        for at, convert in self._conversions:
            if row[at] is not None:
                try:
                    row[at] = convert(row[at])
                except Inexact as inexact:
                    row = self._replaced(row, at, inexact.value)
                except ValueError as error:
                    self._not_converted(at, error)
                    if self._settings.conversion_failure_mode == "skip":
                        row[at] = None
                    else:
                        row = self._replaced(row, at, None)
        return row

    def _replaced(self, row: list[Any], at: int, value: Any) -> list[Any]:
        """Return the row with a substitute value at index `at`.

        The row also remembers the original value as text, for the header `moldau.texts`.
        """
        text = cell_text(self.table.columns[at], row[at])
        row[at] = value
        if text is None:
            return row
        if at in self._unwarned_keys:
            self._unwarned_keys.remove(at)
            logger.warning(
                "%s: the record key cannot hold the value %s of %s.%s, so this row may overwrite another row in a "
                "sink. Correct such values, or choose other columns with message.key.columns",
                self._settings.name,
                text,
                self.table.id,
                self.table.columns[at].name,
            )
        return InexactRow(row, {**row.texts, at: text} if isinstance(row, InexactRow) else {at: text})

    def _not_converted(self, at: int, error: ValueError) -> None:
        """Count a value that cannot be converted. Raise ConfigError if null is not allowed as a substitute."""
        settings = self._settings
        what = f"a value of {self.table.id}.{self.table.columns[at].name} cannot be converted: {error}"
        # Always fail for a NOT NULL column, because its field would get a misleading zero in place of null.
        if settings.conversion_failure_mode == "fail" or not self.table.columns[at].nullable:
            raise ConfigError(what) from None
        settings.counts["unconverted_values"] += 1
        if settings.conversion_failure_mode == "warn":
            logger.warning("%s: %s", settings.name, what)
