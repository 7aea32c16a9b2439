"""Turns binlog events into records, and tracks the binlog position that those records have reached.

Some events cannot become records, such as a change that was logged as a statement. They stop the task by default. With
`event.processing.failure.handling.mode`, such a change can be skipped. A new snapshot of its table is then taken.
"""

from __future__ import annotations

import logging
import struct
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import filterfalse
from typing import Any

from moldau.connect.cdc.incremental import IncrementalSnapshot
from moldau.connect.cdc.mysql.binlog import Binlog
from moldau.connect.cdc.mysql.binlog_event import (
    ANNOTATION,
    ANONYMOUS_GTID,
    COMPRESSED_QUERY,
    HEARTBEAT,
    INCIDENT,
    LOAD,
    MARIADB_GTID,
    QUERY,
    ROTATE,
    ROWS_QUERY,
    TABLE_MAP,
    TAGGED_GTID,
    TRANSACTION_STARTS,
    XA_PREPARE,
    XID,
    Event,
)
from moldau.connect.cdc.mysql.catalog import Catalog
from moldau.connect.cdc.mysql.columns import Unreadable
from moldau.connect.cdc.mysql.fingerprints import read_gtid
from moldau.connect.cdc.mysql.mapped_tables import Mapped, MappedTables
from moldau.connect.cdc.mysql.migrations import Context, Migrations
from moldau.connect.cdc.mysql.offsets import GtidSet, Order, Place, order_of
from moldau.connect.cdc.mysql.row_events import OPERATIONS, row_images
from moldau.connect.cdc.mysql.schema_changes import schema_change
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.snapshots.chunks import Chunks
from moldau.connect.cdc.mysql.snapshots.snapshot import BATCH_BYTES, Snapshot
from moldau.connect.cdc.mysql.sql.statements import Query, Statement, parse_statement, read_query
from moldau.connect.cdc.mysql.table_map import table_id
from moldau.connect.cdc.mysql.tables import CapturedTable, source_block
from moldau.connect.cdc.mysql.transaction import Transaction
from moldau.connect.cdc.mysql.values.charsets import Charsets
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.signals import parse_signal
from moldau.connect.cdc.transactions import TransactionMetadata
from moldau.connect.records import SourceRecord
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_STANDALONE, _COMMIT_ID, _PREPARED_XA, _COMPLETED_XA = 1, 2, 64, 128  # flags of MariaDB's GTID event
# Extra flags of that event. With binlog_alter_two_phase, they mark an ALTER that has only started or was rolled back.
_START_OR_ROLLBACK_ALTER = 2 | 8
_THREAD_SPECIFIC = 4  # a flag in the header of a QUERY event


