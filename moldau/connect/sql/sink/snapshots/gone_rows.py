"""Deletes a target table's rows if they are missing from a new snapshot of the source table.

A "copy" is a target table together with the topic that fills it. A "mark" is the header that says which snapshot a
record belongs to (see `snapshot_marks`). The sink tracks a snapshot in three steps:

1. From the snapshot's first record on, it notes each key that it writes.
2. It waits until all of the snapshot's records have arrived, in all partitions and tasks.
3. It deletes the rows whose keys were not noted.

The table therefore stays filled while the snapshot is running. A record from before the snapshot may still arrive
afterwards, from another partition. Such a record is skipped, because the snapshot has already deleted or rewritten the
record's row. A truncate is treated as a snapshot without rows.

No rows are deleted in these cases:

- Records of the snapshot are missing, for example because of retention, compaction or a filter.
- The table has other writers (see `table_writers`).
- The table had rows before the sink first wrote to it. `moldau.reread.deletes=true` allows deleting in this case.

All state is in the database, and is committed with the rows. A task normally takes a shared lock on a copy's state.
While it tracks a snapshot, it takes an exclusive lock.
"""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, groupby
from operator import attrgetter

import msgspec
from msgspec import structs

from moldau.connect.change_runs import parts_of
from moldau.connect.origins import Origins
from moldau.connect.records import SinkRecord, TopicPartition
from moldau.connect.sql.database import Database, Rows, SqlTable, TableName
from moldau.connect.sql.sink.envelopes import EventKind, event_kind, row_schema, with_carrier_source
from moldau.connect.sql.sink.migrations.primary_keys import Sweep
from moldau.connect.sql.sink.options import SinkOptions
from moldau.connect.sql.sink.row_changes import key_of
from moldau.connect.sql.sink.row_writer import RowWriter
from moldau.connect.sql.sink.snapshots.appending import appends
from moldau.connect.sql.sink.snapshots.snapshot_progress import Phase, SnapshotProgress
from moldau.connect.sql.sink.snapshots.snapshot_tables import CannotCreate, SnapshotTables
from moldau.connect.sql.sink.snapshots.table_writers import Copy, TableWriters, Tracking, source_of
from moldau.connect.sql.sink.tables import TargetTables, UnusableTable
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, SnapshotMark, SnapshotState, find_mark
from moldau.serialization.repeated_records import REPEATED_ROW, REPEATED_TABLE

logger = logging.getLogger("moldau.connect")

_READ_AGAIN = f"run {snapshot_command()}"
_TOPICS = attrgetter("topic", "original_topic")
_UNUSABLE_STATES = (SnapshotState.KEPT, SnapshotState.STOPPED)  # a snapshot in these states deletes no rows
_RUN = attrgetter("partition", "headers")
_PARTITION = attrgetter("partition")
_HEADERS = attrgetter("headers")

Write = Callable[[Sequence[SinkRecord]], None]


@dataclass
class _Followed:
    """The snapshot state and the pending records of one target table and topic, during one transaction."""

    copy: Copy
    tracking: Tracking
    progress: SnapshotProgress | None
    stored: tuple[Tracking, bytes]  # the state as it is in the database, used to skip unnecessary writes
    pending: list[SinkRecord] = field(default_factory=list)
    # Whether to store the keys of the pending records. A stored key protects its row from deletion at the end of the
    # snapshot.
    notes_pending: bool = False

    @property
    def noting(self) -> SnapshotProgress | None:
        """The snapshot's progress while its keys are being collected, and otherwise None."""
        return self.progress if self.progress is not None and self.progress.phase is Phase.NOTING else None


