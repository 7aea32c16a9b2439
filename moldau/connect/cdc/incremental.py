"""Takes incremental snapshots, which read a table in chunks while the stream of changes continues.

Each chunk takes three steps:

1. Read the next rows in key order, and note the end of the database's log.
2. Stream changes up to that point. If a row of the chunk changes, drop it from the chunk.
3. Emit the remaining rows.

Dropping a row is safe, because the stream has already delivered a value that is at least as new. In this way, a row of
the snapshot never overwrites a newer change. The scan's cursor is stored in the same batch as the chunk's records, so a
restart does not repeat these records.

After a scan of a whole table, sinks delete the rows for which they got no record during the scan (see `table_rereads`).
The stream must therefore reach the end of the log before such a scan begins. Otherwise an old change could arrive
during the scan, and sinks would keep the changed row even if it no longer exists.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

import msgspec

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.events import Source, TableEvents
from moldau.connect.cdc.key_placement import KeyPlacement
from moldau.connect.cdc.names import Patterns, Selection, TableId
from moldau.connect.cdc.requested_snapshots import RequestedSnapshots, SnapshotRejected, find_table
from moldau.connect.cdc.signals import Signal
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position, SourceRecord
from moldau.core.base.errors import ConfigError
from moldau.serialization.changes.snapshot_command import snapshot_command

logger = logging.getLogger("moldau.connect")

_STATE = "moldau_incremental"
_TABLES = "moldau_tables"
_MASKS = "moldau_masks"
_COLUMN_LISTS = "moldau_column_lists"
# The status text of a waiting snapshot. A snapshot is reported as stuck if this text stays the same. The text includes
# the number of chunks, so that any progress changes it.
_WAITING = "the snapshot of %s waits for the server's open transactions, a lock, or earlier changes (chunks read: %d)"

Key = list[Any]  # a row's key, as JSON values that can be used as query parameters


class TableScan(msgspec.Struct, omit_defaults=True):
    """A table that waits for its snapshot, or is being read."""

    table: TableId
    condition: str | None = None
    surrogate_key: str | None = None  # a unique column to use instead of the primary key
    after: Key | None = None  # the last key that was read
    last: Key | None = None  # the greatest key when the scan began
    is_reread: bool = False  # the scan must not be skipped, so a blocking snapshot replaces it if necessary
    # True if only the connector asked for this scan. False if a user has also requested a snapshot of the table.
    is_repeated: bool = False
    is_new: bool = False  # the table was not captured before
    # True if the start of this scan still has to be announced to the sinks. Offsets of earlier releases lack this
    # field.
    is_unannounced: bool = False
    # True if the scan exists only to deliver headers to the sinks. It then reads a single row. The headers of that
    # row's record report new columns, or the end of an earlier scan.
    is_carrier: bool = False
    has_hidden_key: bool = False  # set by the reader if offsets must not hold `after` and `last`

    def for_offset(self) -> TableScan:
        """Return the scan as an offset stores it. Without its keys, it begins at the first row after a restart."""
        if not self.has_hidden_key:
            return self
        return msgspec.structs.replace(self, after=None, last=None, has_hidden_key=False)


class Chunk(NamedTuple):
    """The result of one query of an incremental snapshot.

    The keys of `rows` must be the identities that the connector passes to `IncrementalSnapshot.changed`.
    """

    rows: dict[Hashable, Any]
    after: Key | None  # the key of the last row; None if the table has no more
    log_end: Any  # the end position of the database's log after the rows were read


class CannotScan(Exception):
    """A table cannot be read in chunks, because it is gone, has no key, or the scan's condition is invalid."""


class ChunkReader(Protocol):
    """Runs the queries of an incremental snapshot for one kind of database. The methods may raise CannotScan."""

    def describe(self, table: TableId) -> tuple[TableEvents, Source]:
        """Return a record builder for the table's current columns, and the source block for its snapshot records.

        This also works for a table without a key.
        """

    def visible_end(self) -> Any | None:
        """Return the end of the database's log, in the form of `Chunk.log_end`.

        Return None while a change that was already streamed is not yet visible to queries. The caller then retries.
        """

    def last_key(self, scan: TableScan) -> Key | None:
        """Return the table's greatest key, or None if the table is empty."""

    def read_chunk(self, scan: TableScan, limit: int) -> Chunk | None:
        """Read the next rows with `scan.after` < key <= `scan.last`.

        The rows must reflect all changes streamed so far. Return None if that is not possible yet. The caller then
        retries.
        """


