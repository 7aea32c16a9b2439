"""Receives the messages of a replication slot, and confirms the committed position to the server."""

from __future__ import annotations

import threading
import time

import psycopg
from psycopg import pq, sql

from moldau.connect.cdc.postgresql.advice import changes_lost
from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.pgoutput import batch_end, format_lsn, status_update
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.connector import StoredStop
from moldau.core.base.errors import ConfigError
from moldau.worker.liveness.postgresql import wait_readable

BATCH_BYTES = 1 << 20  # a batch ends once it has received this many bytes
MESSAGES_SINCE = 140000  # the first version whose pgoutput sends logical messages

# How long to retry if the slot is in use. The server needs a moment to notice that the previous reader is gone.
_RELEASE_WAIT_S = 5.0


class ReplicationStream:
    """A running logical replication stream. `send_status` may be called from another thread."""

    def __init__(self, connection: Connection, settings: PostgresSettings, start: int) -> None:
        """Start streaming the transactions that commit at or after the LSN `start`.

        Raise ConfigError if another session keeps using the slot.
        """
        self._connection = connection
        self._settings = settings
        self._lock = threading.Lock()
        self._lacks_publication = False
        self._unfinished: list[bytes] = []  # the start of a transaction, which is kept for the next batch
        connection.add_notice_handler(self._notice)
        self.confirmed = 0  # the server may discard its log before this LSN
        names = sql.Identifier(settings.publication).as_string(connection).replace("'", "''")
        messages = ", messages 'true'" if connection.info.server_version >= MESSAGES_SINCE else ""
        command = (
            f'START_REPLICATION SLOT "{settings.slot}" LOGICAL {format_lsn(start)} '
            f"(proto_version '1', publication_names '{names}'{messages})"
        )
        deadline = time.monotonic() + _RELEASE_WAIT_S
        while (result := connection.pgconn.exec_(command.encode())).status != pq.ExecStatus.COPY_BOTH:
            error = psycopg.errors.error_from_result(result)
            if not isinstance(error, psycopg.errors.ObjectInUse):
                raise error
            if time.monotonic() > deadline:
                raise ConfigError(
                    f"{error}. If another connector uses this slot, give each its own slot.name. If that session is "
                    "left over from a program that no longer works, run:\n  SELECT pg_terminate_backend(active_pid) "
                    f"FROM pg_replication_slots WHERE slot_name = '{settings.slot}';"
                )
            time.sleep(0.05)

    def receive(self, most: int, wait_s: float) -> list[bytes]:
        """Return the next messages, waiting up to `wait_s` for the first. The argument `most` limits their number.

        Raise StoredStop if the stream reaches a change that was made while the publication did not exist. Raise
        ConnectionError or psycopg.Error if the stream has ended.
        """
        try:
            kept = self._unfinished
            messages = kept + self._receive(most - len(kept), 0.0 if kept else wait_s)
        except psycopg.errors.UndefinedObject as error:
            if not self._names_publication(error.diag):
                raise
            self._lacks_publication = True
        if self._lacks_publication:
            why = f"publication {self._settings.publication} did not exist when some changes were made"
            raise StoredStop(changes_lost(self._settings, why))
        end = batch_end(messages)
        self._unfinished = messages[end:]
        return messages[:end]

    def _notice(self, notice: psycopg.errors.Diagnostic) -> None:
        """Detect the warning that the publication is missing.

        PostgreSQL 18 skips the affected changes and only warns, while older versions fail.
        """
        if notice.sqlstate == psycopg.errors.ObjectNotInPrerequisiteState.sqlstate and self._names_publication(notice):
            self._lacks_publication = True

    def _names_publication(self, report: psycopg.errors.Diagnostic) -> bool:
        return self._settings.publication in (report.message_primary or "")

    def _receive(self, most: int, wait_s: float) -> list[bytes]:
        with self._lock:
            messages = read_copy_data(self._connection, most)
        if messages == [] and wait_readable(self._connection, wait_s):
            with self._lock:
                messages = read_copy_data(self._connection, most)
        if messages is None:
            raise ConnectionError("PostgreSQL has ended the replication stream; it may be shutting down")
        return messages

    def send_status(self, *, wants_reply: bool = False) -> None:
        with self._lock:
            if not self._connection.closed:
                pgconn = self._connection.pgconn
                pgconn.put_copy_data(status_update(self.confirmed, time.time_ns() // 1000, wants_reply=wants_reply))
                pgconn.flush()

    def close(self) -> None:
        with self._lock:
            self._connection.close()


def require_copy(connection: Connection) -> None:
    """Read the first result of a COPY, and raise psycopg.Error if the COPY did not start."""
    result = connection.pgconn.get_result()
    if result is not None and result.status != pq.ExecStatus.COPY_OUT:
        raise psycopg.errors.error_from_result(result)


def read_copy_data(connection: Connection, most: int) -> list[bytes] | None:
    """Return the available messages of a running COPY without waiting, or None if the COPY has ended.

    The argument `most` limits their number. Raise psycopg.Error if the COPY has failed.
    """
    pgconn = connection.pgconn
    if pgconn.transaction_status != pq.TransactionStatus.ACTIVE:
        return None
    get = pgconn.get_copy_data
    messages: list[bytes] = []
    room = BATCH_BYTES
    for _ in range(most):
        size, data = get(1)
        if not size:
            pgconn.consume_input()
            size, data = get(1)
        if size <= 0:
            if size < 0:
                _finish_copy(connection)
                return messages or None
            break
        messages.append(data.tobytes())
        room -= size
        if room < 0:
            break
    return messages


def _finish_copy(connection: Connection) -> None:
    """Read the final results of a COPY, and raise an exception if it has failed."""
    while (result := connection.pgconn.get_result()) is not None:
        if result.status == pq.ExecStatus.FATAL_ERROR:
            raise psycopg.errors.error_from_result(result)
        if result.status == pq.ExecStatus.COPY_IN:  # the server has ended its half of a replication stream
            raise ConnectionError("PostgreSQL has ended the replication stream")
