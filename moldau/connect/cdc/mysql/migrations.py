"""The connector follows the DDL in the binlog, and reads a table again if a statement may have changed its rows.

This also works if the connector was stopped or lags. These statements cause no read:

- Indexes, comments, table options, a new default, ADD PARTITION, REORGANIZE PARTITION of ranges, and OPTIMIZE.
- A new nullable column without a default, a wider integer, DECIMAL, VARCHAR or TEXT, and a new last member of an ENUM.
- RENAME COLUMN, DROP COLUMN, and a CHANGE that keeps the values. The header `moldau.renames` reports them.
- TRUNCATE, DROP followed by CREATE, and CREATE OR REPLACE. A record says that the table is empty.
- DROP TABLE, DROP DATABASE, and a rename to another name. They cause a warning and count as `dropped_tables`. Copies
  keep their rows.

All others cause a warning and a read, including statements that the connector does not know. Examples are a rename to a
captured name (as by gh-ost or pt-online-schema-change), any other new column or MODIFY, a new primary key, DROP FOREIGN
KEY, ALTER IGNORE, IMPORT TABLESPACE, and TRUNCATE, DROP, EXCHANGE or CONVERT PARTITION. With `snapshot.mode` set to
`no_data`, `never` or `recovery`, only a signal reads the table.

DDL with `sql_log_bin=0` is noticed at the table's next change, and only if it changed the key, the names of the
columns, or a type to or from binary data or a time.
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
    """Where a statement is."""

    place: str  # FILE:POS
    source: Callable[[TableId], Source]
    is_unread: Callable[[TableId], bool]  # whether a running snapshot has yet to begin with the table
    uses_temporary: bool  # the statement, or an earlier one of its stored procedure, used a temporary table


class Migrations:
    """Call its methods at the place in the stream that they describe, and only once for each place."""

    def __init__(
        self, settings: BinlogSettings, catalog: Catalog, incremental: IncrementalSnapshot, position: Position | None
    ) -> None:
        self._settings = settings
        self._catalog = catalog
        self._incremental = incremental
        self.known = KnownTables(position, settings.definitions_bytes_max)
        self.cascades = Cascades(settings, catalog, incremental, position)
        self._place = ""  # of the event that is being handled

    @property
    def position(self) -> Position:
        """To be merged into each of the connector's positions."""
        return {**self.known.position, **self.cascades.position}

    def begin(self, tables: Sequence[TableId], place: str) -> None:
        """Take all tables from the catalog, because the stream begins here. Then call `is_ahead_until`."""
        gone: dict[TableId, str] = {}
        for table in set(self.known.existing).difference(tables):
            self._drop(ddl.Dropped(table), gone, "dropped or renamed")
        self._warn_of(gone)
        self.learn(tables, place)
        self.cascades.forget_keys()

    def learn(self, tables: Iterable[TableId], place: str) -> None:
        """Take some tables from the catalog. Then call `is_ahead_until`."""
        self._place = place
        for table in filter(None, map(self._catalog.describe, tables)):
            self._adopt(table, self._with_columns(table.id, self.known.get(table.id) or _UNKNOWN, _types(table)))

    def is_ahead_until(self, place: Order | None) -> None:
        """Note that the catalog or a snapshot was read when the binlog ended here. None: it is still being read."""
        self.known.ahead_until = place or _NEVER

    def columns(self, table: TableId) -> Iterable[str]:
        """The names of a table's columns at the stream's place, as far as they are known."""
        return (self.known.get(table) or _UNKNOWN).columns

    def is_uncertain(self, table: TableId) -> bool:
        """Whether a table's columns or key are yet to be seen."""
        known = self.known.get(table) or _UNKNOWN
        return not known.is_exact or known.key is None

    def reached(self, place: Order) -> None:
        """Note that all events before this place are handled."""
        if self.known.ahead_until is not None and place >= self.known.ahead_until:
            self.known.ahead_until = None

    def observe(self, table: Table, place: str) -> None:
        """Compare the definition that a table's rows have with the one that the statements have led to."""
        self._place = place
        known = self.known.get(table.id) or _UNKNOWN
        names, message_key = [column.name for column in table.columns], self._settings.message_key
        is_ahead = self.known.ahead_until is not None
        if known.is_exact and known.key is not None and not is_ahead:
            if self._differs(known, table):
                self._incremental.reread(table.id, "its columns have changed without a statement in the binlog")
            elif {*message_key(table.id, names, table.key)} != {*message_key(table.id, names, known.key)}:
                self._incremental.reread(table.id, "its key has changed")
        if not (is_ahead and known.is_exact):  # or else `known` may have columns that come later
            known = self._with_columns(table.id, known, _types(table))
        self._adopt(table, known)

    def _is_captured(self, table: TableId, known: KnownTable, column: str) -> bool:
        return self._settings.columns.match(f"{table}.{column}") or column in self._key(table, known)

    def _key(self, table: TableId, known: KnownTable) -> set[str]:
        """The columns of its records' keys."""
        return set(self._settings.message_key(table, list(known.columns), known.key or ()))

    def _differs(self, known: KnownTable, table: Table) -> bool:
        """In the names or kinds of the captured columns. The catalog may hide the others from the user."""
        columns = _types(table)
        names = [*(columns.keys() ^ known.columns.keys()), *retyped(known.columns, columns)]
        return any(self._is_captured(table.id, known, name) for name in names)

    def _adopt(self, table: Table, known: KnownTable) -> None:
        if (old_key := known.last_key) is not None:
            key = self._settings.message_key(table.id, list(_types(table)), table.key)
            require_no_hidden_key(self._settings, table.id, [name for name in key if name not in old_key])
        self.known.put(table.id, KnownTable(_types(table), table.key, dropped=known.dropped))

    def _with_columns(self, table: TableId, known: KnownTable, columns: Mapping[str, ColumnType]) -> KnownTable:
        """Report the columns that a table no longer has, spells in another case, or has with another kind of type."""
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
        """Follow a statement. Returns the records that say which tables are now empty."""
        records: list[SourceRecord] = []
        causes: dict[TableId, str] = {}  # for reading a table again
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
        gone = {table: why for table, why in gone.items() if (self.known.get(table) or _UNKNOWN).is_gone}  # no swaps
        self._warn_of(gone)
        for table, cause in causes.items():
            if table not in gone and not context.is_unread(table):
                self._incremental.reread(table, cause)
        for table, old, new in steps:
            # A snapshot may have written the new name already. A sink merges the two only if the table is read again.
            is_reread = table in causes and self._incremental.is_queued(table)
            self._settings.history.renamed(table, old, new, context.place + "+reread" * is_reread)
        for table, name in retypes:
            self._settings.history.retyped(table, name, context.place)
        return records

    def _hide(self, table: TableId) -> None:
        if self._settings.captures(table) and (self.known.get(table) or self._catalog.describe(table)):
            self.known.note_temporary(table)

    def _without_temporary(self, effect: ddl.Effect) -> list[ddl.Effect]:
        """The binlog does not say which of two tables of one name a statement means, so the real one is read again."""
        tables = [effect.table]
        if isinstance(effect, ddl.Moved):
            self._hide(effect.to)
            tables.append(effect.to)
        # The server logs CREATE and DROP with the word TEMPORARY.
        if isinstance(effect, ddl.Truncated | ddl.Altered | ddl.Moved) and self.known.may_be_temporary(effect.table):
            cause = "a statement changed it or a temporary table of its name"
            return [ddl.Altered(table, cause=cause) for table in tables]
        return [effect]

    def _warn_of(self, gone: dict[TableId, str]) -> None:
        for table, why in gone.items():
            self._settings.counts["dropped_tables"] += 1
            logger.warning(
                "%s: %s was %s. Its topic and its copies keep their rows until a table has this name again",
                *(self._settings.name, table if table.name else f"each table of {table.namespace}", why),
            )

    def _note_foreign_keys(self, effects: Sequence[ddl.Effect], text: str) -> None:
        moved = [effect.to for effect in effects if isinstance(effect, ddl.Moved)]
        is_new = "REFERENCES" in text.upper() or any(map(self._settings.captures, moved))
        self.cascades.forget_keys(None if is_new else [*moved, *(effect.table for effect in effects)])
        # A connector that lags has compared the earlier rows with keys that the catalog shows only after this.
        for effect in effects:
            if isinstance(effect, ddl.Moved):
                self.cascades.changed_somehow(effect.to)
            elif isinstance(effect, ddl.Dropped) or (isinstance(effect, ddl.Altered) and effect.drops_constraint):
                self.cascades.changed_somehow(effect.table)

    def _drop(self, effect: ddl.Dropped, gone: dict[TableId, str], why: str = "dropped") -> None:
        table, settings = effect.table, self._settings
        tables = [table]
        if not table.name:
            tables = [
                name for name in self.known.existing if name.namespace == table.namespace and settings.captures(name)
            ]
            if not self.known.lists_all and settings.captures_database(table.namespace):
                tables.append(table)
        elif not settings.captures(table):
            return
        for table in tables:
            known = self.known.get(table)
            exists = not (effect.is_conditional and self.known.lists_all) if known is None else not known.is_gone
            if exists:
                self.known.put(table, replace(known or _UNKNOWN, is_gone=True))
                gone[table] = why

    def _move(self, effect: ddl.Moved, causes: dict[TableId, str], gone: dict[TableId, str]) -> None:
        if effect.table == effect.to:
            return
        source = self.known.get(effect.table) if self._settings.captures(effect.table) else None
        self._drop(ddl.Dropped(effect.table), gone, f"renamed to {effect.to}")
        if self._settings.captures(effect.to):
            for column in source.columns if source else ():
                require_hidden(self._settings, f"{effect.table}.{column}", f"{effect.to}.{column}")
            self._succeed(effect.to, source)
            causes[effect.to] = f"{effect.table} was renamed to it"

    def _succeed(self, table: TableId, successor: KnownTable | None) -> None:
        """Another table has taken a name."""
        known = self.known.get(table) or _UNKNOWN
        if successor is None or not successor.is_exact or successor.is_gone or self.known.ahead_until is not None:
            hints = {} if successor is None or known.columns else successor.columns
            self.known.put(table, KnownTable(known.columns or hints, is_exact=False, dropped=known.dropped))
        else:
            dropped = self._with_columns(table, known, successor.columns).dropped
            self.known.put(table, KnownTable(successor.columns, dropped=dropped))

    def _create(self, effect: ddl.Created, causes: dict[TableId, str]) -> bool:
        """Returns whether the table is empty now, and a copy may have rows of an earlier one."""
        table, known = effect.table, self.known.get(effect.table)
        if effect.is_conditional and known is not None and not known.is_gone:
            return False
        had_rows = self.known.may_have_existed(table) or (effect.replaces and not self.known.lists_all)
        if known is not None and not known.is_gone and not effect.replaces:
            had_rows = False  # it is known from the catalog, which was read after this statement
        may_exist = effect.is_conditional and known is None and not self.known.lists_all
        if known is None and not (had_rows or may_exist):
            had_rows = self._settings.history.had_namesake(table)
        like = effect.like and self._settings.captures(effect.like) and self.known.get(effect.like)
        for column in like.columns if like else ():  # an online migration is about to copy the rows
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
        settings, name = self._settings, effect.table
        is_truncated = isinstance(effect, ddl.Truncated)
        cause = "it was truncated" if is_truncated else "it was created again"
        known, table = self.known.get(name) or _UNKNOWN, self._catalog.describe(name)
        is_later = table is not None and known.is_exact and self._differs(known, table)
        if is_later and (not is_truncated or "t" in settings.skipped_operations):
            table, causes[name] = None, cause  # a record must not show columns before their time
        events = CapturedTable(settings, table or Table(name, (), ())).events
        if is_truncated:
            return settings.history.truncated(events, context.source(name))
        return settings.history.emptied(events, context.source(name), cause)

    def _alter(self, effect: ddl.Altered, causes: dict[TableId, str]) -> Edited:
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
            cause = "message.key.columns gives it another key now"
        if cause is None and self._incremental.is_queued(table):  # its cursor may be in an order that has changed
            cause = "it was altered before its snapshot had finished"
        for edit in effect.columns:
            if (
                edit.old is None
                and edit.new
                and not (effect.cause or cause)
                and self._is_captured(table, after, edit.new)
            ):
                cause = self._settings.history.added_column(table, edit.new)
        if cause := effect.cause or cause:
            causes[table] = cause
            after = replace(after, key=None)  # it may have changed, and one snapshot is enough
        elif any(edit.new and self._is_captured(table, after, edit.new) for edit in effect.columns):
            self._settings.history.altered(table)
        if effect.columns or cause:
            self.known.put(table, after)
        return result


def _types(table: Table) -> dict[str, ColumnType]:
    return {column.name: type_of(column) for column in table.columns}
