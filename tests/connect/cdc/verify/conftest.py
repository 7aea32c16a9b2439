"""A source and a target database of each kind, and the connectors between them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.connect.cdc.mysql.conftest import binlog_mariadb, binlog_mysql  # noqa: F401 - fixtures
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
from tests.connect.cdc.postgresql.conftest import logical_server  # noqa: F401
from tests.connect.cdc.verify.database_pair import Pair, Side, mysql_side, postgresql_side, sqlite_side
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.postgres_capture import Database, Run


@pytest.fixture
def pair_of(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Callable[[str, str], Pair]]:
    sides: list[Side] = []

    def side(kind: str, *, is_source: bool) -> Side:
        if kind == "sqlite":
            sides.append(sqlite_side(tmp_path / "copy.db"))
        elif kind == "postgresql":
            sides.append(postgresql_side(request.getfixturevalue("logical_server"), is_source=is_source))
        else:
            sides.append(mysql_side(request.getfixturevalue(f"binlog_{kind}"), is_source=is_source))
        return sides[-1]

    yield lambda source, target: Pair(side(source, is_source=True), side(target, is_source=False), tmp_path)
    for opened in sides:
        opened.close()


@pytest.fixture
def pair(pair_of: Callable[[str, str], Pair]) -> Pair:
    return pair_of("postgresql", "postgresql")


@pytest.fixture(
    params=[
        "postgresql-sqlite",
        "mariadb-postgresql",
        pytest.param("postgresql-mariadb", marks=pytest.mark.prove),
        pytest.param("postgresql-postgresql", marks=pytest.mark.prove),
        pytest.param("mariadb-mariadb", marks=pytest.mark.prove),
        pytest.param("mariadb-sqlite", marks=pytest.mark.prove),
        "mysql-mysql",
        pytest.param("mysql-postgresql", marks=pytest.mark.prove),
        pytest.param("postgresql-mysql", marks=pytest.mark.prove),
    ]
)
def any_pair(request: pytest.FixtureRequest, pair_of: Callable[[str, str], Pair]) -> Pair:
    return pair_of(*request.param.split("-"))


@pytest.fixture(params=["binlog_mariadb", "logical_server"])
def capture(request):
    """A connector, the function that runs it to the end, and one that runs statements."""
    server = request.getfixturevalue(request.param)
    if isinstance(server, MariaDB):
        server.emptied()
        connector = MySqlCapture(server)
        yield connector, connector.run, connector.sql
    else:
        run = Run(database := Database(server))
        with database.connection:
            yield run, run.catch_up, database.run
