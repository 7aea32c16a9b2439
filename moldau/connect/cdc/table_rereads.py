"""When rows change without change events, the connector reads the table again, logs the cause, and counts `rereads`.

A SQL sink then deletes the rows that were not found. It also does so after any other snapshot of a whole table, except
the first one into a new topic. The connector only warns and counts `skipped_rereads` with `snapshot.mode=no_data` or
`never`, with `moldau.reread.enabled=false`, or outside of `snapshot.include.collection.list`. Send a signal then.

| `skipped.operations` | TRUNCATE gives | copies lose the rows that are gone |
|---|---|---|
| not set (unlike an explicit `t`) | a carrier | yes |
| `none`, or only `c`, `u` | a truncate record | yes; after a truncate with `truncate.enabled` |
| with `t` | nothing | no |
| with `d`, without `t` | a truncate record | only after a truncate |

Copies also keep their rows if a condition or a SELECT of yours limits the snapshot, or if several tables share a topic.
The connector warns and counts `unreported_removals`; `moldau connect verify` lists the rows.

After the offsets were reset, the connector recognizes an earlier run only by its topics. If you delete those too, the
SQL sink warns and keeps its rows. A snapshot signal then removes the rows that are gone.

Implementation:
What has happened to each table apart from its change events: renamed columns, and the latest snapshot.

It is stored in the position as `moldau_table_history`, and supplies the `moldau.` headers of the table's records. A
change takes effect with the next record that is built, so call the methods at the place in the stream that they
describe, and never for a part of the log that is being read a second time.
"""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from collections.abc import Callable, Iterable

import msgspec
from msgspec import structs

from moldau.connect.cdc.names import TableId, adjusted
from moldau.connect.cdc.reread_protocols import Connector, Events, Headers, Source
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position, SourceRecord
from moldau.core.base.log_limiter import LogLimiter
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
_SPARE_ENTRIES = 100  # of tables that are no longer captured


class TableHeaders:
    """The current headers of a table's records. It is updated in place, so read its attributes for each use."""

    __slots__ = ("deletes", "reads", "rows")

    def __init__(self, headers: Headers, of_deletes: Headers) -> None:
        self.rows = self.reads = headers
        self.deletes = (*headers, *of_deletes)


class _Entry(msgspec.Struct, omit_defaults=True):
    table: TableId
    renames: list[tuple[str, str | None, int | str]] = []
    mark: SnapshotMark | None = None
    rows: int = 0  # written so far under a mark that is READING
    in_chunks: bool = False  # whether the mark is that of an incremental snapshot
    lacks_carrier: bool = False  # no record has said yet that the snapshot has finished
    lacks_row: bool = False  # no record has shown the table's new columns yet
    is_repeated: bool = False  # its present or next snapshot is one that the connector has asked for itself
    is_awaited: bool = False  # such a snapshot is queued or being read, and will have a mark
    is_repartitioned: bool = False  # it stays, because a sink that lags may meet any later snapshot first
    has_lost_past: bool = False  # its topic has records from before the position began, with unknown columns


