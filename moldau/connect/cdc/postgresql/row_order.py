"""The order in which a snapshot reads a table, so that it can resume after any row."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from psycopg import sql

from moldau.connect.cdc.postgresql.catalog import StoredTable
from moldau.connect.cdc.postgresql.connections import Connection, RawRow
from moldau.connect.cdc.postgresql.position import Cursor
from moldau.connect.cdc.postgresql.tables import identifiers

_ARGUMENTS_MAX = 100  # of an SQL function
_INTEGERS = frozenset({"smallint", "integer", "bigint"})


class RowOrder:
    """By key. Without one, by a hash of the whole row: the stream does not say where a row is stored."""

    def __init__(self, table: StoredTable, columns: Sequence[str], *, is_hashed: bool) -> None:
        self.columns = list(columns)
        self.is_hashed = is_hashed
        self._facts = [table.facts.columns[name] for name in columns]

    @classmethod
    def of(cls, table: StoredTable, available: Sequence[str]) -> RowOrder:
        key = table.facts.row_key
        return (
            cls(table, key, is_hashed=False)
            if key and {*key} <= {*available}
            else cls(table, available, is_hashed=True)
        )

    @classmethod
    def resumed(cls, table: StoredTable, cursor: Cursor) -> RowOrder | None:
        """None if the cursor's columns have changed."""
        types = {each.name: each.type_oid for each in table.relation.columns}
        if [types.get(name) for name in cursor.columns] != cursor.types:
            return None
        return cls(table, cursor.columns, is_hashed=cursor.is_hashed)

    @property
    def expression(self) -> sql.Composable:
        if not self.is_hashed:
            return identifiers(self.columns)
        groups = (self.columns[at : at + _ARGUMENTS_MAX] for at in range(0, len(self.columns), _ARGUMENTS_MAX))
        texts = sql.SQL(" || ").join([sql.Literal(""), *(sql.SQL("concat({})").format(identifiers(g)) for g in groups)])
        return sql.SQL("encode(sha256(convert_to({}, 'UTF8')), 'hex') COLLATE \"C\"").format(texts)

    def compared(self, operator: str, place: Sequence[str]) -> sql.Composable:
        return sql.SQL("({}) {} ({})").format(self.expression, sql.SQL(operator), sql.SQL(", ").join(place))

    def place(self, row: RawRow, at: Sequence[int]) -> list[str]:
        """A row's place in the order. `at` says where the row has the order's columns."""
        if self.is_hashed:
            return [hashlib.sha256(b"".join(row[each] or b"" for each in at)).hexdigest()]
        return [row[each].decode() for each in at]

    def cursor(self, place: list[str]) -> Cursor:
        return Cursor(self.columns, [each.type_oid for each in self._facts], self.is_hashed, place)

    def is_after(self, connection: Connection, place: list[str], other: list[str]) -> bool:
        if self.is_hashed:
            return place > other
        if all(each.sql_type in _INTEGERS for each in self._facts):
            return list(map(int, place)) > list(map(int, other))
        # Only the server knows its collations.
        query = sql.SQL("SELECT ({}) > ({})").format(self._typed(place), self._typed(other))
        return bool(connection.execute(query).fetchall()[0][0])

    def _typed(self, place: Sequence[str]) -> sql.Composable:
        return sql.SQL(", ").join(
            sql.SQL("CAST({} AS {}){}").format(
                text, sql.SQL(each.sql_type), sql.SQL(f" COLLATE {each.collation}" if each.collation else "")
            )
            for text, each in zip(place, self._facts, strict=True)
        )


def relation_sql(table: StoredTable) -> sql.Composable:
    """Tables that inherit from it are captured under their own names."""
    return sql.SQL("{}" if table.is_partitioned else "ONLY {}").format(sql.Identifier(*table.relation.table))


def where(*conditions: sql.Composable | str | None) -> sql.Composable:
    """A str is SQL: the user's condition, or the publication's."""
    parts = [sql.SQL(each) if isinstance(each, str) else each for each in conditions if each is not None]
    return sql.SQL(" AND ").join([sql.SQL("WHERE true"), *(sql.SQL("({}\n)").format(each) for each in parts)])
