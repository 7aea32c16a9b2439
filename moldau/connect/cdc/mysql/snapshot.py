"""The initial snapshot: all tables in one consistent view, each in the order of its key.

Every offset says that the topics have the rows before a cursor as they were at the offset's place. After a crash a new
view is opened. The binlog is read up to the view's place, without the changes of rows after the cursor, and then the
view is read from the cursor. So no row comes twice, and no change of a row that was read is lost.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from moldau.connect.cdc.incremental import Key
from moldau.connect.cdc.mysql.catalog import Catalog
from moldau.connect.cdc.mysql.columns import Table
from moldau.connect.cdc.mysql.connection import quoted
from moldau.connect.cdc.mysql.offsets import Place
from moldau.connect.cdc.mysql.scans import KeyOrder, read_cells, select_list
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.tables import CapturedTable, source_block
from moldau.connect.cdc.names import TableId
from moldau.connect.records import SourceRecord

logger = logging.getLogger("moldau.connect")

BATCH_BYTES = 4 << 20  # a batch of large rows ends early

IsRead = Callable[[Sequence[Any]], bool]


class Progress(msgspec.Struct, omit_defaults=True):
    """Stored in the offset."""

    done: list[TableId] = []
    table: TableId | None = None  # partly read
    key: tuple[str, ...] = ()
    key_types: str = ""
    after: Key | None = None  # None: `table` must be read again from its start


class _Row(NamedTuple):
    table: CapturedTable
    order: KeyOrder
    cells: list[Any]


class Snapshot:
    def __init__(self, settings: BinlogSettings, server: Server, catalog: Catalog, progress: Progress) -> None:
        self._settings = settings
        self._server = server
        self._catalog = catalog
        self.progress = progress
        self._done = set(progress.done)
        self._connection = server.connect()
        self._time_us = int(time.time()) * 1_000_000
        self.place = (
            Place("", 0) if settings.previewing else server.begin_snapshot(self._connection, catalog.captured())
        )
        # Listed after the view began: a table that is created in between is empty there, or the read fails.
        tables = [each for each in catalog.captured() if settings.snapshots(each) and each not in self._done]
        self._tables = sorted(tables, key=lambda each: each != progress.table)
        self._partial = catalog.describe(progress.table) if progress.table else None
        if self._partial is None or _key_types(self._partial, self._partial.key) != progress.key_types:
            progress.after = None
        self._rows = self._all_rows()
        self._next: _Row | None = None
        self._previous: CapturedTable | None = None
        self.is_done = False

    def close(self) -> None:
        self._connection.close()

    def filter(self, table: Table) -> IsRead | None:
        """For the binlog before `place`: whether a row is in the topic already. None: write all changes."""
        settings, progress = self._settings, self.progress
        if table.id in self._done or not settings.snapshots(table.id) or settings.snapshot_select(table.id):
            return None
        if table.id != progress.table:
            return lambda _: False
        after = progress.after
        if after is None or self._partial is None or table.key != progress.key:
            return None
        # The cells are in the order of the binlog's columns, and the collations are in the catalog.
        logged, current = KeyOrder(table, progress.key), KeyOrder(self._partial, progress.key)
        return lambda cells: not current.is_after(self._server.control, logged.cursor(cells), after)

    def read(self) -> list[SourceRecord]:
        """The next records. `progress` is after them."""
        records = [] if self._next else self._begin()
        size, row = 0, None
        while self._next and len(records) < self._settings.batch_size and size < BATCH_BYTES:
            row, self._next = self._next, next(self._rows, None)
            source = self._source(row.table.table.id, self._marker(row))
            records.append(row.table.events.read(row.table.values(row.cells), source))
            size += sum(len(each) for each in row.cells if type(each) in (str, bytes))
        if self._next is None:
            self.is_done = True
        elif row is not None:
            self._note(row, is_last=self._next.table is not row.table)
        return records

    def _begin(self) -> list[SourceRecord]:
        records: list[SourceRecord] = []
        if self._partial is not None and self.progress.after is None:
            table = self._partial
            self._settings.counts["repeated_snapshots"] += 1
            logger.warning(
                "%s reads %s again from its start: it has no key to resume by", self._settings.name, table.id
            )
            records += CapturedTable(self._settings, table).events.truncate(self._source(table.id, "true"))
        self._next = next(self._rows, None)
        return records

    def _source(self, table: TableId, marker: str) -> dict[str, Any]:
        return source_block(self._settings, table, self._time_us, self.place.file, self.place.pos, marker)

    def _marker(self, row: _Row) -> str:
        previous, self._previous = self._previous, row.table
        if self._next is None:
            return "last"
        if self._next.table is not row.table:
            return "last_in_data_collection"
        if previous is row.table or row.table.table.id == self.progress.table:
            return "true"
        return "first_in_data_collection" if previous or self._done else "first"

    def _note(self, row: _Row, *, is_last: bool) -> None:
        table, names = row.table.table, row.order.names
        done = sorted(self._done.union(self._tables[: self._tables.index(table.id) + is_last]))
        self.progress = Progress(done)
        if not is_last:
            after = row.order.cursor(row.cells) if names else None
            self.progress = Progress(done, table.id, names, _key_types(table, names), after)

    def _all_rows(self) -> Iterator[_Row]:
        for number, table_id in enumerate(self._tables):
            self._settings.gauges["snapshot_tables"] = len(self._tables) - number
            self._connection.rows(f"SELECT 1 FROM {quoted(*table_id)} LIMIT 0")  # no DDL from here on
            if (table := self._catalog.describe(table_id)) is not None:
                yield from self._table_rows(table)
        self._settings.gauges["snapshot_tables"] = 0

    def _table_rows(self, table: Table) -> Iterator[_Row]:
        origin, present = quoted(*table.id), {each.name for each in table.columns}
        if select := self._settings.snapshot_select(table.id):
            origin = f"({select}\n) AS selected"
            cursor = self._connection.stream(f"SELECT * FROM {origin} LIMIT 0")
            names = {each[0].lower() for each in cursor.description}
            cursor.close()
            present = {name for name in present if name.lower() in names}
        captured = CapturedTable(self._settings, table, is_read=True)
        order = KeyOrder(table, table.key if present.issuperset(table.key) else ())
        wanted = {at for at in (*captured.used, *order.indexes) if table.columns[at].name in present}
        after = self.progress.after if table.id == self.progress.table and order.names else None
        where = "" if after is None else f" WHERE {order.after(after)}"
        statement = f"SELECT {select_list(table, wanted)} FROM {origin}{where}{order.order_by()}"
        for cells in read_cells(self._connection, table, statement):
            yield _Row(captured, order, cells)


def _key_types(table: Table, names: tuple[str, ...]) -> str:
    """What decides the order of a key. A cursor is valid only while it stays the same."""
    key = [table.columns[at] for at in table.indexes(names)]
    return ";".join(" ".join((each.name, each.type, each.collation or "", *each.members)).strip() for each in key)
