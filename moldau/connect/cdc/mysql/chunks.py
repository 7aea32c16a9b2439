"""The chunks of incremental snapshots. Reading them writes nothing to the database."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pymysql

from moldau.connect.cdc.incremental import CannotScan, Chunk, Key, TableScan
from moldau.connect.cdc.mysql.catalog import Catalog
from moldau.connect.cdc.mysql.connection import Connection, code_of, quoted
from moldau.connect.cdc.mysql.offsets import Place
from moldau.connect.cdc.mysql.scans import KeyOrder, read_cells, select_list
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.tables import CapturedTable

_TRY_AGAIN = (1205, 1213, 1412)  # a lock wait, a deadlock, a changed definition
_INVALID = (1054, 1064, 1146, 1305)  # an unknown column, a syntax error, an unknown table or function


class Chunks:
    """A chunk's rows are (table, cells). `streamed` gives the end of the last transaction that was read."""

    def __init__(
        self, settings: BinlogSettings, server: Server, catalog: Catalog, streamed: Callable[[], Place]
    ) -> None:
        self._settings = settings
        self._server = server
        self._catalog = catalog
        self._streamed = streamed
        self._opened: Connection | None = None
        self._table: CapturedTable | None = None
        self.identity: tuple[str, ...] = ()  # the columns that identify the rows of the last chunk

    @property
    def _connection(self) -> Connection:
        if self._opened is None:
            self._opened = self._server.connect()
            self._opened.rows("SET innodb_lock_wait_timeout = 1")
        return self._opened

    def release(self) -> None:
        """No table waits, and an idle connection would time out."""
        if self._opened is not None:
            self._opened.close()
            self._opened = None

    def _prepared(self, scan: TableScan) -> tuple[CapturedTable, KeyOrder]:
        table = self._catalog.describe(scan.table)
        if table is None or not self._settings.captures(scan.table):
            raise CannotScan("it does not exist, or is not captured any more")
        if self._table is None or self._table.table != table:
            self._table = CapturedTable(self._settings, table, is_read=True)
        names = (scan.surrogate_key,) if scan.surrogate_key else table.key
        required = {each.name for each in table.columns if not each.nullable}
        if not names or not required.issuperset(names):
            raise CannotScan("it needs a primary key, or a signal whose surrogate-key is a unique NOT NULL column")
        if any(key is not None and len(key) != len(names) for key in (scan.after, scan.last)):
            raise CannotScan("its key has changed; send another signal")
        return self._table, KeyOrder(table, names)

    def _select(self, scan: TableScan, captured: CapturedTable, order: KeyOrder, *clauses: str) -> list[list[Any]]:
        """`clauses`: conditions, and last what follows them."""
        table = captured.table
        conditions = [*clauses[:-1], f"({scan.condition}\n)" if scan.condition else "TRUE"]
        wanted = select_list(table, {*captured.used, *order.indexes})
        statement = f"SELECT {wanted} FROM {quoted(*table.id)} WHERE {' AND '.join(conditions)}{clauses[-1]}"
        try:
            return list(read_cells(self._connection, table, statement))
        except pymysql.MySQLError as error:
            code = code_of(error)
            if code in _INVALID or (scan.condition and 1100 < code < 2000 and code not in _TRY_AGAIN):
                raise CannotScan(str(error.args[-1])) from None
            raise

    def last_key(self, scan: TableScan) -> Key | None:
        captured, order = self._prepared(scan)
        rows = self._select(scan, captured, order, f"{order.order_by(' DESC')} LIMIT 1")
        return order.cursor(rows[0]) if rows else None

    def read_chunk(self, scan: TableScan, limit: int) -> Chunk | None:
        captured, order = self._prepared(scan)
        assert scan.last is not None
        bounds = [order.up_to(scan.last), *([] if scan.after is None else [order.after(scan.after)])]
        # The server sends a transaction shortly before it is visible. A chunk must not be older than the stream.
        streamed, lock = self._streamed(), ""
        try:
            if self._server.is_mariadb:
                view = self._server.begin_view(self._connection)
                if view is not None and view.order < streamed.order:
                    return None
            elif not streamed.gtids:
                lock = " LOCK IN SHARE MODE"
            elif self._connection.value(f"SELECT GTID_SUBSET('{streamed.gtids}', @@global.gtid_executed)") != "1":
                return None
            rows = self._select(scan, captured, order, *bounds, f"{order.order_by()} LIMIT {limit}{lock}")
        except pymysql.MySQLError as error:
            if code_of(error) not in _TRY_AGAIN:
                raise
            return None
        finally:
            if self._connection.driver.open:
                self._connection.rows("ROLLBACK")
        self.identity = order.names
        by_identity: dict[Any, Any] = {tuple(row[at] for at in order.indexes): (captured, row) for row in rows}
        return Chunk(by_identity, order.cursor(rows[-1]) if len(rows) == limit else None, self._server.log_end())
