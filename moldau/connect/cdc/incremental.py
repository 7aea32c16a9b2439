"""Incremental snapshots: tables are read in chunks by key while the stream goes on.

    read a chunk, note the end of the log -> stream up to there, dropping the rows that change -> emit the rest

A row that changes meanwhile is in the stream with a value that is at least as new, so no read follows a newer change.
The cursor moves in the same batch as the chunk's records, so a restart repeats none of them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.signals import Signal
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position

logger = logging.getLogger("moldau.connect")

_STATE = "moldau_incremental"
_TABLES = "moldau_tables"

Key = list[Any]  # JSON values that the reader can bind again


class TableScan(msgspec.Struct, omit_defaults=True):
    """A table that waits for its snapshot, or is being read."""

    table: TableId
    condition: str | None = None
    surrogate_key: str | None = None  # a unique column to use instead of the primary key
    after: Key | None = None  # the last key that was read
    last: Key | None = None  # the greatest key when the scan began


class Chunk(NamedTuple):
    """`rows` are by the identity that the connector passes to `changed`."""

    rows: dict[Hashable, Any]
    after: Key | None  # the key of the last row; None if the table has no more
    log_end: Any  # the end of the log after the rows were read, comparable with the stream's place


class CannotScan(Exception):
    """The table is gone, has no key, or its condition is invalid."""


class ChunkReader(Protocol):
    """The database's part. Both methods raise CannotScan."""

    def last_key(self, scan: TableScan) -> Key | None:
        """The greatest key; None if the table is empty."""

    def read_chunk(self, scan: TableScan, limit: int) -> Chunk | None:
        """The next rows with `scan.after` < key <= `scan.last`. They must reflect all changes streamed so far.

        None: not possible now; ask again.
        """


class _State(msgspec.Struct, omit_defaults=True):
    scans: list[TableScan] = []
    paused: bool = False


class IncrementalSnapshot:
    """The queue of tables to read, and the chunk that waits for the stream."""

    def __init__(self, connector: CaptureSource, reader: ChunkReader, position: Position | None) -> None:
        self._connector = connector
        self._reader = reader
        stored = position or {}
        self._state = unpack(stored[_STATE], _State) if _STATE in stored else _State()
        self._known = set(unpack(stored[_TABLES], list[TableId])) if _TABLES in stored else None
        self._packed_tables = stored.get(_TABLES)
        self._chunk: Chunk | None = None
        self.watched: TableId | None = None  # the table whose changes must be passed to `changed`

    @property
    def position(self) -> Position:
        """To be merged into each of the connector's positions."""
        found = {} if self._packed_tables is None else {_TABLES: self._packed_tables}
        return {**found, _STATE: pack(self._state)} if self._state.scans else found

    @property
    def is_running(self) -> bool:
        return bool(self._state.scans) and not self._state.paused

    def newly_captured(self, captured: Iterable[TableId]) -> list[TableId]:
        """Note the captured tables, and return those that were not captured before. None are new the first time."""
        now = set(captured)
        new = [] if self._known is None else sorted(now - self._known)
        if now != self._known:
            self._known, self._packed_tables = now, pack(sorted(now))
        return new

    def add(self, table: TableId, condition: str | None = None, surrogate_key: str | None = None) -> None:
        scan = TableScan(table, condition, surrogate_key)
        if scan not in self._state.scans:
            self._state.scans.append(scan)
            logger.info("%s queues an incremental snapshot of %s", self._connector.name, table)

    def signal(self, signal: Signal, captured: Iterable[TableId]) -> None:
        if signal.type == "execute-snapshot":
            tables = list(filter(signal.names, captured))
            if not tables:
                self._connector.counts["invalid_signals"] += 1
                logger.warning("%s: an execute-snapshot signal names no captured table", self._connector.name)
            for table in tables:
                self.add(table, signal.condition(table), signal.surrogate_key)
        elif signal.type == "stop-snapshot":
            self._state.scans = [each for each in self._state.scans if signal.tables and not signal.names(each.table)]
            self.discard_chunk()
        else:
            self._state.paused = signal.type == "pause-snapshot"
            self.discard_chunk()

    def changed(self, identity: Hashable, merge: Callable[[Any], Any] | None = None) -> None:
        """The stream changed a row of `watched`. If the change lacks values, `merge` updates the row that was read."""
        if self._chunk is not None and identity in self._chunk.rows:
            if merge is None:
                del self._chunk.rows[identity]
            else:
                self._chunk.rows[identity] = merge(self._chunk.rows[identity])

    def discard_chunk(self) -> None:
        """Read the waiting chunk again: `watched` was truncated or altered."""
        self._chunk = self.watched = None

    def step(self, place: Any) -> tuple[TableId, Sequence[Any]] | None:
        """Call it between transactions, with the place up to which the stream is read. Returns the rows to emit now."""
        self._connector.gauges["incremental_snapshot_tables"] = len(self._state.scans)
        if not self.is_running:
            return None
        scan = self._state.scans[0]
        if self._chunk is None:
            try:
                scan.last = scan.last or self._reader.last_key(scan)
                if scan.last is None:
                    self._finish()
                    return scan.table, []
                self._chunk = self._reader.read_chunk(scan, self._connector.chunk_size)
            except CannotScan as error:
                self._connector.counts["skipped_snapshots"] += 1
                logger.error("%s cannot take a snapshot of %s: %s", self._connector.name, scan.table, error)
                del self._state.scans[0]
                return scan.table, []
            self.watched = None if self._chunk is None else scan.table
        if self._chunk is None or place < self._chunk.log_end:
            return None
        rows, scan.after = list(self._chunk.rows.values()), self._chunk.after
        self.discard_chunk()
        if scan.after is None:
            self._finish()
        return scan.table, rows

    def _finish(self) -> None:
        scan = self._state.scans.pop(0)
        logger.info("%s has finished the incremental snapshot of %s", self._connector.name, scan.table)
