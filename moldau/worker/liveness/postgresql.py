"""Opens connections to PostgreSQL that end when they fall silent."""

from __future__ import annotations

import select
import threading
import weakref
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Any, cast

import psycopg
from psycopg.pq import TransactionStatus

from moldau.worker.liveness import tcp
from moldau.worker.liveness.silence_watch import PROBE_TIMEOUT_S, SessionState, watch

_KEEPALIVE = {
    "keepalives_idle": tcp.KEEPALIVE_IDLE_S,
    "keepalives_interval": tcp.KEEPALIVE_INTERVAL_S,
    "keepalives_count": tcp.KEEPALIVE_COUNT,
}
_PROBE = {"autocommit": True, "replication": None, "application_name": "moldau", "connect_timeout": PROBE_TIMEOUT_S}
# The start time tells apart the servers behind one address.
_IDENTITY = "SELECT pg_backend_pid(), extract(epoch FROM pg_postmaster_start_time())::text"
_WORKING = """
SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND usename = session_user
AND pid <> pg_backend_pid() AND coalesce(wait_event_type, '') NOT IN ('Client', 'Activity')
"""


class _Connection(psycopg.Connection[Any]):
    """A connection that shows when the driver waits. A sink may leave a COPY open while it prepares more rows."""

    is_waiting = False

    def wait(self, *arguments: Any, **options: Any) -> Any:
        self.is_waiting = True
        try:
            return super().wait(*arguments, **options)
        finally:
            self.is_waiting = False


def connect_watched(*, autocommit: bool = False, **arguments: Any) -> psycopg.Connection[Any]:
    """Connect like `psycopg.connect`, with TCP keepalive and a watch for silence."""
    arguments = _KEEPALIVE | arguments
    connection = _Connection.connect(autocommit=True, **arguments)
    session = _Session(connection, arguments)
    server = f"PostgreSQL at {connection.info.host}:{connection.info.port}"
    watch(session, server, sends_heartbeats=bool(arguments.get("replication")))
    with suppress(psycopg.Error):  # a server that only imitates PostgreSQL may lack these functions
        [(pid, session.server)] = connection.execute(_IDENTITY).fetchall()
        if pid == connection.info.backend_pid:
            session.pid = pid
    connection.autocommit = autocommit
    return connection


def wait_readable(connection: psycopg.Connection[Any], wait_s: float) -> bool:
    """Wait for data that is read through `pgconn`, and return whether any has arrived.

    Only this wait counts as silence. A paused reader may have the rest of its result in libpq's buffer.
    """
    poller = select.poll()
    poller.register(connection.pgconn.socket, select.POLLIN)
    watched = cast(_Connection, connection)
    watched.is_waiting = True
    try:
        return bool(poller.poll(wait_s * 1000))
    finally:
        watched.is_waiting = False


class _Session:
    """A watched connection. The watch does not keep a forgotten connection open."""

    def __init__(self, connection: _Connection, arguments: Mapping[str, Any]) -> None:
        self.pid: int | None = None  # None behind a pooler, which may use any of its sessions
        self.server: str | None = None
        self._connection = weakref.ref(connection)
        self._is_stream = bool(arguments.get("replication"))  # It expects heartbeats even while nobody reads.
        info = connection.info  # it names the chosen host, if the address lists several
        self._probe = {**arguments, **_PROBE, "host": info.host, "hostaddr": info.hostaddr or None, "port": info.port}

    @property
    def is_closed(self) -> bool:
        connection = self._connection()
        return connection is None or connection.closed

    def waiting_socket(self) -> int | None:
        connection = self._connection()
        if connection is None or not (connection.is_waiting or self._is_stream):
            return None
        with suppress(psycopg.Error):
            if connection.info.transaction_status is TransactionStatus.ACTIVE:
                return connection.fileno()
        return None

    def ask_server(self) -> SessionState:
        """Look the session up in pg_stat_activity. Behind a pooler, any working session of the user may be this one."""
        try:
            with closing(psycopg.connect(**self._probe)) as probe, tcp.duplicate(probe.fileno()) as link:
                deadline = threading.Timer(PROBE_TIMEOUT_S, tcp.shut_down, [link])
                deadline.daemon = True
                deadline.start()
                try:
                    [(_, server, working)] = probe.execute(f"{_IDENTITY}, ARRAY({_WORKING})").fetchall()
                finally:
                    deadline.cancel()
        except psycopg.Error:
            return SessionState.UNKNOWN
        if server != self.server:
            return SessionState.UNKNOWN
        is_working = bool(working) if self.pid is None else self.pid in working
        return SessionState.WORKING if is_working else SessionState.LOST
