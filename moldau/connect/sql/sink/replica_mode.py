"""Turns off the target's foreign keys while captured changes are written, as a database replica does.

The source has already checked the foreign keys, and enforcing them again would do harm. Each table has its own topic,
so a row may arrive before the row that it refers to. A change of a primary key arrives as a delete and an insert, and
that delete must not cascade.

There are three exceptions:

- Deletes from MySQL still cascade, because MySQL's binlog omits the rows that a cascade deletes. The sink can avoid
  this cascade if the source connector takes a new snapshot of the child tables.
- Cascades still run for child tables that are not copies of captured tables.
- By default, a PostgreSQL table with triggers keeps its foreign keys, because turning them off also turns off the
  triggers.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import groupby

import sqlalchemy as sa

from moldau.connect.records import SinkRecord
from moldau.connect.sql.database import Database, SqlTable
from moldau.connect.sql.sink.child_tables import ChildTables
from moldau.connect.sql.sink.options import SinkOptions
from moldau.connect.sql.sink.tables import UnusableTable
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.snapshot_marks import READS_CASCADES

logger = logging.getLogger("moldau.connect")

_SWITCHES = {
    "postgresql": ("SET LOCAL session_replication_role = DEFAULT", "SET LOCAL session_replication_role = replica"),
    "mysql": ("SET foreign_key_checks = 1", "SET foreign_key_checks = 0"),
}
_IS_REPLICA = {
    "postgresql": "SELECT current_setting('session_replication_role') = 'replica'",
    "mysql": "SELECT NOT @@foreign_key_checks",
}
_NEW_KEY = "__debezium.newkey"


class ReplicaMode:
    """Switches foreign key checks and cascades off and on, in the sink's transaction.

    SQLite needs no switch, because it checks no foreign keys in the sink's connection.
    """

    def __init__(self, database: Database, options: SinkOptions) -> None:
        self.is_captured = False  # whether the records being written come from change data capture
        self.logs_cascades = False  # whether the capture connector is known to send the changes made by cascades
        # Advice on how to get the privilege to turn off foreign keys, if it is missing.
        self.missing_grant: str | None = None
        self._db = database
        self._setting = options.replica_mode
        self._removes_rows = options.removes_gone_rows and options.insert_mode == "upsert"
        self._children = ChildTables(database, removes_older_rows=options.removes_older_rows)
        self._is_on: bool | None = False
        self._has_switched = False
        self._warnings = LogLimiter(logger)

    def begin(self) -> None:
        """Reset the cached state. Call this in each transaction, and after each rollback to a savepoint.

        A rollback may have undone the last switch of the mode.
        """
        self.is_captured = self.logs_cascades = False
        self._children.forget()
        self._is_on = None if self._has_switched else False

    def runs(self, table: SqlTable, records: Sequence[SinkRecord]) -> Iterator[slice]:
        """Yield consecutive slices of the records, turning foreign keys off or on as each slice needs.

        Raise UnusableTable if a key change must not cascade, but the database user cannot turn off foreign keys.
        """
        traits = table.traits
        if not (self._applies(table) and traits.cascades and self._setting == "auto"):
            self.enter(table)
            yield slice(None)
            return
        start = 0
        for is_on, run in groupby(records, lambda record: self._must_not_cascade(table, record)):
            self.enter(table, is_on=is_on)
            part = list(run)
            if is_on and not self._is_on and any(map(_is_key_change, part)):
                raise UnusableTable(
                    f"a key of the table {table.name} has changed, and deleting the old key would cascade to other "
                    f"tables: drop the foreign keys that refer to this table, or {self.missing_grant}"
                )
            yield slice(start, start + len(part))
            start += len(part)

    def _must_not_cascade(self, table: SqlTable, record: SinkRecord) -> bool:
        """Return whether this record must be written with foreign keys and their cascades turned off."""
        if ("delete" if record.value is None else "update") not in table.traits.cascades:
            return True
        if _is_key_change(record):
            children = self._children.of(table)
            return children.has_copies or not children.has_own
        if self.logs_cascades:
            return not self._children.of(table).has_own
        # Avoid the cascade if a snapshot will clean up the child tables. The cascade could run after newer child rows
        # have arrived, and would delete them permanently.
        is_read_again = self._removes_rows and READS_CASCADES in record.headers
        return is_read_again and (children := self._children.of(table)).lose_gone_rows and not children.has_own

    def ignores_foreign_keys(self, table: SqlTable) -> bool:
        """Return whether all current records are written to this table with foreign keys turned off."""
        if not (self._applies(table) and self._may_switch(table)):
            return False
        may_cascade = table.traits.cascades and self._setting == "auto"
        return not may_cascade or (self.logs_cascades and not self._children.of(table).has_own)

    def enter_for_removal(self, table: SqlTable) -> None:
        """Turn foreign keys off or on, as needed to truncate a table or to delete the rows missing from a snapshot."""
        may_cascade = self._setting == "auto" and self._applies(table) and "delete" in table.traits.cascades
        self.enter(table, is_on=not (may_cascade and self._children.of(table).has_own))

    def enter(self, table: SqlTable, *, is_on: bool = True) -> None:
        """Turn replica mode (no foreign keys) on or off for the next writes to this table.

        The mode is turned on only if it applies to the table and the user may set it.
        """
        is_on = is_on and self._applies(table) and self._may_switch(table)
        if is_on != self._is_on:
            self._db.execute(_SWITCHES[self._db.family][is_on])
            self._is_on = is_on
        if self.is_captured and self._setting == "auto" and table.traits.has_triggers and not table.traits.is_view:
            step = "drop the triggers that also exist in the source"
            if self._db.family == "postgresql":
                step += ", or set moldau.replica.mode=always, which turns off both triggers and foreign keys"
            self._warn(table, f"has triggers, which may make the copy differ from its source; {step}")

    def _applies(self, table: SqlTable) -> bool:
        """Return whether the sink should turn off foreign keys to write the current records to this table."""
        if self._db.family not in _SWITCHES or self._setting == "never" or table.traits.is_view:
            return False  # replica mode would disable the triggers that make a view writable
        if self._setting == "auto" and table.traits.has_triggers and self._db.family == "postgresql":
            return False  # replica mode would disable the triggers too
        is_wanted = self._setting == "always" or (self.is_captured and table.traits.depends_on_order)
        return is_wanted and not self._is_replica_session

    @cached_property
    def _is_replica_session(self) -> bool:
        """Whether the connection began with foreign keys turned off, through its URL or the user's defaults.

        The first access must happen before the sink changes the mode.
        """
        return bool(self._db.connection.exec_driver_sql(_IS_REPLICA[self._db.family]).scalar())

    def _may_switch(self, table: SqlTable) -> bool:
        """Return whether the database user may turn off foreign keys. The first call finds out by trying.

        A missing privilege raises UnusableTable with `moldau.replica.mode=always`, and otherwise logs a warning.
        """
        if not self._has_switched and self.missing_grant is None:
            # Reading `connection` waits for pending statements. Do it outside the `try`, so that their errors are
            # raised.
            connection = self._db.connection
            try:
                with connection.begin_nested():
                    connection.exec_driver_sql(_SWITCHES[self._db.family][True])
                self._has_switched = self._is_on = True
            except sa.exc.ProgrammingError:
                user = self._db.quote(connection.scalar(sa.select(sa.func.current_user())) or "")
                self.missing_grant = (
                    "use a superuser, or on PostgreSQL 15 or later run: "
                    f"GRANT SET ON PARAMETER session_replication_role TO {user};"
                )
        if self.missing_grant is not None and self._setting == "always":
            raise UnusableTable(f"the sink may not write {table.name} as a replica: {self.missing_grant}")
        if self.missing_grant is not None:
            self._warn(table, f"has foreign keys that can reject or delete copied rows: {self.missing_grant}")
        return self._has_switched

    def _warn(self, table: SqlTable, message: str) -> None:
        self._warnings.warn("the table %s %s", table.name, message, key=(table.name, message))


def _is_key_change(record: SinkRecord) -> bool:
    return record.value is None and any(name == _NEW_KEY for name, _ in record.headers)
