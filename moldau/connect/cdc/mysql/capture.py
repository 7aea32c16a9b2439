"""Runs the MySQL connector: decides where to begin, and merges snapshots and the binlog into a sequence of batches."""

from __future__ import annotations

import logging
import time

from moldau.connect.cdc.connector import NEEDS_SNAPSHOT
from moldau.connect.cdc.events import TableEvents
from moldau.connect.cdc.heartbeats import Heartbeats
from moldau.connect.cdc.incremental import IncrementalSnapshot
from moldau.connect.cdc.mysql.binlog import BinlogGone
from moldau.connect.cdc.mysql.catalog import Catalog
from moldau.connect.cdc.mysql.connection import DENIED, quoted
from moldau.connect.cdc.mysql.migrations import Migrations
from moldau.connect.cdc.mysql.offset_check import ServerHistory
from moldau.connect.cdc.mysql.offsets import Place, stored_place
from moldau.connect.cdc.mysql.rights import Rights
from moldau.connect.cdc.mysql.schema_changes import schema_change
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.setup import require_complete_binlog, require_setup
from moldau.connect.cdc.mysql.snapshots.chunks import Chunks
from moldau.connect.cdc.mysql.snapshots.snapshot import BATCH_BYTES, Progress, Snapshot
from moldau.connect.cdc.mysql.stream import Stream
from moldau.connect.cdc.mysql.tables import CapturedTable, source_block
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.signals import SignalTopic
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position, SourceBatch, SourceRecord
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_PROGRESS = "moldau_snapshot"
_LISTS = "moldau_lists"
_QUIET_OFFSET_S = 1.0  # how often the offset is advanced while there are no records
_LAG_S = 5.0
_SERVER_CHECK_S = 5.0
_TABLE_CHECK_S = 30.0  # the interval between table checks; it is long because listing many tables is slow
_BUSY_S = 0.05  # the maximum time for collecting a batch while changes keep arriving
_CHUNK_WAIT_S = 0.01
_NOT_LISTED = (
    "the user sees no such table. It may be a view, or was dropped or renamed. Correct table.include.list, or grant "
    "SELECT on the table"
)


