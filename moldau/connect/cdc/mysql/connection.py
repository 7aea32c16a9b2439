"""Connects to a MySQL or MariaDB server. Only this module of the connector uses PyMySQL's private attributes."""

from __future__ import annotations

import re
import socket
import ssl
from contextlib import suppress
from typing import Any

import pymysql
from pymysql.converters import encoders
from pymysql.cursors import SSCursor

from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.mysql_tls import connect_with_versions
from moldau.core.base.errors import ConfigError

DENIED = (1044, 1045, 1142, 1143, 1227)
NO_SUCH_DATABASE = 1049
NO_SUCH_TABLE = 1146
LOCK_WAIT_TIMEOUT = 1205
SESSIONS_MAX = 8  # the maximum number of connections that one task opens

_ACCESS_DENIED = (1045, 1698)
_TLS_MISSING = 2026
_USER_LIMITS = (1203, 1226)
_WITHOUT_DECODERS: dict[Any, Any] = dict(encoders)
# The timeouts are long, because the server must wait while the connector is paused or its broker is slow. A snapshot's
# SELECT keeps running during that time. Only MariaDB executes the text in `/*M! */`, and only MySQL executes the text
# in `/*!VERSION */`.
_SESSION = (
    "SET time_zone = '+00:00', sql_mode = '', completion_type = NO_CHAIN, autocommit = 1, wait_timeout = 2147483,"
    " net_write_timeout = 86400, net_read_timeout = 86400, lock_wait_timeout = 86400,"
    " sql_select_limit = 18446744073709551615, max_join_size = 18446744073709551615, sql_big_selects = 1,"
    # By default, ORDER BY compares only the start of long keys. It could then disagree with the WHERE condition by
    # which a snapshot resumes. The server requires a sort buffer that holds at least 15 such keys.
    " max_sort_length = 16384, sort_buffer_size = 4194304"
    " /*M! , max_statement_time = 0, idle_transaction_timeout = 0, idle_readonly_transaction_timeout = 0,"
    " idle_write_transaction_timeout = 0 */"
    " /*!50708 , max_execution_time = 0 */"
    # Show generated invisible primary keys in the catalog, because the binlog includes them.
    " /*!80030 , show_gipk_in_create_table_and_information_schema = ON */"
)


def code_of(error: pymysql.MySQLError) -> int:
    return error.args[0] if error.args and isinstance(error.args[0], int) else 0


def quoted(*names: str) -> str:
    return ".".join(f"`{name.replace('`', '``')}`" for name in names)


class Connection:
    """A MySQL connection that returns values as the server's text, or as bytes if they are binary.

    Its methods raise ConfigError and MySQLError.
    """

    driver: Any

    def __init__(self, settings: BinlogSettings) -> None:
        """Connect and set up the session. Raise ConfigError for a bad login, a connection limit, or missing TLS."""
        address = f"{settings.hostname}:{settings.port}"
        tls = _tls_options(settings)
        no_tls = ConfigError(f"{address} does not offer TLS; enable it there, or change database.ssl.mode")
        try:
            self.driver = connect_with_versions(
                settings.tls_versions,
                host=settings.hostname,
                port=settings.port,
                user=settings.user,
                password=settings.password.value.encode() if settings.password else b"",
                charset="utf8mb4",
                conv=_WITHOUT_DECODERS,
                autocommit=True,
                connect_timeout=settings.connect_timeout_ms / 1000,
                read_timeout=settings.query_timeout_ms / 1000 or None,
                **tls,
            )
        except pymysql.MySQLError as error:
            if code_of(error) in _ACCESS_DENIED:
                raise ConfigError(f"{address}: {error.args[1]}; check database.user and database.password") from None
            if code_of(error) in _USER_LIMITS:
                raise ConfigError(
                    f"{address}: {error.args[1]}. Each connector needs up to {SESSIONS_MAX} connections; raise the"
                    " limit with ALTER USER ... WITH MAX_USER_CONNECTIONS, or raise the server's limit named above"
                ) from None
            if code_of(error) == _TLS_MISSING:
                raise no_tls from None
            raise
        try:
            # Older versions of PyMySQL silently continue without TLS if the server does not offer it.
            if "ssl" in tls and not isinstance(self.driver._sock, ssl.SSLSocket):
                raise no_tls
            for statement in re.findall(r"(?:[^;]|;;)+", settings.initial_statements):
                if statement.strip():
                    self.rows(statement.replace(";;", ";"))
            self.rows(_SESSION)
        except BaseException:
            self.close()
            raise

    def rows(self, statement: str) -> list[tuple[Any, ...]]:
        with self.driver.cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())

    def try_rows(self, statement: str, *expected_errors: int) -> list[tuple[Any, ...]] | None:
        """Return the statement's rows, or None if it fails with one of these error codes."""
        try:
            return self.rows(statement)
        except pymysql.MySQLError as error:
            if code_of(error) not in expected_errors:
                raise
            return None

    def value(self, statement: str) -> Any:
        return self.rows(statement)[0][0]

    def stream(self, statement: str) -> Any:
        """Run a query, and return a cursor that receives its rows only as they are fetched."""
        cursor = self.driver.cursor(SSCursor)
        cursor.execute(statement)
        return cursor

    def literal(self, value: str) -> str:
        return str(self.driver.escape(value))

    def take_socket(self) -> tuple[socket.socket, bytes]:
        """Return the socket, and the bytes that the driver has read ahead. The driver must not read afterwards."""
        self.driver._sock.setblocking(False)
        try:
            return self.driver._sock, self.driver._rfile.read1(1 << 20) or b""
        except ssl.SSLWantReadError:
            return self.driver._sock, b""

    def interrupt(self) -> None:
        """Make a blocked call raise. May be called from any thread."""
        if (open_socket := self.driver._sock) is not None:
            with suppress(OSError):
                socket.socket.shutdown(open_socket, socket.SHUT_RDWR)  # SSLSocket.shutdown is not thread-safe

    def close(self) -> None:
        if self.driver._result is not None:
            # Keep the driver from fetching the remaining rows of an unfinished query.
            self.driver._result.unbuffered_active = False
        with suppress(pymysql.MySQLError):
            self.driver.close()


def _tls_options(settings: BinlogSettings) -> dict[str, Any]:
    """Return PyMySQL's TLS arguments for `database.ssl.mode`. Raise ConfigError if a PEM file cannot be read."""
    mode = settings.tls_mode
    if mode == "disabled":
        return {"ssl_disabled": True}
    if mode == "preferred" and not settings.keystore:
        return {}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = mode == "verify_identity"
    name = "database.ssl.truststore"
    try:
        if not mode.startswith("verify"):
            context.verify_mode = ssl.CERT_NONE
        elif settings.truststore:
            context.load_verify_locations(settings.truststore)
        else:
            context.load_default_certs()
        name = "database.ssl.keystore"
        if settings.keystore:
            password = settings.keystore_password.value if settings.keystore_password else ""
            context.load_cert_chain(settings.keystore, password=password)
    except OSError as error:
        raise ConfigError(
            f"{name} cannot be read as a PEM file ({error}); convert a Java store with keytool and openssl pkcs12"
        ) from None
    return {"ssl": context}
