"""Changes a target table's primary key when its source's key changes.

After a key change, Moldau's capture connector takes a new snapshot of the source table. The sink then proceeds as
follows:

1. It skips the changes that precede this snapshot, even if they arrive after it.
2. It changes the key at the snapshot's first record, and empties the table if its rows do not fit the new key.
3. It writes the snapshot, after which `gone_rows` deletes the rows that the source no longer has.

If no such snapshot arrives, the sink deletes no rows. Records from before the key change may still arrive, and are
applied with the old key. If the key cannot be changed safely, the task stops, and its error lists the SQL statements to
run.
"""

from __future__ import annotations

import logging
import math
import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

import sqlalchemy as sa

from moldau.connect.records import SinkRecord
from moldau.connect.sql.database import Database, SqlTable, TableName
from moldau.connect.sql.sink import advice
from moldau.connect.sql.sink.migrations.alterations import script
from moldau.connect.sql.sink.migrations.migrations_table import FormerKey, KeySnapshot, MigrationsTable, Moment
from moldau.connect.sql.sink.options import SinkOptions
from moldau.connect.sql.sink.snapshots.snapshot_progress import TIMESTAMP_SLACK_MS, Phase, SnapshotProgress
from moldau.connect.sql.sink.statement_groups import RowChange
from moldau.connect.sql.sink.tables import READ_AGAIN, NeedsMigration, TargetTables, Types, UnusableTable
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, find_mark

logger = logging.getLogger("moldau.connect")


class Sweep(NamedTuple):
    """Describes how the current records relate to a snapshot of the source table. The module `gone_rows` sets it."""

    progress: SnapshotProgress | None = None
    are_late: bool = False  # whether the records are older than the snapshot that is in progress
    # Returns whether the sink may delete the rows that are missing from the next snapshot.
    is_possible: Callable[[], bool] = bool


class _KeyChange(NamedTuple):
    table: SqlTable  # the table's description at the time of the batch
    former: list[str]
    keys: Sequence[str]
    types: Types
    record: SinkRecord
    snapshot: KeySnapshot | None  # the snapshot that sends all rows again, if there is one
    lacks_key: bool  # whether the rows, including this batch's, would violate the new key
    is_optional: bool