class GoneRows:
    """Tracks snapshots of source tables, and deletes the target rows that a snapshot did not find.

    For each batch, call `prepare`, then `lock` and `write` inside the transaction, and then `committed`.
    """

    def __init__(
        self, database: Database, options: SinkOptions, tables: TargetTables, rows: RowWriter, connector: str
    ) -> None:
        self._origins = Origins()
        self.counts: Counter[str] = Counter()  # reset by each call of `lock`
        self._db = database
        self._options = options
        self._tables = tables
        self._rows = rows
        self._connector = connector
        self._writers = TableWriters(database, connector)
        rows.renamed.is_shared = lambda table, topic: self._sharing(Copy(table, topic)) is not None
        rows.primary_keys.is_shared = rows.renamed.is_shared
        self._store = SnapshotTables(database, tables, connector)
        self._has_store = False
        self._obstacle = None if options.deletes or options.truncates else "delete.enabled is false"
        self._copies: set[Copy] = set()  # the (table, topic) pairs that get records from a capture connector
        # The source tables that this task has seen for each (table, topic) pair.
        self._sources: dict[Copy, set[object]] = defaultdict(set)
        # The (table, topic) pairs whose table has been dropped. They are remembered until the commit, because in MySQL
        # the batch is retried after the table is created again.
        self._dropped: set[Copy] = set()
        self._warnings = LogLimiter(logger)
        # Used to tell whether a snapshot has ended in all partitions. Each topic is known to have at least this many
        # partitions.
        self._partitions: dict[str, int] = defaultdict(int)
        self._followed: dict[Copy, _Followed] = {}
        # The last committed progress that this task saw. Another task may have changed it since.
        self._committed: dict[Copy, SnapshotProgress | None] = {}
        # Ensures that an untracked snapshot causes only one warning. Maps each (table, topic) pair to the id of the
        # last snapshot that was reported.
        self._ignored: dict[Copy, int] = {}
        self._ignoring: dict[Copy, int] = {}  # the untracked snapshots in this batch, which are not yet in `_ignored`
        # Avoids repeated warnings. Holds the id and topic of each snapshot that had a rejected record.
        self._incomplete: set[tuple[int, str]] = set()
        self._messages: list[tuple[int, str]] = []  # to log after the commit

    def open(self, partitions: Iterable[TopicPartition], origins: Origins) -> None:
        """Remember `origins`, and update each topic's minimum partition count from the assigned partitions."""
        self._origins = origins
        for topic, partition in partitions:
            self._partitions[topic] = max(self._partitions[topic], partition + 1)

    def prepare(self, records: Sequence[SinkRecord]) -> None:
        """Register which topics and source tables write to the batch's tables. Call this outside a transaction.

        Also create the table for snapshot progress if needed, and check for source tables that overwrite each other.
        """
        sources: dict[Copy, set[tuple[str | None, str | None]]] = defaultdict(set)
        has_marks = False
        # Check only the normal records. Events that are stored as columns have the same source and headers as the
        # normal record before them.
        for (topic, original), run in groupby(chain.from_iterable(part for part, _ in parts_of(records)), _TOPICS):
            of_topic = [with_carrier_source(record) if self._tables.by_source else record for record in run]
            if not (is_captured(of_topic[0]) or is_captured(of_topic[-1]) or _has_repeats(of_topic)):
                continue
            for source, record in dict(zip(map(source_of, of_topic), of_topic, strict=True)).items():
                if event_kind(record) is not EventKind.METADATA:
                    # Skip a record if its target table cannot be determined. That is normal for a tombstone, which
                    # names no source. Any other such record is rejected later.
                    with suppress(ValueError):
                        name = self._tables.name_for(topic, record.value["source"] if source[1] else None)
                        sources[Copy(name, original or topic)].add(source)
            if not (self._has_store or has_marks or self._obstacle):
                has_marks = any(find_mark(headers) for (_, headers), _ in groupby(of_topic, _RUN))
        if has_marks:
            try:
                self._store.create()
                self._has_store = True
            except CannotCreate as error:
                self._obstacle = f"{error}; let its user create tables, restart the sink, and {_READ_AGAIN}"
                # Start over, so that all tables are registered again, this time without snapshot tracking.
                self._writers = TableWriters(self._db, self._connector)
        options = self._options
        may_collide = options.insert_mode == "upsert" and options.pk_mode != "kafka" and not options.shares_tables
        # Check only for accidents: source tables in different schemas that have the same name, and so get the same
        # target. With a fixed table name or a router, a shared target is intended. A sink that was created by an
        # earlier release skips the check, because its source tables were not registered.
        if may_collide and options.is_new and self._tables.by_source and "${source.table}" in options.table_format:
            for copy in {copy.table: copy for copy in sources if sources[copy] - self._sources[copy]}.values():
                # Errors are ignored here, because the write reports them.
                with suppress(self._db.driver_error, *self._db.data_errors), self._db.transaction():
                    self._require_own_rows(copy, records)
        for copy, of_copy in sources.items():
            self._writers.register(copy, of_copy, is_tracked=self._obstacle is None)
        self._copies.update(sources)
        if may_collide:
            self._warn_of_shared_tables(sources)

    def _require_own_rows(self, copy: Copy, records: Sequence[SinkRecord]) -> None:
        """Raise UnusableTable if a new source table would overwrite another source's row with other values.

        Stored rows do not record their source. The check therefore works only for a source table's first batch. At that
        time, every existing row must have come from another source.
        """
        known = self._writers.source_tables(copy.table)
        has_other_rows = bool(known) and not self._writers.older_rows(copy, is_routed=False)
        # Detects collisions within this batch. Maps each key to its source table and row.
        written: dict[str, tuple[str, object]] = {}
        for event in map(with_carrier_source, records):
            if event_kind(event) is not EventKind.CHANGE or self._tables.name(event) != copy.table:
                continue
            source = str(source_of(event)[1])
            row = event.value.get("after")
            flat = structs.replace(event, value=row or event.value.get("before"), value_schema=row_schema(event))
            # For a truncate event, which has no key, `key_of` raises an error. The caller then ends the check.
            key = repr(key_of(self._options, flat))
            owner, earlier = written.get(key, (None, None))
            written[key] = source, row
            if source.casefold() in known or source == owner or event.value["op"] not in ("c", "r"):
                continue
            if earlier not in (None, row) or (not owner and has_other_rows and self._rows.differs(copy.table, flat)):
                raise UnusableTable(
                    f"a row of {source} would replace another source table's row with the same key in {copy.table}. "
                    f"Add ${{source.schema}} or ${{source.db}} to {self._options.names.table_format} and reset the "
                    "offsets, or allow it with moldau.shared.tables=true"
                )

    def _warn_of_shared_tables(self, sources: Mapping[Copy, Iterable[tuple[str | None, str | None]]]) -> None:
        """Warn once for each table that several sources write to, because their keys may collide."""
        for copy, of_copy in sources.items():
            if self._sources[copy].issuperset(of_copy):
                continue
            self._sources[copy].update(of_copy)
            with self._db.transaction():
                reason = self._writers.sharing(copy, lambda _: False)
            if reason:
                message = "%s: rows of %s replace each other if their sources use the same keys, because %s"
                self._warnings.warn(message, self._connector, copy.table, reason, key=copy.table)

    def lock(self, groups: Iterable[tuple[TableName, Sequence[SinkRecord]]]) -> None:
        """Lock the snapshot state of the batch's tables and load it. Report target tables that were dropped.

        The locks are taken in a fixed order, to avoid deadlocks.
        """
        self.counts.clear()
        self._messages.clear()
        self._ignoring.clear()
        self._followed = {}
        if self._obstacle or not self._copies:
            return
        batches: dict[Copy, list[SinkRecord]] = defaultdict(list)
        for name, records in groups:
            for copy, of_copy in self._by_copy(name, records):
                if copy in self._copies:
                    batches[copy] += of_copy
        for copy in sorted(batches, key=str):
            tracking = self._writers.lock(copy, is_shared=self._is_settled(copy, batches[copy]))
            progress = self._store.load(copy) if tracking is Tracking.STORED else None
            if progress is None and tracking is Tracking.STORED:
                tracking = Tracking.NONE
            self._followed[copy] = _Followed(copy, tracking, progress, _state(tracking, progress))
            had_rows = tracking is Tracking.UNMARKED or (progress is not None and bool(progress.keys))
            if copy in self._dropped or (had_rows and self._tables.get(copy.table) is None):
                self._dropped.add(copy)
                # Report that the table was found dropped at this record. Leave out the record's headers: a snapshot
                # that begins with this record must count as later than the drop, because it refills the table.
                self._rows.wrong.add(copy.table, "dropped_copies", structs.replace(batches[copy][0], headers=[]), 1)

    def _by_copy(self, name: TableName, records: Sequence[SinkRecord]) -> Iterable[tuple[Copy, list[SinkRecord]]]:
        """Split a table's records into consecutive runs by their original topic."""
        for (topic, original), run in groupby(records, _TOPICS):
            yield Copy(name, original or topic), list(run)

    def _is_settled(self, copy: Copy, records: Sequence[SinkRecord]) -> bool:
        """Guess whether these records leave the snapshot progress unchanged, so that a shared lock is enough.

        A wrong guess only risks a deadlock.
        """
        if copy not in self._committed:
            return False
        progress = self._committed[copy]
        if progress is not None and progress.phase is Phase.NOTING:
            return False
        for partition, last in dict(zip(map(_PARTITION, records), records, strict=True)).items():
            mark = find_mark(last.headers)
            if mark is not None and (progress is None or mark.id != progress.id or partition not in progress.begun):
                return False
        return True

    def is_late(self, name: TableName, record: SinkRecord) -> bool:
        """Return whether a record of this batch is older than a snapshot that has begun in another partition."""
        followed = self._followed.get(Copy(name, record.origin.topic))
        return bool(followed and followed.progress and followed.progress.precedes(record, find_mark(record.headers)))

    def can_bypass(self, name: TableName, record: SinkRecord, partitions: Iterable[int]) -> bool:
        """Return whether further records of these partitions with this record's headers need no snapshot tracking.

        The record itself must already have been passed to `write`.
        """
        followed = self._followed.get(Copy(name, record.origin.topic))
        progress = followed.progress if followed else None
        mark = find_mark(record.headers)
        return progress is None or all(_are_ordinary(progress, partition, mark, [record]) for partition in partitions)

    def write(self, name: TableName, records: Sequence[SinkRecord], write: Write, *, is_log: bool) -> None:
        """Pass a table's records to `write`, tracking snapshots and skipping outdated or repeated records.

        Args:
            name: The table.
            records: Its records.
            write: Writes records to it.
            is_log: Whether the table stores change events as rows instead of applying them.
        """
        if not self._copies:
            write(records)
            return
        for copy, of_copy in self._by_copy(name, records):
            if copy not in self._copies:
                write(of_copy)
            elif is_log or copy not in self._followed:
                self._write_unfollowed(copy, of_copy, write, is_log=is_log)
            else:
                self._follow(self._followed[copy], of_copy, write)
            if copy in self._copies and not (copy in self._followed and self._followed[copy].noting):
                # A complete snapshot repairs the table, so stop reporting that the table differs from its source.
                # If the sink is going to delete the table's stale rows, `_remove` ends that report instead.
                for mark in (find_mark(headers) for headers, _ in groupby(of_copy, _HEADERS)):
                    if mark is not None and mark.state is SnapshotState.LAST:
                        self._rows.wrong.repaired(name, copy.topic, mark.id)

    def _write_unfollowed(self, copy: Copy, records: Sequence[SinkRecord], write: Write, *, is_log: bool) -> None:
        """Write records for a table whose snapshots are not tracked, and remember the snapshots for a warning."""
        kept: list[SinkRecord] = []
        for (_, headers), run in groupby(records, _RUN):
            mark = find_mark(headers)
            if mark is None or not mark.carrier:
                kept += run
            is_reported = mark is None or mark.state in (SnapshotState.TRUNCATED, SnapshotState.KEPT)
            if mark is not None and not (is_log or is_reported) and self._options.removes_gone_rows:
                self._ignoring[copy] = max(mark.id, self._ignoring.get(copy, 0))
        if kept := self._without_repeats(copy, kept, is_log=is_log):
            write(kept)

    def _without_repeats(self, copy: Copy, records: list[SinkRecord], *, is_log: bool = False) -> list[SinkRecord]:
        """Drop rows that the capture connector has sent a second time, if they would become duplicates in the table."""
        is_appended = partial(appends, self._options, event_fields=self._origins.event_fields, is_log=is_log)
        if not records or not is_appended(records[0]):
            return records
        progress = self._followed[copy].progress if copy in self._followed else None
        emptied = progress.id if progress is not None and progress.phase is Phase.REMOVED else None
        kept: list[SinkRecord] = []
        for (headers, _), grouped in groupby(records, lambda record: (record.headers, record.key is None)):
            mark = find_mark(headers)
            run = list(grouped)
            # These records are written by key, so repeating them creates no duplicates.
            if not is_appended(run[0]):
                kept += run
            elif REPEATED_TABLE in headers and not (mark is not None and mark.id == emptied and _may_empty(mark)):
                self.counts["skipped_repeated_rows"] += len(run)
            elif REPEATED_ROW not in headers:
                kept += run
        return kept

    def _follow(self, followed: _Followed, records: Sequence[SinkRecord], write: Write) -> None:
        """Write a table's records while tracking their snapshot, and store the progress if it has changed."""
        for (partition, headers), run in groupby(records, _RUN):
            mark = find_mark(headers)
            progress = followed.progress
            if progress is None and mark is None:
                followed.tracking = Tracking.UNMARKED
                followed.pending += run
                continue
            of_run = list(run)
            if progress is not None and _are_ordinary(progress, partition, mark, of_run):
                self._add(followed, of_run, write, notes=False)
                continue
            for record in of_run:
                self._take(followed, record, mark, write)
        self._flush(followed, write)
        self._give_up_waiting(followed)
        if (state := _state(followed.tracking, followed.progress)) != followed.stored:
            self._writers.track(followed.copy, followed.tracking)
            if followed.progress is not None:
                self._store.save(followed.copy, followed.progress)
            followed.stored = state

    def _take(self, followed: _Followed, record: SinkRecord, mark: SnapshotMark | None, write: Write) -> None:
        """Advance the snapshot's progress by one record, and either queue the record for writing or skip it.

        The record may begin a new snapshot. If it completes a snapshot, the rows that the snapshot lacks are deleted.
        """
        is_truncate = record.key is None and event_kind(record) is EventKind.CHANGE and record.value["op"] == "t"
        if mark is not None and (followed.progress is None or mark.id > followed.progress.id):
            self._flush(followed, write)
            self._begin(followed, record, mark, is_proof=is_truncate or mark.carrier)
        progress = followed.progress
        assert progress is not None
        is_own = mark is not None and mark.id == progress.id
        is_late = progress.precedes(record, mark)
        if mark is not None and is_own:
            if followed.noting and (mark.state in _UNUSABLE_STATES or _is_overtaken(progress, record, mark)):
                self._keep_if_unusable(followed, progress, record, mark, write)
            progress.advance(record, mark, is_truncate=is_truncate)
        is_skipped = mark is not None and mark.carrier
        if is_late and progress.supersedes(record):
            self.counts["superseded_records"] += 1
            is_skipped = True
        # Do not run the truncate itself, which would also delete newer rows from other partitions.
        elif is_truncate and progress.phase is not Phase.KEPT:
            is_skipped |= is_late or (is_own and mark is not None and mark.state is SnapshotState.TRUNCATED)
        if not is_skipped:
            self._add(followed, [record], write, notes=progress.phase is Phase.NOTING and not is_late)
        if progress.phase is Phase.NOTING and progress.is_complete:
            self._flush(followed, write)
            self._complete(followed, progress, mark)
            if is_truncate and followed.progress is not None and followed.progress.phase is Phase.KEPT:
                self._add(followed, [] if mark is None or mark.carrier else [record], write, notes=False)

    def _keep_if_unusable(
        self, followed: _Followed, progress: SnapshotProgress, record: SinkRecord, mark: SnapshotMark, write: Write
    ) -> None:
        """Keep the table's rows if a record of the snapshot shows that the snapshot may not delete any."""
        if mark.state is SnapshotState.KEPT:
            progress.phase = Phase.KEPT
        elif _is_overtaken(progress, record, mark):
            # Writing the pending records can change the progress, so check again afterwards.
            self._flush(followed, write)
            if followed.noting and _is_overtaken(progress, record, mark):
                progress.phase = Phase.KEPT
                progress.is_overtaken = True
        elif mark.state is SnapshotState.STOPPED:
            self._keep(followed, f"the source did not finish its snapshot; {_READ_AGAIN}")

    def _complete(self, followed: _Followed, progress: SnapshotProgress, mark: SnapshotMark | None) -> None:
        """Delete the rows that a complete snapshot lacks, unless the snapshot's keys cannot identify them."""
        if self._rows.primary_keys.is_replaced(followed.copy.table, progress.id):
            progress.phase = Phase.KEPT  # Delete nothing now. A later snapshot deletes the stale rows.
        elif mark is not None and mark.is_counted and followed.noting and not progress.keys:
            self._keep(followed, "its records were written without keys")
        self._remove(followed)

    def _begin(self, followed: _Followed, record: SinkRecord, mark: SnapshotMark, *, is_proof: bool) -> None:
        """Start tracking a new snapshot or truncate, and decide whether it may delete rows.

        `is_proof` is true if this record is the snapshot's very first record, or the truncate event itself. The sink
        then knows that it has not missed the beginning.
        """
        copy = followed.copy
        options = self._options
        was_tracked = followed.tracking is not Tracking.NONE
        progress = followed.progress = SnapshotProgress(mark.id, Phase.NOTING, record.timestamp, is_moved=mark.moved)
        followed.tracking = Tracking.STORED
        is_truncate = mark.state is SnapshotState.TRUNCATED
        is_empty = _may_empty(mark)
        setting = "truncate" if is_truncate or (is_empty and record.key is None) else "delete"
        is_enabled = options.truncates if setting == "truncate" else options.deletes
        if mark.state is SnapshotState.KEPT or not (is_enabled if is_truncate else options.removes_gone_rows):
            # Do not warn. Either the user chose to keep the rows, or the skipped truncate is reported elsewhere.
            progress.phase = Phase.KEPT
        elif not is_enabled:
            self._keep(followed, f"{setting}.enabled is false")
        elif options.insert_mode == "update" and not (is_truncate or options.removes_older_rows):
            why = "insert.mode is update, so the sink did not insert them; moldau.reread.deletes=true deletes them"
            self._keep(followed, why)
        elif options.insert_mode == "insert" and not is_empty:
            self._keep(followed, "insert.mode is insert; set it to upsert")
        # The topic's name may have a prefix if it was mirrored from another cluster.
        elif not (copy.topic == mark.topic or copy.topic.endswith(f".{mark.topic}")):
            self._keep(followed, f"the records were captured for the topic {mark.topic}; some may be missing here")
        elif reason := self._sharing(copy) or (None if is_truncate else self._older_rows(copy, is_routed=mark.routed)):
            self._keep(followed, reason)
        elif is_empty and not is_proof:
            table = self._tables.get(copy.table)
            # The table can be emptied at once, because all its rows are older than this snapshot or truncate.
            if was_tracked or table is None or not self._db.has_rows(table.name):
                self._remove(followed)
            elif options.pk_mode != "record_value" and (options.pk_mode != "record_key" or record.key is None):
                self._keep(followed, f"the table has no key, and the sink may have missed a truncation; {_READ_AGAIN}")
        progress.is_reread = options.is_strict and was_tracked and progress.phase is Phase.NOTING

    def _older_rows(self, copy: Copy, *, is_routed: bool = False) -> str | None:
        """Check whether the table may have older rows that a snapshot must not delete. Return the reason, or None."""
        if self._options.removes_older_rows:
            return None
        reason = "truncate.enabled is set to false" if self._options.keeps_truncated_rows else None
        reason = reason or self._writers.older_rows(copy, is_routed=is_routed)
        return reason and f"{reason}. If the table is only a copy, set moldau.reread.deletes=true, and {_READ_AGAIN}"

    def _sharing(self, copy: Copy) -> str | None:
        """Return why other topics or source tables may also write to the table, or None."""
        tables = self._tables

        def may_write(topic: str) -> bool:
            if tables.by_source:
                return topic.rpartition(".")[2] == copy.topic.rpartition(".")[2]
            return tables.name_for(self._origins.route(topic)) == copy.table

        return self._writers.sharing(copy, may_write)

    def _add(self, followed: _Followed, records: Sequence[SinkRecord], write: Write, *, notes: bool) -> None:
        """Add records to the pending writes.

        If `notes` is true, the records' keys are stored too, so that their rows are not deleted when the current
        snapshot ends.
        """
        if notes != followed.notes_pending:
            self._flush(followed, write)
            followed.notes_pending = notes
        followed.pending += records

    def _flush(self, followed: _Followed, write: Write) -> None:
        """Write the pending records. If required, also store their keys.

        Rows with a stored key are not deleted when the current snapshot ends.
        """
        records = self._without_repeats(followed.copy, followed.pending)
        followed.pending = []
        if not records:
            return
        self._rows.on_written = partial(self._note, followed) if followed.notes_pending else None
        are_late = followed.noting is not None and not followed.notes_pending
        self._rows.primary_keys.sweep = Sweep(followed.progress, are_late, partial(self._may_sweep, followed.copy))
        try:
            write(records)
        finally:
            self._rows.on_written, self._rows.primary_keys.sweep = None, Sweep()

    def _may_sweep(self, copy: Copy) -> bool:
        """Return whether a snapshot may delete rows from the target table that are missing in the source table."""
        options = self._options
        is_enabled = options.removes_gone_rows and options.deletes and options.insert_mode == "upsert"
        return is_enabled and not (self._sharing(copy) or self._older_rows(copy))

    def _note(self, followed: _Followed, table: SqlTable, columns: Sequence[str], keys: Rows) -> None:
        """Store the keys of rows that were written during a snapshot, so that these rows are not deleted.

        If the keys cannot be stored, or the key columns have changed, this snapshot will delete nothing.
        """
        if (progress := followed.noting) is None or table.name != followed.copy.table:
            return
        types = {column: repr(table.columns[column]) for column in columns}
        # If a key column's old name no longer exists, the column was renamed. Accept its new name.
        names_fit = all(old == new or old not in table.columns for old, new in zip(progress.keys, types, strict=False))
        is_same = names_fit and list(types.values()) == list(progress.keys.values())
        if not columns or (progress.keys and not is_same):
            self._keep(followed, f"the table's key has changed during the snapshot; {_READ_AGAIN}")
            return
        try:
            if not progress.keys:
                self._store.start_keys(followed.copy, progress.id, table, columns)
        except CannotCreate as error:
            self._keep(followed, f"{error}; let its user create tables, and {_READ_AGAIN}")
            return
        progress.keys = types
        if not self._store.note_keys(followed.copy, progress.id, table, columns, keys):
            self._keep(followed, f"the helper table with the snapshot's keys is missing; {_READ_AGAIN}")

    def _remove(self, followed: _Followed) -> None:
        """Finish a snapshot by deleting the rows that were not written during the snapshot.

        The rows are kept if deleting has become unsafe, for example because the table's key has changed.
        """
        copy = followed.copy
        progress = followed.noting
        if progress is None:
            return
        table = self._tables.get(copy.table)
        keys = list(progress.keys)
        self._writers.track(copy, followed.tracking)  # waits for the tasks that are writing older records
        if reason := self._sharing(copy):
            self._keep(followed, reason)
        elif keys and not (table and table.columns.keys() >= {*keys} and self._store.has_keys(copy, progress.id)):
            self._keep(followed, f"the table's key has changed during the snapshot; {_READ_AGAIN}")
        else:
            progress.phase = Phase.REMOVED
            count = 0 if table is None else self._delete(copy, table, progress.id, keys)
            self.counts["removed_rows"] += count
            self._rows.wrong.repaired(copy.table, copy.topic, progress.id)
            why = "that a snapshot of its source lacks" if keys else "because its source was emptied or is read again"
            message = f"deleted {count} row{'' if count == 1 else 's'} of {copy.table} {why}"
            self._messages.append((logging.WARNING if count else logging.INFO, message))

    def _delete(self, copy: Copy, table: SqlTable, snapshot: int, keys: Sequence[str]) -> int:
        """Delete the rows that the snapshot did not write, and return their number."""
        self._db.finish()  # Finish pending statements first, so that the errors of bad records are not caught below.
        try:
            with self._rows.as_replica(table):
                return self._store.delete_others(copy, table, snapshot, keys)
        except self._db.data_errors as error:
            reason = str(error).partition("\n")[0]
            raise UnusableTable(
                f"the rows of {copy.table} that are gone from its source cannot be deleted ({reason}): fix the cause, "
                "or keep the rows with moldau.reread.deletes=false"
            ) from None

    def _give_up_waiting(self, followed: _Followed) -> None:
        """Stop waiting for the missing records of a snapshot if they are unlikely to arrive.

        That is the case once all partitions are past the snapshot's end, or after too many later records.
        """
        progress = followed.noting
        topic = followed.copy.topic
        if progress is None or progress.expected is None:
            return
        # Look up the real partition count, because the known count is only a minimum.
        if len(progress.ended) >= self._partitions[topic]:
            self._partitions[topic] = max(self._partitions[topic], self._origins.partition_count(topic))
        if len(progress.ended) >= self._partitions[topic] or progress.later > self._options.snapshot_wait_records:
            self._keep(
                followed,
                f"the sink got only {progress.counted} of the snapshot's {progress.expected} records. The others were "
                f"deleted from the topic, filtered or rejected, or came before this sink began; {_READ_AGAIN}",
            )

    def _keep(self, followed: _Followed, reason: str) -> None:
        """Decide that the current snapshot deletes no rows, and queue a warning with the reason."""
        assert followed.progress is not None
        followed.progress.phase = Phase.KEPT
        if followed.progress.is_reread:
            self._rows.wrong.suspect(followed.copy.table, "kept_rows", 0, followed.progress.id)
        self._report_kept(followed.copy, reason)

    def _report_kept(self, copy: Copy, reason: str) -> None:
        self.counts["unfinished_removals"] += 1
        message = f"keeps the rows of {copy.table} that may be gone from the source of {copy.topic}: {reason}"
        self._messages.append((logging.WARNING, message))

    def committed(self) -> None:
        """Log what the committed batch has done, and drop the key tables of finished snapshots."""
        self._dropped.clear()
        for copy, snapshot in self._ignoring.items():
            if snapshot > self._ignored.get(copy, 0):
                self._ignored[copy] = snapshot
                self._report_kept(copy, str(self._obstacle))
        for level, message in self._messages:
            logger.log(level, "%s %s", self._connector, message)
        changed = {}
        for copy, followed in self._followed.items():
            before = self._committed.get(copy)
            now = followed.progress
            if now is not None and (before is None or (before.id, before.phase) != (now.id, now.phase)):
                changed[copy] = now
            self._committed[copy] = now
        if changed:
            self._store.drop_finished(changed)

    def _unfinished(self) -> dict[Copy, SnapshotProgress]:
        """Return the snapshots that still wait for records. Call this outside a transaction."""
        copies = [copy for copy, now in self._committed.items() if now is not None and now.phase is Phase.NOTING]
        if copies:
            with self._db.transaction():  # Reload the progress, because another task may have finished these snapshots.
                self._committed |= {copy: self._store.load(copy) for copy in copies}
        return {copy: now for copy in copies if (now := self._committed[copy]) and now.phase is Phase.NOTING}

    def warn_of_unfinished(self) -> None:
        """Warn about snapshots whose end was seen, but which still lack records.

        The missing records may be lost, or may simply not have been read yet.
        """
        for copy, progress in self._unfinished().items():
            if progress.expected is not None:
                logger.warning(
                    "%s keeps the rows of %s that may be gone from the source: it needs all %d records of a "
                    "snapshot, and has %d. If the sink has already read all of %s, %s",
                    self._connector,
                    copy.table,
                    progress.expected,
                    progress.counted,
                    copy.topic,
                    _READ_AGAIN,
                )

    def warn_of_rejected(self, records: Iterable[SinkRecord]) -> None:
        """Warn about the snapshots that cannot be completed because these rejected records are skipped."""
        marks = {mark for record in records if (mark := find_mark(record.headers)) and mark.is_counted}
        for snapshot, topic in {(mark.id, mark.topic) for mark in marks} - self._incomplete:
            self._incomplete.add((snapshot, topic))
            logger.warning(
                "%s skips a record of a snapshot in %s, so it cannot delete stale rows; fix the cause, and %s",
                self._connector,
                topic,
                _READ_AGAIN,
            )