class _State(msgspec.Struct, omit_defaults=True):
    scans: list[TableScan] = []
    paused: bool = False
    blocking: list[TableId] = []  # tables that must be read again, but cannot be read in chunks


class IncrementalSnapshot:
    """Keeps the queue of tables to read, and holds each chunk back until the stream has caught up with it."""

    def __init__(self, connector: CaptureSource, reader: ChunkReader, position: Position | None) -> None:
        """Restore the queue of tables from the stored position. Warn if the column masking settings have changed."""
        self._connector = connector
        self._reader = reader
        stored = position or {}
        self._state = unpack(stored[_STATE], _State) if _STATE in stored else _State()
        self._known = set(unpack(stored[_TABLES], list[TableId])) if _TABLES in stored else None
        self._packed_tables = stored.get(_TABLES)
        lists = [connector.column_include, connector.column_exclude]
        self._column_lists = pack(lists) if any(lists) else None
        self._former_column_lists = stored.get(_COLUMN_LISTS)
        self._history = connector.history
        self._history.on_altered = self._altered
        self.requests = RequestedSnapshots(connector.snapshot_inbox, position)
        self._history.on_begun = self.requests.begun
        self._history.on_rows = self.requests.count
        self._history.on_ended = self.requests.ended
        self._placement = KeyPlacement(connector, position)
        self._masks = connector.masks_checksum
        # Skip this warning for offsets of older releases, which do not record the masks.
        if self._placement.position and stored.get(_MASKS, 0) != self._masks:
            logger.warning(
                "The masks of %s have changed since its last run. Existing rows in sinks keep the old masking until "
                "you run %s for their tables. Existing records in topics keep it until they expire",
                connector.name,
                snapshot_command(connector.name),
            )
        self._chunk: Chunk | None = None
        self._chunks_read = 0
        # Delays a scan until the stream has caught up. It holds the scan and the log position that the stream must
        # reach first.
        self._awaited: tuple[TableScan, Any] | None = None
        self._carriers: list[SourceRecord] = []
        self.watched: TableId | None = None  # the table whose changes must be passed to `changed`

    @property
    def position(self) -> Position:
        """The state of the snapshots. The connector adds these entries to every source offset that it stores."""
        position = {**self._history.position, **self._placement.position, **self.requests.position}
        if self._packed_tables is not None:
            position[_TABLES] = self._packed_tables
        if self._masks:
            position[_MASKS] = self._masks
        if self._column_lists is not None:
            position[_COLUMN_LISTS] = self._column_lists
        if self._state.scans or self._state.blocking:
            scans = [scan.for_offset() for scan in self._state.scans]
            position[_STATE] = pack(msgspec.structs.replace(self._state, scans=scans))
        return position

    @property
    def is_running(self) -> bool:
        return bool(self._state.scans) and not self._state.paused

    def newly_captured(self, captured: Iterable[TableId]) -> list[TableId]:
        """Remember the captured tables, and return the tables that were not captured before.

        If no earlier list is stored, no table counts as new.
        """
        now = set(captured)
        new = [] if self._known is None else sorted(now - self._known)
        if now != self._known:
            self._known, self._packed_tables = now, pack(sorted(now))
        return new

    def read_added_columns(
        self, captured: Iterable[TableId], earlier: Callable[[TableId], Iterable[str]] = lambda _: ()
    ) -> None:
        """Read a table again if the settings now include a column that was excluded in the last run.

        The function `earlier` returns a table's column names as of the connector's last stored offset.
        """
        if self._former_column_lists in (None, self._column_lists):
            return
        former = Selection(*map(Patterns, unpack(self._former_column_lists, list[str | None])))
        for table in captured:
            with suppress(CannotScan):  # the table is gone
                names = self._reader.describe(table)[0].column_names
                selected = (name for name in earlier(table) if self._connector.columns.match(f"{table}.{name}"))
                names = list(dict.fromkeys([*names, *selected]))
                if added := [name for name in names if not former.match(f"{table}.{name}")]:
                    self.reread(table, f"the column lists now select {', '.join(added)}")

    def add(self, table: TableId) -> None:
        """Queue a table that was not captured before."""
        self._queue(TableScan(table, is_new=True, is_unannounced=True))

    def _queue(self, scan: TableScan) -> None:
        if scan not in self._state.scans:
            self._state.scans.append(scan)
            logger.info("%s queues an incremental snapshot of %s", self._connector.name, scan.table)

    def reread(self, table: TableId, reason: str) -> None:
        """Read a table again from its start, because its rows may have changed without events.

        Args:
            table: A captured table.
            reason: What has happened to it, such as "a partition was detached".
        """
        connector = self._connector
        if obstacle := connector.reread_obstacle(table):
            self._history.awaits(table, is_awaited=False)
            connector.counts["skipped_rereads"] += 1
            logger.warning(
                "%s: the rows of %s may have changed without events: %s. The table is not read again, because %s; to "
                "read it, run %s",
                connector.name,
                table,
                reason,
                obstacle,
                snapshot_command(connector.name, table),
            )
            return
        connector.counts["rereads"] += 1
        logger.warning("%s reads %s again: %s", connector.name, table, reason)
        self._read_from_start(table, is_requested=False)

    def _read_from_start(self, table: TableId, *, is_requested: bool, is_blocking: bool = False) -> None:
        """Queue a snapshot of a whole table, which replaces the table's unfinished scans."""
        connector = self._connector
        replaced = [scan for scan in self._state.scans if scan.table == table and scan.condition is None]
        self._drop(replaced.__contains__)
        is_repeated = not is_requested and all(scan.is_repeated or scan.is_carrier for scan in replaced)
        scan = TableScan(table, is_reread=True, is_repeated=is_repeated, is_unannounced=True)
        has_select = connector.snapshot_select(table) is not None
        if has_select:
            logger.warning(
                "%s reads %s with your own SELECT, so each unselected column becomes NULL in sinks. If the table has "
                "such columns, add them to the SELECT, and run %s",
                connector.name,
                table,
                snapshot_command(connector.name, table),
            )
        if has_select or is_blocking:
            self._queue_blocking(scan)
        else:
            self._history.awaits(table, is_awaited=True)
            self._queue(scan)

    def take_requests(self, captured: Collection[TableId], require_readable: Callable[[list[TableId]], None]) -> None:
        """Queue or reject each snapshot that a user has requested.

        The function `require_readable` raises ConfigError if the database's user may not read the given tables.
        """
        connector = self._connector
        for request in self.requests.unchecked():
            try:
                table = find_table(
                    request.table, captured, lambda table: connector.destinations.route(connector.topic(*table))
                )
                require_readable([table])
                warning = self._check_request(table, is_blocking=request.blocking)
            except (SnapshotRejected, CannotScan, ConfigError) as error:
                self.requests.fail(request, str(error))
            else:
                self.requests.queued(request, table, warning)
                self._read_from_start(table, is_requested=True, is_blocking=request.blocking)

    def _check_request(self, table: TableId, *, is_blocking: bool) -> str:
        """Raise SnapshotRejected if a table cannot be read again. Return a warning if sinks will not delete rows."""
        connector = self._connector
        if self._state.paused:
            raise SnapshotRejected("a signal has paused the connector's snapshots. Send a resume-snapshot signal first")
        has_key = bool(self._reader.describe(table)[0].key_fields)
        has_select = connector.snapshot_select(table) is not None
        if (is_blocking or has_select or not has_key) and not connector.snapshots(table):
            raise SnapshotRejected("it needs a blocking snapshot. Add it to snapshot.include.collection.list")
        obstacle = "your own SELECT reads it" if has_select else self._history.removal_obstacle(table)
        if has_key:
            return f"sinks and views keep the rows that were removed from {table}: {obstacle}" if obstacle else ""
        if obstacle := obstacle or (None if connector.rereads else "moldau.reread.enabled is false"):
            raise SnapshotRejected(
                f"it has no key, and sinks cannot be told to empty their copies, because {obstacle}. They would hold "
                "each row twice. Give the table a primary key, or change that setting"
            )
        return ""

    def is_queued(self, table: TableId) -> bool:
        """Return whether a snapshot of all the table's rows is queued or running."""
        whole = (scan.table for scan in self._state.scans if scan.condition is None and not scan.is_carrier)
        return table in self._state.blocking or table in whole

    def _queue_blocking(self, scan: TableScan) -> None:
        """Queue a table for a blocking snapshot, which pauses streaming while the table is read."""
        self._history.repeats(scan.table, is_repeated=scan.is_repeated)
        self._history.awaits(scan.table, is_awaited=True)
        if scan.table not in self._state.blocking:
            self._state.blocking.append(scan.table)

    def take_blocking(self) -> list[TableId]:
        """Remove and return the tables that need a blocking snapshot.

        The caller must record these tables in the next source offset. Otherwise a restart would forget them.
        """
        tables = self._state.blocking
        self._state.blocking = []
        return tables

    def _drop(self, is_dropped: Callable[[TableScan], bool]) -> None:
        """Remove each queued or running scan for which `is_dropped(scan)` is true."""
        scans = self._state.scans
        if scans and is_dropped(scans[0]):
            if not scans[0].is_carrier:
                self._history.abandon(scans[0].table)
            self.discard_chunk()
        for scan in scans:
            if scan.is_reread and is_dropped(scan):
                self._history.awaits(scan.table, is_awaited=False)
        self._state.scans = [scan for scan in scans if not is_dropped(scan)]

    def signal(self, signal: Signal, captured: Iterable[TableId]) -> None:
        """Start, stop, pause or resume incremental snapshots, as a signal requests."""
        if signal.type == "execute-snapshot":
            tables = list(filter(signal.names, captured))
            if not tables:
                self._connector.counts["invalid_signals"] += 1
                logger.warning("%s: an execute-snapshot signal matches no captured table", self._connector.name)
            for table in tables:
                self._queue(TableScan(table, signal.condition(table), signal.surrogate_key, is_unannounced=True))
        elif signal.type == "stop-snapshot":
            self._drop(lambda scan: not signal.tables or signal.names(scan.table))
        else:
            self._state.paused = signal.type == "pause-snapshot"
            self.discard_chunk()

    def changed(self, identity: Hashable, merge: Callable[[Any], Any] | None = None) -> None:
        """Drop a row from the unsent chunk, because the stream has delivered a change of that row.

        Call this only for changes of the table in `self.watched`. If the change lacks some values, pass a function as
        `merge`. The row then stays in the chunk, and the function updates the row.
        """
        if self._chunk is not None and identity in self._chunk.rows:
            if merge is None:
                del self._chunk.rows[identity]
            else:
                self._chunk.rows[identity] = merge(self._chunk.rows[identity])

    def discard_chunk(self) -> None:
        """Discard the unsent chunk so that it is read again, for example because its table was truncated or altered."""
        self._chunk = self.watched = None

    def _altered(self, table: TableId) -> None:
        """Discard the unsent chunk if its table was altered, because the chunk's rows have the old columns."""
        if table == self.watched:
            self.discard_chunk()

    def step(self, place: Any) -> tuple[TableId, Sequence[Any]] | None:
        """Advance the first scan in the queue. Return its table and the rows to emit, or None if nothing is ready.

        Call this between transactions. `place` is the log position up to which the stream has been read.
        """
        self._connector.gauges["incremental_snapshot_tables"] = len(self._state.scans)
        if not self.is_running:
            return None
        scan = self._state.scans[0]
        try:
            return self._step(scan, place)
        except CannotScan as error:
            self._give_up(scan, error)
            return scan.table, []

    def _step(self, scan: TableScan, place: Any) -> tuple[TableId, Sequence[Any]] | None:
        """Advance a scan by one step: read the next chunk, or keep waiting with the chunk that was already read.

        Return the chunk's rows once the stream has reached the log position at which they were read.
        """
        if scan.is_unannounced and not self._announce(scan, place):
            return None
        if self._chunk is None:
            if scan.is_carrier and not self._reader.describe(scan.table)[0].key_fields:
                raise CannotScan("the table has no key, so consumers could not tell a repeated row from a new row")
            # Wait until queries see all streamed changes. Otherwise the query for the greatest key could miss a row.
            if scan.last is None and self._reader.visible_end() is None:
                return None
            scan.last = scan.last or self._reader.last_key(scan)
            if scan.last is None:
                self._finish(scan)
                return scan.table, []
            self._chunk = self._reader.read_chunk(scan, 1 if scan.is_carrier else self._connector.chunk_size)
            self.watched = None if self._chunk is None else scan.table
        if self._chunk is None or place < self._chunk.log_end:
            return None
        rows = list(self._chunk.rows.values())
        after = self._chunk.after
        if scan.is_carrier and rows:
            self._history.sends_row(scan.table)
        elif rows:
            self._history.on_rows(scan.table, len(rows))
        if after is None or scan.is_carrier:
            self._finish(scan)
        scan.after = after
        self._chunks_read += 1
        self.discard_chunk()
        return scan.table, rows

    def _announce(self, scan: TableScan, place: Any) -> bool:
        """Record that a table's scan begins, so that sinks can be told.

        Return False if the scan must wait for the stream to catch up. Raise CannotScan if the connector itself asked
        for the scan and the table has no key.
        """
        events, source = self._reader.describe(scan.table)
        if not events.key_fields and scan.is_reread:
            raise CannotScan("it has no key")
        if events.key_fields and (not scan.is_new or self._connector.destinations.has_records(events.topic)):
            if self._awaited is None or self._awaited[0] is not scan:
                if (end := self._reader.visible_end()) is None:
                    return False
                self._awaited = scan, end
            if place < self._awaited[1]:
                return False
            self._history.begin(events, source, is_new=False, is_filtered=scan.condition is not None, in_chunks=True)
        self._history.repeats(scan.table, is_repeated=scan.is_repeated)
        scan.is_unannounced = False
        return True

    def _finish(self, scan: TableScan) -> None:
        """Record the end of the running scan, and remove it from the queue."""
        if not scan.is_carrier:
            self._history.end(*self._reader.describe(scan.table), in_chunks=True)
            logger.info("%s has finished the incremental snapshot of %s", self._connector.name, scan.table)
        elif scan.last is None and scan.table in self._history.lacking_carriers:
            self._carriers += self._history.carrier(*self._reader.describe(scan.table))
        del self._state.scans[0]

    def _give_up(self, scan: TableScan, error: CannotScan) -> None:
        """Drop a scan that is not possible. If the connector itself needs the rows, queue a blocking snapshot."""
        name = self._connector.name
        self._drop(lambda other: other is scan)
        if scan.is_carrier:
            # No extra record is needed: the table's next change carries the headers.
            self._history.needs_no_carrier(scan.table)
        elif scan.is_reread:
            logger.warning("%s reads %s in a blocking snapshot, which delays all changes: %s", name, scan.table, error)
            self._queue_blocking(scan)
        else:
            self._connector.counts["skipped_snapshots"] += 1
            logger.error("%s cannot take a snapshot of %s: %s", name, scan.table, error)

    def complete(self, records: list[SourceRecord], *, is_suspended: bool = False) -> list[SourceRecord]:
        """Inspect a finished batch, and queue the scans that its records make necessary.

        Call this once for each batch, even an empty one, before taking the position.

        Args:
            records: The batch.
            is_suspended: Whether a blocking snapshot is being read, so that no chunk is expected.

        Returns:
            Records to append to the batch. They are not encoded.
        """
        carriers = [*self._carriers, *self._history.complete(records)]
        self._carriers = []
        self.requests.settle(self._connector.awaits_snapshot)
        # Always look for new requests, so that they are stored even while a blocking snapshot delays their check.
        unchecked = self.requests.unchecked()
        if self._connector.snapshot_mode == "initial_only":
            for request in unchecked:
                self.requests.fail(request, "snapshot.mode is initial_only. Reset the offsets to read all tables again")
        else:
            for table, reason in self._placement.moved(records):
                self.reread(table, reason)
        lacking = self._history.lacking_carriers
        if lacking or any(scan.is_carrier for scan in self._state.scans):
            self._drop(lambda scan: scan.is_carrier and scan.table not in lacking)
            queued = {scan.table for scan in self._state.scans if scan.is_carrier}
            self._state.scans += [TableScan(table, is_carrier=True) for table in lacking if table not in queued]
        is_due = self.is_running and not is_suspended
        self._connector.wait_reason = _WAITING % (self._state.scans[0].table, self._chunks_read) if is_due else ""
        return carriers
