"""Takes the initial snapshot of MySQL, reading each table in the order of its key.

All tables are read in one *view*: a transaction that sees the database as it was at one binlog position. During the
snapshot, the connector's offset has that position and a *cursor*, which is the last key that was read. The topics then
have all rows up to the cursor, as they were at that position.

After a crash, a new view is opened at a later binlog position. First the connector reads the binlog up to that
position. It skips changes to rows whose key is after the cursor, because the new view includes those changes. Then it
reads the new view from the cursor on. In this way no row is sent twice, and no change is lost. A partly read table
without a key, or with a hidden one, has no cursor, and is read again from its start.

The snapshot also continues in a new view if it blocks a schema change, or if a table was altered after the view began.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec
import pymysql

from moldau.connect.cdc.incremental import Key
from moldau.connect.cdc.mysql.catalog import Catalog
from moldau.connect.cdc.mysql.columns import Table
from moldau.connect.cdc.mysql.connection import NO_SUCH_DATABASE, NO_SUCH_TABLE, code_of, quoted
from moldau.connect.cdc.mysql.offsets import Place
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.snapshots.lock_watch import LockWatch
from moldau.connect.cdc.mysql.snapshots.scans import KeyOrder, read_cells, select_list
from moldau.connect.cdc.mysql.snapshots.view_lock import begin_snapshot
from moldau.connect.cdc.mysql.tables import CapturedTable, source_block
from moldau.connect.cdc.names import TableId
from moldau.connect.records import SourceRecord

logger = logging.getLogger("moldau.connect")

BATCH_BYTES = 4 << 20  # a batch ends at this size, even if it has fewer than `max.batch.size` rows
# If the connector is paused for this long, the server closes the snapshot's session. The time is limited because an
# open snapshot makes the server keep old row versions.
_IDLE_VIEW_S = 86400
_NEWER_THAN_VIEW = 1412

IsRead = Callable[[Sequence[Any]], bool]


class Progress(msgspec.Struct, omit_defaults=True):
    """How far a snapshot has come. It is stored in the offset."""

    done: list[TableId] = []
    table: TableId | None = None  # the table that is partly read
    key: tuple[str, ...] = ()
    key_types: str = ""
    after: Key | None = None  # the last key that was read, or None if `table` must be read from its start
    is_repeated: bool = False  # whether the topics may already have rows of these tables


class _Row(NamedTuple):
    table: CapturedTable
    order: KeyOrder
    cells: list[Any]


class Snapshot:
    """Reads the captured tables in one transaction (a consistent view), starting from the stored progress."""

    def __init__(self, settings: BinlogSettings, server: Server, catalog: Catalog, progress: Progress) -> None:
        """Begin the snapshot's transaction, and list the tables that remain to be read."""
        self._settings = settings
        self._server = server
        self._catalog = catalog
        self.progress = progress
        self._done = set(progress.done)
        self._connection = server.connect()
        self._connection.rows(f"SET wait_timeout = {_IDLE_VIEW_S}")
        self._time_us = int(time.time()) * 1_000_000
        self.place = Place("", 0)
        if not settings.previewing:
            self.place = begin_snapshot(settings, server, self._connection, catalog.captured)
        # List the tables after the transaction has begun, so that none is missed. The list may then have a table that
        # is newer than the transaction. Such a table either looks empty or cannot be read. If it cannot be read, the
        # snapshot continues in a new transaction.
        tables = [table for table in catalog.captured() if settings.snapshots(table) and table not in self._done]
        self._tables = sorted(tables, key=lambda table: table != progress.table)
        self._partial = catalog.describe(progress.table) if progress.table else None
        if self._partial is None or _key_types(self._partial, self._partial.key) != progress.key_types:
            progress.after = None
        self._rows = self._all_rows()
        self._next: _Row | None = None
        self._previous: CapturedTable | None = None
        # The tables that have been opened for reading but have not produced a record yet. `_begin_tables` records the
        # start of their snapshots.
        self._opened: deque[CapturedTable] = deque()
        self._watch = LockWatch(settings, self._connection)
        self.is_done = False
        # True if this snapshot has given up its transaction. The caller must then create a new Snapshot that continues
        # from `progress`.
        self.needs_new_view = False

    def close(self) -> None:
        self._watch.close()
        self._connection.close()

    def filter(self, table: Table) -> IsRead | None:
        """Return a function that tells whether the snapshot has already sent a row of this table.

        An interrupted snapshot resumes at a later binlog position, and the connector first catches up to that position.
        Meanwhile it sends only the changes of rows that were already sent, because the snapshot will read the other
        rows. Return None if all changes of the table must be sent.
        """
        settings = self._settings
        progress = self.progress
        if table.id in self._done or not settings.snapshots(table.id) or settings.snapshot_select(table.id):
            return None
        if table.id != progress.table:
            return lambda _: False
        after = progress.after
        if after is None or self._partial is None or table.key != progress.key:
            return None
        # Two definitions of the table are needed. The binlog has the positions of the key's columns, and the catalog
        # has their collations.
        logged = KeyOrder(table, progress.key)
        current = KeyOrder(self._partial, progress.key)

        def is_read(cells: Sequence[Any]) -> bool:
            key = logged.cursor(cells)
            return not (current.has_certain_place(key) and current.is_after(self._server.control, key, after))

        return is_read

    def read(self) -> list[SourceRecord]:
        """Return the snapshot's next batch of records, and advance `progress` past them."""
        records: list[SourceRecord] = []
        size = 0
        unreported = 0  # the rows of the current table that `on_rows` has not counted yet
        row = None
        history = self._settings.history
        try:
            self._next = self._next or next(self._rows, None)
            while self._next and len(records) < self._settings.batch_size and size < BATCH_BYTES:
                row, self._next = self._next, next(self._rows, None)
                if row.table is not self._previous:
                    records += self._begin_tables(row.table)
                source = self._source(row.table.table.id, self._marker(row))
                records.append(row.table.events.read(row.table.values(row.cells), source))
                size += sum(len(cell) for cell in row.cells if type(cell) in (str, bytes))
                unreported += 1
                if self._next is None or self._next.table is not row.table:
                    history.on_rows(row.table.table.id, unreported)
                    unreported = 0
                    history.end(row.table.events, source)
        except pymysql.MySQLError as error:
            self._give_way(error)
        if row is not None and unreported:
            history.on_rows(row.table.table.id, unreported)
        if self._next is None and not self.needs_new_view:
            records += self._begin_tables(None)
            self.is_done = True
        elif row is not None and self._next is not None:
            self._note(row, is_last=self._next.table is not row.table)
        return records

    def _give_way(self, error: pymysql.MySQLError) -> None:
        """If a schema change has caused the error, end the snapshot's transaction and request a new one.

        Raise any other error.
        """
        if self._watch.yielded is not None:
            why = f"another session waits for {self._watch.yielded}"
        elif code_of(error) == _NEWER_THAN_VIEW and not self._settings.previewing:
            why = "a table was altered after the snapshot's transaction began"
        else:
            raise error
        self._settings.counts["interrupted_snapshots"] += 1
        logger.warning("%s continues its snapshot in a new transaction: %s", self._settings.name, why)
        self.needs_new_view = True
        self.close()

    def _begin_tables(self, last: CapturedTable | None) -> list[SourceRecord]:
        """Note the start of a table's snapshot, and return the records that must precede its rows.

        The argument `last` is the table whose first row was just read. Tables that precede it in `_opened` were empty,
        so both the start and the end of their snapshots are noted here. Pass None to note all remaining empty tables.
        """
        settings = self._settings
        records = []
        while self._opened:
            captured = self._opened.popleft()
            table = captured.table.id
            source = self._source(table, "true")
            is_partial = table == self.progress.table
            if not is_partial or self.progress.after is None:
                if is_partial:
                    settings.counts["repeated_snapshots"] += 1
                    logger.warning("%s reads %s again from its start: it has no key to resume by", settings.name, table)
                is_new = not (is_partial or self.progress.is_repeated)
                is_filtered = bool(settings.snapshot_select(table))
                records += settings.history.begin(captured.events, source, is_new=is_new, is_filtered=is_filtered)
            if captured is last:
                break
            settings.history.end(captured.events, source)
        return records

    def _source(self, table: TableId, marker: str) -> dict[str, Any]:
        return source_block(self._settings, table, self._time_us, self.place.file, self.place.pos, marker)

    def _marker(self, row: _Row) -> str:
        """Return the value of Debezium's `source.snapshot` for a row, such as "first", "true" or "last"."""
        previous = self._previous
        self._previous = row.table
        if self._next is None:
            return "last"
        if self._next.table is not row.table:
            return "last_in_data_collection"
        if previous is row.table or row.table.table.id == self.progress.table:
            return "true"
        return "first_in_data_collection" if previous or self._done else "first"

    def _note(self, row: _Row, *, is_last: bool) -> None:
        """Advance `progress` past a row. `is_last` means that the row is the last of its table."""
        table = row.table.table
        names = row.order.names
        done = sorted(self._done.union(self._tables[: self._tables.index(table.id) + is_last]))
        is_repeated = self.progress.is_repeated
        self.progress = Progress(done, is_repeated=is_repeated)
        if not is_last:
            can_resume = names and not self._settings.hides_cursor(table.id, names)
            after = row.order.cursor(row.cells) if can_resume else None
            self.progress = Progress(done, table.id, names, _key_types(table, names), after, is_repeated)

    def _all_rows(self) -> Iterator[_Row]:
        """Yield the rows of all remaining tables. On MySQL, release each table's metadata lock after reading it."""
        if self._settings.previewing:  # a preview has not opened a transaction yet, and a savepoint needs one
            self._connection.rows("START TRANSACTION")
        self._connection.rows("SAVEPOINT unlocked")
        for number, table_id in enumerate(self._tables):
            self._settings.gauges["snapshot_tables"] = len(self._tables) - number
            if self._lock(table_id) and (table := self._catalog.describe(table_id)) is not None:
                yield from self._table_rows(table)
            if not self._server.is_mariadb:  # MariaDB keeps metadata locks until the transaction ends
                self._watch.tables.clear()
                self._connection.rows("ROLLBACK TO SAVEPOINT unlocked")
        self._settings.gauges["snapshot_tables"] = 0

    def _lock(self, table: TableId) -> bool:
        """Take a table's metadata lock, which blocks DDL. Return False if the table no longer exists.

        A missing table was dropped or renamed, which the connector learns later from the binlog.
        """
        select = f"SELECT 1 FROM {quoted(*table)} LIMIT 0"
        if self._connection.try_rows(select, NO_SUCH_TABLE, NO_SUCH_DATABASE) is None:
            return False
        self._watch.tables.append(table)
        return True

    def _table_rows(self, table: Table) -> Iterator[_Row]:
        """Yield a table's rows in key order. If the table is partly read, start after the last key that was read."""
        origin = quoted(*table.id)
        present = {column.name for column in table.columns}
        if select := self._settings.snapshot_select(table.id):
            origin = f"({select}\n) AS selected"
            cursor = self._connection.stream(f"SELECT * FROM {origin} LIMIT 0")
            names = {column[0].lower() for column in cursor.description}
            cursor.close()
            present = {name for name in present if name.lower() in names}
        captured = CapturedTable(self._settings, table, is_read=True)
        order = KeyOrder(table, table.key if present.issuperset(table.key) else ())
        wanted = {at for at in (*captured.used, *order.indexes) if table.columns[at].name in present}
        after = self.progress.after if table.id == self.progress.table and order.names else None
        where = "" if after is None else f" WHERE {order.after(after)}"
        statement = f"SELECT {select_list(table, wanted)}{order.selected_bytes} FROM {origin}{where}{order.order_by()}"
        self._opened.append(captured)
        for cells in read_cells(self._connection, table, statement):
            yield _Row(captured, order, cells)


def _key_types(table: Table, names: tuple[str, ...]) -> str:
    """Return a text that describes how a key's columns sort.

    If this text changes, a snapshot cannot resume after its stored key.
    """
    key = [table.columns[at] for at in table.indexes(names)]
    return ";".join(
        " ".join((column.name, column.type, column.collation or "", *column.members)).strip() for column in key
    )
