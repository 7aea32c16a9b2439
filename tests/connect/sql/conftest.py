"""Databases for the tests: a file of SQLite, and one server of PostgreSQL emptied for each test."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.support.apps.postgresql import PostgreSQL


class Target:
    """A database of either kind: its address, and statements for it."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.sqlite = "sqlite" in url

    def sql(self, statement: str) -> list[tuple[Any, ...]]:
        """Run statements, and give the rows of the last one."""
        if self.sqlite:
            with closing(sqlite3.connect(self.url.removeprefix("jdbc:sqlite:"))) as database, database:
                return database.execute(statement).fetchall()
        with psycopg.connect(self.url.removeprefix("jdbc:")) as connection:
            cursor = connection.execute(statement)  # type: ignore[arg-type]
            return cursor.fetchall() if cursor.description else []


@pytest.fixture(scope="session")
def postgresql_server() -> Iterator[PostgreSQL]:
    server = PostgreSQL()
    yield server
    server.stop()


@pytest.fixture
def postgresql(postgresql_server: PostgreSQL) -> Target:
    return Target(f"jdbc:{postgresql_server.emptied()}")


@pytest.fixture
def sqlite(tmp_path: Path) -> Target:
    return Target(f"jdbc:sqlite:{tmp_path / 'a.db'}")


@pytest.fixture(params=["sqlite", "postgresql"])
def target(request: pytest.FixtureRequest) -> Target:
    found: Target = request.getfixturevalue(request.param)
    return found
