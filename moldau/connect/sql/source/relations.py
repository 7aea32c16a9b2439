"""Gives pollers one interface for a table and for the user's query, and finds a query's column types.

A query runs as a subquery, and is treated as a table without a key.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import sqlalchemy as sa
from sqlalchemy.types import TypeEngine

from moldau.connect.records import Partition
from moldau.connect.sql.database import Database, QueryText, SqlTable, TableName
from moldau.connect.sql.generic import GenericDatabase
from moldau.connect.sql.values import column_type

QUERY_PARTITION: Partition = {"query": "query"}  # as in Confluent's source
_SAMPLE_ROWS = 1000
# Finds the tables that the user's query has read, by listing the locks that are still held. This includes the tables
# behind views.
_LOCKED_TABLES = """
SELECT DISTINCT nspname, relname FROM pg_locks JOIN pg_class ON relation = pg_class.oid
JOIN pg_namespace ON relnamespace = pg_namespace.oid
WHERE pid = pg_backend_pid() AND relkind IN ('r', 'p') AND nspname <> 'pg_catalog'
"""

Columns = list[tuple[str, TypeEngine[Any]]]


class QueryResult(SqlTable):
    """The columns of a query's result.

    `sources` lists the tables whose writers can add rows to the result. They are known only in PostgreSQL. In other
    databases, `sources` holds the query itself.
    """

    sources: tuple[TableName, ...] = ()


class Relation:
    """The table that a poller reads."""

    def __init__(self, database: Database, table: SqlTable) -> None:
        self._db = database
        self.table = table

    @property
    def partition(self) -> Partition:
        return self._db.partition(self.table.name)

    def refresh(self) -> bool:
        """Reload the table's description if the table was altered, and return whether it was altered.

        Call this method in a transaction.
        """
        if self._db.shape(self.table.name) == self.table.shape:
            return False
        table = self._db.find(self.table.name)
        if table is None:
            raise ValueError(f"the table {self.table.name} no longer exists")
        self.table = table
        return True

    def is_unique(self, column: str) -> bool:
        return self._db.is_unique(self.table, column)

    def is_indexed(self, column: str) -> bool | None:
        """Return whether the column has an index, or None if that is unknown."""
        return self._db.is_indexed(self.table.name, column)

    def writers(self, counting: str | None = None) -> frozenset[str]:
        return self._db.writers(self.table.name, counting)


class _Query(Relation):
    """The user's query, which a poller reads like a table."""

    table: QueryResult

    @property
    def partition(self) -> Partition:
        return QUERY_PARTITION

    def refresh(self) -> bool:
        """Describe the query again, and return whether its columns have changed."""
        # The generic dialect guesses types from sample rows, so a second guess could differ without any real change.
        if isinstance(self._db, GenericDatabase):
            return False
        before = self.table
        self.table = describe(self._db, QueryText(None, self.table.name.table), {})
        return self.table.shape != before.shape

    def is_unique(self, column: str) -> bool:
        del column
        return False

    def is_indexed(self, column: str) -> None:
        del column

    def writers(self, counting: str | None = None) -> frozenset[str]:
        return frozenset().union(*(self._db.writers(name, counting) for name in self.table.sources))


def relation(database: Database, table: SqlTable) -> Relation:
    return _Query(database, table) if isinstance(table, QueryResult) else Relation(database, table)


def describe(database: Database, query: QueryText, expected: Mapping[str, TypeEngine[Any]]) -> QueryResult:
    """Return the columns of a query's result. Call this in a transaction.

    `expected` maps lower-case column names to the types to use if the database reveals none.
    """
    sources: tuple[TableName, ...] = (query,)
    select: sa.Select[Any] = sa.select(sa.literal_column("*")).select_from(database.clause(query))
    dialect = database.connection.dialect.name
    if isinstance(database, GenericDatabase):
        columns = _sampled(database, select, expected)
    elif dialect == "postgresql":
        columns = _of_postgresql(database, select)
        sources = tuple(TableName(*row) for row in database.driver.execute(_LOCKED_TABLES))
    elif dialect == "sqlite":
        columns = _of_sqlite(database, query)
    else:
        from moldau.connect.sql.mysql.columns import result_columns  # imported here, because it needs PyMySQL

        columns = result_columns(database.driver, query.subquery)
    names = [name for name, _ in columns]
    if repeated := [name for name in names if names.count(name) > 1]:
        raise ValueError(f"the query has two columns named {repeated[0]}: rename one with AS")
    result = QueryResult(query, dict(columns), repr(columns))
    result.sources = sources
    return result


def _sampled(database: Database, select: sa.Select[Any], expected: Mapping[str, TypeEngine[Any]]) -> Columns:
    """Infer a query's column types from its first rows, because the DB-API has no portable types."""
    result = database.connection.execute(select.limit(_SAMPLE_ROWS))
    names = list(map(str, result.keys()))
    rows = result.all()
    columns: Columns = []
    for place, name in enumerate(names):
        values = [row[place] for row in rows if row[place] is not None]
        type_ = column_type(None, values) or expected.get(name.lower()) or sa.types.NullType()
        if isinstance(type_, sa.DateTime):
            type_ = sa.DateTime(timezone=bool(values and values[0].tzinfo))
        columns.append((name, sa.types.NullType() if isinstance(type_, sa.JSON | sa.Text) else type_))
    return columns


def _of_sqlite(database: Database, query: QueryText) -> Columns:
    """Return the names and types of a SQLite query's columns.

    The types are read from a temporary view of the query. A computed column has no type.
    """
    database.execute(f"CREATE TEMPORARY VIEW moldau_query AS {query.table}")
    try:
        view = database.find(TableName("temp", "moldau_query"))
    finally:
        database.execute("DROP VIEW temp.moldau_query")
    assert view is not None
    return list(view.columns.items())


def _of_postgresql(database: Database, select: sa.Select[Any]) -> Columns:
    """Return the names and types of a PostgreSQL query's columns."""
    from moldau.connect.sql.postgresql.catalog import result_type  # imported here, because it needs psycopg

    with database.connection.execute(select.limit(0)) as result:
        described: list[Any] = list(result.cursor.description or ())
    return [(column.name, result_type(column)) for column in described]
