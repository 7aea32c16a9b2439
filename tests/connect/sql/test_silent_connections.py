"""The SQL connectors and projections tell a connection that has fallen silent from a slow statement."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from urllib.parse import urlsplit

import pymysql
import pytest
import sqlalchemy as sa
from pymysql.cursors import SSCursor

from moldau.connect.sql.address import parse_address
from moldau.connect.sql.drivers import connect
from moldau.eventstore.projections.database import Database as ProjectionDatabase
from moldau.eventstore.projections.database import DatabaseUnavailable
from moldau.worker.liveness import silence_watch
from tests.support.faults.silent_proxy import SilentProxy
from tests.support.waiting import TIMEOUT_S

pytestmark = pytest.mark.external


@pytest.mark.parametrize(("target", "sleep"), [("postgresql", "pg_sleep"), ("mariadb", "SLEEP")], indirect=["target"])
def test_a_slow_statement_finishes_and_a_lost_one_fails(target, sleep, monkeypatch):
    monkeypatch.setattr(silence_watch, "_CHECK_S", 0.1)
    port = urlsplit(target.url.removeprefix("jdbc:")).port
    with ThreadPoolExecutor() as threads, closing(SilentProxy(port)) as proxy:
        monkeypatch.setattr(silence_watch, "timeout_s", 0.5)
        database = connect(parse_address(target.url.replace(f":{port}", f":{proxy.port}")), writes=True)
        database.execute(f"SELECT {sleep}(1.5)")
        proxy.silence()
        lost = threads.submit(database.execute, "SELECT 1")
        assert isinstance(lost.exception(TIMEOUT_S), database.driver_error)
        with suppress(sa.exc.DBAPIError):
            database.close()


def test_a_projection_replaces_a_silent_connection(postgresql, monkeypatch):
    monkeypatch.setattr(silence_watch, "_CHECK_S", 0.1)
    monkeypatch.setattr(silence_watch, "timeout_s", 0.5)
    url = sa.make_url(postgresql.url.removeprefix("jdbc:"))
    with ThreadPoolExecutor() as threads, closing(SilentProxy(url.port)) as proxy:
        proxied = url.set(drivername="postgresql+psycopg", port=proxy.port).render_as_string(hide_password=False)
        with closing(ProjectionDatabase(proxied)) as database:

            def query():
                with database.transaction() as connection:
                    return connection.exec_driver_sql("SELECT 1").scalar()

            assert query() == 1
            proxy.silence()
            assert isinstance(threads.submit(query).exception(TIMEOUT_S), DatabaseUnavailable)
            assert query() == 1


def test_a_streamed_result_may_pause_but_not_fall_silent(mariadb, monkeypatch):
    monkeypatch.setattr(silence_watch, "_CHECK_S", 0.1)
    monkeypatch.setattr(silence_watch, "timeout_s", 0.5)
    port = mariadb.server.port
    with ThreadPoolExecutor() as threads, closing(SilentProxy(port)) as proxy:
        address = parse_address(mariadb.url.replace(f":{port}", f":{proxy.port}"))
        with closing(connect(address, writes=False)) as database:
            cursor = database.driver.cursor(SSCursor)
            cursor.execute("SELECT 1")
            time.sleep(1.2)
            assert list(cursor) == [(1,)]
            cursor.execute("SELECT REPEAT('x', 1000) FROM seq_1_to_100000")
            proxy.silence()
            assert isinstance(threads.submit(cursor.fetchall).exception(TIMEOUT_S), pymysql.OperationalError)


def test_a_copy_may_stay_open_while_the_sink_prepares_rows(postgresql, monkeypatch):
    monkeypatch.setattr(silence_watch, "_CHECK_S", 0.1)
    monkeypatch.setattr(silence_watch, "timeout_s", 0.5)
    postgresql.sql("CREATE TABLE t (id int)")
    database = connect(parse_address(postgresql.url), writes=True)
    with closing(database), database.transaction(), database.driver.cursor().copy("COPY t FROM STDIN") as copy:
        time.sleep(1.2)
        copy.write_row([1])
    assert postgresql.sql("TABLE t") == [(1,)]
