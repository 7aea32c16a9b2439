"""Begins a snapshot's transaction (its consistent view) at a known position in the binlog.

MariaDB reports the position without a lock. On MySQL, writers are blocked while the view is opened. Table locks are
tried before the global read lock, because they do not wait for readers, and managed services allow them.

A lock request blocks new writers even while it is still waiting. So each attempt gives up after one second, and is
followed by a pause.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress

import pymysql

from moldau.connect.cdc.mysql.connection import DENIED, LOCK_WAIT_TIMEOUT, NO_SUCH_TABLE, Connection, code_of, quoted
from moldau.connect.cdc.mysql.offsets import Place
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.names import TableId
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_COMMIT_WAIT_S = 1.0
_PAUSE_S = 2.0
_TRY_AGAIN = (LOCK_WAIT_TIMEOUT, NO_SUCH_TABLE, 1213)  # 1213 is the error code of a deadlock
# Two queries that find long-running statements. The first needs the PROCESS privilege, and the second needs the
# performance schema.
_LONG_STATEMENTS = (
    "SELECT 1 FROM information_schema.PROCESSLIST WHERE COMMAND IN ('Query', 'Execute') AND TIME > 1",
    "SELECT 1 FROM performance_schema.threads WHERE PROCESSLIST_COMMAND IN ('Query', 'Execute')"
    " AND PROCESSLIST_TIME > 1 AND PROCESSLIST_INFO IS NOT NULL",
)


def begin_snapshot(
    settings: BinlogSettings, server: Server, connection: Connection, captured: Callable[[], list[TableId]]
) -> Place:
    """Begin a snapshot transaction, and return the binlog position that matches its view of the captured tables.

    On MySQL, this needs a lock. Raise ConfigError if the lock is not granted in time. With
    `snapshot.locking.mode=none`, no lock is taken, and the view may include changes after the returned position.
    """
    if server.is_mariadb and (view := server.begin_view(connection)):
        return server.place_at(view.file, view.pos)
    if settings.locking_mode == "none":
        # A transaction is written to the binlog shortly before it becomes visible. So wait a moment, to let the
        # snapshot see everything before `place`. With GTIDs no wait is needed, because a GTID is reported as executed
        # only once it is visible.
        place = server.end_place()
        if not place.gtids:
            time.sleep(_COMMIT_WAIT_S)
        server.begin_view(connection)
        if server.log_end() != place.order:
            logger.warning("%s: the snapshot started without a lock, so some changes may be sent twice", settings.name)
        return place
    deadline_s = time.monotonic() + settings.lock_timeout_ms / 1000
    idle_s = max(2, math.ceil(settings.lock_timeout_ms / 1000))
    while True:
        with closing(server.connect()) as locker:
            # If this process freezes, `wait_timeout` makes the server end the session and release the lock.
            locker.rows(f"SET lock_wait_timeout = 1, wait_timeout = {idle_s}")
            tables = captured()
            if _block_writers(locker, tables):
                server.begin_view(connection)
                place = server.end_place()
                locker.rows("UNLOCK TABLES")  # raises if the lock was lost
                # If a table was created meanwhile, it was not locked, and the loop tries again.
                if set(tables).issuperset(captured()):
                    return place
        if time.monotonic() >= deadline_s:
            raise ConfigError(
                "the snapshot got no lock within snapshot.lock.timeout.ms, because a long statement or transaction "
                "is running (see SHOW PROCESSLIST). Wait for it or end it, or set snapshot.locking.mode=none"
            )
        time.sleep(_PAUSE_S)


def _block_writers(locker: Connection, tables: Sequence[TableId]) -> bool:
    """Block writes to the tables with table locks or the global read lock. Return False if no lock was available.

    Raise MySQLError if the user has the privilege for neither kind of lock.
    """
    if not tables:
        return True
    denial = None
    try:
        # First check that no table is busy, by locking one table at a time. (Each LOCK TABLES releases the previous
        # lock.) Otherwise the request for all tables could block writes to some tables while it waits for a busy table.
        locks = [f"{quoted(*table)} READ" for table in tables]
        if all(_lock(locker, f"LOCK TABLES {listed}") for listed in dict.fromkeys([*locks, ", ".join(locks)])):
            return True
    except pymysql.MySQLError as error:
        if code_of(error) not in DENIED:
            raise
        denial = error
    locker.rows("UNLOCK TABLES")
    # Fall back to the global read lock, which is granted even under constant writes. Do not request it while a long
    # statement runs, because the request flushes all tables. Nobody could then use that statement's table until the
    # statement ends, even if our request times out.
    try:
        return not _has_long_statement(locker) and _lock(locker, "FLUSH TABLES WITH READ LOCK")
    except pymysql.MySQLError as error:
        if code_of(error) not in DENIED:
            raise
        if denial is not None:
            raise denial from None
        return False


def _lock(locker: Connection, statement: str) -> bool:
    """Run a locking statement. Return False if it fails in a way that is worth a retry."""
    return locker.try_rows(statement, *_TRY_AGAIN) is not None


def _has_long_statement(connection: Connection) -> bool:
    for statement in _LONG_STATEMENTS:
        with suppress(pymysql.OperationalError, pymysql.ProgrammingError):
            if connection.rows(statement):
                return True
    return False