class TableHistory:
    """The history of a connector's tables. Pass each batch to `complete` before its position is taken."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self.captured: Callable[[], Iterable[TableId]] = tuple
        self.on_altered: Callable[[TableId], None] = lambda _: None
        self._entries: dict[TableId, _Entry] = {}
        self._headers: dict[TableId, TableHeaders] = {}
        self._tables: dict[str, TableId | None] = {}  # by topic
        self._counted: dict[tuple[str, bytes], _Entry] = {}  # by the header of the records that `complete` looks for
        self._ended: list[tuple[_Entry, list[SourceRecord]]] = []  # in this batch, with the carrier of an empty table
        self._lacking: dict[TableId, None] = {}  # in order
        self._restored: list[_Entry] = []  # whose `reads` change after this batch
        self._warnings = LogLimiter(logger)
        self._position: Position | None = {}
        self._latest_id = 0
        self._is_taken_over = False  # from Debezium or an earlier release, which kept no history
        self._sends_carriers = connector.rereads and connector.snapshot_mode != "initial_only"  # they come in chunks
        self._listing: dict[str, list[TableId]] = {}
        self._listing_due_s = 0.0

    def load(self, position: Position | None, captured: Callable[[], Iterable[TableId]]) -> None:
        """Continue from a stored position. `captured` returns the tables that are captured at the time of its call."""
        self.captured = captured
        self._is_taken_over, self._position = _IS_TAKEN_OVER in (position or {}), None
        for entry in unpack(position[_HISTORY], list[_Entry]) if position and _HISTORY in position else ():
            self._entries[entry.table] = entry
            self._latest_id = max(self._latest_id, entry.mark.id if entry.mark else 0)
            self._changed(entry)

    @property
    def position(self) -> Position:
        """To be merged into each of the connector's positions."""
        if self._position is None:
            entries = {_HISTORY: pack(list(self._entries.values()))} if self._entries else {}
            self._position = {**entries, _IS_TAKEN_OVER: True} if self._is_taken_over else entries
        return self._position

    def take_over(self) -> None:
        """Note that the stored position has nothing to compare the server with."""
        self._is_taken_over, self._position = True, None
        logger.warning(
            "%s continues from an offset of Debezium or of an earlier release, so it may not notice a migration or a "
            "restore from before this start. `moldau connect verify` shows whether a copy differs",
            self._connector.name,
        )

    def headers(self, table: TableId) -> TableHeaders:
        """Return the one object that holds a table's headers."""
        if table not in self._headers:
            self._headers[table] = TableHeaders(self._connector.headers, self._of_deletes(table))
            topic = self._connector.topic(*table)
            self._tables[topic] = None if topic in self._tables else table
        return self._headers[table]

    def table_of(self, topic: str) -> TableId | None:
        """Return the table whose records have this topic before any transform, or None if there is not just one."""
        return self._tables.get(topic)

    def _of_deletes(self, table: TableId) -> Headers:
        connector = self._connector
        is_reread = connector.rereads_cascades and not (connector.kept_operations or connector.reread_obstacle(table))
        return (READS_CASCADES,) if is_reread else ()

    def renamed(self, table: TableId, old: str, new: str | None, place: int | str) -> None:
        """Note that a column has a new name, or with None that it was dropped.

        Args:
            table: The table.
            old: The column's name until now.
            new: Its name from now on.
            place: The place in the log, by which sinks tell this step from one with the same names.
        """
        mode = self._connector.field_adjustment
        step = adjusted(old, mode, is_field=True), None if new is None else adjusted(new, mode, is_field=True)
        if step[0] != step[1]:
            entry = self._entry(table)
            entry.renames.append((*step, place))
            self.altered(table)

    def lose_past(self, table: TableId) -> None:
        """Note that copies of a table may have columns that the position does not know of."""
        self._entry(table).has_lost_past, self._position = True, None

    def added_column(self, table: TableId, column: str) -> str | None:
        """Return why a table must be read again although its new column is NULL in all rows, or None.

        Copies keep a dropped column with its values. A migration that a restore has undone is usually run again.
        """
        if table in self._entries and self._entries[table].has_lost_past:
            return f"copies may have values for its new column {column} from before the connector started anew"
        if self._is_taken_over:
            logger.warning(
                "%s: %s has the new column %s. If one of that name was dropped under Debezium or an earlier release, "
                "copies still have its values; a snapshot signal removes them",
                *(self._connector.name, table, column),
            )
        return None

    def had_namesake(self, table: TableId) -> bool:
        """Return whether the topic of a table that the position does not know has the records of an earlier one."""
        connector = self._connector
        if self._shared_with(table) or not connector.destinations.has_records(connector.topic(*table)):
            return False
        self.lose_past(table)
        return True

    def repartitioned(self, table: TableId) -> None:
        """Note that a table's topic has got more partitions, so that a row's earlier records may be in another one."""
        entry = self._entry(table)
        entry.is_repartitioned = True
        self._changed(entry)

    def retyped(self, table: TableId, column: str, place: int | str) -> None:
        """Note that a column has changed between binary data, a date or time, and any other type.

        A sink would write the new values to its old column as Base64 or as numbers. The table must be read again.
        """
        if self._connector.reread_obstacle(table) is None:
            self.renamed(table, column, None, f"{place}{RETYPED_SUFFIX}")

    def altered(self, table: TableId) -> None:
        """Note that a table's columns have changed. Unless a change follows, one row is sent again to show them."""
        connector, entry = self._connector, self._entry(table)
        entry.lacks_row = connector.reread_obstacle(table) is None and connector.snapshot_select(table) is None
        self._changed(entry)
        self.on_altered(table)

    def repeats(self, table: TableId, *, is_repeated: bool) -> None:
        """Note whether the rows of a table's next snapshot are ones that nobody has asked for."""
        if is_repeated or table in self._entries:
            entry = self._entry(table)
            entry.is_repeated = is_repeated
            self._changed(entry)

    def awaits(self, table: TableId, *, is_awaited: bool) -> None:
        """Note whether a table is going to be read again, so that sinks can wait for its rows."""
        connector = self._connector
        if is_awaited:
            is_whole = connector.snapshot_select(table) is None and not self._shared_with(table)
            is_awaited = is_whole and not connector.kept_operations
        if is_awaited or table in self._entries:
            entry = self._entry(table)
            entry.is_awaited = is_awaited
            self._changed(entry)

    def doubts(self, table: TableId) -> None:
        """Note that a table will be read again, although that cannot be queued yet.

        Its next records may have another key. A scan under way must not count them, and sinks must wait for the next.
        """
        if self._connector.reread_obstacle(table) is None:
            self._stop_counting(table)
            if not self._entry(table).is_awaited:
                self.awaits(table, is_awaited=True)

    def sends_row(self, table: TableId) -> None:
        """Note that this batch will have one row of a table that needs it, and no other row of a snapshot."""
        self.needs_no_carrier(table)
        holder = self.headers(table)
        holder.reads = (*holder.rows, REPEATED_ROW)
        self._restored.append(self._entries[table])

    def truncated(self, events: Events, source: Source) -> list[SourceRecord]:
        """Return the records of a TRUNCATE. If it is skipped only by default, copies lose their rows all the same."""
        connector = self._connector
        if "t" in connector.skipped_operations:
            connector.counts["skipped_truncates"] += 1
            return self.emptied(events, source, "it was truncated")
        if not self._shared_with(events.table):
            self._mark(events.table, SnapshotState.TRUNCATED)
        return events.truncate(source)

    def emptied(self, events: Events, source: Source, reason: str) -> list[SourceRecord]:
        """Return the records which say that a table is empty here, and that the log has all of its later rows."""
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
        """Note that a snapshot reads a table from its first row. Returns the records to put before its rows.

        Args:
            events: The table.
            source: The source block of such records.
            is_new: Whether the position knows of no earlier record of the table. Its topic may still have some.
            is_filtered: Whether a condition or the user's own statement selects the rows.
            in_chunks: Whether it is an incremental snapshot.
        """
        connector, table = self._connector, events.table
        if is_new:
            self.repeats(table, is_repeated=False)
        if connector.previewing or (is_new and not connector.destinations.has_records(events.topic)):
            return []
        if is_new and not self._shared_with(table):
            self.lose_past(table)
        if is_filtered:
            self._warn_of_kept_rows(table, "it is read again, but a condition or statement selects the rows")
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
        """Note that the last rows of a table's snapshot, if there are any, are in this batch."""
        if (repeated := self._entries.get(events.table)) is not None and repeated.is_repeated:
            repeated.is_repeated = False
            self._restored.append(repeated)
        if entry := self._being_read(events.table, in_chunks):
            assert entry.mark is not None
            self._ended.append((entry, self._carrier(events, source, entry.mark)))

    def _carrier(self, events: Events, source: Source, mark: SnapshotMark) -> list[SourceRecord]:
        if not self._connector.rereads:  # then no record is written that Debezium would not write
            return []
        return events.carrier(source, structs.replace(mark, state=SnapshotState.READ))

    def abandon(self, table: TableId) -> None:
        """Note that the incremental snapshot of a table will not finish."""
        self.repeats(table, is_repeated=False)
        self._stop_counting(table)

    def _stop_counting(self, table: TableId) -> None:
        if entry := self._being_read(table, in_chunks=True):
            assert entry.mark is not None
            entry.mark = structs.replace(entry.mark, state=SnapshotState.STOPPED)
            self._changed(entry)

    @property
    def lacking_carriers(self) -> list[TableId]:
        """The tables whose snapshot has finished, or whose columns have changed, without a record that says so."""
        return list(self._lacking)

    def carrier(self, events: Events, source: Source) -> list[SourceRecord]:
        """Return the records for a table that lacks a carrier, and is now empty."""
        entry = self._entries[events.table]
        records = events.carrier(source, entry.mark) if entry.mark and entry.lacks_carrier else []
        self.needs_no_carrier(events.table)
        return records

    def needs_no_carrier(self, table: TableId) -> None:
        entry = self._entries[table]
        entry.lacks_carrier = entry.lacks_row = False
        self._changed(entry)

    def complete(self, records: list[SourceRecord]) -> list[SourceRecord]:
        """Count a batch's rows for the snapshots, and mark their last records in place. Returns records to append."""
        for table in self.lacking_carriers:
            holder, topic = self.headers(table), self._connector.topic(*table)
            # By identity, because the records from before the table's last change may have equal headers.
            of_table = (record.headers for record in records if record.topic == topic)
            if any(headers is holder.rows or headers is holder.reads for headers in of_table):
                self.needs_no_carrier(table)
        while self._restored:
            self._changed(self._restored.pop())
        return self._count(records) if self._counted else []

    def _count(self, records: list[SourceRecord]) -> list[SourceRecord]:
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
            reading, mark = entry.mark.header, structs.replace(entry.mark, state=SnapshotState.READ, rows=entry.rows)
            if (at := last.get(entry.table)) is not None:
                ending = structs.replace(mark, state=SnapshotState.LAST).header
                headers = tuple(ending if header == reading else header for header in records[at].headers)
                records[at] = structs.replace(records[at], headers=headers)
            elif not entry.rows:
                carriers += carrier
            entry.lacks_carrier = at is None and entry.rows > 0 and self._sends_carriers
            entry.mark, entry.rows = mark, 0
            entry.is_awaited = False
            self._changed(entry)
        self._ended.clear()
        return carriers

    def _being_read(self, table: TableId, in_chunks: bool) -> _Entry | None:
        entry = self._entries.get(table)
        is_reading = entry is not None and entry.mark is not None and entry.mark.state is SnapshotState.READING
        return entry if entry is not None and is_reading and entry.in_chunks == in_chunks else None

    def _entry(self, table: TableId) -> _Entry:
        return self._entries.setdefault(table, _Entry(table))

    def _mark(self, table: TableId, state: SnapshotState, *, in_chunks: bool = False) -> SnapshotMark:
        # The time keeps ids in order after the offsets were reset. No two tables have the same id.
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
        entry.rows, entry.in_chunks, entry.lacks_carrier = 0, in_chunks, False
        self._ended = [ended for ended in self._ended if ended[0] is not entry]
        self._changed(entry)
        return entry.mark

    def _changed(self, entry: _Entry) -> None:
        self._position = None
        self._counted = {header: other for header, other in self._counted.items() if other is not entry}
        holder, headers = self.headers(entry.table), self._connector.headers
        if entry.renames:
            headers = (*headers, (RENAMES_HEADER, msgspec.json.encode(entry.renames)))
        holder.rows = holder.deletes = (*headers,)
        if entry.mark is not None:
            is_reading = entry.mark.state is SnapshotState.READING
            holder.rows = (*headers, entry.mark.header)
            if not is_reading:  # transforms may drop deletes, so a sink could not count them
                holder.deletes = holder.rows
            else:
                self._counted[entry.mark.header] = entry
        if entry.is_awaited:
            holder.deletes = (*holder.deletes, AWAITS_SNAPSHOT)
            if entry.mark is None or entry.mark.state is not SnapshotState.READING:
                holder.rows = holder.deletes
        # Another object than `rows`, because a delete may not show the table's columns.
        holder.deletes = (*holder.deletes, *self._of_deletes(entry.table))
        holder.reads = (*holder.rows, REPEATED_TABLE) if entry.is_repeated else holder.rows
        if entry.lacks_carrier or entry.lacks_row:
            self._lacking[entry.table] = None
        else:
            self._lacking.pop(entry.table, None)

    def _may_remove_rows(self, table: TableId, event: str) -> bool:
        if kept := self._connector.kept_operations:
            self._warn_of_kept_rows(table, f"{event}, but skipped.operations has {kept[0]}")
        elif other := self._shared_with(table):
            self._warn_of_kept_rows(table, f"{event}, but it shares its topic with {other}")
        else:
            return True
        return False

    def _shared_with(self, table: TableId) -> TableId | None:
        return next((other for other in self._by_topic().get(self._topic(table), ()) if other != table), None)

    def _topic(self, table: TableId) -> str:
        return self._connector.destinations.route(self._connector.topic(*table))

    def _by_topic(self) -> dict[str, list[TableId]]:
        """The captured tables. A snapshot of thousands must not list them all for each."""
        if time.monotonic() >= self._listing_due_s:
            self._listing = defaultdict(list)
            for table in self.captured():
                self._listing[self._topic(table)].append(table)
            self._listing_due_s = time.monotonic() + _LISTING_S
        return self._listing

    def _forget_dropped_tables(self) -> None:
        """Or tables with changing names would fill the position. A table that returns needs its renames."""
        listing = self._by_topic()
        for entry in list(self._entries.values()):
            is_busy = entry.table in self._lacking or (entry.mark is not None and entry.mark.header in self._counted)
            if not (is_busy or entry.renames or entry.table in listing.get(self._topic(entry.table), ())):
                del self._entries[entry.table]

    def _warn_of_kept_rows(self, table: TableId, why: str) -> None:
        self._connector.counts["unreported_removals"] += 1
        self._warnings.warn(
            "%s: copies of %s keep the rows that are gone: %s. For an equal copy, delete those that "
            "`moldau connect verify` lists",
            *(self._connector.name, table, why),
            key=(table, why),
        )
