"""The statements that write rows to MySQL and MariaDB."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql
from sqlalchemy.types import TypeEngine

from moldau.connect.sql.database import Database, Rows, SqlTable, TableName, TableTraits


class MySQLWrites(Database):
    """The half of the dialect that the sink uses."""

    def traits(self, name: TableName) -> TableTraits:
        del name
        return TableTraits()

    def own_type(self, column: TypeEngine[Any]) -> TypeEngine[Any]:
        if isinstance(column, sa.DateTime):
            return mysql.DATETIME(fsp=6)
        if isinstance(column, sa.Time):
            return mysql.TIME(fsp=6)
        return sa.Numeric(65, 30) if type(column) is sa.Numeric else column

    def insert_defaults(self, table: SqlTable, count: int) -> None:
        self.execute(f"INSERT INTO {self.quote(table.name)} () VALUES {','.join(['()'] * count)}")

    def insert(self, table: SqlTable, columns: Sequence[str], rows: Rows) -> None:
        self._insert(table, columns, rows, "")

    def upsert(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        del keys
        changes = ", ".join(f"{name} = VALUES({name})" for name in map(self.quote, columns))
        self._insert(table, columns, rows, f" ON DUPLICATE KEY UPDATE {changes}")

    def delete(self, table: SqlTable, keys: Sequence[str], rows: Rows) -> None:
        names = ", ".join(map(self.quote, keys))
        self.execute(f"DELETE FROM {self.quote(table.name)} WHERE ({names}) IN ({self._values(rows)})")

    def _insert(self, table: SqlTable, columns: Sequence[str], rows: Rows, end: str) -> None:
        names = ", ".join(map(self.quote, columns))
        self.execute(f"INSERT INTO {self.quote(table.name)} ({names}) VALUES {self._values(rows)}{end}")

    def _values(self, rows: Rows) -> str:
        literal = self.driver.escape
        return ",".join(f"({','.join(literal(_in_utc(value)) for value in row)})" for row in rows)


def _in_utc(value: Any) -> Any:
    """The driver drops the zone, and the session is in UTC."""
    return value.astimezone(UTC) if isinstance(value, datetime) and value.tzinfo else value
