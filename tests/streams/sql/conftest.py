"""Lets the scripts of these tests share one DuckDB database, because opening one takes longer than most scripts."""

from collections.abc import Iterator

import duckdb
import pytest

from moldau.streams.sql.values import catalog


@pytest.fixture(scope="session")
def scalar_database() -> Iterator[duckdb.DuckDBPyConnection]:
    with catalog.connect() as connection:
        yield connection


@pytest.fixture
def own_databases() -> None:
    """Give each script its own database, as in a program. A script with Python functions adds them to its database."""


@pytest.fixture(autouse=True)
def _share_database(
    request: pytest.FixtureRequest, scalar_database: duckdb.DuckDBPyConnection, monkeypatch: pytest.MonkeyPatch
) -> None:
    if "own_databases" not in request.fixturenames:
        monkeypatch.setattr(catalog, "connect", scalar_database.cursor)
