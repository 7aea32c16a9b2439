"""Ends a snapshot's session when its table lock blocks a migration.

A snapshot holds a metadata lock on the table. ALTER TABLE waits for that lock, and all later statements on the table
queue behind the ALTER TABLE. To detect this, the watch runs a SELECT on the table and sees whether it times out. This
works even if the user is not allowed to list other sessions.

The check runs in its own thread, because the connector's thread cannot run it while the connector is paused or is
waiting for the broker.
"""

from __future__ import annotations

import logging
import math
import threading
from contextlib import closing

import pymysql

from moldau.connect.cdc.mysql.connection import LOCK_WAIT_TIMEOUT, Connection, quoted
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.names import TableId
from moldau.core.base.errors import ConfigError
from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.connect")

_INTERVAL_S = 0.5
_TABLES_PER_ROUND = 100


class LockWatch:
    """A thread that kills a snapshot's database session when the session blocks a migration.

    The snapshot must put the names of its locked tables into the attribute `tables`. After a kill, the attribute
    `yielded` holds the blocked table.
    """

    def __init__(self, settings: BinlogSettings, reader: Connection) -> None:
        """Watch a snapshot's database session for blocked migrations. `reader` is the connection of that session."""
        self._settings = settings
        self._reader_id = int(reader.value("SELECT CONNECTION_ID()"))
        self._closed = threading.Event()
        self.tables: list[TableId] = []
        self.yielded: TableId | None = None
        if settings.yield_timeout_ms and not settings.previewing:
            threading.Thread(target=self._run, name=f"{settings.name}-lock-watch", daemon=True).start()

    def close(self) -> None:
        self._closed.set()

    def _run(self) -> None:
        """Watch the locks until the watch is closed or has killed the session. Reconnect after an error."""
        warnings = LogLimiter(logger)
        while self.yielded is None and not self._closed.wait(_INTERVAL_S):
            try:
                with closing(Connection(self._settings)) as connection:
                    self._watch(connection)
            except (pymysql.MySQLError, OSError, ConfigError) as error:
                if not self._closed.is_set():
                    warnings.warn("%s cannot see whether its snapshot blocks others: %s", self._settings.name, error)

    def _watch(self, connection: Connection) -> None:
        """Probe the locked tables in turn, and kill the snapshot's session as soon as a table is blocked."""
        connection.rows(f"SET lock_wait_timeout = {math.ceil(self._settings.yield_timeout_ms / 1000)}")
        start = 0
        while not self._closed.is_set():
            tables = list(self.tables)
            earlier = tables[:-1]
            current = tables[-1:]
            start = start + _TABLES_PER_ROUND if start + _TABLES_PER_ROUND < len(earlier) else 0
            for table in current + earlier[start : start + _TABLES_PER_ROUND]:
                if _is_blocked(connection, table) and table in self.tables:
                    self.yielded = table
                    connection.rows(f"KILL CONNECTION {self._reader_id}")
                    return
            self._closed.wait(_INTERVAL_S)


def _is_blocked(connection: Connection, table: TableId) -> bool:
    return connection.try_rows(f"SELECT 1 FROM {quoted(*table)} LIMIT 0", LOCK_WAIT_TIMEOUT) is None