class Capture:
    """One run of the MySQL connector, from connecting to closing."""

    def __init__(self, settings: BinlogSettings) -> None:
        self._settings = settings
        self._server = Server(settings)
        self._catalog = Catalog(settings, self._server)
        self._chunks = Chunks(settings, self._server, self._catalog, self._committed)
        self._heartbeats = Heartbeats(settings)
        self._lists = settings.packed_lists
        self._signals: SignalTopic | None = None
        self._snapshot: Snapshot | None = None
        self._stream: Stream | None = None
        self._records: list[SourceRecord] = []
        self._returned: Position | None = None
        # Whether the stream has read everything that was in the binlog when this run began.
        self._has_reached_end = False
        self._offset_due_s = self._lag_due_s = self._server_check_due_s = self._table_check_due_s = 0.0

    def interrupt(self) -> None:
        self._server.interrupt()

    def close(self) -> None:
        for part in (self._snapshot, self._server, self._signals):
            if part is not None:
                part.close()

    def start(self, position: Position | None) -> None:
        """Connect and check the server's setup. Then resume from the stored position, or begin anew."""
        settings = self._settings
        server = self._server
        with server.explaining_denials():
            server.open()
            if not settings.previewing:
                server.take_over()
            tables = self._catalog.captured()
            is_repeated = settings.snapshot_mode == "always" and _PROGRESS not in (position or {})
            is_repeated |= NEEDS_SNAPSHOT in (position or {})
            resumed = None if position is None or is_repeated or _is_unfinished_by_debezium(position) else position
            self._require_capturable(tables, resumed)
            settings.gaps.load(position)
            self._note_gaps(tables)
            settings.history.load(position, self._catalog.captured)
            self._incremental = IncrementalSnapshot(settings, self._chunks, position)
            self._migrations = Migrations(settings, self._catalog, self._incremental, position)
            self._server_history = ServerHistory(settings, server, resumed)
            self._returned = position
            if settings.previewing:
                self._snapshot = Snapshot(settings, server, self._catalog, Progress())
                self._place = self._snapshot.place
                return
            self._signals = SignalTopic(settings, position)
            self._end = server.log_end()
            self._read_newly_readable(tables)
            if resumed is None:
                self._begin(tables, is_repeated=position is not None)
            else:
                try:
                    self._resume(resumed, tables)
                except BinlogGone as error:
                    self._begin_again(error)

    def _require_capturable(self, tables: list[TableId], resumed: Position | None) -> None:
        """Raise ConfigError if the server's settings or the user's privileges do not allow capturing these tables."""
        settings = self._settings
        server = self._server
        require_setup(settings, server, tables)
        require_complete_binlog(server, tables, has_offset=resumed is not None)
        added = [*tables, *settings.named_tables()]
        if resumed is not None and _PROGRESS not in resumed:
            added = settings.added_since(resumed.get(_LISTS, self._lists), added)
        self._rights = Rights(settings, server, resumed)
        self._rights.require_listed(tables, added)
        if not tables:
            logger.warning("%s: the include and exclude lists select no table that exists", settings.name)
        self._table_check_due_s = time.monotonic() + _TABLE_CHECK_S

    def _note_gaps(self, tables: list[TableId]) -> None:
        """Report the tables that `table.include.list` names, and that are not among the captured `tables`."""
        self._settings.gaps.note_tables(tables, dict.fromkeys(self._settings.named_tables(without=tables), _NOT_LISTED))

    def _read_newly_readable(self, tables: list[TableId]) -> None:
        """Queue a snapshot of each table for which the user has been granted more rights since the last check."""
        for table in self._rights.newly_readable(tables):
            self._incremental.reread(table, "the user has been granted the right to read it")

    def _check_server(self, stream: Stream) -> None:
        """Check periodically for changes that the binlog does not show: new grants, binlog filters and a reset."""
        now_s = time.monotonic()
        if now_s < self._server_check_due_s:
            return
        self._server_check_due_s = now_s + _SERVER_CHECK_S
        tables = []
        may_have_gaps = self._settings.named_tables() or self._settings.gaps.texts
        if now_s >= self._table_check_due_s and (
            may_have_gaps or self._rights.position or any(self._server.log_filters())
        ):
            self._table_check_due_s, tables = now_s + _TABLE_CHECK_S, self._catalog.captured()
            self._read_newly_readable(tables)
            self._note_gaps(tables)
        require_complete_binlog(self._server, tables, has_offset=True)
        self._server_history.require_unbroken(self._place, stream.reached)

    def _begin(self, tables: list[TableId], *, is_repeated: bool) -> None:
        """Begin without an offset: start a snapshot or open the binlog, as `snapshot.mode` says."""
        settings = self._settings
        server = self._server
        mode = self._settings.snapshot_mode
        if mode == "recovery":
            raise ConfigError("snapshot.mode=recovery needs a stored offset; use initial or no_data")
        if settings.reads_existing_rows:
            self._snapshot = Snapshot(settings, server, self._catalog, Progress(is_repeated=is_repeated))
            self._place = self._snapshot.place
        else:
            self._place = server.log_start() if mode == "never" else server.end_place()
        self._migrations.begin(tables, self._place_text)
        self._migrations.is_ahead_until(None if self._snapshot else server.log_end())
        # Read the binlog once now, so that a missing privilege is reported before the snapshot and not after it.
        if mode != "initial_only":
            self._server_history.begin(self._place)
        if not settings.reads_existing_rows:
            self._open_stream()
        if settings.schema_changes and mode != "never":
            self._records += filter(None, map(self._definition, tables))

    def _definition(self, table: TableId) -> SourceRecord | None:
        """Return a schema change record with a table's CREATE TABLE, or None if the definition cannot be read."""
        current = self._catalog.describe(table)
        if current is None:
            return None
        if (rows := self._server.control.try_rows(f"SHOW CREATE TABLE {quoted(*table)}", *DENIED)) is None:
            logger.warning(
                "%s writes no schema change record for %s, because its user may read only some of the columns",
                self._settings.name,
                table,
            )
            return None
        source = source_block(self._settings, table, time.time_ns() // 1000, *self._place[:2], "true")
        return schema_change(self._settings, source, ddl=rows[0][1], kind="CREATE", table=table, after=current)

    def _begin_again(self, error: BinlogGone) -> None:
        """Take a new snapshot because the needed binlog is gone. Raise `error` if `snapshot.mode` forbids that."""
        if not self._settings.starts_anew_after_stop:
            raise error
        logger.warning("%s takes a new snapshot: %s", self._settings.name, error)
        self._settings.counts["lost_binlogs"] += 1
        self._stop_reading()
        self._stream = None
        tables = self._catalog.captured()
        self._require_capturable(tables, None)
        self._read_newly_readable(tables)
        self._end = self._server.log_end()
        self._begin(tables, is_repeated=True)

    def _stop_reading(self) -> None:
        """Close the binlog stream and the snapshot. Discard the unsent rows of an incremental snapshot."""
        for reader in (self._stream, self._snapshot):
            if reader is not None:
                reader.close()
        self._incremental.discard_chunk()

    def _continue_snapshot(self, progress: Progress) -> None:
        """Continue an unfinished snapshot in a new transaction.

        The new transaction sees a later state of the database. The binlog is therefore read up to that state before the
        snapshot continues.
        """
        self._stop_reading()
        self._snapshot = Snapshot(self._settings, self._server, self._catalog, progress)
        self._migrations.is_ahead_until(None)
        self._open_stream()

    def _resume(self, position: Position, tables: list[TableId]) -> None:
        """Continue from a stored position, and queue snapshots for tables and columns that are newly captured."""
        settings = self._settings
        self._place = stored_place(position)
        if _PROGRESS in position and (settings.reads_existing_rows or self._incremental.requests.is_reading):
            self._snapshot = Snapshot(settings, self._server, self._catalog, unpack(position[_PROGRESS], Progress))
        elif settings.snapshot_mode == "initial_only":
            return
        elif _LISTS in position and settings.reads_existing_rows:
            for table in filter(settings.snapshots, settings.added_since(position[_LISTS], tables)):
                self._incremental.add(table)
        # Restart the incremental snapshots that Debezium left unfinished. They cannot be resumed, because Debezium
        # stores its cursors as serialized Java objects.
        for table in tables:
            if f'"{table}"' in str(position.get("incremental_snapshot_collections")):
                self._incremental.add(table)
        self._learn_tables(position, tables)
        self._open_stream()
        self._incremental.read_added_columns(tables, self._migrations.columns)

    def _learn_tables(self, position: Position, tables: list[TableId]) -> None:
        """Read the table definitions that the stored offset lacks from the database's catalog."""
        migrations = self._migrations
        if migrations.known.is_stored:
            tables = self._settings.added_since(position.get(_LISTS, self._lists), tables)
        else:
            self._settings.history.take_over()
        migrations.learn(tables, self._place_text)
        if tables or _PROGRESS in position:
            migrations.is_ahead_until(None if self._snapshot else self._server.log_end())

    @property
    def _place_text(self) -> str:
        return f"{self._place.file}:{self._place.pos}"

    def _open_stream(self) -> None:
        self._server_history.require(self._place)
        self._stream = Stream(
            self._settings, self._server, self._place, self._incremental, self._chunks, self._migrations, self._snapshot
        )
        self._server_history.follow(self._stream.binlog)

    def _committed(self) -> Place:
        """Return the binlog position after the last transaction that the stream has read."""
        assert self._stream is not None
        return self._stream.committed

    def describe_table(self, table: TableId) -> TableEvents | None:
        """Return the record builder for a table's current definition, or None if the table does not exist."""
        described = self._catalog.describe(table)
        return None if described is None else CapturedTable(self._settings, described, is_read=True).events

    def awaits_snapshot(self, table: TableId) -> bool:
        """Return whether a snapshot of a table is queued or running."""
        snapshot = self._snapshot
        is_pending = snapshot is not None and self._settings.snapshots(table) and table not in snapshot.progress.done
        return is_pending or self._incremental.is_queued(table)

    def poll(self, wait_s: float) -> SourceBatch | None:
        """Return the next batch, or None if there is none within `wait_s`.

        If the connector runs only once, ignore `wait_s` and return None when everything has been read.
        """
        deadline_s = time.monotonic() + wait_s
        with self._server.explaining_denials():
            while True:
                try:
                    is_urgent = self._work(deadline_s)
                except BinlogGone as error:
                    self._begin_again(error)
                    continue
                is_over = self._is_done() if self._settings.once else time.monotonic() >= deadline_s
                if batch := self._batch(is_urgent or (is_over and self._settings.once)):
                    return batch
                if is_over:
                    return None
                if self._settings.once:
                    deadline_s = time.monotonic() + _BUSY_S

    def _is_done(self) -> bool:
        """Return whether the connector has read everything that the database had at the start of this run."""
        if self._snapshot is not None:
            return False
        return self._stream is None or (self._stream.reached >= self._end and not self._incremental.is_running)

    def _work(self, deadline_s: float) -> bool:
        """Do the next step of reading the binlog or the snapshot.

        Return True if a snapshot's state has changed, so that the offset must be stored even without records.
        """
        snapshot = self._snapshot
        stream = self._stream
        if stream is not None:
            self._read_binlog(stream, deadline_s)
            self._check_server(stream)
            if snapshot is None:
                is_urgent = self._between_changes(stream)
                if stream.is_between_transactions and (tables := self._incremental.take_blocking()):
                    self._read_in_one_piece(tables)
                    return True
                return is_urgent
            if stream.has_ended:
                stream.close()
                self._stream = None
                self._place = snapshot.place
                unread = set(self._catalog.captured()).difference(snapshot.progress.done)
                self._migrations.learn(filter(self._migrations.is_uncertain, sorted(unread)), self._place_text)
        elif snapshot is not None:
            self._records += snapshot.read()
            if snapshot.is_done:
                logger.info("%s has finished its snapshot", self._settings.name)
                snapshot.close()
                self._snapshot = None
                if not self._settings.previewing:
                    self._migrations.is_ahead_until(self._server.log_end())
                    self._migrations.reached(self._place.order)
                return True
            if snapshot.needs_new_view:
                self._continue_snapshot(snapshot.progress)
        elif self._settings.snapshot_mode != "initial_only" and not self._settings.previewing:
            self._open_stream()
        elif not self._settings.once:
            time.sleep(max(0.0, deadline_s - time.monotonic()))
        return False

    def _read_in_one_piece(self, tables: list[TableId]) -> None:
        """Start a blocking snapshot of these tables."""
        captured = self._catalog.captured()
        others = [table for table in captured if table not in tables]
        # Start the snapshot only if one of `tables` still exists. For a missing table, the binlog has a DROP or RENAME
        # that the connector will read later.
        if others != captured:
            self._continue_snapshot(Progress(others, is_repeated=True))

    def _read_binlog(self, stream: Stream, deadline_s: float) -> None:
        """Read binlog events until a batch is full or the time is up, and update the lag gauges."""
        began_s = time.monotonic()
        most = self._settings.batch_size
        wait_s = 0.0 if self._records else deadline_s - began_s
        if self._incremental.is_running and self._snapshot is None:
            wait_s = min(wait_s, _CHUNK_WAIT_S)
        is_partly_sent = bool(stream.place.event)
        while len(stream.records) < most and stream.size < BATCH_BYTES and not stream.has_ended and stream.step(wait_s):
            wait_s = 0.0
            if is_partly_sent and stream.is_between_transactions:
                self._offset_due_s = 0.0  # views wait for this offset, even if no record is left
                break
            # Prefer to end the batch between transactions, because incremental snapshot rows can be sent only there.
            if time.monotonic() - began_s > _BUSY_S * (1 if stream.is_between_transactions else 10):
                break
        self._records += stream.records
        stream.records, stream.size, self._place = [], 0, stream.place
        if began_s >= self._lag_due_s and stream.reached > (0, 0):
            self._lag_due_s = began_s + _LAG_S
            self._settings.gauges["binlog_lag_bytes"] = self._server.bytes_after(stream.reached)
        self._settings.gauges["binlog_lag_seconds"] = stream.time_s and max(0.0, time.time() - stream.time_s)

    def _between_changes(self, stream: Stream) -> bool:
        """Handle heartbeats, signals, foreign key cascades and the incremental snapshot.

        Return whether the incremental snapshot advanced.
        """
        settings = self._settings
        if heartbeat := self._heartbeats.due():
            self._records.append(heartbeat)
            if settings.heartbeat_query:
                self._server.control.rows(settings.heartbeat_query)
        assert self._signals is not None
        for signal in self._signals.poll():
            self._incremental.signal(signal, self._catalog.captured())
        if self._incremental.requests.unchecked():
            self._incremental.take_requests(self._catalog.captured(), self._require_readable)
        self._migrations.reached(stream.reached)
        if not settings.once:
            self._migrations.cascades.step()
        # The binlog lacks the changes made by foreign key cascades, so the affected tables must be read again. A
        # one-time run does that only once, at its end. Otherwise new cascades could keep the run from ending.
        elif not self._has_reached_end and stream.reached >= self._end:
            self._has_reached_end = True
            self._migrations.cascades.step(at_once=True)
        if not self._incremental.is_running:
            self._chunks.release()
        if not stream.is_between_transactions or not (ready := self._incremental.step(stream.reached)):
            return False
        # Prefer an exact table definition from the binlog. The snapshot's definition is only a fallback, because it
        # lacks the columns that the user may not read.
        if ready[1] and self._migrations.is_uncertain(ready[0]):
            self._migrations.observe(ready[1][0][0].table, self._place_text)
        source = source_block(settings, ready[0], time.time_ns() // 1000, *self._place[:2], "incremental")
        self._records += (table.events.read(table.values(cells), source) for table, cells in ready[1])
        return True

    def _require_readable(self, tables: list[TableId]) -> None:
        """Raise ConfigError if the user may not read one of these tables."""
        for table in tables:
            if not self._server.may_read(table, "1"):  # a grant on some of the columns is enough
                raise ConfigError(f"the connector's user may not read it. Grant the user SELECT on {quoted(*table)}")

    def _batch(self, is_urgent: bool) -> SourceBatch | None:
        """Return the buffered records as a batch with the current position, and clear the buffer.

        Return None if there is nothing to store. The position can also change without any records. An empty batch is
        then returned from time to time, so that the position is stored. If `is_urgent` is set, that batch is returned
        at once.
        """
        self._records += self._incremental.complete(self._records, is_suspended=self._snapshot is not None)
        if not (self._records or is_urgent or time.monotonic() >= self._offset_due_s):
            return None
        position = {**self._place.position, _LISTS: self._lists, **self._incremental.position}
        position |= {**self._server_history.position(self._place), **self._rights.position, **self._migrations.position}
        if self._signals is not None:
            position |= self._signals.position
        # Only Debezium needs the fields `snapshot` and `snapshot_completed`. If the user switches to Debezium now,
        # these fields make it repeat the unfinished snapshot.
        if self._snapshot is not None:
            position |= {"snapshot": "INITIAL", "snapshot_completed": False, _PROGRESS: pack(self._snapshot.progress)}
        if not self._records and position == self._returned:
            return None
        records = self._records
        self._records = []
        self._returned = position
        self._offset_due_s = time.monotonic() + _QUIET_OFFSET_S
        return SourceBatch(records, self._settings.partition, position)


def _is_unfinished_by_debezium(position: Position) -> bool:
    """Return whether Debezium stored this offset in the middle of its initial snapshot."""
    is_running = str(position.get("snapshot")).lower() in ("true", "initial")
    return is_running and _PROGRESS not in position and str(position.get("snapshot_completed")).lower() != "true"
