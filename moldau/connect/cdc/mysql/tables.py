"""Debezium's types cannot hold the following values, so the header `moldau.texts` takes them to a SQL sink.

- A BIGINT UNSIGNED from 2^63 is null in the record, and stops the task if the column is NOT NULL. The sink stores it,
  and widens a signed column or stops. With `event.converting.failure.handling.mode=skip`, it is null in the copy too.
- A zero date is null in the record. In a NOT NULL column it is the default, or else 1970-01-01. The sink stores it in
  MySQL and in a text column. Elsewhere the sink keeps a null with a warning, and stops for the other substitutes.
- A date with a zero part, such as `2024-00-00`, is treated like a zero date, but the sink also stops for the null.
- A year below 100 is a year from 1970 to 2069 in the record. The sink stores the original.

With `moldau.rounding=allow`, the sink stores the record's date instead of stopping. So does a sink that an earlier
release has run, with a warning. A key keeps the record's value, so two rows may get one key; the connector warns.

Implementation:
One version of a captured table: its cells become Debezium's values, and its changes records.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from moldau.connect.cdc import events, schemas
from moldau.connect.cdc.mysql.columns import Table
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.values.type_mapping import Inexact, cell_text, mapped
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.schemas import INT32, INT64, STRING, optional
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
    """`more`: what only the binlog tells."""
    own = {"table": table.name or None, "server_id": 0, "gtid": None, "file": file, "pos": pos, "row": 0}
    common = events.source_block(settings, table.namespace, time_us, snapshot)
    return {**common, **own, "thread": None, "query": None, **more}


class CapturedTable:
    """`is_read`: its rows come from a snapshot."""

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
        # A key must be the same in a snapshot and in a change, or compaction would keep both.
        key = settings.message_key(table.id, [each.name for each in table.columns], table.key)
        types = [mapped(settings, table.id, each, padded=not is_read or each.name in key) for each in table.columns]
        columns = [
            events.Column(each.name, schema, each.type_name, each.length, each.scale)
            for each, (schema, _) in zip(table.columns, types, strict=True)
        ]
        self.events = events.TableEvents(settings, table.id, columns, table.key, source_schema(settings), transactions)
        self.used = {each.at for each in (*self.events.fields, *self.events.key_fields)}
        self._unwarned_keys = {field.at for field in self.events.key_fields}
        self._conversions = [(at, convert) for at, (_, convert) in enumerate(types) if convert and at in self.used]

    def values(self, cells: Sequence[Any]) -> list[Any]:
        """Raises ConfigError for a value that its field cannot hold."""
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
        """The row with another value for a cell, whose text is kept for the header `moldau.texts`."""
        text, row[at] = cell_text(self.table.columns[at], row[at]), value
        if text is None:
            return row
        if at in self._unwarned_keys:
            self._unwarned_keys.remove(at)
            logger.warning(
                "%s: a key cannot hold the value %s of %s.%s, so its row may replace another in a copy. Correct such "
                "values, or choose other columns with message.key.columns",
                *(self._settings.name, text, self.table.id, self.table.columns[at].name),
            )
        return InexactRow(row, {**row.texts, at: text} if isinstance(row, InexactRow) else {at: text})

    def _not_converted(self, at: int, error: ValueError) -> None:
        settings = self._settings
        what = f"a value of {self.table.id}.{self.table.columns[at].name} cannot be converted: {error}"
        if settings.conversion_failure_mode == "fail" or not self.table.columns[at].nullable:  # 0 would be wrong
            raise ConfigError(what) from None
        settings.counts["unconverted_values"] += 1
        if settings.conversion_failure_mode == "warn":
            logger.warning("%s: %s", settings.name, what)
