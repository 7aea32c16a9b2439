"""Follows the DDL in the binlog, and reads a table again if a statement may have changed its rows.

The table is not read again after a statement that is known to keep its rows, such as adding an index or widening a
VARCHAR. Renamed and dropped columns are reported in the header `moldau.renames`. If a table is truncated or recreated,
a record tells sinks that it is empty.

DDL with `sql_log_bin=0` is not in the binlog. To notice it, the definition that comes with a table's next change is
compared with the known definition.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from moldau.connect.cdc.events import Source
from moldau.connect.cdc.incremental import IncrementalSnapshot
from moldau.connect.cdc.mysql.cascades import Cascades
from moldau.connect.cdc.mysql.catalog import Catalog
from moldau.connect.cdc.mysql.column_edits import Edited, edited
from moldau.connect.cdc.mysql.columns import Table
from moldau.connect.cdc.mysql.known_tables import KnownTable, KnownTables
from moldau.connect.cdc.mysql.offsets import Order
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.sql import ddl
from moldau.connect.cdc.mysql.sql.column_types import ColumnType, retyped, type_of
from moldau.connect.cdc.mysql.tables import CapturedTable
from moldau.connect.cdc.named_columns import (
    require_current_names,
    require_hidden,
    require_no_hidden_key,
    require_no_successor,
)
from moldau.connect.cdc.names import TableId, in_sequence
from moldau.connect.records import Position, SourceRecord

logger = logging.getLogger("moldau.connect")

_UNKNOWN = KnownTable(is_exact=False)
_NEVER: Order = (2**63 - 1, 0)


class Context(NamedTuple):
    """The position of a DDL statement in the binlog, and the circumstances in which it ran."""

    place: str  # FILE:POS
    source: Callable[[TableId], Source]
    # Returns whether a table is still waiting for its turn in a running snapshot. Such a table need not be queued for
    # another read.
    is_unread: Callable[[TableId], bool]
    uses_temporary: bool  # the statement, or an earlier one of its stored procedure, used a temporary table


class Migrations:
    """Applies DDL to the known table definitions, and queues the snapshots that it makes necessary.

    Call the methods in binlog order, and only once for each event.
    """

    def __init__(
        self, settings: BinlogSettings, catalog: Catalog, incremental: IncrementalSnapshot, position: Position | None
    ) -> None:
        self._settings = settings
        self._catalog = catalog
        self._incremental = incremental
        self.known = KnownTables(position, settings.definitions_bytes_max)
        self.cascades = Cascades(settings, catalog, incremental, position)
        self._place = ""  # the FILE:POS of the event that is being handled

    @property
    def position(self) -> Position:
        """The entries that this class adds to the connector's offset: table definitions and pending cascades."""
        return {**self.known.position, **self.cascades.position}

    def begin(self, tables: Sequence[TableId], place: str) -> None:
        """Load all table definitions from the catalog, before the binlog is streamed from the position `place`.

        The caller must call `is_ahead_until` afterwards.
        """
        gone: dict[TableId, str] = {}
        for table in set(self.known.existing).difference(tables):
            self._drop(ddl.Dropped(table), gone, "dropped or renamed")
        self._warn_of(gone)
        self.learn(tables, place)
        self.cascades.forget_keys()

    def learn(self, tables: Iterable[TableId], place: str) -> None:
        """Load the definitions of these tables from the catalog. The caller must call `is_ahead_until` afterwards."""
        self._place = place
        for table in filter(None, map(self._catalog.describe, tables)):
            self._adopt(table, self._with_columns(table.id, self.known.get(table.id) or _UNKNOWN, _types(table)))

    def is_ahead_until(self, place: Order | None) -> None:
        """Record that the known table definitions may already reflect DDL up to the binlog position `place`.

        `place` is where the binlog ended after the catalog or a snapshot was read. Pass None while a snapshot is
        running.
        """
        self.known.ahead_until = place or _NEVER

    def columns(self, table: TableId) -> Iterable[str]:
        """Return the known column names of a table at the current binlog position."""
        return (self.known.get(table) or _UNKNOWN).columns

    def is_uncertain(self, table: TableId) -> bool:
        """Return whether a table's columns or key are not known for certain."""
        known = self.known.get(table) or _UNKNOWN
        return not known.is_exact or known.key is None

    def reached(self, place: Order) -> None:
        """Record that all events before the binlog position `place` have been handled."""
        if self.known.ahead_until is not None and place >= self.known.ahead_until:
            self.known.ahead_until = None

    def observe(self, table: Table, place: str) -> None:
        """Store the table definition that came with a row event.

        If it differs from the known definition although no DDL was logged, read the table again.
        """
        self._place = place
        known = self.known.get(table.id) or _UNKNOWN
        names = [column.name for column in table.columns]
        message_key = self._settings.message_key
        is_ahead = self.known.ahead_until is not None
        if known.is_exact and known.key is not None and not is_ahead:
            if self._differs(known, table):
                self._incremental.reread(table.id, "its columns have changed without a statement in the binlog")
            elif {*message_key(table.id, names, table.key)} != {*message_key(table.id, names, known.key)}:
                self._incremental.reread(table.id, "its key has changed")
        # If `known` is newer than this event, it may have columns that were added later. Skip the comparison then, or
        # those columns would look dropped.
        if not (is_ahead and known.is_exact):
            known = self._with_columns(table.id, known, _types(table))
        self._adopt(table, known)

    def _is_captured(self, table: TableId, known: KnownTable, column: str) -> bool:
        """Return whether a column appears in the values or keys of its table's records."""
        return self._settings.columns.match(f"{table}.{column}") or column in self._key(table, known)

    def _key(self, table: TableId, known: KnownTable) -> set[str]:
        """Return the names of the columns in a table's record keys."""
        return set(self._settings.message_key(table, list(known.columns), known.key or ()))

    def _differs(self, known: KnownTable, table: Table) -> bool:
        """Return whether a captured column differs in its name or kind of type between the two definitions.

        Other columns are ignored, because the catalog may hide them from the user.
        """
        columns = _types(table)
        names = [*(columns.keys() ^ known.columns.keys()), *retyped(known.columns, columns)]
        return any(self._is_captured(table.id, known, name) for name in names)

    def _adopt(self, table: Table, known: KnownTable) -> None:
        """Store a table's definition. Raise ConfigError if its new key would publish a masked or excluded column."""
        if (old_key := known.last_key) is not None:
            key = self._settings.message_key(table.id, list(_types(table)), table.key)
            require_no_hidden_key(self._settings, table.id, [name for name in key if name not in old_key])
        self.known.put(table.id, KnownTable(_types(table), table.key, dropped=known.dropped))

    def _with_columns(self, table: TableId, known: KnownTable, columns: Mapping[str, ColumnType]) -> KnownTable:
        """Compare a known definition with new columns, and report the differences to the connector's history.

        The reported differences are dropped columns, names whose case has changed, and changed kinds of type. Only
        captured columns are reported. Return `known` with an updated list of dropped columns.
        """
        require_no_successor(self._settings, table, known.columns.keys(), columns.keys())
        spellings = {name.lower(): name for name in columns}
        steps = {old: new for old in known.columns if (new := spellings.get(old.lower())) != old}
        for old, new in steps.items():
            if self._is_captured(table, known, old):
                self._settings.history.renamed(table, old, new, self._place)
        for name in retyped(known.columns, columns):
            if self._is_captured(table, known, name):
                self._settings.history.retyped(table, name, self._place)
        dropped = {*known.dropped, *(old.lower() for old, new in steps.items() if new is None)} - spellings.keys()
        return replace(known, dropped=tuple(sorted(dropped)))

    def apply(self, effects: Sequence[ddl.Effect], text: str, context: Context) -> list[SourceRecord]:
        """Apply a DDL statement to the known definitions, and queue a snapshot of each table whose rows it may change.

        Return the records that say which tables are now empty.
        """
        records: list[SourceRecord] = []
        causes: dict[TableId, str] = {}  # the tables to read again, each with the reason
        gone: dict[TableId, str] = {}
        steps: list[tuple[TableId, str, str | None]] = []
        retypes: list[tuple[TableId, str]] = []
        self._place = context.place
        self._note_foreign_keys(effects, text)
        if context.uses_temporary:
            effects = [certain for effect in effects for certain in self._without_temporary(effect)]
        for effect in effects:
            table = effect.table
            if isinstance(effect, ddl.Moved):
                self._move(effect, causes, gone)
            elif isinstance(effect, ddl.Dropped):
                self._drop(effect, gone)
            elif not self._settings.captures(table):
                continue
            elif isinstance(effect, ddl.Hidden):
                self._hide(table)
            elif isinstance(effect, ddl.Altered):
                edit = self._alter(effect, causes)
                steps += ((table, *step) for step in in_sequence(edit.steps, "__moldau_renamed"))
                retypes += ((table, name) for name in edit.retyped)
            elif isinstance(effect, ddl.Truncated) or self._create(effect, causes):
                records += self._emptied(effect, causes, context)
        # A table that was swapped with another table is not gone.
        gone = {table: why for table, why in gone.items() if (self.known.get(table) or _UNKNOWN).is_gone}
        self._warn_of(gone)
        for table, cause in causes.items():
            if table not in gone and not context.is_unread(table):
                self._incremental.reread(table, cause)
        for table, old, new in steps:
            # The suffix "+reread" tells sinks that a new snapshot follows this rename. An earlier snapshot may already
            # have sent the new column name, so a sink's table may have both the old and the new column. The sink merges
            # the two columns only if it sees the suffix.
            is_reread = table in causes and self._incremental.is_queued(table)
            self._settings.history.renamed(table, old, new, context.place + "+reread" * is_reread)
        for table, name in retypes:
            self._settings.history.retyped(table, name, context.place)
        return records

    def _hide(self, table: TableId) -> None:
        """Record that a temporary table has the name of a captured table."""
        if self._settings.captures(table) and (self.known.get(table) or self._catalog.describe(table)):
            self.known.note_temporary(table)

    def _without_temporary(self, effect: ddl.Effect) -> list[ddl.Effect]:
        """Return the effects of a DDL statement whose target may be a temporary table.

        If a temporary table has the name of a real table, the binlog does not say which of them a statement changed.
        The effect is then replaced by a request to read the real table again.
        """
        tables = [effect.table]
        if isinstance(effect, ddl.Moved):
            self._hide(effect.to)
            tables.append(effect.to)
        # CREATE and DROP are never ambiguous, because the server logs them with the word TEMPORARY.
        if isinstance(effect, ddl.Truncated | ddl.Altered | ddl.Moved) and self.known.may_be_temporary(effect.table):
            cause = "a statement changed either this table or a temporary table with the same name"
            return [ddl.Altered(table, cause=cause) for table in tables]
        return [effect]

    def _warn_of(self, gone: dict[TableId, str]) -> None:
        """Warn about each table that was dropped or renamed."""
        for table, why in gone.items():
            self._settings.counts["dropped_tables"] += 1
            logger.warning(
                "%s: %s was %s. The old rows stay in its topic and in sinks until a table has this name again",
                self._settings.name,
                table if table.name else f"each table of {table.namespace}",
                why,
            )

    def _note_foreign_keys(self, effects: Sequence[ddl.Effect], text: str) -> None:
        """Clear the cached foreign keys if a statement may change them.

        Also schedule snapshots of tables that a foreign key cascade may have changed unnoticed.
        """
        moved = [effect.to for effect in effects if isinstance(effect, ddl.Moved)]
        is_new = "REFERENCES" in text.upper() or any(map(self._settings.captures, moved))
        self.cascades.forget_keys(None if is_new else [*moved, *(effect.table for effect in effects)])
        # Foreign keys are read from the current catalog. If the connector lags, a key that this statement drops was
        # already missing there when the connector checked earlier row events. Cascades through that key may therefore
        # have been missed.
        for effect in effects:
            if isinstance(effect, ddl.Moved):
                self.cascades.changed_somehow(effect.to)
            elif isinstance(effect, ddl.Dropped) or (isinstance(effect, ddl.Altered) and effect.drops_constraint):
                self.cascades.changed_somehow(effect.table)

    def _drop(self, effect: ddl.Dropped, gone: dict[TableId, str], why: str = "dropped") -> None:
        """Mark a dropped table as gone, and add it to `gone`. An empty table name means all tables of the database."""
        table = effect.table
        settings = self._settings
        tables = [table]
        if not table.name:
            captured = filter(settings.captures, self.known.existing)
            tables = [name for name in captured if name.namespace == table.namespace]
            if not self.known.lists_all and settings.captures_database(table.namespace):
                tables.append(table)
        elif not settings.captures(table):
            return
        for table in tables:
            known = self.known.get(table)
            exists = not (effect.is_conditional and self.known.lists_all) if known is None else not known.is_gone
            if exists:
                self.known.put(table, replace(known or _UNKNOWN, is_gone=True))
                self._settings.history.has_other_tables = True
                gone[table] = why

    def _move(self, effect: ddl.Moved, causes: dict[TableId, str], gone: dict[TableId, str]) -> None:
        """Handle the rename of a table: mark the old name as gone, and request a snapshot under the new name."""
        if effect.table == effect.to:
            return
        source = self.known.get(effect.table) if self._settings.captures(effect.table) else None
        self._drop(ddl.Dropped(effect.table), gone, f"renamed to {effect.to}")
        if self._settings.captures(effect.to):
            for column in source.columns if source else ():
                require_hidden(self._settings, f"{effect.table}.{column}", f"{effect.to}.{column}")
            self._succeed(effect.to, source)
            causes[effect.to] = f"{effect.table} was renamed, and now has this table's name"

    def _succeed(self, table: TableId, successor: KnownTable | None) -> None:
        """Record that another table has taken the name `table`. `successor` is its definition, or None if unknown."""
        known = self.known.get(table) or _UNKNOWN
        if successor is None or not successor.is_exact or successor.is_gone or self.known.ahead_until is not None:
            hints = {} if successor is None or known.columns else successor.columns
            self.known.put(table, KnownTable(known.columns or hints, is_exact=False, dropped=known.dropped))
        else:
            dropped = self._with_columns(table, known, successor.columns).dropped
            self.known.put(table, KnownTable(successor.columns, dropped=dropped))

    def _create(self, effect: ddl.Created, causes: dict[TableId, str]) -> bool:
        """Handle a CREATE TABLE, and return whether sinks must be told that the table is empty.

        They must be told if they may still have rows of an earlier table with the same name.
        """
        table = effect.table
        known = self.known.get(effect.table)
        if effect.is_conditional and known is not None and not known.is_gone:
            return False
        self._settings.history.has_other_tables = True
        had_rows = self.known.may_have_existed(table) or (effect.replaces and not self.known.lists_all)
        if known is not None and not known.is_gone and not effect.replaces:
            # The known definition describes this very table, because the catalog was read after this CREATE had run. So
            # there was no earlier table of this name.
            had_rows = False
        may_exist = effect.is_conditional and known is None and not self.known.lists_all
        if known is None and not (had_rows or may_exist):
            had_rows = self._settings.history.had_namesake(table)
        like = effect.like and self._settings.captures(effect.like) and self.known.get(effect.like)
        # An online migration tool may copy the rows into the new table. A column that is masked or excluded in the
        # original table must also be masked or excluded in the new table.
        for column in like.columns if like else ():
            require_hidden(self._settings, f"{effect.like}.{column}", f"{table}.{column}")
        successor = like or (KnownTable(effect.columns) if effect.columns else None)
        self._succeed(table, None if may_exist else successor)
        if effect.has_unlogged_rows or (may_exist and had_rows):
            causes[table] = "it was created, and the binlog may lack its rows"
            return False
        return had_rows

    def _emptied(
        self, effect: ddl.Created | ddl.Truncated, causes: dict[TableId, str], context: Context
    ) -> list[SourceRecord]:
        """Return the records for a truncated or recreated table. They tell sinks that the table is empty."""
        settings = self._settings
        name = effect.table
        is_truncated = isinstance(effect, ddl.Truncated)
        cause = "it was truncated" if is_truncated else "it was created again"
        known = self.known.get(name) or _UNKNOWN
        table = self._catalog.describe(name)
        is_later = table is not None and known.is_exact and self._differs(known, table)
        if is_later and (not is_truncated or "t" in settings.skipped_operations):
            # The catalog already shows a later version of the table. Do not put those columns into a record.
            table = None
            causes[name] = cause
        events = CapturedTable(settings, table or Table(name, (), ())).events
        if is_truncated:
            return settings.history.truncated(events, context.source(name))
        return settings.history.emptied(events, context.source(name), cause)

    def _alter(self, effect: ddl.Altered, causes: dict[TableId, str]) -> Edited:
        """Apply an ALTER TABLE to the known definition. If the table must be read again, put the reason in `causes`."""
        table = effect.table
        before = self.known.get(table) or _UNKNOWN
        if self.known.ahead_until is not None:
            before = replace(before, is_exact=False)
        result = edited(before, effect.columns, partial(self._is_captured, table, before))
        after, steps, cause, _ = result
        moved = {edit.old: edit.new for edit in effect.columns if edit.old and edit.old != edit.new}
        names = [*after.columns, *filter(None, moved.values())]  # `after` may not know all columns
        require_current_names(self._settings, table, moved, self._settings.message_key(table, names, after.key or ()))
        if cause is None and {steps.get(name, name) for name in self._key(table, before)} != self._key(table, after):
            cause = "message.key.columns now selects different key columns"
        # Restart an unfinished snapshot, because the statement may have changed the sort order of its key.
        if cause is None and self._incremental.is_queued(table):
            cause = "it was altered before its snapshot had finished"
        cause = effect.cause or cause
        for edit in effect.columns:
            if edit.old is None and edit.new and not cause and self._is_captured(table, after, edit.new):
                cause = self._settings.history.added_column(table, edit.new)
        if cause:
            causes[table] = cause
            # Forget the key, which may have changed. Otherwise the next row event would reveal the new key, and trigger
            # a second snapshot.
            after = replace(after, key=None)
        elif any(edit.new and self._is_captured(table, after, edit.new) for edit in effect.columns):
            self._settings.history.altered(table)
        if effect.columns or cause:
            self.known.put(table, after)
        return result


def _types(table: Table) -> dict[str, ColumnType]:
    return {column.name: type_of(column) for column in table.columns}
