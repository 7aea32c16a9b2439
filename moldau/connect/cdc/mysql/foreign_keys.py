"""Finds the foreign keys whose actions change rows of captured tables, directly or through other tables."""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import NamedTuple

import pymysql

from moldau.connect.cdc.mysql.catalog import Catalog
from moldau.connect.cdc.mysql.connection import DENIED, NO_SUCH_DATABASE, NO_SUCH_TABLE, code_of, quoted
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.sql.tokens import Tokens
from moldau.connect.cdc.names import TableId

logger = logging.getLogger("moldau.connect")

# A placeholder that makes every update count as a change of the referenced columns. This works because `cascades`
# treats an unknown column as changed.
_ANY_COLUMN = frozenset({""})


class ForeignKey(NamedTuple):
    """A foreign key and its actions. Column names are in lower case. An action is "CASCADE", "SET" or None."""

    child: TableId
    columns: frozenset[str]
    parent: TableId
    referenced: frozenset[str]
    on_delete: str | None
    on_update: str | None


class ForeignKeys:
    """A graph of foreign keys, for finding the tables affected by a change in a parent table.

    `hidden` lists the parent tables that the connector's user may not see. Their foreign keys are unknown.
    """

    def __init__(self, keys: Collection[ForeignKey], hidden: Collection[TableId]) -> None:
        """Index foreign keys by parent table. `hidden` lists the parent tables that the user may not see."""
        self.tables = {table for key in keys for table in (key.child, key.parent)}
        self._by_parent: dict[TableId, list[ForeignKey]] = {}
        for key in keys:
            self._by_parent.setdefault(key.parent, []).append(key)
        self._hidden = {table: self._descendants(table) for table in hidden}

    def _descendants(self, table: TableId) -> set[TableId]:
        """Return a table and all tables that refer to it, directly or through other tables."""
        tables = {table}
        waiting = [table]
        while waiting:
            children = {key.child for key in self._by_parent.get(waiting.pop(), ())} - tables
            tables |= children
            waiting += children
        return tables

    def referring_to(self, parent: TableId) -> list[ForeignKey]:
        """Return the foreign keys that refer to a table.

        Some tables may be hidden from the connector's user, so their foreign keys are unknown. To be safe, a hidden
        table in the same database is assumed to refer to `parent`. This is not assumed if `parent` itself refers to
        that hidden table, directly or indirectly.
        """
        keys = list(self._by_parent.get(parent, ()))
        for table, descendants in self._hidden.items():
            if table.namespace == parent.namespace and parent not in descendants:
                columns = frozenset(column for key in self._by_parent[table] for column in key.referenced)
                keys.append(ForeignKey(table, columns, parent, _ANY_COLUMN, "CASCADE", "CASCADE"))
        return keys

    def reached(self, parent: TableId, updated: frozenset[str] | None) -> set[TableId]:
        """Return the tables that cascades may change after a change in `parent`.

        `updated` holds the columns of an update, or is None for a delete.
        """
        seen: set[tuple[TableId, frozenset[str] | None]] = set()
        changes = [(parent, updated)]
        while changes:
            table, columns = changes.pop()
            for key in self.referring_to(table):
                if key.on_delete if columns is None else key.on_update and columns & key.referenced:
                    change = key.child, None if columns is None and key.on_delete == "CASCADE" else key.columns
                    if change not in seen:
                        seen.add(change)
                        changes.append(change)
        return {table for table, _ in seen}


def read_foreign_keys(settings: BinlogSettings, catalog: Catalog) -> ForeignKeys:
    """Read the current foreign keys of the captured tables and their ancestors. Skip keys that have no action."""
    keys: list[ForeignKey] = []
    hidden: list[TableId] = []
    by_database: dict[str, dict[TableId, dict[str, ForeignKey]]] = {}
    waiting = list(catalog.selected())
    seen = set(waiting)
    while waiting:
        table = waiting.pop()
        if table.namespace not in by_database:
            by_database[table.namespace] = _references(catalog, table.namespace)
        references = by_database[table.namespace].get(table)
        for key in _with_actions(catalog, table, references) if references else ():
            keys.append(key)
            if key.parent not in seen:
                seen.add(key.parent)
                waiting.append(key.parent)
                if catalog.hides(key.parent):
                    hidden.append(key.parent)
                    logger.warning(
                        "%s cannot see the foreign keys of %s, so it assumes that a change of any table in that"
                        " database may cascade to %s. For fewer snapshots, grant its user SELECT on %s",
                        settings.name,
                        key.parent,
                        table,
                        key.parent,
                    )
    return ForeignKeys(keys, hidden)


def _references(catalog: Catalog, database: str) -> dict[TableId, dict[str, ForeignKey]]:
    """Read a database's foreign keys, by child table and constraint name.

    This query does not show their actions, so all actions are set to CASCADE.
    """
    tables: dict[TableId, dict[str, ForeignKey]] = {}
    for name, constraint, column, parent_database, parent, referenced in catalog.rows(
        "SELECT TABLE_NAME, CONSTRAINT_NAME, COLUMN_NAME, REFERENCED_TABLE_SCHEMA, REFERENCED_TABLE_NAME,"
        " REFERENCED_COLUMN_NAME FROM information_schema.KEY_COLUMN_USAGE"
        f" WHERE TABLE_SCHEMA = {catalog.literal(database)} AND REFERENCED_TABLE_NAME IS NOT NULL"
    ):
        child = TableId(database, name)
        keys = tables.setdefault(child, {})
        empty = ForeignKey(child, frozenset(), TableId(parent_database, parent), frozenset(), "CASCADE", "CASCADE")
        key = keys.get(constraint, empty)
        keys[constraint] = key._replace(
            columns=key.columns | {column.lower()}, referenced=key.referenced | {referenced.lower()}
        )
    return tables


def _with_actions(catalog: Catalog, table: TableId, keys: dict[str, ForeignKey]) -> list[ForeignKey]:
    """Read the actions of a table's foreign keys, and return the keys that have an action.

    If the table's definition cannot be read, return all keys unchanged.
    """
    # Parse SHOW CREATE TABLE, because MariaDB hides REFERENTIAL_CONSTRAINTS from a user who may only read.
    try:
        tokens = Tokens.of(catalog.rows(f"SHOW CREATE TABLE {quoted(*table)}")[0][1], table.namespace)
    except pymysql.MySQLError as error:
        if code_of(error) not in (*DENIED, NO_SUCH_TABLE, NO_SUCH_DATABASE):
            raise
        return list(keys.values())
    tokens.skip_past("(")
    for item in tokens.items():
        if item.skip("CONSTRAINT") and (name := item.name()) in keys:
            actions = {}
            while item.skip_past("ON"):
                operation = item.word()
                actions[operation] = item.peek() if item.peek() in ("CASCADE", "SET") else None
            keys[name] = keys[name]._replace(on_delete=actions.get("DELETE"), on_update=actions.get("UPDATE"))
    return [key for key in keys.values() if key.on_delete or key.on_update]
