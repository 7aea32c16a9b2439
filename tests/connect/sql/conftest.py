"""Databases for the tests: a file of SQLite, and servers of PostgreSQL and MariaDB emptied for each test."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pymysql
import pytest
from pymysql.constants import CLIENT

from tests.support.apps.mariadb import MariaDB
from tests.support.apps.postgresql import PostgreSQL
from tests.support.scale import only_in_prove


class Target:
    """A database of any kind: its address, and statements for it."""

    def __init__(self, url: str, server: MariaDB | None = None) -> None:
        self.url = url
        if server:
            self.kind = "mariadb"
        elif "+pysqlite" in url:
            self.kind = "generic"
        else:
            self.kind = url.split(":")[1]
        self.sqlite = self.kind in ("sqlite", "generic")
        self.server = server

    def connect_mariadb(self) -> pymysql.Connection[Any]:
        """A connection that commits each statement, and takes names in double quotes as the other databases do."""
        assert self.server is not None
        ansi = "SET sql_mode = CONCAT(@@sql_mode, ',ANSI_QUOTES,PIPES_AS_CONCAT')"
        return self.server.connect(init_command=ansi, client_flag=CLIENT.MULTI_STATEMENTS)

    def sql(self, statement: str) -> list[tuple[Any, ...]]:
        """Run statements, and give the rows of the last one."""
        if self.server is not None:
            with self.connect_mariadb() as mariadb, mariadb.cursor() as results:
                results.execute(statement)
                while results.nextset():
                    pass
                return list(results.fetchall())
        if self.sqlite:
            path = self.url.removeprefix("jdbc:sqlite:").removeprefix("sqlite+pysqlite:///")
            with closing(sqlite3.connect(path)) as database, database:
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


@pytest.fixture(scope="session")
def mariadb_server() -> Iterator[MariaDB]:
    server = MariaDB()
    server.execute("DROP DATABASE sys")  # Each search for a table's foreign keys would parse its hundred views.
    yield server
    server.stop()


@pytest.fixture
def mariadb(mariadb_server: MariaDB) -> Target:
    return Target(f"jdbc:{mariadb_server.emptied()}?useSSL=false", mariadb_server)


@pytest.fixture
def generic(tmp_path: Path) -> Target:
    """SQLite through the dialect for any other database."""
    return Target(f"sqlite+pysqlite:///{tmp_path / 'generic.db'}")


@pytest.fixture(params=["sqlite", "postgresql", "mariadb"])
def target(request: pytest.FixtureRequest) -> Target:
    found: Target = request.getfixturevalue(request.param)
    return found


# For a rule that does not depend on the database: `make test-all` checks it on the servers, so SQLite is a variant.
on_servers = pytest.mark.parametrize("target", [*only_in_prove("sqlite"), "postgresql", "mariadb"], indirect=True)