def is_captured(record: SinkRecord) -> bool:
    """Return whether the record comes from change data capture."""
    return any(source_of(record)) or find_mark(record.headers) is not None


def _has_repeats(records: Iterable[SinkRecord]) -> bool:
    """Return whether any record's header marks its row as sent again by the capture connector.

    This check is needed besides `is_captured`, because a transform may have removed all other signs of change data
    capture.
    """
    return any(REPEATED_TABLE in headers or REPEATED_ROW in headers for headers in filter(None, map(_HEADERS, records)))


def _are_ordinary(
    progress: SnapshotProgress, partition: int, mark: SnapshotMark | None, records: Sequence[SinkRecord]
) -> bool:
    """Return whether these records follow a finished snapshot, so they need not be examined one by one.

    All the records have the same headers.
    """
    if progress.phase is Phase.NOTING or partition not in progress.begun:
        return False
    if mark is None:
        return True
    may_be_truncates = mark.state is SnapshotState.TRUNCATED and any(record.key is None for record in records)
    return mark.id == progress.id and not (mark.carrier or may_be_truncates)


def _is_overtaken(progress: SnapshotProgress, record: SinkRecord, mark: SnapshotMark) -> bool:
    """Return whether the record announces another snapshot, which makes the current one unnecessary.

    Such a record may already use a new primary key. Its key must therefore not be stored with the keys of the current
    snapshot.
    """
    if AWAITS_SNAPSHOT not in record.headers or mark.is_counted:
        return False
    return mark.state is SnapshotState.STOPPED or not (progress.keys or _may_empty(mark))


def _may_empty(mark: SnapshotMark) -> bool:
    """Return whether a snapshot header stands for a truncate or an empty snapshot. Both empty the table."""
    return not mark.rows and mark.state in (SnapshotState.READ, SnapshotState.TRUNCATED)


def _state(tracking: Tracking, progress: SnapshotProgress | None) -> tuple[Tracking, bytes]:
    """Return a comparable form of the snapshot state, for detecting changes."""
    return tracking, msgspec.json.encode(progress, order="deterministic")
