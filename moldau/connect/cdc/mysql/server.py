"""The server's state: whether it is set up for capture, where its binlog ends, and consistent views of its tables."""

from __future__ import annotations

import logging
import math
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import pymysql

from moldau.connect.cdc.mysql.connection import Connection, code_of, quoted
from moldau.connect.cdc.mysql.offsets import Order, Place, order_of, usable_gtids
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.names import TableId
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_DENIED = (1044, 1045, 1142, 1143, 1227)
_SYNTAX_ERROR = 1064
_NEEDED = {"binlog_format": "ROW", "binlog_row_image": "FULL", "binlog_row_metadata": "FULL"}
_VARIABLES = (*_NEEDED, "binlog_row_value_options", "log_bin", "gtid_mode", "server_id", "lower_case_table_names")
_LOOKAHEAD_EVENTS = 5000
_COMMIT_WAIT_S = 1.0


class Server:
    """Owns all connections. `control` answers short questions."""

    def __init__(self, settings: BinlogSettings) -> None:
        self._settings = settings
        self._connections: list[Connection] = []
        self._status = "SHOW MASTER STATUS"

    def open(self) -> None:
        self.control = self.connect()
        self.version: str = self.control.value("SELECT VERSION()")
        self.is_mariadb = "mariadb" in self.version.lower()
        self._account: str = self.control.value("SELECT CURRENT_USER()")
        names = ", ".join(f"'{name}'" for name in _VARIABLES)
        self._variables = dict(self.control.rows(f"SHOW GLOBAL VARIABLES WHERE Variable_name IN ({names})"))
        self.id = int(self._variables["server_id"])
        self.has_gtids = self.is_mariadb or self._variables.get("gtid_mode") == "ON"
        self.folds_names = self._variables["lower_case_table_names"] == "1"

    def connect(self) -> Connection:
        connection = Connection(self._settings)
        self._connections = [*(each for each in self._connections if each.driver.open), connection]
        return connection

    def interrupt(self) -> None:
        for connection in self._connections:
            connection.interrupt()

    def close(self) -> None:
        for connection in self._connections:
            connection.close()

    @property
    def grant(self) -> str:
        """The statement that gives the user all that capture needs."""
        user, _, host = self._account.rpartition("@")
        locks = "" if self.is_mariadb else " RELOAD, LOCK TABLES,"
        account = f"{self.control.literal(user)}@{self.control.literal(host)}"
        return f"GRANT SELECT,{locks} REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {account};"

    @contextmanager
    def explaining_denials(self) -> Iterator[None]:
        try:
            yield
        except pymysql.MySQLError as error:
            if code_of(error) not in _DENIED or not hasattr(self, "_account"):
                raise
            raise ConfigError(f"{error.args[1]}. As an administrator, run: {self.grant}") from None

    def require_setup(self, tables: Sequence[TableId]) -> None:
        """Raises ConfigError with all that must be done."""
        if "binlog_row_metadata" not in self._variables:
            raise ConfigError(f"capture needs MySQL 8.0 or MariaDB 10.5 or newer, and the server is {self.version}")
        wrong = {name: value for name, value in _NEEDED.items() if self._variables[name] != value}
        if self._variables.get("binlog_row_value_options"):
            wrong["binlog_row_value_options"] = ""
        lines = ", ".join(f"{name}={value}" for name, value in wrong.items())
        steps = []
        if self._variables["log_bin"] != "ON":
            steps.append(f"add log_bin=binlog{lines and ', '}{lines} to [mysqld] in its option file, and restart it.")
        elif wrong:
            scope = "GLOBAL" if self.is_mariadb else "PERSIST"
            steps.append("run: " + " ".join(f"SET {scope} {name} = '{value}';" for name, value in wrong.items()))
            if self.is_mariadb:
                steps.append(f"Add {lines} to [mysqld] in its option file too.")
            if wrong.keys() != {"binlog_row_metadata"}:
                steps.append("Then reconnect the applications that write.")
        if not self._has_privileges(tables):
            steps.append(f"{'Also run' if steps else 'run'}: {self.grant}")
        if steps:
            raise ConfigError(f"the server is not set up for capture. As an administrator, {' '.join(steps)}")
        only, never = (set(filter(None, each.split(","))) for each in self._log_status()[2:4])
        if left_out := sorted({name for name, _ in tables if name in never or (only and name not in only)}):
            raise ConfigError(
                f"the binlog leaves out the databases {', '.join(left_out)}; change binlog_do_db or binlog_ignore_db"
                " on the server, or add them to database.exclude.list"
            )

    def _has_privileges(self, tables: Sequence[TableId]) -> bool:
        try:
            self._log_status()
        except pymysql.MySQLError as error:
            if code_of(error) not in _DENIED:
                raise
            return False
        # The catalog hides the tables that the user may not read, so the snapshot would be empty without an error.
        grants = "" if tables else " ".join(row[0] for row in self.control.rows("SHOW GRANTS"))
        return bool(tables or re.search(r"\b(SELECT|ALL PRIVILEGES)\b", grants))

    def _log_status(self) -> tuple[str, ...]:
        try:
            rows = self.control.rows(self._status)
        except pymysql.MySQLError as error:
            if code_of(error) != _SYNTAX_ERROR:
                raise
            self._status = "SHOW BINARY LOG STATUS"  # since MySQL 8.4
            rows = self.control.rows(self._status)
        return rows[0] if rows else ()

    def log_end(self) -> Order:
        file, pos, *_ = self._log_status()
        return order_of(file, int(pos))

    def log_start(self) -> Place:
        return self._place(self.control.rows("SHOW BINARY LOGS")[0][0], 4, None)

    def end_place(self) -> Place:
        file, pos, _, _, *gtids = self._log_status()
        return self._place(file, int(pos), gtids[0] if gtids else None)

    def _place(self, file: str, pos: int, gtids: str | None) -> Place:
        if self.is_mariadb:
            gtids = self.control.value(f"SELECT BINLOG_GTID_POS({self.control.literal(file)}, {pos})")
        known = usable_gtids(gtids) if self.has_gtids and gtids is not None else None
        return Place(file, pos, known, server_id=self.id)

    def bytes_after(self, place: Order) -> int:
        sizes = [order_of(row[0], int(row[1])) for row in self.control.rows("SHOW BINARY LOGS")]
        return max(0, sum(size for number, size in sizes if number >= place[0]) - place[1])

    def mentions_later(self, file: str, pos: int, name: str) -> bool:
        """Whether a statement after this place may have changed the table `name`. True if there are too many to say."""
        if self.log_end()[0] != order_of(file, pos)[0]:
            return True
        shown = f"SHOW BINLOG EVENTS IN {self.control.literal(file)} FROM {pos} LIMIT {_LOOKAHEAD_EVENTS}"
        try:
            events = self.control.rows(shown)
        except UnicodeDecodeError:  # statements come in their clients' character sets; the response is half read
            self.control.close()
            self.control = self.connect()
            return True
        statements = (str(each[5]).lower() for each in events if each[2].startswith("Query"))
        return len(events) == _LOOKAHEAD_EVENTS or any(name.lower() in each for each in statements)

    def begin_view(self, connection: Connection) -> Place | None:
        """Begin a transaction with a fixed view. Returns its place if the server tells it, as MariaDB does."""
        connection.rows("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        connection.rows("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        status = {name.lower(): value for name, value in connection.rows("SHOW STATUS LIKE 'binlog\\_snapshot\\_%'")}
        if not status.get("binlog_snapshot_file"):
            return None
        return Place(status["binlog_snapshot_file"], int(status["binlog_snapshot_position"]))

    def begin_snapshot(self, connection: Connection, tables: Sequence[TableId]) -> Place:
        """Begin a transaction that sees exactly the changes before the returned place."""
        if self.is_mariadb and (told := self.begin_view(connection)):
            return self._place(told.file, told.pos, None)
        if self._settings.locking_mode == "none":
            # A transaction is in the binlog shortly before it is visible, and before it is among the GTIDs.
            place = self.end_place()
            if not place.gtids:
                time.sleep(_COMMIT_WAIT_S)
            self.begin_view(connection)
            if self.log_end() != place.order:
                logger.warning("%s: without a lock, some changes are also in the snapshot's rows", self._settings.name)
            return place
        locker = self.connect()
        try:
            self._block_writers(locker, tables)
            self.begin_view(connection)
            return self.end_place()
        finally:
            locker.close()

    def _block_writers(self, locker: Connection, tables: Sequence[TableId]) -> None:
        locker.rows(f"SET lock_wait_timeout = {max(1, math.ceil(self._settings.lock_timeout_ms / 1000))}")
        try:
            locker.rows("FLUSH TABLES WITH READ LOCK")
        except pymysql.MySQLError as error:  # hosted servers do not allow it
            if code_of(error) not in _DENIED:
                raise
            if tables:
                locker.rows("LOCK TABLES " + ", ".join(f"{quoted(*table)} READ" for table in tables))
