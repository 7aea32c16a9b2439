"""The SQLite dialect of the SQL connectors.

SQLite allows one writer at a time, and gives each value its own type, whatever its column declares.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Context, Decimal
from operator import ne
from pathlib import Path
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.types import TypeEngine

from moldau.connect.records import Partition, Schema
from moldau.connect.sql.address import SQLiteAddress
from moldau.connect.sql.database import Column, Database, Rows, SqlTable, TableName, TableTraits
from moldau.connect.sql.fields import fixed_sqlite_field, sqlite_field
from moldau.connect.sql.values import ColumnKind, ValueChanged, text_of

_BUSY_MS = 30_000
_BUSY_STEP_MS = 250
_EXACT_DIGITS = 15  # the decimal digits that a numeric column keeps


class SQLite(Database):
    data_errors = (ValueError, sqlite3.IntegrityError, sqlite3.DataError, OverflowError)
    statement_errors = (sqlite3.OperationalError,)
    has_time_types = False  # any column may hold times, as text or as numbers

    def __init__(self, address: SQLiteAddress, *, writes: bool) -> None:
        def connect() -> sqlite3.Connection:
            # Turn off the driver's own transaction handling, so that transactions can include DDL. Only a sink may
            # create the file. For a source, a missing file means that the path is wrong.
            path = Path(address.path).absolute().as_uri() + ("" if writes else "?mode=rw")
            driver = sqlite3.connect(path, timeout=_BUSY_MS / 1000, isolation_level=None, uri=True)
            driver.execute("PRAGMA fullfsync = ON")  # without it, a commit is not durable on macOS
            return driver

        engine = sa.create_engine("sqlite://", creator=connect, poolclass=sa.NullPool)
        self._is_interrupted = False
        event.listen(engine, "begin", lambda _: self._begin_writing() if writes else self._driver.execute("BEGIN"))
        try:
            super().__init__(engine)
        except sa.exc.OperationalError as error:
            raise ConnectionError(f"cannot open the SQLite database {address.path}: {error.orig}") from None

    family = "sqlite"
    has_transactional_ddl = True
    has_schemas = False
    has_late_rows = False  # rows commit in order, because SQLite has one writer at a time

    def _begin_writing(self) -> None:
        """Begin a transaction and take the write lock at once.

        If the lock were taken only at the first write, the transaction would fail whenever another connection had
        written since its first read. SQLite's own wait for a lock cannot be interrupted, so this method waits in short
        steps.
        """
        self._driver.execute(f"PRAGMA busy_timeout = {_BUSY_STEP_MS}")
        try:
            for steps_left in reversed(range(_BUSY_MS // _BUSY_STEP_MS)):
                try:
                    self._driver.execute("BEGIN IMMEDIATE")
                    return
                except sqlite3.OperationalError as error:
                    if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY or self._is_interrupted or not steps_left:
                        raise
        finally:
            self._driver.execute(f"PRAGMA busy_timeout = {_BUSY_MS}")

    def interrupt(self) -> None:
        self._is_interrupted = True
        with suppress(sqlite3.ProgrammingError):  # The connection may already be closed.
            self._driver.interrupt()

    def find(self, name: TableName) -> SqlTable | None:
        table = super().find(name)
        if table is not None:
            views = "SELECT 1 FROM sqlite_master WHERE type = 'view' AND name = ? COLLATE NOCASE"
            not_null = 'SELECT name, dflt_value FROM pragma_table_info(?) WHERE "notnull" AND NOT pk'
            defaults = dict(self.driver.execute(not_null, (name.table,)))
            loose = "SELECT c.name FROM pragma_index_list(?) i, pragma_index_xinfo(i.name) c WHERE coll LIKE 'nocase'"
            table.traits = TableTraits(
                is_view=bool(self.driver.execute(views, (name.table,)).fetchall()),
                not_null=frozenset(defaults),
                required=frozenset(column for column, default in defaults.items() if default is None),
                loose=frozenset(row[0] for row in self.driver.execute(f'{loose} AND "unique"', (name.table,))),
            )
            untyped = (column for column, type_ in table.columns.items() if isinstance(type_, sa.types.NullType))
            table.kinds |= dict.fromkeys(untyped, ColumnKind.ANY)
        return table

    def has_unique_index(self, table: SqlTable, columns: frozenset[str]) -> bool:
        indexes = self.driver.execute('SELECT name FROM pragma_index_list(?) WHERE "unique"', (table.name.table,))
        return any(
            columns == {column for (column,) in self.driver.execute("SELECT name FROM pragma_index_info(?)", index)}
            for index in indexes.fetchall()
        )

    def partition(self, name: TableName) -> Partition:
        """Return the source partition, the key under which Connect stores the table's offset."""
        return {"protocol": "1", "table": str(name)}

    def shape(self, name: TableName) -> object:
        """Return the database's schema version, which changes whenever any table is altered."""
        del name
        return self.driver.execute("PRAGMA schema_version").fetchone()[0]

    def readable(self, table: SqlTable, column: str) -> sa.ColumnElement[Any]:
        del table
        return self.column(column)

    def field(self, column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema, Sequence[Any]]:
        return sqlite_field(column, values)

    def fixed_field(self, column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema, Sequence[Any]]:
        return fixed_sqlite_field(column, values)

    def is_indexed(self, name: TableName, column: str) -> bool:
        explain = f"EXPLAIN QUERY PLAN SELECT 1 FROM {self.quote(name)} WHERE {self.quote(column)} > 0"
        return any(row[-1].startswith("SEARCH") for row in self.driver.execute(explain))

    def jdbc_time(self, table: SqlTable, time: Column, column: TypeEngine[Any], at: datetime) -> Any:
        """Convert the instant `at` to a value that can be compared with the time column.

        If the column holds text, return the column's latest value at or before `at`. If there is no such text, return
        `at` as milliseconds since 1970.
        """
        del column
        # SQLite compares text character by character, so the time must be in the column's own format.
        text = _utc(at)
        is_read = sa.and_(sa.func.typeof(time) == "text", sa.func.julianday(time) <= sa.func.julianday(text))
        query = sa.select(sa.func.max(time)).select_from(self.clause(table.name)).where(is_read)
        latest = self.connection.scalar(query)
        return round(at.timestamp() * 1000) if latest is None else latest  # the JDBC driver stores milliseconds

    def now(self, table: SqlTable, time: Column, column: TypeEngine[Any], delay_ms: int) -> str:
        """Return the time up to which rows are safe to poll: SQLite's current time minus `delay_ms`."""
        del table, time, column
        row = self.driver.execute("SELECT strftime('%Y-%m-%d %H:%M:%S', 'now', ?)", (f"-{delay_ms / 1000} seconds",))
        return str(row.fetchone()[0])

    def time_operand(self, value: Any, column: TypeEngine[Any]) -> Any:
        del column
        return value

    def is_before(self, column: Column, now: Any) -> sa.ColumnElement[bool]:
        """Return the SQL condition that a row's time is before `now`.

        It is always true for a time stored as a number.
        """
        # Exclude the current second, which may still get more rows because CURRENT_TIMESTAMP has whole seconds. Numeric
        # times cannot be compared with `now`, because their unit is unknown.
        return sa.or_(sa.func.typeof(column) != "text", sa.func.strftime("%Y-%m-%d %H:%M:%f", column) < now)

    def insert(self, table: SqlTable, columns: Sequence[str], rows: Rows) -> None:
        self._many(f"{self._insert(table, columns)}", table, columns, rows)

    def upsert(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        others = [self.quote(column) for column in columns if column not in keys]
        action = "UPDATE SET " + ", ".join(f"{name} = excluded.{name}" for name in others) if others else "NOTHING"
        conflict = f"ON CONFLICT ({', '.join(map(self.quote, keys))}) DO {action}"
        insert = self._insert(table, columns) + ("" if table.traits.is_view else f" {conflict}")
        if not table.traits.is_view and len(columns) == len(table.columns):
            self._many(insert, table, columns, rows)
            return
        # Look up each row instead of using ON CONFLICT. Views do not support that clause. It also fails for an existing
        # row if a NOT NULL column is omitted.
        name, places = self.quote(table.name), [columns.index(key) for key in keys]
        same = " AND ".join(f"{self.quote(key)} = ?" for key in keys)
        assigned = ", ".join(f"{other} = ?" for other in others)
        cursor = self.driver.cursor()
        for row in _stored(table, columns, rows):
            key = [row[place] for place in places]
            if not cursor.execute(f"SELECT 1 FROM {name} WHERE {same} LIMIT 1", key).fetchall():
                cursor.execute(insert, row)
            elif assigned:
                values = [value for column, value in zip(columns, row, strict=True) if column not in keys]
                cursor.execute(f"UPDATE {name} SET {assigned} WHERE {same}", values + key)

    def update(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        numbered = {column: f"{self.quote(column)} = ?{number}" for number, column in enumerate(columns, 1)}
        same = " AND ".join(numbered.pop(key) for key in keys)
        if numbered:
            statement = f"UPDATE {self.quote(table.name)} SET {', '.join(numbered.values())} WHERE {same}"
            self._many(statement, table, columns, rows)

    def fill(self, table: SqlTable, column: str, value: Any) -> None:
        self._many(f"UPDATE {self.quote(table.name)} SET {self.quote(column)} = ?", table, [column], [(value,)])

    def lookup(
        self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], key: Sequence[Any]
    ) -> Sequence[Any] | None:
        where = " AND ".join(f"{self.quote(name)} = ?" for name in keys)
        select = f"SELECT {', '.join(map(self.quote, columns))} FROM {self.quote(table.name)} WHERE {where} LIMIT 1"
        return next(iter(self.driver.execute(select, _stored(table, keys, [key])[0]).fetchall()), None)

    def delete(self, table: SqlTable, keys: Sequence[str], rows: Rows) -> None:
        where = " AND ".join(f"{self.quote(key)} = ?" for key in keys)
        self._many(f"DELETE FROM {self.quote(table.name)} WHERE {where}", table, keys, rows)

    def delete_one(self, table: SqlTable, columns: Sequence[str], row: Sequence[Any]) -> bool:
        name = self.quote(table.name)
        same = " AND ".join(f"{self.quote(column)} IS ?" for column in columns)
        delete = f"DELETE FROM {name} WHERE _rowid_ = (SELECT _rowid_ FROM {name} WHERE {same} LIMIT 1)"
        return bool(self.driver.execute(delete, _stored(table, columns, [row])[0]).rowcount)

    def _insert(self, table: SqlTable, columns: Sequence[str]) -> str:
        names = ", ".join(map(self.quote, columns))
        return f"INSERT INTO {self.quote(table.name)} ({names}) VALUES ({', '.join('?' * len(columns))})"

    def _many(self, statement: str, table: SqlTable, columns: Sequence[str], rows: Rows) -> None:
        """Run the statement once for each row, with the row's values as its parameters."""
        self.driver.cursor().executemany(statement, _stored(table, columns, rows))

    def fitted(self, table: SqlTable, column: str, values: Sequence[Any]) -> Sequence[Any]:
        """Convert values for a SQLite column. Raise ValueError if the column would not store a value exactly."""
        values = super().fitted(table, column, values)
        require_sqlite_keeps(table.kinds[column], values)
        return values

    def rounded(self, table: SqlTable, column: str, value: Any) -> Any:
        value = super().rounded(table, column, value)
        return Context(prec=_EXACT_DIGITS).plus(value) if table.kinds[column] is ColumnKind.DECIMAL else value


def require_sqlite_keeps(kind: ColumnKind, values: Sequence[Any]) -> None:
    """Raise ValueError if SQLite would change one of the values, such as a NaN or a long decimal."""
    if kind in (ColumnKind.FLOAT, ColumnKind.ANY) and any(map(ne, values, values)):
        raise ValueError("SQLite would store NaN as NULL: use a TEXT column")
    if kind is ColumnKind.DECIMAL:
        for value in filter(None, values):
            _number(value)


def _stored(table: SqlTable, columns: Sequence[str], rows: Rows) -> Rows:
    """Convert the rows' decimals, dates and times to the numbers and text that SQLite stores."""
    stored = [_STORED.get(table.kinds[column]) for column in columns]
    if not any(stored):
        return rows
    values = [
        of_column if to is None else [None if value is None else to(value) for value in of_column]
        for of_column, to in zip(zip(*rows, strict=True), stored, strict=True)
    ]
    return list(zip(*values, strict=True))


def _number(value: Decimal | int) -> str | int | float:
    """Convert a decimal to a 64-bit integer or a float. Raise ValueChanged if digits would be lost.

    NaN and the infinities become text.
    """
    number = Decimal(value)
    if not number.is_finite():
        return str(number)
    if number.copy_abs() < 2**63 and number == int(number):
        return int(number)
    if Context(prec=_EXACT_DIGITS).create_decimal_from_float(float(number)) != number:
        raise ValueChanged(f"SQLite keeps {_EXACT_DIGITS} digits of {value}: use a TEXT column")
    return float(number)


def _utc(value: datetime | str) -> str:
    """Format a timestamp as text without a zone, converting it to UTC first if it has a zone."""
    return str(value.astimezone(UTC).replace(tzinfo=None) if isinstance(value, datetime) and value.tzinfo else value)


_STORED: dict[ColumnKind, Callable[[Any], Any]] = {
    ColumnKind.DECIMAL: _number,
    ColumnKind.DATE: str,
    ColumnKind.TIME: str,
    ColumnKind.TIMESTAMP: _utc,
    ColumnKind.LOCAL_TIMESTAMP: _utc,
    ColumnKind.OTHER: text_of,
}
