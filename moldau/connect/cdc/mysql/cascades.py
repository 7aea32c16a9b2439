"""Reads a table again if its rows may have changed as a side effect, without binlog events.

Before MySQL 9.6, the binlog lacks the changes made by a foreign key's `CASCADE` or `SET NULL`. If a session logs
statements instead of rows, the binlog also lacks the changes made through views, triggers and functions.

The names of the tables that wait to be read are stored in the offset. Foreign keys are looked up in the current
catalog, but the binlog may be older: a foreign key that caused a cascade may have been dropped since. The `migrations`
module therefore tells this module about each statement that can remove a foreign key or rename a table, so that the
affected tables are read again.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from typing import Any

from moldau.connect.cdc.incremental import IncrementalSnapshot
from moldau.connect.cdc.mysql.binlog_event import Event
from moldau.connect.cdc.mysql.catalog import Catalog
from moldau.connect.cdc.mysql.columns import Table, Unreadable
from moldau.connect.cdc.mysql.foreign_keys import ForeignKeys, read_foreign_keys
from moldau.connect.cdc.mysql.row_events import OPERATIONS, row_images
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.values.cells import Reader
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.paced_rereads import PacedRereads
from moldau.connect.records import Position
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.snapshot_command import snapshot_command

logger = logging.getLogger("moldau.connect")

_WAITING = "moldau_cascades"
# These flags show that a row event has no cascaded changes that are missing from the binlog. Either foreign_key_checks
# is off (0x02), or MySQL logs the cascaded changes (0x10).
_WITHOUT_HIDDEN_CHANGES = 0x02 | 0x10


class Parent:
    """Finds the child tables affected by a change in a parent table, through foreign key actions.

    An instance is valid for one definition of the parent. `table` is None if the parent's rows cannot be decoded.
    """

    def __init__(
        self, keys: ForeignKeys, name: TableId, table: Table | None, readers: Sequence[Reader], *, is_versioned: bool
    ) -> None:
        """Find the child tables to which a delete or an update in the table `name` can cascade."""
        self._name = name
        self._readers = readers
        self._by_delete = keys.reached(name, None)
        indexes = {column.name.lower(): at for at, column in enumerate(table.columns)} if table else {}
        referenced = {column for key in keys.referring_to(name) if key.on_update for column in key.referenced}
        # A column that is not in `indexes` was renamed after this event. Assume that every update changes such a
        # column.
        self._by_column = [(indexes.get(column), keys.reached(name, frozenset([column]))) for column in referenced]
        if is_versioned:  # a system-versioned table logs its deletes as updates
            self._by_column.append((None, self._by_delete))

    def reached(self, event: Event, images: list[list[Any]] | None) -> set[TableId]:
        """Return the child tables that a row event may change.

        Pass its rows as `images` if they are already decoded.
        """
        op = OPERATIONS[event.kind]
        if op == "c" or event.body[6] & _WITHOUT_HIDDEN_CHANGES:
            return set()
        if op == "d":
            return self._by_delete
        tables: set[TableId] = set()
        for at, children in self._by_column:
            try:
                if at is not None:
                    images = images or row_images(event, self._name, self._readers)
                    if all(old[at] == new[at] for old, new in zip(images[::2], images[1::2], strict=True)):
                        continue
            # If the rows cannot be decoded, assume that the column has changed. The parent table may not even be
            # captured, so it must not stop the task.
            except Unreadable:
                pass
            tables |= children
        return tables


class Cascades:
    """Schedules snapshots of the tables that a cascade may have changed.

    The first snapshot of a table begins at once. After it ends, the next snapshot of that table is delayed by
    `cascade.reread.interval.ms`.
    """

    def __init__(
        self,
        settings: BinlogSettings,
        catalog: Catalog,
        incremental: IncrementalSnapshot,
        position: Position | None,
    ) -> None:
        self._settings = settings
        self._catalog = catalog
        self._incremental = incremental
        self._keys: ForeignKeys | None = None
        self._captured: list[TableId] | None = None
        self._warnings = LogLimiter(logger)
        self._paced = PacedRereads(_WAITING, position, settings.cascade_interval_ms, incremental.is_queued)
        self._paced.waiting = set(filter(settings.captures, self._paced.waiting))

    @property
    def position(self) -> Position:
        """The tables that wait for a snapshot, as entries for the connector's stored offset."""
        return self._paced.position

    @property
    def keys(self) -> ForeignKeys:
        if self._keys is None:
            self._keys = read_foreign_keys(self._settings, self._catalog)
        return self._keys

    def forget_keys(self, tables: Iterable[TableId] | None = None) -> None:
        """Clear the cached foreign keys.

        If `tables` is given, clear the cache only if a foreign key involves one of these tables.
        """
        self._captured = None
        if tables is None or (self._keys is not None and not self._keys.tables.isdisjoint(tables)):
            self._keys = None

    def changed(self, tables: Iterable[TableId]) -> None:
        """Note that a cascade may have changed these tables."""
        waiting = self._paced.waiting
        waiting.update(table for table in tables if table not in waiting and self._settings.captures(table))

    def changed_somehow(self, parent: TableId) -> None:
        """Schedule a read of every child table that an unknown update or delete in the parent may affect."""
        keys = self.keys
        if references := keys.referring_to(parent):
            columns = frozenset(column for key in references for column in key.referenced)
            self.changed(keys.reached(parent, None) | keys.reached(parent, columns))

    def changed_by_statement(self, table: TableId) -> None:
        """Handle a change that was logged as a statement: schedule snapshots of all captured tables in its database.

        The statement may have run views, triggers or functions, which a read-only user cannot inspect.
        """
        settings = self._settings
        # Ignore system databases, where managed services write their heartbeats as statements.
        if settings.is_builtin(table.namespace):
            return
        self._warnings.warn(
            "%s: a change in the database %s was logged as a statement, so the effects of views, triggers and "
            "functions are unknown. Captured tables of that database may have changed, and effects on other "
            "databases are missed. Set binlog_format=ROW for all sessions",
            settings.name,
            table.namespace,
        )
        if self._captured is None:
            self._captured = list(self._catalog.selected())
        self.changed(other for other in self._captured if other.namespace == table.namespace)
        self.changed_somehow(table)

    def step(self, *, at_once: bool = False) -> None:
        """Queue snapshots of the tables that are due. `at_once` queues all waiting tables, for a run that ends soon."""
        for table in self._paced.take_due(at_once=at_once):
            self._read(table)
        self._settings.gauges["cascade_tables"] = len(self._paced.waiting)

    def _read(self, table: TableId) -> None:
        """Queue a snapshot of a table, or only warn if `cascade.handling.mode` says so."""
        settings = self._settings
        if settings.rereads_cascades:
            self._incremental.reread(table, "a foreign key or a statement may have changed it without row events")
            return
        settings.counts["skipped_cascades"] += 1
        self._warnings.warn(
            "%s: a foreign key or a statement may have changed rows of %s without row events. Run %s,"
            " or set cascade.handling.mode=reread",
            settings.name,
            table,
            snapshot_command(settings.name, table),
            key=table,
        )
