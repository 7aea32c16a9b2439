"""Statements are prepared on direct connections, but not through a pooler."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import create_engine
from sqlalchemy.exc import DBAPIError
from sqlalchemy.util import greenlet_spawn

from moldau.eventstore.privacy.key_database import KeyDatabase
from moldau.eventstore.projections.database import Database
from tests.eventstore.projections.journal import in_loop
from tests.support.apps.pgbouncer import pgbouncer
from tests.support.apps.postgresql import PostgreSQL

pytestmark = pytest.mark.external


def url_of(address: str, driver: str = "psycopg") -> str:
    return address.replace("postgresql:", f"postgresql+{driver}:")


def prepares(database: Database) -> bool:
    with closing(database), database.transaction() as connection:
        return any(connection.exec_driver_sql("SELECT count(*) FROM pg_prepared_statements").scalar() for _ in range(9))


@pytest.mark.parametrize("driver", ["psycopg", "psycopg_async"])
@in_loop
async def test_only_a_direct_connection_prepares(postgresql: PostgreSQL, tmp_path: Path, driver: str) -> None:
    assert await greenlet_spawn(prepares, Database(url_of(postgresql.emptied(), driver)))
    with pgbouncer(postgresql, tmp_path) as address:
        assert not await greenlet_spawn(prepares, Database(url_of(address, driver)))


def test_the_key_database_detects_a_pooler(postgresql: PostgreSQL, tmp_path: Path) -> None:
    with pgbouncer(postgresql, tmp_path) as address:
        engine = KeyDatabase(address, "shop")._engine
        is_prepared = prepares(Database(engine))
        engine.dispose()
    assert not is_prepared


def test_a_lost_statement_names_the_fix(postgresql: PostgreSQL) -> None:
    engine = create_engine(url_of(postgresql.emptied()))
    with pytest.raises(DBAPIError, match="prepare_threshold"), Database(engine).transaction() as connection:
        connection.exec_driver_sql("EXECUTE _pg3_1")
    engine.dispose()