@dataclass(eq=False, repr=False)
class Stream:
    """Reads the binlog from a given position, and collects the resulting records in `records`.

    If a `snapshot` is given, the stream stops at the snapshot's binlog position. It skips changes to rows that the
    snapshot has yet to read, because the snapshot will include those changes.
    """

    settings: BinlogSettings
    server: Server
    place: Place
    incremental: IncrementalSnapshot
    chunks: Chunks
    migrations: Migrations
    snapshot: Snapshot | None = None

    def __post_init__(self) -> None:
        settings = self.settings
        server = self.server
        place = self.place
        self._catalog = Catalog(settings, server)
        self._charsets = Charsets(server)
        self.binlog = Binlog(settings, server, place)
        self._gtids = None if place.gtids is None else GtidSet(place.gtids)
        self._metadata = TransactionMetadata(settings) if settings.transaction_metadata else None
        self._resumed: Place | None = place
        # In an offset that Debezium wrote, the event count includes annotation events (the SQL text of row changes).
        self._counts_annotations = place.server_id is None
        self._transaction: Transaction | None = None
        self._tables = MappedTables(settings, server, self._charsets, self.migrations, self._metadata, self.snapshot)
        # Start from zero when resuming by GTIDs, because the offset's file and position may belong to another server.
        self.reached: Order = (0, 0) if self.binlog.by_gtids else place.order
        self.committed = Place("0", 0, place.gtids)  # the end of the last transaction
        self.records: list[SourceRecord] = []  # ready to send; the caller takes them
        self.size = 0  # the size in bytes of the events that produced `records`
        self.time_s = 0  # the time of the last change, or 0 if the stream has caught up
        self._handlers: dict[int, Callable[[Event], None]] = {
            **dict.fromkeys(TRANSACTION_STARTS, self._on_gtid),
            **dict.fromkeys((QUERY, COMPRESSED_QUERY, LOAD), self._on_query),
            **dict.fromkeys((XID, XA_PREPARE), self._commit),
            **dict.fromkeys((ROWS_QUERY, ANNOTATION), self._on_annotation),
            **dict.fromkeys(OPERATIONS, self._on_rows),
            TABLE_MAP: self._on_table_map,
            INCIDENT: self._on_incident,
        }

    def close(self) -> None:
        self.binlog.close()

    @property
    def is_between_transactions(self) -> bool:
        return self._transaction is None and not self.place.event

    @property
    def has_ended(self) -> bool:
        """Whether the stream has reached the binlog position of the snapshot that it was catching up with."""
        return self.snapshot is not None and self._transaction is None and self.reached >= self.snapshot.place.order

    def step(self, wait_s: float) -> bool:
        """Read and handle one binlog event. Return False if no event arrived within `wait_s`."""
        event = self.binlog.next(wait_s)
        if event is None:
            return False
        if self._transaction is None and event.end:
            self.reached = max(self.reached, order_of(self.binlog.file, event.start))
            if self.has_ended:
                return True
        if event.kind == HEARTBEAT:
            self.time_s = 0
        handler = self._handlers.get(event.kind)
        if handler is not None:
            self.time_s = event.time_s
            self._handle(handler, event)
        transaction = self._transaction
        if transaction is None:
            self._pass(event)
        elif transaction.is_begun and event.kind not in (HEARTBEAT, ROTATE, ANNOTATION):
            transaction.event += 1
            is_full = len(transaction.held) >= self.settings.batch_size or transaction.held_bytes >= BATCH_BYTES
            if is_full or transaction.has_migration:
                transaction.has_migration = False
                self._release(transaction)
                if not transaction.is_written():
                    self.place = transaction.start._replace(event=transaction.event)
        return True

    def _handle(self, handler: Callable[[Event], None], event: Event) -> None:
        """Call an event's handler, and apply the failure handling mode if the event cannot be read."""
        try:
            handler(event)
        except Unreadable as error:
            self._not_read(event, str(error))
        except (ValueError, LookupError, StopIteration, struct.error, zlib.error) as error:
            self._not_read(event, f"an event of type {event.kind} cannot be decoded ({error!r})")

    def _not_read(self, event: Event, why: str) -> None:
        """Fail, warn or silently skip an unreadable event, as `event.processing.failure.handling.mode` says."""
        what = f"at {self.binlog.file}:{event.start}, {why}"
        if self.settings.failure_mode == "fail":
            raise ConfigError(f"{what}. event.processing.failure.handling.mode=warn skips such events") from None
        self.settings.counts["skipped_events"] += 1
        if self.settings.failure_mode == "warn":
            logger.warning("%s skips an event: %s", self.settings.name, what)

    def _unreadable_change(self, tables: list[TableId], why: str) -> Unreadable:
        """Schedule snapshots of the tables that an unreadable change affects, and return the error to raise."""
        self._note_cascades(set(tables))
        for table in tables:
            self.migrations.cascades.changed_somehow(table)
        return Unreadable(f"{why}. The table is read again once this change is skipped")

    def _pass(self, event: Event) -> None:
        """Advance the binlog position past an event.

        The event must end a transaction, or be outside any transaction.
        """
        if event.end:
            self.reached = max(self.reached, order_of(self.binlog.file, event.end))
            is_skipping = self._resumed is not None and (self.place.event or event.kind != HEARTBEAT)
            if not is_skipping and self.reached == order_of(self.binlog.file, event.end):
                self.place = Place(self.binlog.file, event.end, self.place.gtids, server_id=self.server.id)

    def _open(self, event: Event, gtid: str | None = None, commit_us: int | None = None) -> Transaction:
        """Begin a transaction at this event.

        If the stored offset points into the transaction, record which events were already sent. These events will be
        skipped.
        """
        # If the previous transaction is still open, the server crashed while logging it and has rolled it back.
        if self._transaction is not None:
            self._roll_back(self._transaction, "")
        resumed = self._resumed
        self._resumed = None
        if resumed is not None and (resumed.event or resumed.row) and resumed.server_id not in (None, self.server.id):
            # The offset's event and row counts do not apply to another server, which may commit in another order or
            # group the rows into different events.
            logger.warning("%s reads a transaction again from its start: the server changed", self.settings.name)
            resumed = None
        start = Place(self.binlog.file, event.start, self.place.gtids, server_id=self.server.id)
        self._transaction = Transaction(start, gtid, commit_us, (resumed.event, resumed.row) if resumed else (0, 0))
        self._counts_annotations &= resumed is not None
        return self._transaction

    def _on_gtid(self, event: Event) -> None:
        """Begin a transaction at its GTID event, and read MariaDB's flags for XA and two-phase ALTER."""
        if event.kind in (ANONYMOUS_GTID, TAGGED_GTID):
            # Stop tracking GTIDs, because the set cannot include this transaction. Offsets then use only file and
            # position.
            self._gtids = None
        transaction = self._open(event, *read_gtid(event))
        if event.kind == MARIADB_GTID:
            flags = event.body[12]
            transaction.is_begun, transaction.is_xa = not flags & _STANDALONE, bool(flags & _PREPARED_XA)
            if not flags & (_PREPARED_XA | _COMPLETED_XA):
                extra = event.body[21:22] if flags & _COMMIT_ID else event.body[13:14]
                transaction.is_tentative = bool(int.from_bytes(extra) & _START_OR_ROLLBACK_ALTER)

    def _commit(self, event: Event) -> None:
        """End the current transaction: make its records ready to send, and advance the position and the GTID set."""
        transaction = self._transaction
        self._transaction = None
        if transaction is None:
            return
        if self._metadata is not None and transaction.has_changes:
            transaction.held.append(self._metadata.end(_time_us(transaction, event) // 1000))
        self._release(transaction)
        if self._gtids is not None and transaction.gtid:
            self._gtids.add(transaction.gtid)
        gtids = None if self._gtids is None else str(self._gtids)
        self.place = self.committed = Place(self.binlog.file, event.end, gtids, server_id=self.server.id)
        self._tables.by_number.clear()

    def _release(self, transaction: Transaction) -> None:
        """Move a transaction's buffered records to the output.

        Carry out the signals that it wrote to the signal table.
        """
        self.size += transaction.held_bytes
        self.records += transaction.release()
        while transaction.signals:
            self.incremental.signal(transaction.signals.pop(0), self._catalog.captured())

    def _on_incident(self, _: Event) -> None:
        raise Unreadable("the server reports changes that it could not log. Take a new snapshot")

    def _on_annotation(self, event: Event) -> None:
        """Handle an event that has the SQL text of the following row events."""
        transaction = self._transaction
        if transaction is None:
            return
        if self.settings.includes_query:
            transaction.query = event.body[event.kind == ROWS_QUERY :].decode(errors="replace")
        if event.kind == ANNOTATION and self._counts_annotations and transaction.event < transaction.written[0]:
            transaction.written = transaction.written[0] - 1, transaction.written[1]

    def _on_query(self, event: Event) -> None:
        """Handle a QUERY event, which may begin a transaction, end it, or be a statement inside it."""
        query = read_query(event.body, self._charsets, is_load=event.kind == LOAD, is_compressed=event.kind > LOAD)
        transaction = self._transaction or self._open(event)
        statement = Statement("BEGIN") if query.text == "BEGIN" else self._parsed(query)
        kind = statement.kind
        if kind in ("BEGIN", "START") or (kind, statement.rest) == ("XA", "START"):
            transaction.is_begun = True
            transaction.is_xa = kind == "XA"
            transaction.thread = query.thread
            return
        self._handle(lambda _: self._on_statement(transaction, event, statement, query.text), event)
        if not transaction.is_begun or kind == "COMMIT" or (kind, statement.rest) == ("ROLLBACK", ""):
            self._commit(event)

    def _parsed(self, query: Query) -> Statement:
        folds_names = self.server.folds_names
        return parse_statement(query.text, query.database, is_strict=query.is_strict, folds_names=folds_names)

    def _on_statement(self, transaction: Transaction, event: Event, statement: Statement, text: str) -> None:
        """Handle a logged statement: a savepoint, a rollback, a change without row events, a GRANT, or DDL."""
        settings = self.settings
        kind = statement.kind
        named = statement.tables
        tables = [t for t in named if (settings.captures(t) if t.name else settings.captures_database(t.namespace))]
        if kind == "SAVEPOINT":
            transaction.set_savepoint(statement.rest)
        elif kind == "ROLLBACK":
            self._roll_back(transaction, statement.rest)
        elif (kind, statement.rest) == ("XA", "ROLLBACK") and settings.xa_mode == "prepared":
            settings.counts["xa_rollbacks"] += 1
            logger.warning("%s: %s; the rolled-back changes stay in the topics", settings.name, text)
        elif kind == "DML":
            if changed := [table for table in tables if table.name]:
                why = f"a change of {changed[0]} was logged as a statement, without its rows"
                raise self._unreadable_change(changed, f"{why}. Set binlog_format=ROW for all sessions")
            for table in named:
                self.migrations.cascades.changed_by_statement(table)
        elif kind == "TEMPORARY" and not settings.captures(statement.effects[0].table):
            # Ignore a temporary table whose name is not that of a captured table. Handling its DDL would make an
            # incremental snapshot read its current chunk again. With frequent temporary tables, the snapshot would
            # never advance.
            return
        elif kind == "GRANT":  # new privileges may make more foreign keys visible in the catalog
            self._tables.forget_definitions()
            self.migrations.cascades.forget_keys()
        elif (named or statement.effects) and not transaction.is_tentative:
            self._tables.forget_definitions()
            self.incremental.discard_chunk()
            if settings.schema_changes and kind != "TRUNCATE":
                transaction.add([self._schema_change(transaction, event, kind, table, text) for table in tables])
            if not transaction.is_written():
                place = f"{self.binlog.file}:{event.start}"
                source = partial(self._source, transaction, event)
                context = Context(place, source, self._is_unread, bool(event.flags & _THREAD_SPECIFIC))
                transaction.add(self.migrations.apply(statement.effects, text, context))
                transaction.has_migration = True
            if kind == "CREATE" and text.endswith("START TRANSACTION"):  # MySQL's CREATE TABLE ... SELECT
                transaction.is_begun = True

    def _roll_back(self, transaction: Transaction, savepoint: str) -> None:
        """Discard a transaction's records back to a savepoint. Raise Unreadable if some are already in the output.

        The binlog has rolled-back rows if their transaction also changed a non-transactional table.
        """
        self.incremental.discard_chunk()
        is_undone = transaction.roll_back(savepoint)
        transaction.has_changes = bool(transaction.released or transaction.held)
        if not is_undone:
            raise Unreadable(
                "a transaction rolls back more changes than max.batch.size, and some of them are already in the "
                "topics. Take a new snapshot of the affected tables"
            )

    def _is_unread(self, table: TableId) -> bool:
        """Return whether a running snapshot will read all of this table, and has not begun to read it.

        Changes to such a table are skipped, because the snapshot will include them.
        """
        if self.snapshot is None or not self.settings.snapshots(table) or self.settings.snapshot_select(table):
            return False
        return table != self.snapshot.progress.table and table not in self.snapshot.progress.done

    def _schema_change(
        self, transaction: Transaction, event: Event, kind: str, table: TableId, text: str
    ) -> SourceRecord:
        """Return a schema change record. It omits the table's definition if a later statement may have changed it."""
        after = self._catalog.describe(table) if kind in ("CREATE", "ALTER") else None
        if after is not None and self.server.mentions_later(self.binlog.file, event.end, table.name):
            after = None
        return schema_change(
            self.settings, source=self._source(transaction, event, table), ddl=text, kind=kind, table=table, after=after
        )

    def _source(self, transaction: Transaction, event: Event, table: TableId) -> dict[str, Any]:
        """Return the `source` block for the records of an event."""
        logged: dict[str, Any] = {"gtid": transaction.gtid, "thread": transaction.thread, "query": transaction.query}
        time_us = _time_us(transaction, event)
        file = self.binlog.file
        return source_block(self.settings, table, time_us, file, event.start, server_id=event.server_id, **logged)

    def _on_table_map(self, event: Event) -> None:
        try:
            self._tables.map(event, self.binlog.file)
        except Unreadable as error:
            tables = filter(self.settings.captures, [table_id(event.body)[0]])
            raise self._unreadable_change(list(tables), str(error)) from None

    def _on_rows(self, event: Event) -> None:
        """Decode a row event into records.

        Also check its rows for foreign key cascades, for signals, and for overlap with the incremental snapshot.
        """
        transaction = self._transaction
        if transaction is None or event.body[:6] not in self._tables.by_number:
            raise Unreadable("the offset is inside a transaction. Set it to the position of a GTID or BEGIN event")
        mapped, parent = self._tables.by_number[event.body[:6]]
        if mapped is None:
            if parent is not None:
                self._note_cascades(parent.reached(event, None))
            return
        table = mapped.captured.table
        if transaction.is_xa and self.settings.xa_mode == "fail":
            raise ConfigError(
                f"an XA transaction changes {table.id}, and its rows are logged before it commits. Set "
                "xa.handling.mode=prepared to write such rows at once, as Debezium does. A rollback will not undo them"
            )
        try:
            op = OPERATIONS[event.kind]
            images = row_images(event, table.id, mapped.readers)
        except Unreadable as error:
            raise self._unreadable_change([table.id], str(error)) from None
        if parent is not None:
            self._note_cascades(parent.reached(event, images))
        transaction.held_bytes += len(event.body)
        if mapped.is_signal and op == "c":
            self._note_signals(transaction, images)
        if self.incremental.watched == table.id:
            self._note_changes(mapped.captured, op, images)
        if mapped.is_captured:
            self._add_changes(transaction, event, mapped, op, images)

    def _note_cascades(self, tables: set[TableId]) -> None:
        """Schedule a re-read of these tables, except for tables that the running snapshot will read anyway."""
        if tables:
            self.migrations.cascades.changed(filterfalse(self._is_unread, tables))

    def _note_signals(self, transaction: Transaction, images: list[list[Any]]) -> None:
        """Parse rows inserted into the signal table. The signals run when the transaction's records are output."""
        for row, (_, kind, data, *_) in enumerate(images):
            if not transaction.is_written(row) and (signal := parse_signal(self.settings, str(kind), data)):
                transaction.signals.append(signal)

    def _note_changes(self, captured: CapturedTable, op: str, images: list[list[Any]]) -> None:
        """Apply row changes to the incremental snapshot's current chunk, which is read but not sent yet.

        Changed rows are dropped from the chunk or updated, so that no outdated values are sent.
        """
        try:
            indexes = captured.table.indexes(self.chunks.identity)
        except KeyError:  # the table was altered between this event and the reading of the chunk
            self.incremental.discard_chunk()
            return
        identities = [tuple(image[at] for at in indexes) for image in images]
        if not (self.settings.skips_unchanged or {"c", "u"} & {*self.settings.skipped_operations}) or op == "d":
            for identity in identities:
                self.incremental.changed(identity)
            return
        # Update the row in the snapshot chunk instead of dropping it. The settings may filter out this change, and a
        # dropped row would then never be sent.
        for at in range(1, len(images), 2) if op == "u" else range(len(images)):
            if op == "u" and identities[at - 1] != identities[at]:
                self.incremental.changed(identities[at - 1])
            self.incremental.changed(identities[at], partial(_replaced, (captured, images[at])))

    def _add_changes(
        self, transaction: Transaction, event: Event, mapped: Mapped, op: str, images: list[list[Any]]
    ) -> None:
        """Add a record for each row of an event to the transaction. Skip rows that a snapshot has yet to read."""
        captured = mapped.captured
        is_read = mapped.is_read
        events = captured.events
        values = captured.values
        source = self._source(transaction, event, captured.table.id)
        nothing: list[Any] = [None] * len(images)
        pairs = {"c": (nothing, images), "d": (images, nothing), "u": (images[::2], images[1::2])}[op]
        for row, pair in enumerate(zip(*pairs, strict=True)):
            before, after = pair if is_read is None else (image if image and is_read(image) else None for image in pair)
            if self._metadata is not None and not transaction.has_changes and (before or after):
                transaction.has_changes = True
                name = transaction.gtid or f"file={transaction.start.file},pos={transaction.start.pos}"
                transaction.add([self._metadata.begin(name, _time_us(transaction, event) // 1000)], row)
            row_source = {**source, "row": row} if row else source
            if before and after:
                transaction.add(events.update(values(before), values(after), row_source), row)
            elif after:
                transaction.add(events.create(values(after), row_source), row)
            elif before:
                transaction.add(events.delete(values(before), row_source), row)


def _replaced(new: Any, _: Any) -> Any:
    """Return the new row and ignore the old row. This is the merge function for a row of a snapshot chunk."""
    return new


def _time_us(transaction: Transaction, event: Event) -> int:
    return transaction.commit_us or event.time_s * 1_000_000
