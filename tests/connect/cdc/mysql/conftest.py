"""One server of each kind for the run. Tests with `capture` run on MariaDB and on MySQL.

PROVE_MYSQL_VERSION chooses MySQL's version: 8.0, 8.4 or 9, the default.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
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
def capture(request: pytest.FixtureRequest) -> MySqlCapture:
    server: MariaDB = request.getfixturevalue(f"binlog_{request.param}")
    server.emptied()
    return MySqlCapture(server)


@pytest.fixture
def mariadb_capture(binlog_mariadb: MariaDB) -> MySqlCapture:
    binlog_mariadb.emptied()
    return MySqlCapture(binlog_mariadb)


@pytest.fixture
def mysql_capture(binlog_mysql: MariaDB) -> MySqlCapture:
    binlog_mysql.emptied()
    return MySqlCapture(binlog_mysql)
