"""Opens the connector's PostgreSQL sessions. Their settings give values the text format expected by the parsers."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import psycopg
from psycopg import sql

from moldau.connect.cdc.postgresql import advice
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.core.base.errors import ConfigError
from moldau.worker.liveness.postgresql import connect_watched

Connection = psycopg.Connection[tuple[Any, ...]]
RawRow = list[Any]  # for each column: its text as bytes, None for NULL, or pgoutput.UNCHANGED

_SESSION = """
SET DateStyle = ISO; SET IntervalStyle = iso_8601; SET TimeZone = UTC; SET bytea_output = hex;
SET extra_float_digits = 3; SET standard_conforming_strings = on; SET row_security = off;
SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0;
SET default_transaction_isolation = 'read committed'
"""
_TIMEOUTS: dict[str, Any] = {"connect_timeout": 10, "tcp_user_timeout": 60_000}
# The timeouts to turn off, each with the first version that has it. `lock_timeout` is among them because creating a
# slot waits for the locks of running transactions.
_TIME_LIMITS = {
    "transaction_timeout": 170000,
    "statement_timeout": 0,
    "idle_session_timeout": 140000,
    "idle_in_transaction_session_timeout": 0,
    "lock_timeout": 0,
}
# This query increases a short wal_sender_timeout to 60 s, because a paused or blocked task sends its status only every
# few seconds. The timeout is not turned off, so that the session of a dead task still ends.
_SENDER_LIMIT = """
SELECT set_config(name, '60s', false) FROM pg_settings
WHERE name = 'wal_sender_timeout' AND setting::int BETWEEN 1 AND 60000
"""
# This query adds the schemas of extensions to the search path, so that their comparison operators are found. Otherwise
# WHERE and ORDER BY would disagree on keys of a type such as citext.
_FIND_OPERATORS = """
SELECT set_config('search_path', concat_ws(',', nullif(current_setting('search_path'), ''),
    (SELECT string_agg(DISTINCT extnamespace::regnamespace::text, ',') FROM pg_extension
     WHERE extnamespace <> 'pg_catalog'::regnamespace)), false)
"""
_ESCAPE = re.compile(rb"\\(.)")
_ESCAPED = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}


class ServerShuttingDown(ConnectionError):
    """The server accepts no connection, because it is shutting down."""


class Connections:
    """Opens connections, and cancels or closes all that are open."""

    def __init__(self, settings: PostgresSettings) -> None:
        self._settings = settings
        self.application_name = f"moldau {settings.name}"
        self._open: list[Connection] = []
        self._lock = threading.Lock()  # needed because the slot monitor's thread also opens connections

    def open(self, *, replication: bool = False) -> Connection:
        """Open and configure a connection in autocommit mode. Raise ConfigError or ConnectionError if that fails."""
        connection = self.connect(replication=replication)
        self.configure(connection, replication=replication)
        return connection

    def connect(self, *, replication: bool = False) -> Connection:
        """Open a connection without changing its session settings. The caller has to call `configure`."""
        settings = self._settings
        try:
            connection = connect_watched(
                autocommit=True,
                prepare_threshold=None,
                host=settings.hostname,
                port=settings.port,
                dbname=settings.database,
                user=settings.user,
                password=settings.password.value if settings.password else None,
                sslmode=settings.ssl_mode,
                sslrootcert=settings.ssl_root,
                sslcert=settings.ssl_certificate,
                sslkey=settings.ssl_key,
                sslpassword=settings.ssl_password.value if settings.ssl_password else None,
                replication="database" if replication else None,
                application_name=self.application_name,
                client_encoding="UTF8",
                **_TIMEOUTS | settings.libpq_parameters,
            )
        except psycopg.OperationalError as error:
            raise self._explained(" ".join(str(error).split())) from None
        with self._lock:
            self._open = [*(other for other in self._open if not other.closed), connection]
        return connection

    def configure(self, connection: Connection, *, replication: bool = False) -> None:
        """Set the session's timeouts and text formats. Inside a transaction, a rollback undoes this.

        Except on a replication connection, also run the user's initial statements and extend the search path.
        """
        settings = self._settings
        version = connection.info.server_version
        connection.execute("".join(f"SET {name} = 0;" for name, since in _TIME_LIMITS.items() if version >= since))
        if replication:
            connection.execute(_SENDER_LIMIT)
        else:
            for statement in re.findall(r"(?:[^;]|;;)+", settings.initial_statements or ""):
                connection.execute(statement.replace(";;", ";").encode())
            connection.execute(_FIND_OPERATORS)
        connection.execute(_SESSION)

    def _explained(self, why: str) -> Exception:
        """Return the exception for a failed connection attempt, with advice if the cause is known."""
        settings = self._settings
        problem = f"cannot connect to PostgreSQL at {settings.hostname}:{settings.port}: {why}"
        if match := re.search(r'no pg_hba.conf entry for (?:replication connection from )?host "([^"]+)"', why):
            address = f"{match[1]}/{128 if ':' in match[1] else 32}"
            line = f'host "{settings.database}" "{settings.user}" {address} scram-sha-256'
            return ConfigError(
                f"{problem}. Add this line to pg_hba.conf:\n  {line}\nand run:\n  SELECT pg_reload_conf();\n"
                "On a managed service, allow this address in its firewall, and set database.sslmode=require"
            )
        if "unsupported startup parameter: replication" in why:
            return ConfigError(f"{problem}. This is a connection pooler; set database.port to PostgreSQL's own port")
        if "max_wal_senders" in why:
            return ConfigError(f"{problem}. Raise the limit: {advice.server_setting('max_wal_senders', '...')}")
        if re.search("to start (walsender|WAL sender)", why):
            user = sql.Identifier(settings.user).as_string()
            return ConfigError(advice.instructions(settings, [advice.replication_right(user)]))
        return ServerShuttingDown(problem) if "is shutting down" in why else ConnectionError(problem)

    def cancel(self) -> None:
        """Cancel the running statements. May be called from another thread."""
        for connection in self._open:
            with suppress(psycopg.Error):
                connection.cancel_safe(timeout=2)

    def close(self) -> None:
        for connection in self._open:
            connection.close()


def split_copy_line(line: bytes) -> RawRow:
    """Split a line of COPY's text format into unescaped values, with None for NULL."""
    values: RawRow = line[:-1].split(b"\t")
    if b"\\" not in line:
        return values
    for at, text in enumerate(values):
        if text == b"\\N":
            values[at] = None
        elif b"\\" in text:
            values[at] = _ESCAPE.sub(_unescaped, text)
    return values


def _unescaped(match: re.Match[bytes]) -> bytes:
    return _ESCAPED.get(match[1], match[1])


def raw_rows(connection: Connection, query: sql.Composable) -> Iterator[RawRow]:
    """Run a query with COPY, and yield its rows in the text form that pgoutput would send."""
    with connection.cursor().copy(sql.SQL("COPY ({}\n) TO STDOUT").format(query)) as copy:
        for line in copy:
            yield split_copy_line(bytes(line))
