"""Rows in SQLite files, which have fewer types than records."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path

import pytest
import sqlalchemy as sa

from moldau.connect.sql.address import SQLiteAddress
from moldau.connect.sql.database import TableName
from moldau.connect.sql.sqlite import SQLite

NAME = TableName(None, "t")


@pytest.fixture
def database(tmp_path: Path) -> Iterator[SQLite]:
    opened = SQLite(SQLiteAddress(str(tmp_path / "a.db")), writes=True)
    yield opened
    opened.close()


def _rows(database: SQLite) -> list[tuple[object, ...]]:
    return database.driver.execute("SELECT * FROM t ORDER BY 1").fetchall()  # type: ignore[no-any-return]


def test_rows_are_added_changed_and_deleted(database: SQLite) -> None:
    with database.transaction():
        database.create(NAME, {"a b": sa.BigInteger(), "c": sa.Text(), "d": sa.Text()}, ["a b"])
        table = database.find(NAME)
        assert table is not None
        database.insert(table, ["a b", "c", "d"], [(1, "x", "x"), (2, "y", "y"), (3, "z", "z")])
        database.upsert(table, ["a b", "c"], ["a b"], [(2, "new"), (4, None)])
        database.upsert(table, ["a b"], ["a b"], [(4,), (5,)])
        database.delete(table, ["a b"], [(1,), (5,), (6,)])
    assert _rows(database) == [(2, "new", "y"), (3, "z", "z"), (4, None, None)]


def test_an_exception_undoes_rows_and_tables(database: SQLite) -> None:
    def fail() -> None:
        with database.transaction():
            database.create(NAME, {"a": sa.BigInteger()}, [])
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    with database.transaction():
        assert database.find(NAME) is None


def test_decimals_and_times_are_stored_in_sqlite_forms(database: SQLite) -> None:
    columns = {
        "decimal": sa.Numeric(),
        "date": sa.Date(),
        "time": sa.Time(),
        "at": sa.DateTime(timezone=True),
    }
    at = datetime(2026, 3, 1, 12, tzinfo=timezone(timedelta(hours=2)))
    with database.transaction():
        database.create(NAME, columns, [])
        table = database.find(NAME)
        assert table is not None
        row = (Decimal("12.5"), date(2026, 3, 1), time(12, 30), at)
        database.insert(table, list(columns), [row, (None,) * 4])
    assert _rows(database) == [(None,) * 4, (12.5, "2026-03-01", "12:30:00", "2026-03-01 10:00:00")]


def test_digits_that_sqlite_would_lose_are_refused(database: SQLite) -> None:
    with database.transaction():
        database.create(NAME, {"decimal": sa.Numeric()}, [])
        table = database.find(NAME)
        assert table is not None
        with pytest.raises(ValueError, match="use a TEXT column"):
            database.insert(table, ["decimal"], [(Decimal("1234567890.1234567"),)])


def test_an_interrupt_ends_the_wait_for_a_lock(database: SQLite, tmp_path: Path) -> None:
    statements: list[str] = []
    database.driver.set_trace_callback(statements.append)
    with closing(sqlite3.connect(tmp_path / "a.db")) as other:
        other.execute("BEGIN IMMEDIATE")
        database.interrupt()
        with pytest.raises(Exception, match="locked"), database.transaction():
            pass
    assert statements.count("BEGIN IMMEDIATE") == 1
