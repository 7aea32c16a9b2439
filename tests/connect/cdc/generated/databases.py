"""The two kinds of database in the generated test: their tables as they are now, and their SQL."""

from __future__ import annotations

from contextlib import closing, suppress
from decimal import Decimal, InvalidOperation
from typing import Any, NamedTuple

import psycopg
import pymysql

from tests.support.apps.mariadb import MariaDB
from tests.support.apps.postgresql import PostgreSQL


class Column(NamedTuple):
    name: str
    type: str  # a key of `statements.VALUES`
    is_nullable: bool


class Table(NamedTuple):
    name: str
    columns: list[Column]
    key: list[str]

    @property
    def others(self) -> list[Column]:
        """The columns outside the key."""
        return [column for column in self.columns if column.name not in self.key]


class Refused(Exception):
    """The database has rejected a statement."""


_TYPES = {
    "integer": "int",
    "character varying": "varchar",
    "numeric": "decimal",
    "timestamp without time zone": "timestamp",
    "datetime": "timestamp",
    "bytea": "bytes",
    "blob": "bytes",
}


def _number_from_text(column: Column, value: Any) -> Any:
    """A text column holds numbers exactly, so a sink keeps it if a restore gives its name to a column of numbers."""
    if isinstance(value, str) and column.type in ("int", "bigint", "decimal"):
        with suppress(InvalidOperation):
            return Decimal(value)
    return value


class Database:
    """A server's only database. Each call has a connection of its own, because the server may have been restored."""

    def __init__(self, server: PostgreSQL | MariaDB) -> None:
        self.server = server
        self.is_postgresql = isinstance(server, PostgreSQL)
        self.schema = "public" if self.is_postgresql else server.database
        self.url = f"jdbc:{server.address}"

    def run(self, *statements: str) -> list[tuple[Any, ...]]:
        """Run statements on one connection, and return the rows of the last. Raises Refused."""
        try:
            with closing(self._connect()) as connection, connection.cursor() as cursor:
                for statement in statements:
                    cursor.execute(statement)
                return list(cursor.fetchall()) if cursor.description else []
        except (psycopg.Error, pymysql.Error) as error:
            raise Refused(str(error)) from error

    def _connect(self) -> Any:
        if self.is_postgresql:
            return psycopg.connect(self.server.address, autocommit=True)
        return self.server.connect()

    def table(self, name: str) -> Table:
        """A table's definition. It has no columns if it does not exist."""
        named = f"table_schema = '{self.schema}' AND table_name = '{name}'"
        columns = self.run(
            f"SELECT column_name, data_type, is_nullable FROM information_schema.columns WHERE {named}"
            " ORDER BY ordinal_position"
        )
        key = self.run(
            f"SELECT column_name FROM information_schema.key_column_usage WHERE {named} AND constraint_name IN"
            f" (SELECT constraint_name FROM information_schema.table_constraints WHERE {named}"
            " AND constraint_type = 'PRIMARY KEY') ORDER BY ordinal_position"
        )
        return Table(
            name,
            [Column(column, _TYPES.get(kind, kind), nullable == "YES") for column, kind, nullable in columns],
            [column for (column,) in key],
        )

    def rows(self, table: Table) -> list[tuple[Any, ...]]:
        """The values of these columns, in an order that does not depend on the database. Raises Refused."""
        rows = self.run(f"SELECT {', '.join(column.name for column in table.columns)} FROM {table.name}")
        rows = [tuple(map(_number_from_text, table.columns, row)) for row in rows]
        return sorted(rows, key=lambda row: [(value is None, 0 if value is None else value) for value in row])

    def sql_type(self, kind: str) -> str:
        own = {"timestamp": "timestamp(6)", "bytes": "bytea"}
        if not self.is_postgresql:
            own = {"timestamp": "datetime(6)", "bytes": "blob"}
        return {"varchar": "varchar(20)", "decimal": "decimal(9, 2)", **own}.get(kind, kind)

    def literal(self, value: Any) -> str:
        if isinstance(value, bytes):
            return f"'\\x{value.hex()}'" if self.is_postgresql else f"x'{value.hex()}'"
        if value is None:
            return "NULL"
        return f"'{value}'" if isinstance(value, str) else str(value)
