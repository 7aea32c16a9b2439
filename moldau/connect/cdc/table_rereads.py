"""Tracks each table's renamed columns and latest snapshot. Reports them to sinks in record headers.

A SQL sink writes a *copy* of a table. When the table is read again, its records get a *mark*: a header with the
snapshot's id and state. The last mark also has the number of rows. The marks let the sink delete the rows of its copy
that were not in the snapshot. If there is no record to put a header on, the connector sends a *carrier*: an extra
record that changes no data.

No mark is set if a sink must not delete rows. This is the case if the snapshot is filtered, if several tables share the
topic, or if the user skips deletes or truncates.

The state is stored in the connector's source offset (its position), as `moldau_table_history`. A change to this state
shows in the headers of the next record that is built. Call the methods in the order of the database's log. Do not call
them while a part of the log is being read a second time.
"""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from collections.abc import Callable, Iterable

import msgspec
from msgspec import structs

from moldau.client.views.captured_tables import SourceType
from moldau.connect.cdc.names import TableId, adjusted
from moldau.connect.cdc.reread_protocols import Connector, Events, Headers, Source
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position, SourceRecord
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.changes.snapshot_marks import (
    AWAITS_SNAPSHOT,
    READS_CASCADES,
    RENAMES_HEADER,
    RETYPED_SUFFIX,
    Deletes,
    SnapshotMark,
    SnapshotState,
)
from moldau.serialization.repeated_records import REPEATED_ROW, REPEATED_TABLE

logger = logging.getLogger("moldau.connect")

_HISTORY = "moldau_table_history"
_IS_TAKEN_OVER = "moldau_taken_over"
_LISTING_S = 2.0
# Limits the entries of tables that are no longer captured. Above this number, dropped tables are forgotten.
_SPARE_ENTRIES = 100


class TableHeaders:
    """Holds the current headers for each kind of record of a table.

    `rows` is for inserts and updates, `deletes` is for deletes, and `reads` is for snapshot rows.

    The object is updated in place, so read its attributes again for each use.
    """

    __slots__ = ("deletes", "reads", "rows")

    def __init__(self, headers: Headers, of_deletes: Headers) -> None:
        """Set the initial headers of a captured table's records. `of_deletes` has extra headers for deletes."""
        self.rows = self.reads = headers
        self.deletes = (*headers, *of_deletes)


class _Entry(msgspec.Struct, omit_defaults=True):
    """The stored history of one table."""

    table: TableId
    renames: list[tuple[str, str | None, int | str]] = []
    mark: SnapshotMark | None = None
    rows: int = 0  # the number of records written since the running snapshot began
    in_chunks: bool = False  # whether the snapshot is incremental
    lacks_carrier: bool = False  # the snapshot has finished, but no record has reported that yet
    lacks_row: bool = False  # no record has shown the table's new columns yet
    is_repeated: bool = False  # the connector itself has asked for the current or next snapshot
    is_awaited: bool = False  # a new snapshot is queued or running, and sinks can wait for it
    # True if the topic has gained partitions. The flag is never reset, because a lagging sink must be able to learn
    # this from any later snapshot.
    is_repartitioned: bool = False
    # The topic has records that are older than this history, so the sinks' tables may have unknown columns.
    has_lost_past: bool = False


