"""Classifies a target table's child tables: those that refer to it with a cascading foreign key.

A child table that is itself a copy of a captured table gets its own change events. Any other child table relies on the
cascades to stay consistent.
"""

from __future__ import annotations

from typing import NamedTuple

import sqlalchemy as sa

from moldau.connect.sql.database import Database, SqlTable, TableName
from moldau.connect.sql.sink.snapshots.table_writers import is_copy, is_whole_copy

_CHILDREN = {
    "postgresql": """
SELECT DISTINCT nspname::text, relname::text FROM pg_constraint
JOIN pg_class ON pg_class.oid = conrelid JOIN pg_namespace ON pg_namespace.oid = relnamespace
WHERE contype = 'f' AND confrelid = to_regclass(format('%%s%%I', quote_ident(%s::text) || '.', %s::text))
AND conparentid = 0 AND (confdeltype NOT IN ('a', 'r') OR confupdtype NOT IN ('a', 'r'))
""",
    "mysql": """
SELECT DISTINCT constraint_schema, table_name FROM information_schema.referential_constraints
WHERE unique_constraint_schema = COALESCE(%s, DATABASE()) AND referenced_table_name = %s
AND (delete_rule NOT IN ('RESTRICT', 'NO ACTION') OR update_rule NOT IN ('RESTRICT', 'NO ACTION'))
""",
}


class Children(NamedTuple):
    """Describes the child tables of a table: the tables that refer to it with a cascading foreign key."""

    has_copies: bool
    # Whether a cascade could change rows that no sink has copied. This is true if a child table that is not a copy has
    # rows or is unreadable.
    has_own: bool
    lose_gone_rows: bool  # whether a new snapshot would delete stale rows from every captured child table


class ChildTables:
    """Looks up and caches child tables, which refer to a table with a cascading foreign key.

    Methods run in the sink's transaction.
    """

    def __init__(self, database: Database, *, removes_older_rows: bool) -> None:
        self._removes_older_rows = removes_older_rows
        self._db = database
        self._names: dict[TableName, tuple[SqlTable, list[TableName]]] = {}
        self._children: dict[TableName, Children] = {}

    def forget(self) -> None:
        """Clear the cached results. Call this for each transaction, because a child may no longer be empty."""
        self._children.clear()

    def of(self, table: SqlTable) -> Children:
        """Describe the child tables that refer to `table` with a cascading foreign key."""
        if table.name not in self._children:
            names = self._names_of(table)
            others = [name for name in names if not is_copy(self._db, name)]
            copies = [name for name in names if name not in others]
            has_own = any(map(self._may_have_rows, others))
            lose_rows = all(map(self._loses_gone_rows, copies))
            self._children[table.name] = Children(bool(copies), has_own, lose_rows)
        return self._children[table.name]

    def _loses_gone_rows(self, name: TableName) -> bool:
        """Return whether a new snapshot would delete the table's rows that no longer exist in its source."""
        is_whole = is_whole_copy(self._db, name, may_have_older_rows=self._removes_older_rows)
        return is_whole and bool(self._db.primary_key(name))

    def _names_of(self, table: SqlTable) -> list[TableName]:
        """Return the names of the tables that refer to `table` with a cascading foreign key."""
        if table.name not in self._names or self._names[table.name][0] is not table:
            rows = self._db.connection.exec_driver_sql(_CHILDREN[self._db.family], tuple(table.name))
            self._names[table.name] = table, [TableName(*row) for row in rows]
        return self._names[table.name][1]

    def _may_have_rows(self, name: TableName) -> bool:
        """Return True if the table has rows or cannot be read."""
        # Reading `connection` waits for pending statements. Do it outside the `try`, so that their errors are raised.
        connection = self._db.connection
        try:
            with connection.begin_nested():
                return self._db.has_rows(name)
        except sa.exc.DBAPIError as error:
            if self._db.is_transient(error.orig or error):
                raise
            return True  # Cascades can change a child table even if the user may not read it.
