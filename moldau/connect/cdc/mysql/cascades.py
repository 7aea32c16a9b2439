"""Captured child tables are read again when a foreign key's `CASCADE` or `SET NULL` may have changed their rows.

That happens when a parent's row is deleted or its referenced columns change, even if the parent is not captured. If the
user cannot see a parent, a change of any table in that database counts. If the application changes the children itself,
and the target's foreign keys have no actions, set `cascade.handling.mode=warn`.

A session that logs statements instead of rows also hides what its views, triggers and functions change. After such a
change of a table that is not captured, the captured tables of the same database are read again in the same way.

A logged statement that changes a captured table from another database only causes a warning. So does a cascade from
another database through a parent that the user cannot see.

Implementation:
Reads a table again when a change of another table may have changed its rows in a way that the binlog lacks.

It lacks the rows that a foreign key's action changes, before MySQL 9.6. If a session logs statements instead of rows,
it also lacks what these change through views, triggers and functions.

The tables that wait are stored in the offset. The foreign keys come from the current catalog, so `migrations` reports
the statements after which that may hide an earlier cascade.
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

logger = logging.getLogger("moldau.connect")

_WAITING = "moldau_cascades"
_WITHOUT_HIDDEN_CHANGES = 0x02 | 0x10  # flags of a row event: foreign_key_checks is off; MySQL logs the cascades


class Parent:
    """One version of a table that foreign keys with actions refer to. Without `table` its rows cannot be read."""

    def __init__(
        self, keys: ForeignKeys, name: TableId, table: Table | None, readers: Sequence[Reader], *, is_versioned: bool
    ) -> None:
        self._name = name
        self._readers = readers
        self._by_delete = keys.reached(name, None)
        indexes = {column.name.lower(): at for at, column in enumerate(table.columns)} if table else {}
        referenced = {column for key in keys.referring_to(name) if key.on_update for column in key.referenced}
        # A column without an index was renamed since, so any update may have changed it.
        self._by_column = [(indexes.get(column), keys.reached(name, frozenset([column]))) for column in referenced]
        if is_versioned:  # its deletes are logged as updates
            self._by_column.append((None, self._by_delete))

    def reached(self, event: Event, images: list[list[Any]] | None) -> set[TableId]:
        """Return the tables that a row event may change. `images` are its rows, if they are decoded already."""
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
            except Unreadable:  # no reason to stop for a table that is not captured
                pass
            tables |= children
        return tables


class Cascades:
    """A table is read at once, and then not before `cascade.reread.interval.ms` after the end of that read."""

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
        """To be merged into each of the connector's positions."""
        return self._paced.position

    @property
    def keys(self) -> ForeignKeys:
        if self._keys is None:
            self._keys = read_foreign_keys(self._settings, self._catalog)
        return self._keys

    def forget_keys(self, tables: Iterable[TableId] | None = None) -> None:
        """Read the foreign keys again when they are needed: in any case, or if one involves one of these tables."""
        self._captured = None
        if tables is None or (self._keys is not None and not self._keys.tables.isdisjoint(tables)):
            self._keys = None

    def changed(self, tables: Iterable[TableId]) -> None:
        """Note that a cascade may have changed these tables."""
        waiting = self._paced.waiting
        waiting.update(table for table in tables if table not in waiting and self._settings.captures(table))

    def changed_somehow(self, parent: TableId) -> None:
        """Note that any of a table's rows may have been updated or deleted."""
        keys = self.keys
        if references := keys.referring_to(parent):
            columns = frozenset(column for key in references for column in key.referenced)
            self.changed(keys.reached(parent, None) | keys.reached(parent, columns))

    def changed_by_statement(self, table: TableId) -> None:
        """Note a change that was logged without rows. A user who may only read cannot see what it went on to change."""
        settings = self._settings
        if settings.is_builtin(table.namespace):  # managed services write their heartbeats there
            return
        self._warnings.warn(
            "%s: a change in the database %s was logged as a statement, which hides what views, triggers and"
            " functions do. Captured tables of that database may have changed, and changes in other databases are"
            " missed. Let all sessions use binlog_format=ROW",
            *(settings.name, table.namespace),
        )
        if self._captured is None:
            self._captured = list(self._catalog.selected())
        self.changed(other for other in self._captured if other.namespace == table.namespace)
        self.changed_somehow(table)

    def step(self, *, at_once: bool = False) -> None:
        """Queue the tables that are due. `at_once`: all that wait, for a run that is about to end."""
        for table in self._paced.take_due(at_once=at_once):
            self._read(table)
        self._settings.gauges["cascade_tables"] = len(self._paced.waiting)

    def _read(self, table: TableId) -> None:
        settings = self._settings
        if settings.rereads_cascades:
            self._incremental.reread(table, "a foreign key or a statement may have changed it without row events")
            return
        settings.counts["skipped_cascades"] += 1
        self._warnings.warn(
            "%s: a foreign key or a statement may have changed rows of %s without row events. Send an"
            " execute-snapshot signal, or set cascade.handling.mode=reread",
            *(settings.name, table),
            key=table,
        )
