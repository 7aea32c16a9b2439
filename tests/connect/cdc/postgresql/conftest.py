"""A PostgreSQL server that is set up for logical replication."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.apps.postgres_capture import SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL


@pytest.fixture(scope="session")
def logical_server() -> Iterator[PostgreSQL]:
    server = PostgreSQL(settings=SERVER_SETTINGS)
    yield server
    server.stop()


@pytest.fixture
def database(logical_server: PostgreSQL) -> Iterator[Database]:
    found = Database(logical_server)
    yield found
    found.connection.close()
