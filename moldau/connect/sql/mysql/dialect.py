"""The MySQL and MariaDB dialect, on PyMySQL. Sessions use utf8mb4 and UTC, and write in a strict sql_mode."""

from __future__ import annotations

import logging
import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import pymysql
import sqlalchemy as sa
from pymysql.constants import CLIENT, ER
from sqlalchemy.types import TypeEngine

from moldau.connect.mysql_tls import connect_with_versions
from moldau.connect.records import Partition, Schema
from moldau.connect.sql.database import Column, SqlTable, TableName, unseen_writers
from moldau.connect.sql.mysql import columns
from moldau.connect.sql.mysql.address import MySQLAddress
from moldau.connect.sql.mysql.transactions import ServerWriters
from moldau.connect.sql.mysql.writing import MySQLWrites

logger = logging.getLogger("moldau.connect")

_LONGEST_NAME = 64  # characters
_CANCEL_S = 5
# NO_AUTO_VALUE_ON_ZERO keeps a key of 0. MySQL would otherwise replace it with a generated number.
_STRICT = "sql_mode = 'STRICT_ALL_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION'"
# Raise the server's one-minute timeout for sending a result. The source reads rows only as fast as the brokers accept
# them.
_READING = "net_write_timeout = 86400"
_LIMIT_LOCK_WAITS = "lock_wait_timeout = 5, innodb_lock_wait_timeout = 5"
_OFFSET = "COALESCE(TIMESTAMPDIFF(SECOND, {0}, CONVERT_TZ({0}, '+00:00', @@global.time_zone)), 0)"
_CLOCK = "SELECT NOW(6), " + ", ".join(_OFFSET.format(f"NOW() + INTERVAL {hours} HOUR") for hours in (-1, 0, 1))
_SYSTEM_DATABASES = ("information_schema", "mysql", "performance_schema", "sys")
_TABLE_TYPES = {"TABLE": ("BASE TABLE", "SYSTEM VERSIONED"), "VIEW": ("VIEW",)}


