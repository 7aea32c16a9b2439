"""Creates the replication slot, checks that it still has the connector's changes, and measures its lag.

The slot makes PostgreSQL keep its log until the changes are committed in Kafka.
"""

from __future__ import annotations

import logging
import threading
import uuid
from collections.abc import Callable
from typing import NamedTuple

import psycopg
from psycopg import sql

from moldau.connect.cdc.postgresql.advice import server_setting
from moldau.connect.cdc.postgresql.connections import Connection, Connections, ServerShuttingDown
from moldau.connect.cdc.postgresql.pgoutput import format_lsn, parse_lsn
from moldau.connect.cdc.postgresql.replication import ReplicationStream
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

LOG_END = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END"
WATERMARK = "moldau.watermark"  # the prefix of the connector's own logical messages, which produce no records

_SLOT = f"""
SELECT plugin, database, restart_lsn::text, confirmed_flush_lsn::text, ({LOG_END})::text,
       to_jsonb(s) ->> 'wal_status' = 'lost' OR to_jsonb(s) ->> 'conflicting' = 'true'
FROM pg_replication_slots s WHERE slot_name = %s
"""
_FAILOVER_SINCE = 170000
# The maximum time between status updates. It must be well below the server's wal_sender_timeout. It must also be well
# below the timeout of `silence_watch`, because the server's replies are the heartbeat of an idle stream.
_MONITOR_S = 5.0


class Slot(NamedTuple):
    restart: int  # the server keeps the log from here
    confirmed: int
    log_end: int
    is_invalidated: bool


def find_slot(connection: Connection, settings: PostgresSettings) -> Slot | None:
    """Return the state of the connector's slot, or None if it does not exist.

    Raise ConfigError if the slot belongs to another plugin or database.
    """
    row = connection.execute(_SLOT, [settings.slot]).fetchone()
    if row is None:
        return None
    plugin, database, restart, confirmed, log_end, is_lost = row
    if (plugin, database) != ("pgoutput", settings.database):
        raise ConfigError(
            f"replication slot {settings.slot} is for plugin {plugin} and database {database}, not for pgoutput "
            f"and {settings.database}. Choose another slot.name, or, if the slot is no longer used, run:\n"
            f"  SELECT pg_drop_replication_slot('{settings.slot}');"
        )
    return Slot(parse_lsn(restart or "0/0"), parse_lsn(confirmed or "0/0"), parse_lsn(log_end), bool(is_lost))


def enable_failover(connection: Connection, replication: Connection, settings: PostgresSettings) -> None:
    """Apply `slot.failover=true` to a slot that was created without it. The slot must not be in use."""
    query = """
    SELECT pg_is_in_recovery() FROM pg_replication_slots s
    WHERE slot_name = %s AND to_jsonb(s) ->> 'failover' IS DISTINCT FROM 'true'
    """
    if not settings.slot_failover or (row := connection.execute(query, [settings.slot]).fetchone()) is None:
        return
    if row[0] or connection.info.server_version < _FAILOVER_SINCE:
        logger.warning("%s: slot.failover has no effect on a standby, or before PostgreSQL 17", settings.name)
    else:
        replication.execute(f'ALTER_REPLICATION_SLOT "{settings.slot}" (FAILOVER)'.encode())


def why_lost(slot: Slot | None, lsn: int, *, is_ours: bool) -> str | None:
    """Return why the slot cannot deliver the changes after `lsn`, or None if it can.

    `is_ours` is false if Debezium has stored the offset. Debezium may confirm an LSN to the server before storing it.
    The slot's confirmed LSN then proves nothing, so only its restart LSN is checked.
    """
    if slot is None:
        return "does not exist any more: it was dropped, or this is another server"
    if slot.is_invalidated:
        return "was invalidated by the server, usually because it exceeded max_slot_wal_keep_size"
    if (slot.confirmed if is_ours else slot.restart) > lsn:
        return (
            f"is at {format_lsn(slot.confirmed)}, after the stored offset {format_lsn(lsn)}: the slot was created "
            "again, another client has read from it, or the broker was restored from a backup. If two connectors "
            "share this slot, first give this one its own slot.name, or each repair will stop the other connector"
        )
    return None


def create_slot(connections: Connections, settings: PostgresSettings, *, temporary: bool) -> tuple[Connection, int]:
    """Create the connector's slot or a temporary one, once the running transactions have ended.

    Return a connection and an LSN. The connection's transaction sees exactly the commits before that LSN.
    """
    name = f"moldau_snapshot_{uuid.uuid4().hex}" if temporary else settings.slot
    reader = connections.open()
    creator = connections.open(replication=True)
    try:
        options = "EXPORT_SNAPSHOT"
        if settings.slot_failover and not temporary:
            if creator.info.server_version < _FAILOVER_SINCE:
                raise ConfigError("slot.failover needs PostgreSQL 17 or later; remove it")
            options = "(SNAPSHOT 'export', FAILOVER)"
        logger.info("%s creates replication slot %s once the open transactions have ended", settings.name, name)
        settings.wait_reason = "a snapshot waits for the server's open transactions; end them (see pg_stat_activity)"
        command = f'CREATE_REPLICATION_SLOT "{name}" {"TEMPORARY " * temporary}LOGICAL pgoutput {options}'
        try:
            [(_, lsn, snapshot, _)] = creator.execute(command.encode()).fetchall()
        except psycopg.errors.ConfigurationLimitExceeded:
            [(slots,)] = reader.execute("SELECT current_setting('max_replication_slots')::int").fetchall()
            raise ConfigError(
                "all replication slots are in use. Drop an unused slot (see pg_replication_slots), or run this "
                f"as a superuser:\n  {server_setting('max_replication_slots', slots + 4)}"
            ) from None
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        reader.execute(sql.SQL("SET TRANSACTION SNAPSHOT {}").format(snapshot))
    finally:
        settings.wait_reason = ""
        creator.close()
    return reader, parse_lsn(lsn)


class SlotMonitor:
    """A thread that measures the lag and keeps the stream open, also while the task is paused or blocked."""

    def __init__(
        self, connections: Connections, settings: PostgresSettings, stream: Callable[[], ReplicationStream | None]
    ) -> None:
        """Start the thread that measures the replication slot's lag and keeps the stream open."""
        self._connections = connections
        self._settings = settings
        self._stream = stream
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"slot-{settings.name}", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        """Send a status update and measure the slot's lag at regular intervals, until the monitor is stopped."""
        settings = self._settings
        connection = None
        while True:
            try:
                if (stream := self._stream()) is not None:
                    stream.send_status(wants_reply=True)
                if connection is None or connection.closed:
                    connection = self._connections.open()
                if (slot := find_slot(connection, settings)) and slot.restart:
                    settings.gauges["slot_lag_bytes"] = max(0, slot.log_end - (slot.confirmed or slot.restart))
                    settings.gauges["slot_retained_bytes"] = max(0, slot.log_end - slot.restart)
            # Log only at debug level, because the task will run into the same problem and report it.
            except (psycopg.Error, OSError, ConfigError) as error:
                logger.debug("%s cannot measure the lag of its slot: %s", settings.name, error)
                # Close the stream so that the server can shut down. Before it shuts down, the server waits until the
                # client has confirmed all changes sent. A paused task never confirms them.
                if isinstance(error, ServerShuttingDown) and (stream := self._stream()) is not None:
                    stream.close()
            if self._stopped.wait(min(_MONITOR_S, settings.status_ms / 1000)):
                break
        if connection is not None:
            connection.close()

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()