class PrimaryKeys:
    """Detects and applies changes of a table's primary key. Methods run in the sink's transaction."""

    def __init__(self, database: Database, options: SinkOptions, tables: TargetTables, stored: MigrationsTable) -> None:
        self.sweep = Sweep()
        # Returns whether a topic other than the given one also writes to the table.
        self.is_shared: Callable[[TableName, str], bool] = lambda _table, _topic: False
        self._db = database
        self._options = options
        self._tables = tables
        self._stored = stored
        self._unalterable: set[TableName] = set()

    def of(self, table: SqlTable) -> frozenset[str]:
        """Return the columns of the table's primary key, and cache them on the table."""
        if table.primary_key is None:
            table.primary_key = frozenset(self._db.primary_key(table.name))
        return table.primary_key

    def differs(self, table: SqlTable, keys: Sequence[str], record: SinkRecord) -> bool:
        """Return whether the table's primary key would have to change to match the given key fields.

        No change is needed if there is a unique index on these fields. If the table has no primary key, the result is
        True only if upserts require a unique index and a snapshot will refill the table.
        """
        columns = frozenset(table.column(key) or key for key in keys)
        if not keys or table.traits.is_view or columns in table.traits.unique:
            return False
        is_read_again = self.sweep.progress is not None or AWAITS_SNAPSHOT in record.headers
        if not self.of(table) and not (self.needs_index and is_read_again and self.sweep.is_possible()):
            return False
        return self.of(table) != columns and not self._db.has_unique_index(table, columns)

    def is_former(self, table: SqlTable, keys: Sequence[str], record: SinkRecord) -> bool:
        """Return whether the record is from before a key change, and still uses the table's old primary key."""
        columns = sorted(table.column(key) or key for key in keys)
        moment = Moment.of(record)
        migrations = self._stored.get(table.name)
        progress = self.sweep.progress
        brought_by = migrations.key_snapshot and migrations.key_snapshot.id
        if progress is not None and self.begins_snapshot and brought_by != progress.id:
            return False
        former_keys = migrations.former_keys
        return any(key.columns == columns and not moment.is_after(key.seen) for key in former_keys)

    def can_apply(self, table: SqlTable, change: RowChange) -> bool:
        """Return whether an old row change has all the columns now required by the table.

        The row change was made before the table's primary key changed.
        """
        if change.fields is None:
            return all(map(table.column, change.key))
        return self.of(table) <= {table.column(field) for field, value in change.fields.items() if value is not None}

    def is_violated(self, table: SqlTable, error: BaseException) -> bool:
        """Return whether the error is a violation of the table's primary key."""
        kind = advice.violation(error)
        if kind is advice.Violation.UNIQUE:
            if self._db.family == "sqlite":  # SQLite's error message lists the columns of the violated constraint.
                return set(re.findall(r"\.([^,]+)", str(error))) == self.of(table)
            return advice.drop_statement(self._db, table.name, error) is None
        return kind is advice.Violation.NOT_NULL and advice.named_column(error, self.of(table)) is not None

    def is_stale(self, table: SqlTable, change: RowChange) -> bool:
        """Return whether the sink may replace an outdated primary key, even though writes still work with it.

        Schema evolution must be enabled, and no earlier attempt to change the key may have failed. The key must also
        appear to be copied from the source table, rather than chosen by the user.
        """
        if not self._options.evolves or table.name in self._unalterable:
            return False
        migrations = self._stored.get(table.name)
        fields = [*(change.fields or change.key), *(step.old for step in migrations.steps)]
        return bool(migrations.former_keys) or self.of(table) <= {*map(table.column, fields), *table.traits.required}

    def current(self, name: TableName, records: Sequence[SinkRecord]) -> Sequence[SinkRecord]:
        """Return the records without those from before the table's key change.

        The key changes at the start of a snapshot, so a record is dropped if it is older than that snapshot.
        """
        snapshot = self._stored.get(name).key_snapshot
        if snapshot is None:
            return records
        latest_ms = snapshot.written_ms + TIMESTAMP_SLACK_MS
        return [record for record in records if record.timestamp > latest_ms or not _precedes(record, snapshot)]

    def is_replaced(self, name: TableName, snapshot: int) -> bool:
        """Return whether a snapshot later than `snapshot` has given the table another primary key.

        The records of `snapshot` are then skipped.
        """
        later = self._stored.get(name).key_snapshot
        return later is not None and later.id > snapshot

    def without_awaiting(self, records: Sequence[SinkRecord]) -> list[int]:
        """Return the indexes of the records to write, among records whose key differs from the table's primary key.

        The other records can be skipped, because a later snapshot of the source table includes their changes.
        """
        if self.sweep.are_late:
            return []
        progress = self.sweep.progress
        latest_ms = progress.since_ms + TIMESTAMP_SLACK_MS if progress and progress.is_overtaken else -math.inf
        others = [
            index
            for index, record in enumerate(records)
            if AWAITS_SNAPSHOT not in record.headers and record.timestamp > latest_ms
        ]
        return others if len(others) == len(records) or self.sweep.is_possible() else list(range(len(records)))

    @property
    def begins_snapshot(self) -> bool:
        """Whether the records that are being written are the first of a snapshot."""
        progress = self.sweep.progress
        return progress is not None and progress.phase is Phase.NOTING and not (progress.keys or self.sweep.are_late)

    def changed(
        self, table: SqlTable, keys: Sequence[str], types: Types, record: SinkRecord, *, is_optional: bool = False
    ) -> NeedsMigration:
        """Return a NeedsMigration exception that asks the sink to make `keys` the table's primary key.

        `types` has the column types of the key fields, and `record` is a record with the new key. With `is_optional`,
        the sink continues if the table cannot be altered.
        """
        progress = self.sweep.progress
        snapshot = None
        is_emptied = progress is not None and progress.phase is Phase.REMOVED and not self._db.has_rows(table.name)
        if progress is not None and (self.begins_snapshot or is_emptied):
            snapshot = KeySnapshot(record.origin.topic, progress.id, progress.since_ms)
        former = self._db.primary_key(table.name)
        lacks_key = self._lacks_key(table, keys)
        change = _KeyChange(table, former, keys, types, record, snapshot, lacks_key, is_optional)
        return NeedsMigration(partial(self._migrate, change))

    def _lacks_key(self, table: SqlTable, keys: Sequence[str]) -> bool:
        """Return whether existing rows would violate a primary key on `keys`, with NULLs or duplicates."""
        columns = [self._db.column(name) for name in map(table.column, keys) if name is not None]
        if len(columns) < len(keys):
            return self._db.has_rows(table.name)
        is_bad = sa.or_(sa.func.count() > 1, *(column.is_(None) for column in columns))
        groups = sa.select(sa.literal(1)).select_from(self._db.clause(table.name)).group_by(*columns)
        return self._db.connection.execute(groups.having(is_bad).limit(1)).first() is not None

    def _migrate(self, change: _KeyChange) -> None:
        """Record the former primary key and set the new one, in a separate transaction.

        The current batch was rolled back before this call. So if an error suggests SQL to the user, that SQL fits the
        table as the user sees it.
        """
        name = change.table.name
        stop = None
        self._stored.create(name)
        with self._tables.alterations.locked(name):
            self._tables.alterations.await_batches()
            self._stored.forget()
            migrations = self._stored.get(name)
            table = self._db.find(name)
            if table is None:  # The rolled-back batch had created the table, so create it again.
                self._db.create(name, change.table.columns, change.former)
                return  # the batch is retried, and then requests the key change again
            is_overtaken = change.snapshot is not None and self.is_replaced(name, change.snapshot.id)
            if is_overtaken or self._db.primary_key(name) != change.former:  # Another task has already changed the key.
                return
            former = FormerKey(sorted(change.former), Moment.of(change.record))
            migrations.former_keys = [*(key for key in migrations.former_keys if key.columns != former.columns), former]
            migrations.key_snapshot = change.snapshot or migrations.key_snapshot
            self._stored.put(name, migrations)
            stop = self._alter(table, change)
        if stop is not None and change.is_optional:
            self._unalterable.add(name)
        # Raise only after the transaction, so that the former key is recorded even if the task stops.
        elif stop is not None:
            raise stop

    def _alter(self, table: SqlTable, change: _KeyChange) -> UnusableTable | None:
        """Replace the table's primary key if that is safe and allowed, emptying the table if necessary.

        Otherwise return an error with the statements for the user to run.
        """
        alterations = self._tables.alterations
        keys = change.keys
        options = self._options
        columns = [table.column(key) or self._tables.identifier(key) for key in keys]
        pairs = zip(keys, columns, strict=True)
        added = {column: change.types[key] for key, column in pairs if column not in table.columns}
        references = alterations.drop_references(table)
        statements = [*references, *alterations.change_key(table, columns, added)]
        must_empty = change.lacks_key or self._lacks_key(table, keys)
        if must_empty:
            statements.insert(len(references), f"DELETE FROM {self._db.quote(table.name)}")
        former = f"the primary key ({', '.join(change.former)})" if change.former else "no primary key"
        cause = f"the table {table.name} has {former}, but its records have the key ({', '.join(keys)})"
        mark = find_mark(change.record.headers)
        is_awaited = AWAITS_SNAPSHOT in change.record.headers
        is_safe = change.snapshot is not None or ((is_awaited or mark is not None) and not must_empty)
        if is_safe and options.evolves and not references:
            try:
                self._tables.execute(cause, statements)
            except UnusableTable as denied:
                return denied
            outcome = "emptied the table, because its rows do not fit the key. The snapshot refills it" * must_empty
            logger.warning("%s. The sink has set the new key and %s", cause, outcome or "kept the rows")
            return None
        step = f"set {options.names.evolves}, or run" if is_safe and not references else "run"
        if must_empty and not is_safe:
            is_read = is_awaited or (mark is not None and mark.is_counted and self.needs_index)
            step = f"old rows lack the new key, so {'they are sent again;' if is_read else READ_AGAIN + ', and'} run"
        if self.is_shared(table.name, change.record.origin.topic):
            cause += f". Several source tables share this table; separate them with {options.names.table_format}"
            return UnusableTable(f"{cause}. If all source tables have the new key, {step}: {script(statements)}")
        return UnusableTable(f"{cause}. If the source's key has changed, {step}: {script(statements)}")

    @property
    def needs_index(self) -> bool:
        """Whether writes need a unique index on the key, as upserts in PostgreSQL and SQLite do."""
        return self._options.insert_mode == "upsert" and self._db.family in ("postgresql", "sqlite")


def _precedes(record: SinkRecord, snapshot: KeySnapshot) -> bool:
    """Return whether the record is from the snapshot's topic and older than the snapshot."""
    if record.origin.topic != snapshot.topic:
        return False
    mark = find_mark(record.headers)
    # A record without the header `moldau.snapshot` counts as older. Tombstones are an exception, because the snapshot's
    # own tombstones also lack the header.
    return record.value is not None if mark is None else mark.id < snapshot.id
