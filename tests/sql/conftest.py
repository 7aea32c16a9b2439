"""Lets results share the DuckDB database that converts their rows, because opening one takes as long as a query."""

from collections.abc import Iterator
from types import SimpleNamespace

import duckdb
import pytest

from moldau.sql import result


@pytest.fixture(scope="session")
def result_database() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect(config={"threads": 1}) as connection:
        yield connection


@pytest.fixture(autouse=True)
def _share_result_database(result_database: duckdb.DuckDBPyConnection, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(result, "duckdb", SimpleNamespace(connect=lambda config: result_database.cursor()))
