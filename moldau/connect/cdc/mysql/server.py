"""Queries a MySQL server for its variables, privileges and binlog position, and manages the sessions on it."""

from __future__ import annotations

import hashlib
import logging
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

import pymysql

from moldau.connect.cdc.mysql.connection import DENIED, SESSIONS_MAX, Connection, code_of, quoted
from moldau.connect.cdc.mysql.offsets import Order, Place, order_of, usable_gtids
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.names import TableId
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_SYNTAX_ERROR = 1064
_NO_SUCH_SESSION = 1094
_NOT_OWNER = 1095
_VARIABLES = (
    "binlog_format",
    "binlog_row_image",
    "binlog_row_metadata",
    "binlog_row_value_options",
    "log_bin",
    "gtid_mode",
    "server_id",
    "server_uuid",
    "lower_case_table_names",
    "log_slave_updates",
    "log_replica_updates",
    "version",
    "basedir",
    "aurora_version",
    "aad_auth_only",  # these identify a managed service
)
_LOOKAHEAD_EVENTS = 5000


class Server:
    """A MySQL or MariaDB server. It owns the task's connections, and uses `control` for short queries."""

    def __init__(self, settings: BinlogSettings) -> None:
        self._settings = settings
        self._connections: list[Connection] = []
        self._session_locks: dict[str, Connection | None] = {}  # the connection that holds each named lock
        self._status = "SHOW MASTER STATUS"

    def open(self) -> None:
        """Open the control connection, and read the server's version and variables."""
        self.control = self.connect()
        self.version: str = self.control.value("SELECT VERSION()")
        self.is_mariadb = "mariadb" in self.version.lower()
        user, _, host = self.control.value("SELECT CURRENT_USER()").rpartition("@")
        self.account = f"{self.control.literal(user)}@{self.control.literal(host)}"
        names = ", ".join(f"'{name}'" for name in _VARIABLES)
        rows = self.control.rows(f"SHOW GLOBAL VARIABLES WHERE Variable_name IN ({names})")
        self.variables: dict[str, str] = dict(rows)
        self.id = int(self.variables["server_id"])
        self.uuid = self.variables.get("server_uuid")
        self.has_gtids = self.is_mariadb or self.variables.get("gtid_mode") == "ON"
        self.folds_names = self.variables["lower_case_table_names"] == "1"
        is_logged = "ON" in map(self.variables.get, ("log_replica_updates", "log_slave_updates"))
        is_needed = self._settings.requires_replica_updates and self._settings.snapshot_mode != "initial_only"
        self.omits_replica_updates = is_needed and not is_logged

    def take_over(self) -> None:
        """Kill the sessions that this connector's previous task has left.

        That task's worker may be frozen while its sessions hold locks or a snapshot.

        From now on, each new session holds a named lock. The next task uses these locks to find the sessions.
        """
        settings = self._settings
        owner = hashlib.sha256(f"{settings.name}/{settings.prefix}/{settings.server_id}".encode()).hexdigest()[:32]
        names = [f"moldau/{owner}/{number}" for number in range(SESSIONS_MAX)]
        holders = self.control.rows("SELECT " + ", ".join(f"IS_USED_LOCK('{name}')" for name in names))[0]
        for session in filter(None, holders):
            try:
                self.control.try_rows(f"KILL CONNECTION {int(session)}", _NO_SUCH_SESSION)
            except pymysql.MySQLError as error:
                if code_of(error) != _NOT_OWNER:
                    raise
                logger.warning("%s is not allowed to end its old session; run: KILL %s;", settings.name, session)
        self._session_locks = dict.fromkeys(names)

    def connect(self) -> Connection:
        """Open a connection.

        After `take_over`, try to take a named lock, so that the next task can find the session.
        """
        connection = Connection(self._settings)
        self._connections = [*(other for other in self._connections if other.driver.open), connection]
        for name, holder in self._session_locks.items():
            if holder is None or not holder.driver.open:
                # Continue without the lock if it is not available. A session that was just closed may still hold it,
                # and clusters such as Galera reject named locks.
                with suppress(pymysql.NotSupportedError, pymysql.OperationalError):
                    if connection.value(f"SELECT GET_LOCK('{name}', 0)") == "1":
                        self._session_locks[name] = connection
                        break
        return connection

    def interrupt(self) -> None:
        for connection in self._connections:
            connection.interrupt()

    def close(self) -> None:
        for connection in self._connections:
            connection.close()

    @property
    def grant(self) -> str:
        """The GRANT statement for all privileges required by the connector."""
        locks = "" if self.is_mariadb else " RELOAD, LOCK TABLES,"
        return f"GRANT SELECT,{locks} REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {self.account};"

    @contextmanager
    def explaining_denials(self) -> Iterator[None]:
        """Turn an "access denied" error into a ConfigError that shows the needed GRANT."""
        try:
            yield
        except pymysql.MySQLError as error:
            if code_of(error) not in DENIED or not hasattr(self, "account"):
                raise
            raise ConfigError(f"{error.args[1]}. As an administrator, run: {self.grant}") from None

    def has_privileges(self, tables: Sequence[TableId]) -> bool:
        """Return whether the user may query the binlog's status and has a SELECT privilege."""
        try:
            self._log_status()
        except pymysql.MySQLError as error:
            if code_of(error) not in DENIED:
                raise
            return False
        # Without SELECT, the catalog shows no tables, and the snapshot would silently be empty.
        grants = "" if tables else " ".join(row[0] for row in self.control.rows("SHOW GRANTS"))
        return bool(tables or re.search(r"\b(SELECT|ALL PRIVILEGES)\b", grants))

    def may_read(self, table: TableId, columns: str = "*") -> bool:
        """Return whether the user may select these columns.

        Also return True if the query fails for another reason, such as a missing table. A lost connection raises.
        """
        try:
            self.control.rows(f"SELECT {columns} FROM {quoted(*table)} LIMIT 0")
        except pymysql.MySQLError as error:
            if not self.control.driver.open:
                raise
            return code_of(error) not in DENIED
        return True

    def _log_status(self) -> tuple[str, ...]:
        """Return the row of SHOW MASTER STATUS, or an empty tuple if the binlog is off."""
        if (rows := self.control.try_rows(self._status, _SYNTAX_ERROR)) is None:
            self._status = "SHOW BINARY LOG STATUS"  # since MySQL 8.4
            rows = self.control.rows(self._status)
        return rows[0] if rows else ()

    def log_filters(self) -> tuple[set[str], set[str]]:
        """Return the databases in binlog_do_db, and the databases in binlog_ignore_db."""
        only, never = (set(filter(None, listed.split(","))) for listed in self._log_status()[2:4])
        return only, never

    def log_sizes(self) -> dict[str, int]:
        """Return the size of each binlog file by its name, oldest file first."""
        return {row[0]: int(row[1]) for row in self.control.rows("SHOW BINARY LOGS")}

    def resumes_by_gtids(self, place: Place) -> bool:
        return bool(place.gtids) and self.has_gtids and not self._settings.ignores_gtids

    def executed_gtids(self) -> str:
        """Return the GTIDs that the server has executed. MariaDB lists only the last GTID of each domain and server."""
        mariadb = "CONCAT(@@global.gtid_binlog_state, ',', @@global.gtid_slave_pos)"
        return str(self.control.value(f"SELECT {mariadb if self.is_mariadb else '@@global.gtid_executed'}"))

    def unlogged_gtids(self) -> str | None:
        """Return the replication position of a MariaDB replica whose binlog omits the replicated changes.

        Return None for any other server. MySQL needs no such query, because it reports the GTIDs that are missing from
        its binlog as purged.
        """
        if not (self.is_mariadb and self.omits_replica_updates):
            return None
        return str(self.control.value("SELECT @@global.gtid_slave_pos"))

    def is_replicating(self) -> bool:
        """Return whether the server currently applies the changes of another server."""
        if self.is_mariadb:  # SHOW SLAVE STATUS would need another privilege
            names = "'Slaves_running', 'wsrep_cluster_size'"
            status = dict(self.control.rows(f"SHOW GLOBAL STATUS WHERE Variable_name IN ({names})"))
            return int(status.get("Slaves_running", 0)) > 0 or int(status.get("wsrep_cluster_size", 0)) > 1
        try:
            channels = self.control.rows("SHOW REPLICA STATUS")
        except pymysql.ProgrammingError:  # before MySQL 8.0.22
            channels = self.control.rows("SHOW SLAVE STATUS")
        return any(channel[11] == "Yes" for channel in channels)  # Replica_SQL_Running

    def log_end(self) -> Order:
        file, pos, *_ = self._log_status()
        return order_of(file, int(pos))

    def log_start(self) -> Place:
        return self.place_at(next(iter(self.log_sizes())), 4)

    def end_place(self) -> Place:
        file, pos, _, _, *gtids = self._log_status()
        return self.place_at(file, int(pos), gtids[0] if gtids else None)

    def place_at(self, file: str, pos: int, gtids: str | None = None) -> Place:
        """Return a binlog position as a `Place`. Include its GTIDs if the connector can resume from them."""
        if self.is_mariadb:
            gtids = self.control.value(f"SELECT BINLOG_GTID_POS({self.control.literal(file)}, {pos})")
        known = usable_gtids(gtids) if self.has_gtids and gtids is not None else None
        return Place(file, pos, known, server_id=self.id)

    def bytes_after(self, place: Order) -> int:
        """Return how many bytes of binlog the server has after a position."""
        sizes = [order_of(file, size) for file, size in self.log_sizes().items()]
        return max(0, sum(size for number, size in sizes if number >= place[0]) - place[1])

    def mentions_later(self, file: str, pos: int, name: str) -> bool:
        """Return whether a statement after this binlog position may have changed the table `name`.

        Also return True if the later events cannot all be checked: there are too many, they continue in another file,
        or they cannot be decoded.
        """
        if self.log_end()[0] != order_of(file, pos)[0]:
            return True
        shown = f"SHOW BINLOG EVENTS IN {self.control.literal(file)} FROM {pos} LIMIT {_LOOKAHEAD_EVENTS}"
        try:
            events = self.control.rows(shown)
        # The server returns each statement in its original character set, which may not be UTF-8. Reconnect, because
        # the rest of the response is still unread.
        except UnicodeDecodeError:
            self.control.close()
            self.control = self.connect()
            return True
        statements = (str(event[5]).lower() for event in events if event[2].startswith("Query"))
        return len(events) == _LOOKAHEAD_EVENTS or any(name.lower() in statement for statement in statements)

    def begin_view(self, connection: Connection) -> Place | None:
        """Begin a transaction with a consistent snapshot, and return the snapshot's binlog position.

        Return None if the server does not report that position. MariaDB reports it.
        """
        connection.rows("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        connection.rows("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        status = {name.lower(): value for name, value in connection.rows("SHOW STATUS LIKE 'binlog\\_snapshot\\_%'")}
        if not status.get("binlog_snapshot_file"):
            return None
        return Place(status["binlog_snapshot_file"], int(status["binlog_snapshot_position"]))
