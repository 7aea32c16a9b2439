"""One server of each kind for the run. Tests with `rig` run on MariaDB and on MySQL.

PROVE_MYSQL_VERSION chooses MySQL's version: 8.0, 8.4 or 9, the default.
"""

from __future__ import annotations

import os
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
    server = MySQL(version=os.environ.get("PROVE_MYSQL_VERSION", "9"))
    yield server
    server.stop()


@pytest.fixture(params=["mariadb", pytest.param("mysql", marks=pytest.mark.external)])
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
