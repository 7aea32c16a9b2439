"""One server of each kind for the run. Tests with `rig` run on MariaDB, and on MySQL as `prove` tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.connect.cdc.mysql.rig import Rig
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.mysql import MySQL


@pytest.fixture(scope="session")
def binlog_mariadb() -> Iterator[MariaDB]:
    server = MariaDB()
    yield server
    server.stop()


@pytest.fixture(scope="session")
def binlog_mysql() -> Iterator[MariaDB]:
    server = MySQL()
    yield server
    server.stop()


@pytest.fixture(params=["mariadb", pytest.param("mysql", marks=pytest.mark.prove)])
def rig(request: pytest.FixtureRequest) -> Rig:
    server: MariaDB = request.getfixturevalue(f"binlog_{request.param}")
    server.emptied()
    return Rig(server)


@pytest.fixture
def mariadb_rig(binlog_mariadb: MariaDB) -> Rig:
    binlog_mariadb.emptied()
    return Rig(binlog_mariadb)


@pytest.fixture
def mysql_rig(binlog_mysql: MariaDB) -> Rig:
    binlog_mysql.emptied()
    return Rig(binlog_mysql)