class MySQL(MySQLWrites):
    data_errors = (ValueError, pymysql.DataError, pymysql.IntegrityError)
    statement_errors = (pymysql.OperationalError, pymysql.ProgrammingError)
    has_late_rows = True
    compares_rows = False  # MySQL accepts (a, b) > (1, 2), but scans the whole index to evaluate it.

    def __init__(self, address: MySQLAddress, *, writes: bool = True, once: bool = False) -> None:
        """Connect to the server and configure the session, or raise ConnectionError."""
        self._address = address
        self._writes = writes
        self._indexed: dict[tuple[TableName, str], bool] = {}
        session = [address.session_variables, "time_zone = '+00:00'", _STRICT if writes else _READING]
        self._session = ", ".join(filter(None, [*session, _LIMIT_LOCK_WAITS if once else ""]))
        try:
            super().__init__(sa.create_engine("mysql+pymysql://", creator=self._open, poolclass=sa.NullPool))
        except (sa.exc.DBAPIError, OSError) as error:
            raise ConnectionError(f"cannot connect to MySQL: {getattr(error, 'orig', error)}") from None
        self.is_mariadb = "mariadb" in self._driver.get_server_info().lower()
        self._database: str | None = address.parameters.get("database")
        self._writers: ServerWriters | None = ServerWriters(self.query, mariadb=self.is_mariadb)
        if not writes:
            self.execute("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")

    def _open(self, **overrides: Any) -> pymysql.Connection[Any]:
        arguments = {**self._address.parameters, **_tls(self._address), "init_command": f"SET {self._session}"}
        # Encode the password as UTF-8, because the driver would use Latin-1.
        arguments["password"] = arguments.get("password", "").encode()
        # With FOUND_ROWS, an UPDATE reports the rows that it matched, even if it did not change them.
        arguments |= {"charset": "utf8mb4", "client_flag": CLIENT.FOUND_ROWS, "program_name": "moldau"}
        return connect_with_versions(self._address.tls_versions, **arguments | overrides)

    def interrupt(self) -> None:
        with suppress(pymysql.Error, OSError), self._open(connect_timeout=_CANCEL_S, read_timeout=_CANCEL_S) as other:
            other.cursor().execute(f"KILL QUERY {self._driver.thread_id():d}")

    def close(self) -> None:
        # Drop the connection without a rollback, which would first read the rest of a streamed result. The server rolls
        # back when the connection closes.
        unread = self._driver._result
        if unread is not None:
            unread.unbuffered_active = False
        self._connection.invalidate()
        super().close()

    def quote(self, name: str | TableName) -> str:
        if isinstance(name, TableName):
            return super().quote(name)
        if not 0 < len(name) <= _LONGEST_NAME:
            raise ValueError(f"MySQL names must have 1 to {_LONGEST_NAME} characters, and {name!r} has {len(name)}")
        return "`" + name.replace("`", "``") + "`"

    def shape(self, name: TableName) -> tuple[tuple[Any, ...], ...] | None:
        """Return the name, type and nullability of each column, or None if the table does not exist."""
        try:
            return tuple(row[:3] for row in self.query(f"SHOW COLUMNS FROM {self.quote(name)}"))
        except pymysql.DatabaseError as error:
            if error.args[0] not in (ER.NO_SUCH_TABLE, ER.BAD_DB_ERROR, ER.NO_DB_ERROR):
                raise
            return None

    def find(self, name: TableName) -> SqlTable | None:
        shape = self.shape(name)
        if shape is None:
            return None
        declared = {column: text if isinstance(text, str) else text.decode() for column, text, _ in shape}
        table = SqlTable(name, {column: columns.declared_type(text) for column, text in declared.items()}, shape)
        table.declared = declared
        if self._writes:
            table.traits = self.traits(name)
            described = self.query(f"SHOW COLUMNS FROM {self.quote(name)}")
            table.generated = frozenset(row[0] for row in described if str(row[5]).startswith(("VIRTUAL", "STORED")))
        return table

    @property
    def default_schema(self) -> str | None:
        return self._database

    @property
    def catalog(self) -> None:
        return None

    def schemas(self) -> list[str]:
        return [name for (name,) in self.query("SHOW DATABASES") if name not in _SYSTEM_DATABASES]

    def names_in(self, schema: str | None, types: Sequence[str]) -> list[str]:
        schema = schema or self._database
        wanted = [kind for type_ in types for kind in _TABLE_TYPES.get(type_, ())]
        rows = self.query(f"SHOW FULL TABLES FROM {self.quote(schema)}") if schema else ()
        return [name for name, type_ in rows if type_ in wanted]

    def nullable(self, name: TableName) -> frozenset[str]:
        return frozenset(column for column, _, nullable in self.shape(name) or () if nullable == "YES")

    def _indexes(self, name: TableName) -> dict[str, tuple[bool, list[str]]]:
        """Map the name of each of the table's indexes to a pair: whether it is unique, and its columns."""
        indexes: dict[str, tuple[bool, list[str]]] = {}
        for _, repeats, index, _, column, *_ in self.query(f"SHOW INDEX FROM {self.quote(name)}"):
            indexes.setdefault(index, (not int(repeats), []))[1].append(column)
        return indexes

    def primary_key(self, name: TableName) -> list[str]:
        return self._indexes(name).get("PRIMARY", (True, []))[1]

    def is_unique(self, table: SqlTable, column: str) -> bool:
        return (True, [column]) in self._indexes(table.name).values()

    def is_indexed(self, name: TableName, column: str) -> bool:
        if (name, column) not in self._indexed:
            with self.transaction():
                self._indexed[name, column] = any(names[0] == column for _, names in self._indexes(name).values())
        return self._indexed[name, column]

    @contextmanager
    def snapshot(self) -> Iterator[None]:
        with self.transaction():
            self.execute("START TRANSACTION READ ONLY")
            yield

    def partition(self, name: TableName) -> Partition:
        return {"protocol": "1", "table": f"{name.schema or self._database}.{name.table}"}

    def readable(self, table: SqlTable, column: str) -> sa.ColumnElement[Any]:
        """Return the SQL expression that selects a column without losing precision."""
        # Adding 0e0 converts a FLOAT to a DOUBLE. The server would send only 6 digits of a FLOAT.
        if isinstance(table.columns[column], sa.REAL):
            return (self.column(column) + sa.literal_column("0e0")).label(f"moldau_{list(table.columns).index(column)}")
        return self.column(column)

    def field(self, column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema | list[Schema], Sequence[Any]]:
        return columns.field(column, values, self._address)

    def fixed_field(self, column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema, Sequence[Any]]:
        return columns.schema_of(column, self._address), self.field(column, values)[1]

    def writers(self, name: TableName, counting: str | None = None) -> frozenset[str]:
        """Return the ids of all running transactions and statements on the server that may write.

        They cannot be filtered by table, because MySQL does not show which tables a transaction writes to.

        Without the PROCESS privilege, the transactions are invisible, and a warning is logged once. The result then
        depends on `counting`, the name of the table's incrementing column. If it is None, the result is empty.
        Otherwise the result has made-up ids, which make the caller wait a fixed time.
        """
        del name
        with self.transaction():
            try:
                if self._writers is not None:
                    return self._writers.current()
            except pymysql.OperationalError as error:
                if error.args[0] != ER.SPECIFIC_ACCESS_DENIED_ERROR:
                    raise
                self._writers = None
                user, _, host = self.query("SELECT CURRENT_USER()")[0][0].rpartition("@")
                logger.warning(
                    "polling can miss rows that commit late: %s cannot see running transactions. Run GRANT PROCESS "
                    "ON *.* TO '%s'@'%s' and restart the connector, or set %s to the longest transaction time",
                    user,
                    user,
                    host,
                    "incrementing.gap.ms" if counting else "timestamp.delay.interval.ms",
                )
        return unseen_writers() if counting else frozenset()

    def now(self, table: SqlTable, time: Column, column: TypeEngine[Any], delay_ms: int) -> datetime:
        """Return the time up to which rows are safe to read, by the server's clock and in the column's zone."""
        [(now, *offsets_s)] = self.query(_CLOCK)
        # Subtract one unit of the column's precision. For example, with whole seconds, more rows can still get the
        # current second as their time, so that second is not safe to read yet.
        unit = timedelta(microseconds=10 ** (6 - (getattr(column, "fsp", 0) or 0)))
        until: datetime = now - timedelta(milliseconds=delay_ms) - unit
        if getattr(column, "timezone", False):
            return until.replace(tzinfo=UTC)
        return until + self.written_offset(table, time, column, now, offsets_s)

    def is_before(self, column: Column, now: Any) -> sa.ColumnElement[bool]:
        # The lower bound excludes zero dates, which mean "no time" as NULL does.
        return column.between(sa.literal(datetime.min), self.time_operand(now, sa.DateTime()))

    def time_operand(self, value: Any, column: TypeEngine[Any]) -> sa.ColumnElement[Any]:
        """Return a time as a SQL literal. A time with a zone is converted to UTC."""
        del column
        at: datetime = datetime.fromisoformat(value) if isinstance(value, str) else value
        return sa.literal(at.astimezone(UTC).replace(tzinfo=None) if at.tzinfo else at)


def _tls(address: MySQLAddress) -> dict[str, Any]:
    """Return PyMySQL's arguments for TLS. Without any, PyMySQL uses TLS if the server offers it."""
    if address.ssl_mode == "disabled":
        return {"ssl_disabled": True}
    files = address.tls_files
    if address.ssl_mode == "preferred" and not files:
        return {}
    context = ssl.create_default_context(cafile=files.get("ca"))
    # Turn off strict checking, because MySQL's auto-generated certificates fail it.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.check_hostname = address.ssl_mode == "verify_identity"
    if not address.ssl_mode.startswith("verify"):
        context.verify_mode = ssl.CERT_NONE
    if "cert" in files:
        context.load_cert_chain(files["cert"], files.get("key"), files.get("password", ""))
    return {"ssl": context}