class TableHistory:
    """Records the renames and snapshots of a connector's tables, and keeps their record headers up to date.

    Pass each batch of records to `complete` before reading `position` for that batch's offset.
    """

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self.captured: Callable[[], Iterable[TableId]] = tuple
        self.on_altered: Callable[[TableId], None] = lambda _: None
        # These report the progress of a table's snapshot. Whoever reads the rows calls `on_rows`.
        self.on_begun: Callable[[TableId], None] = lambda _: None
        self.on_rows: Callable[[TableId, int], None] = lambda _table, _rows: None
        self.on_ended: Callable[[TableId], None] = lambda _: None
        self.on_read_again: Callable[[TableId], None] = lambda _: None  # called when a snapshot of all rows begins
        self.has_other_tables = False  # set when a table is added or removed, until the declarations are reviewed
        self.source_types: dict[TableId, dict[str, SourceType]] = {}  # the newest ones, for the declarations
        self.key_fields: dict[str, dict[TableId, list[str]]] = {}  # of all layouts so far, by topic and table
        self._entries: dict[TableId, _Entry] = {}
        self._headers: dict[TableId, TableHeaders] = {}
        self._tables: dict[str, TableId | None] = {}  # by topic
        # The running snapshots, whose records are being counted. The key is the header that marks a snapshot's records.
        self._counted: dict[tuple[str, bytes], _Entry] = {}
        # The snapshots that end in this batch, each with the record to send if its table was empty.
        self._ended: list[tuple[_Entry, list[SourceRecord]]] = []
        # The tables that still need a record to deliver new headers to the sinks. The dict serves as an ordered set.
        self._lacking: dict[TableId, None] = {}
        # These tables have temporary headers on their snapshot rows. Their normal headers are restored after the
        # current batch.
        self._restored: list[_Entry] = []
        self._warnings = LogLimiter(logger)
        self._position: Position | None = {}
        self._latest_id = 0
        self._is_taken_over = False  # whether the offset came from Debezium or an earlier release, without a history
        # Sending an extra row to deliver headers needs an incremental snapshot, so `initial_only` sends no such rows.
        self._sends_carriers = connector.rereads and connector.snapshot_mode != "initial_only"
        self._described: dict[TableId, Events] = {}
        self._listing: dict[str, list[TableId]] = {}
        self._listing_due_s = 0.0

    def load(self, position: Position | None, captured: Callable[[], Iterable[TableId]]) -> None:
        """Continue from a stored position. `captured` returns the tables that are captured at the time of its call."""
        self.captured = captured
        self._is_taken_over = _IS_TAKEN_OVER in (position or {})
        self._position = None
        for entry in unpack(position[_HISTORY], list[_Entry]) if position and _HISTORY in position else ():
            self._entries[entry.table] = entry
            self._latest_id = max(self._latest_id, entry.mark.id if entry.mark else 0)
            self._changed(entry)

    @property
    def position(self) -> Position:
        """The tables' history. The connector adds these entries to each source offset."""
        if self._position is None:
            entries = {_HISTORY: pack(list(self._entries.values()))} if self._entries else {}
            self._position = {**entries, _IS_TAKEN_OVER: True} if self._is_taken_over else entries
        return self._position

    def take_over(self) -> None:
        """Record that the offset comes from Debezium or an earlier release.

        Also warn that schema changes from before this start may go unnoticed.
        """
        self._is_taken_over = True
        self._position = None
        logger.warning(
            "%s continues from an offset of Debezium or of an earlier release, so it may not notice an earlier "
            "migration or restore. Run `moldau connect verify` to compare the sinks' tables with the source",
            self._connector.name,
        )

    def headers(self, table: TableId) -> TableHeaders:
        """Return the shared object that always holds a table's current headers."""
        if table not in self._headers:
            self._headers[table] = TableHeaders(self._connector.headers, self._of_deletes(table))
            topic = self._connector.topic(*table)
            self._tables[topic] = None if topic in self._tables else table
        return self._headers[table]

    def table_of(self, topic: str) -> TableId | None:
        """Return the table whose records go to this topic, ignoring routing transforms.

        Return None if no table or several tables have this topic.
        """
        return self._tables.get(topic)

    def has_topic(self, topic: str) -> bool:
        """Return whether any table's records go to this topic, ignoring routing transforms."""
        return topic in self._tables

    def _of_deletes(self, table: TableId) -> Headers:
        """Return the extra headers for a table's deletes.

        A foreign key cascade can change rows without change events. If the connector reads the affected tables again
        after a cascade, return the header READS_CASCADES, which informs sinks of that. Otherwise return no headers.
        """
        connector = self._connector
        is_reread = connector.rereads_cascades and not (connector.kept_operations or connector.reread_obstacle(table))
        return (READS_CASCADES,) if is_reread else ()

    def renamed(self, table: TableId, old: str, new: str | None, place: int | str) -> None:
        """Record that a column was renamed or dropped, for the header `moldau.renames`.

        Args:
            table: The table.
            old: The column's name until now.
            new: Its name from now on, or None if it was dropped.
            place: The place in the log, which lets sinks distinguish two renames with the same names.
        """
        mode = self._connector.field_adjustment
        step = adjusted(old, mode, is_field=True), None if new is None else adjusted(new, mode, is_field=True)
        if step[0] != step[1]:
            entry = self._entry(table)
            entry.renames.append((*step, place))
            self.altered(table)

    def renames(self, table: TableId) -> list[tuple[str, str | None, int | str]]:
        """Return the current entries of a table's header `moldau.renames`."""
        return list(self._entries[table].renames) if table in self._entries else []

    def take_described(self) -> list[Events]:
        """Return and forget the record builders of the tables whose reading has ended. They may have had no row."""
        described = list(self._described.values())
        self._described.clear()
        return described

    def lose_past(self, table: TableId) -> None:
        """Record that the sinks' copies of a table may have unknown columns, left by an earlier run."""
        self._entry(table).has_lost_past = True
        self._position = None

    def added_column(self, table: TableId, column: str) -> str | None:
        """Return why a table must be read again after an empty column was added, or None if it need not be.

        A sink's table may still have old values in a column of that name. For example, a restore removed the column
        from the source database, but not from the sink's table. A migration now adds the column to the source again.
        """
        if table in self._entries and self._entries[table].has_lost_past:
            return f"copies may have values for its new column {column} from before the connector started anew"
        if self._is_taken_over:
            logger.warning(
                "%s: %s has the new column %s. If a column of that name was dropped under Debezium or an earlier "
                "release, sinks still hold the old values; run %s to remove them",
                self._connector.name,
                table,
                column,
                snapshot_command(self._connector.name, table),
            )
        return None

    def had_namesake(self, table: TableId) -> bool:
        """Return whether an earlier table had the same name as this new table.

        The evidence is that the table's topic already has records. In that case, also note that the sinks' tables may
        have unknown columns. The result is False if another captured table shares the topic.
        """
        connector = self._connector
        if self.shared_with(table) or not connector.destinations.has_records(connector.topic(*table)):
            return False
        self.lose_past(table)
        return True

    def repartitioned(self, table: TableId) -> None:
        """Record that a table's topic has gained partitions. A row's records may now be in two partitions."""
        entry = self._entry(table)
        entry.is_repartitioned = True
        self._changed(entry)

    def retyped(self, table: TableId, column: str, place: int | str) -> None:
        """Report a column as dropped because its type has changed to another kind, for example from text to a date.

        Sinks then replace their column. Otherwise they would write the new values to the old column as Base64 or as
        numbers. Nothing is reported if the settings forbid reading the table again.
        """
        if self._connector.reread_obstacle(table) is None:
            self.renamed(table, column, None, f"{place}{RETYPED_SUFFIX}")

    def altered(self, table: TableId) -> None:
        """Record that a table's columns have changed.

        If no change event follows, one row is sent again, so that sinks learn the new columns. No row is sent if the
        settings forbid reading the table again, or if the table has a custom SELECT.
        """
        connector = self._connector
        entry = self._entry(table)
        entry.lacks_row = connector.reread_obstacle(table) is None and connector.snapshot_select(table) is None
        self._changed(entry)
        self.on_altered(table)

    def repeats(self, table: TableId, *, is_repeated: bool) -> None:
        """Record whether the connector itself, rather than a user, has asked for a table's next snapshot.

        The rows of such a snapshot get the header `moldau.repeated`.
        """
        if is_repeated or table in self._entries:
            entry = self._entry(table)
            entry.is_repeated = is_repeated
            self._changed(entry)

    def awaits(self, table: TableId, *, is_awaited: bool) -> None:
        """Note whether a table is going to be read again, so that sinks can wait for its rows."""
        connector = self._connector
        if is_awaited:
            is_whole = connector.snapshot_select(table) is None and not self.shared_with(table)
            is_awaited = is_whole and not connector.kept_operations
        if is_awaited or table in self._entries:
            entry = self._entry(table)
            entry.is_awaited = is_awaited
            self._changed(entry)

    def doubts(self, table: TableId) -> None:
        """Record that a table will be read again, although the snapshot cannot be queued yet.

        The table's key may have changed. A snapshot that is already running is therefore marked as stopped, so that
        sinks do not count further records as rows of that snapshot. Sinks are told to wait for the next snapshot.
        """
        if self._connector.reread_obstacle(table) is None:
            self._stop_counting(table)
            if not self._entry(table).is_awaited:
                self.awaits(table, is_awaited=True)

    def sends_row(self, table: TableId) -> None:
        """Flag the table's snapshot row in this batch as repeated.

        The row is sent again only to bring new headers or columns to the sinks.
        """
        self.needs_no_carrier(table)
        holder = self.headers(table)
        holder.reads = (*holder.rows, REPEATED_ROW)
        self._restored.append(self._entries[table])

    def truncated(self, events: Events, source: Source) -> list[SourceRecord]:
        """Return the records for a TRUNCATE.

        The result depends on the setting `skipped.operations`:

        - If it is not set, return a record whose header tells sinks that the table is empty.
        - If it is set and includes `t` (truncates), return no records.
        - If it is set without `t`, return a truncate event.
        """
        connector = self._connector
        if "t" in connector.skipped_operations:
            connector.counts["skipped_truncates"] += 1
            return self.emptied(events, source, "it was truncated")
        if not self.shared_with(events.table):
            self._mark(events.table, SnapshotState.TRUNCATED)
        return events.truncate(source)

    def emptied(self, events: Events, source: Source, reason: str) -> list[SourceRecord]:
        """Return the records that tell sinks that a table is now empty.

        If the settings do not allow sinks to remove rows, or another table shares the topic, warn and return no record.
        """
        table = events.table
        if not self._connector.rereads:
            self._warn_of_kept_rows(table, f"{reason}, and moldau.reread.enabled is false")
            return []
        if not self._may_remove_rows(table, reason):
            return []
        return events.carrier(source, self._mark(table, SnapshotState.READ))

    def begin(
        self, events: Events, source: Source, *, is_new: bool, is_filtered: bool = False, in_chunks: bool = False
    ) -> list[SourceRecord]:
        """Note that a snapshot starts at a table's first row. Return the records that must precede the rows.

        Args:
            events: The table's record builder.
            source: The source block for the returned records.
            is_new: Whether the table is new according to the stored position. Its topic may still have old records.
            is_filtered: Whether a condition or the user's own statement selects the rows.
            in_chunks: Whether it is an incremental snapshot.
        """
        connector = self._connector
        table = events.table
        self.on_begun(table)
        if not is_filtered or connector.snapshot_select(table) is not None:
            self.on_read_again(table)
        if is_new:
            self.repeats(table, is_repeated=False)
        if connector.previewing or (is_new and not connector.destinations.has_records(events.topic)):
            return []
        if is_new and not self.shared_with(table):
            self.lose_past(table)
        if is_filtered:
            self._warn_of_kept_rows(table, "it is read again, but a condition or statement filters the snapshot")
            return []
        is_marked = self._may_remove_rows(table, "it is read again")
        if not (is_marked and events.key_fields):
            self.awaits(table, is_awaited=False)
        if not is_marked:
            return []
        if events.key_fields:
            self._mark(table, SnapshotState.READING, in_chunks=in_chunks)
            return []
        return self.emptied(events, source, "it has no key and is read again")

    def end(self, events: Events, source: Source, *, in_chunks: bool = False) -> None:
        """Record that a table's snapshot ends in the current batch."""
        self.on_ended(events.table)
        self._described[events.table] = events
        if (repeated := self._entries.get(events.table)) is not None and repeated.is_repeated:
            repeated.is_repeated = False
            self._restored.append(repeated)
        if entry := self._being_read(events.table, in_chunks):
            assert entry.mark is not None
            self._ended.append((entry, self._carrier(events, source, entry.mark)))

    def _carrier(self, events: Events, source: Source, mark: SnapshotMark) -> list[SourceRecord]:
        """Return a record that marks the snapshot of an empty table as finished."""
        if not self._connector.rereads:  # with moldau.reread.enabled=false, write only what Debezium would write
            return []
        return events.carrier(source, structs.replace(mark, state=SnapshotState.READ))

    def abandon(self, table: TableId) -> None:
        """Note that the incremental snapshot of a table will not finish."""
        self.repeats(table, is_repeated=False)
        self._stop_counting(table)

    def _stop_counting(self, table: TableId) -> None:
        """Mark a table's running incremental snapshot as stopped, so that sinks delete no rows because of it."""
        if entry := self._being_read(table, in_chunks=True):
            assert entry.mark is not None
            entry.mark = structs.replace(entry.mark, state=SnapshotState.STOPPED)
            self._changed(entry)

    @property
    def lacking_carriers(self) -> list[TableId]:
        """The tables that still need a record to report their finished snapshot or their changed columns."""
        return list(self._lacking)

    def carrier(self, events: Events, source: Source) -> list[SourceRecord]:
        """Return the record that reports the finished snapshot of an empty table, if it is still needed."""
        self._described[events.table] = events
        entry = self._entries[events.table]
        records = events.carrier(source, entry.mark) if entry.mark and entry.lacks_carrier else []
        self.needs_no_carrier(events.table)
        return records

    def needs_no_carrier(self, table: TableId) -> None:
        """Note that no extra record is needed to report a table's finished snapshot or new columns."""
        entry = self._entries[table]
        entry.lacks_carrier = entry.lacks_row = False
        self._changed(entry)

    def complete(self, records: list[SourceRecord]) -> list[SourceRecord]:
        """Count a batch's rows for the running snapshots. If a snapshot has ended, mark its last record in `records`.

        Return the records to append for snapshots of empty tables.
        """
        for table in self.lacking_carriers:
            holder = self.headers(table)
            topic = self._connector.topic(*table)
            # Check whether a record of this batch already has the table's current headers. Compare by identity, because
            # a record from before the table was altered may have equal headers.
            of_table = (record.headers for record in records if record.topic == topic)
            if any(headers is holder.rows or headers is holder.reads for headers in of_table):
                self.needs_no_carrier(table)
        while self._restored:
            self._changed(self._restored.pop())
        return self._count(records) if self._counted else []

    def _count(self, records: list[SourceRecord]) -> list[SourceRecord]:
        """Count the records of each running snapshot, and put the total on the last record of each finished snapshot.

        Return the records that report finished snapshots without any rows.
        """
        last: dict[TableId, int] = {}
        for index, record in enumerate(records):
            for header in record.headers:
                if (entry := self._counted.get(header)) is not None:  # type: ignore[arg-type]
                    entry.rows += 1
                    last[entry.table] = index
        if last:
            self._position = None
        carriers = []
        for entry, carrier in self._ended:
            if entry.mark is None or entry.mark.state is not SnapshotState.READING:
                continue
            reading = entry.mark.header
            mark = structs.replace(entry.mark, state=SnapshotState.READ, rows=entry.rows)
            if (at := last.get(entry.table)) is not None:
                ending = structs.replace(mark, state=SnapshotState.LAST).header
                headers = tuple(ending if header == reading else header for header in records[at].headers)
                records[at] = structs.replace(records[at], headers=headers)
            elif not entry.rows:
                carriers += carrier
            entry.lacks_carrier = at is None and entry.rows > 0 and self._sends_carriers
            entry.mark = mark
            entry.rows = 0
            entry.is_awaited = False
            self._changed(entry)
        self._ended.clear()
        return carriers

    def _being_read(self, table: TableId, in_chunks: bool) -> _Entry | None:
        """Return a table's entry if a snapshot of this kind (incremental or blocking) is running, and else None."""
        entry = self._entries.get(table)
        is_reading = entry is not None and entry.mark is not None and entry.mark.state is SnapshotState.READING
        return entry if entry is not None and is_reading and entry.in_chunks == in_chunks else None

    def _entry(self, table: TableId) -> _Entry:
        return self._entries.setdefault(table, _Entry(table))

    def _mark(self, table: TableId, state: SnapshotState, *, in_chunks: bool = False) -> SnapshotMark:
        """Start a new snapshot id for a table. From now on, a header of its records has this id and `state`."""
        # Base the id on the time, so that ids keep increasing even after the offsets are reset. Ids are unique across
        # tables.
        self._latest_id = max(time.time_ns() // 1_000_000, self._latest_id + 1)
        if len(self._entries) > len(self._by_topic()) + _SPARE_ENTRIES:
            self._forget_dropped_tables()
        entry = self._entry(table)
        deletes = Deletes.BOTH if self._connector.tombstones else Deletes.EVENT
        topic = self._topic(table)
        is_routed = topic != self._connector.topic(*table)
        entry.mark = SnapshotMark(
            self._latest_id, topic, state, routed=is_routed, deletes=deletes, moved=entry.is_repartitioned
        )
        entry.rows = 0
        entry.in_chunks = in_chunks
        entry.lacks_carrier = False
        self._ended = [ended for ended in self._ended if ended[0] is not entry]
        self._changed(entry)
        return entry.mark

    def _changed(self, entry: _Entry) -> None:
        """Rebuild the headers of a table's records after its entry has changed."""
        self._position = None
        self._counted = {header: other for header, other in self._counted.items() if other is not entry}
        holder = self.headers(entry.table)
        headers = self._connector.headers
        if entry.renames:
            headers = (*headers, (RENAMES_HEADER, msgspec.json.encode(entry.renames)))
        holder.rows = holder.deletes = (*headers,)
        if entry.mark is not None:
            is_reading = entry.mark.state is SnapshotState.READING
            holder.rows = (*headers, entry.mark.header)
            # During a snapshot, deletes get no snapshot header. Sinks count the records with that header, and the count
            # would be wrong if a transform dropped the deletes.
            if not is_reading:
                holder.deletes = holder.rows
            else:
                self._counted[entry.mark.header] = entry
        if entry.is_awaited:
            holder.deletes = (*holder.deletes, AWAITS_SNAPSHOT)
            if entry.mark is None or entry.mark.state is not SnapshotState.READING:
                holder.rows = holder.deletes
        # Always create a new tuple here. `complete` recognizes inserts and updates by `headers is holder.rows`, so
        # deletes must not share that object.
        holder.deletes = (*holder.deletes, *self._of_deletes(entry.table))
        holder.reads = (*holder.rows, REPEATED_TABLE) if entry.is_repeated else holder.rows
        if entry.lacks_carrier or entry.lacks_row:
            self._lacking[entry.table] = None
        else:
            self._lacking.pop(entry.table, None)

    def _may_remove_rows(self, table: TableId, event: str) -> bool:
        """Return whether sinks may be told to remove a table's obsolete rows. If not, log a warning."""
        if obstacle := self.removal_obstacle(table):
            self._warn_of_kept_rows(table, f"{event}, but {obstacle}")
        return not obstacle

    def removal_obstacle(self, table: TableId) -> str | None:
        """Return why sinks must not be told to remove a table's obsolete rows, or None if they may."""
        if kept := self._connector.kept_operations:
            return f"skipped.operations has {kept[0]}"
        other = self.shared_with(table)
        return None if other is None else f"it shares its topic with {other}"

    def shared_with(self, table: TableId) -> TableId | None:
        """Return another captured table that is routed to the same topic, or None."""
        return next((other for other in self._by_topic().get(self._topic(table), ()) if other != table), None)

    def _topic(self, table: TableId) -> str:
        """Return a table's topic after routing transforms."""
        return self._connector.destinations.route(self._connector.topic(*table))

    def _by_topic(self) -> dict[str, list[TableId]]:
        """Return the captured tables by their routed topic.

        The result is cached briefly, so that a snapshot of thousands of tables does not list them again for each table.
        """
        if time.monotonic() >= self._listing_due_s:
            self._listing = defaultdict(list)
            for table in self.captured():
                self._listing[self._topic(table)].append(table)
            self._listing_due_s = time.monotonic() + _LISTING_S
        return self._listing

    def _forget_dropped_tables(self) -> None:
        """Forget tables that are no longer captured, so that the stored position stays small.

        Keep entries with an unfinished snapshot. Also keep entries with renamed columns, which are needed if the table
        is captured again.
        """
        listing = self._by_topic()
        for entry in list(self._entries.values()):
            is_busy = entry.table in self._lacking or (entry.mark is not None and entry.mark.header in self._counted)
            if not (is_busy or entry.renames or entry.table in listing.get(self._topic(entry.table), ())):
                del self._entries[entry.table]

    def _warn_of_kept_rows(self, table: TableId, why: str) -> None:
        self._connector.counts["unreported_removals"] += 1
        self._warnings.warn(
            "%s: sinks keep the rows that were removed from %s: %s. To correct a sink's table, delete the rows that "
            "`moldau connect verify` lists",
            self._connector.name,
            table,
            why,
            key=(table, why),
        )
