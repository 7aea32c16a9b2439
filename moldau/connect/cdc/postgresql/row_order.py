"""Defines the order in which a snapshot reads a table, so that the snapshot can resume after any row."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from psycopg import sql

from moldau.connect.cdc.postgresql.catalog import StoredTable
from moldau.connect.cdc.postgresql.connections import Connection, RawRow
from moldau.connect.cdc.postgresql.position import Cursor
from moldau.connect.cdc.postgresql.tables import identifiers

_ARGUMENTS_MAX = 100  # the maximum number of arguments of a PostgreSQL function
_INTEGERS = frozenset({"smallint", "integer", "bigint"})


class RowOrder:
    """The order of a table's rows: by key, or by a hash of the row if there is no usable key.

    The physical order cannot be used, because the replication stream does not say where a changed row is stored.
    """

    def __init__(self, table: StoredTable, columns: Sequence[str], *, is_hashed: bool) -> None:
        self.columns = list(columns)
        self.is_hashed = is_hashed
        self._facts = [table.facts.columns[name] for name in columns]

    @classmethod
    def of(cls, table: StoredTable, available: Sequence[str], *, hides_key: bool = False) -> RowOrder:
        """Return the order in which to read a table.

        Rows are sorted by key if all key columns are in `available`, and otherwise by a hash of the row. With
        `hides_key`, they are sorted by a hash of the key, so that no cursor has the key itself.
        """
        key = table.facts.row_key
        has_key = bool(key) and {*key} <= {*available}
        return cls(table, key if has_key else available, is_hashed=hides_key or not has_key)

    @classmethod
    def resumed(cls, table: StoredTable, cursor: Cursor) -> RowOrder | None:
        """Return the row order of a stored cursor. Return None if the cursor's columns have changed."""
        types = {column.name: column.type_oid for column in table.relation.columns}
        if [types.get(name) for name in cursor.columns] != cursor.types:
            return None
        return cls(table, cursor.columns, is_hashed=cursor.is_hashed)

    @property
    def expression(self) -> sql.Composable:
        """The SQL expression to sort by: the key columns, or the SHA-256 of the row's text."""
        if not self.is_hashed:
            return identifiers(self.columns)
        groups = (self.columns[at : at + _ARGUMENTS_MAX] for at in range(0, len(self.columns), _ARGUMENTS_MAX))
        texts = sql.SQL(" || ").join([sql.Literal(""), *(sql.SQL("concat({})").format(identifiers(g)) for g in groups)])
        return sql.SQL("encode(sha256(convert_to({}, 'UTF8')), 'hex') COLLATE \"C\"").format(texts)

    def compared(self, operator: str, place: Sequence[str]) -> sql.Composable:
        """Return a SQL condition that compares a row's sort key with `place`."""
        return sql.SQL("({}) {} ({})").format(self.expression, sql.SQL(operator), sql.SQL(", ").join(place))

    def place(self, row: RawRow, at: Sequence[int]) -> list[str]:
        """Return a row's sort key as texts. `at` has the indexes of the order's columns in the row."""
        if self.is_hashed:
            return [hashlib.sha256(b"".join(row[index] or b"" for index in at)).hexdigest()]
        return [row[index].decode() for index in at]

    def cursor(self, place: list[str]) -> Cursor:
        """Return a cursor that can be stored in the offset, to resume after the sort key `place`."""
        return Cursor(self.columns, [column.type_oid for column in self._facts], self.is_hashed, place)

    def is_after(self, connection: Connection, place: list[str], other: list[str]) -> bool:
        """Return whether the sort key `place` comes after `other` in this order."""
        if self.is_hashed:
            return place > other
        if all(column.sql_type in _INTEGERS for column in self._facts):
            return list(map(int, place)) > list(map(int, other))
        # Let the server compare other types, because their order may depend on a collation.
        query = sql.SQL("SELECT ({}) > ({})").format(self._typed(place), self._typed(other))
        return bool(connection.execute(query).fetchall()[0][0])

    def _typed(self, place: Sequence[str]) -> sql.Composable:
        """Return a sort key as SQL literals with the types and collations of its columns."""
        return sql.SQL(", ").join(
            sql.SQL("CAST({} AS {}){}").format(
                text, sql.SQL(column.sql_type), sql.SQL(f" COLLATE {column.collation}" if column.collation else "")
            )
            for text, column in zip(place, self._facts, strict=True)
        )


def relation_sql(table: StoredTable) -> sql.Composable:
    """Return a table's name for a FROM clause, with ONLY if it is not partitioned.

    ONLY leaves out inheriting tables, which are captured under their own names.
    """
    return sql.SQL("{}" if table.is_partitioned else "ONLY {}").format(sql.Identifier(*table.relation.table))


def where(*conditions: sql.Composable | str | None) -> sql.Composable:
    """Join conditions into a WHERE clause, skipping None. A string is raw SQL from the user or the publication."""
    parts = [sql.SQL(part) if isinstance(part, str) else part for part in conditions if part is not None]
    return sql.SQL(" AND ").join([sql.SQL("WHERE true"), *(sql.SQL("({}\n)").format(part) for part in parts)])
