"""Provides the PostgreSQL server with the compared tables."""

import pytest


@pytest.fixture(scope="module")
def postgresql():
    from tests.sql.postgres.comparison.engines import live_postgresql  # needs psycopg, which `make test` may lack

    with live_postgresql() as engine:
        yield engine
