"""What the sessions of capture and of `verify` leave behind for the application."""

from __future__ import annotations

import os
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import psycopg
import pytest

from moldau.connect.cdc.postgresql.source import PostgresSource
from moldau.connect.verify.postgresql import PostgresSourceDatabase
from moldau.core.base.errors import ConfigError
from moldau.worker.liveness import silence_watch
from tests.support.apps.postgres_capture import Database, Run, summary
from tests.support.apps.record_copy import comparable, copied_rows
from tests.support.brokers.ports import free_port
from tests.support.faults.silent_proxy import SilentProxy
from tests.support.requirements import need
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

TABLE = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 9)"


@pytest.mark.parametrize("mode", ["initial", "initial_only"])
def test_a_paused_snapshot_holds_no_lock_and_resumes_after_its_last_row(database: Database, mode: str) -> None:
    database.run(TABLE, "SET lock_timeout = '20s'")
    with Run(database, {"max.batch.size": "2", "snapshot.mode": mode}) as run:
        run.until(lambda: run.records)
        run.source.release_for_pause()
        database.run("BEGIN; LOCK t; DELETE FROM t WHERE id = 8; COMMIT")
        run.until(lambda: "moldau_snapshot" not in run.position)
    assert summary(run.records) == [("r", key) for key in (1, 2, 3, 4, 5, 6, 7, 9)]


def test_a_snapshot_gives_way_to_a_migration(database):
    database.run(TABLE, "SET lock_timeout = '20s'")
    with Run(database, {"max.batch.size": "2", "snapshot.yield.timeout.ms": "1"}) as run, ThreadPoolExecutor() as pool:
        run.until(lambda: run.records)
        migration = pool.submit(database.run, "ALTER TABLE t ADD c int DEFAULT 5")
        with psycopg.connect(database.server.address, autocommit=True) as other:
            wait_until(lambda: other.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount, "the migration waits")
        for _ in range(2):
            time.sleep(0.002)
            run.poll()
        migration.result()
        run.catch_up()
    assert copied_rows(run.records, "db.public.t") == comparable({"id": key, "c": 5} for key in range(1, 10))


def test_a_snapshot_holds_no_lock_while_a_migration_has_its_next_table(database):
    database.run(TABLE, "CREATE TABLE u (id int PRIMARY KEY)", "SET lock_timeout = '20s'")
    with Run(database, {"max.batch.size": "2"}) as run, ThreadPoolExecutor() as pool:
        run.until(lambda: run.records)
        with database.connection.transaction():
            database.run("LOCK u")
            finished = pool.submit(run.until, lambda: len(run.records) == 9)
            wait_until(lambda: not database.run("SELECT 1 FROM pg_locks WHERE relation = 't'::regclass"), "t is free")
        finished.result()
    assert summary(run.records) == [("r", key) for key in range(1, 10)]


def test_a_snapshot_reads_columns_that_have_exchanged_their_names_meanwhile(database):
    database.run(TABLE, "CREATE TABLE u (id int PRIMARY KEY, a int, b text); INSERT INTO u VALUES (1, 2, 'x')")
    with Run(database, {"max.batch.size": "2"}) as run:
        run.until(lambda: run.records)
        database.run("ALTER TABLE u RENAME a TO c; ALTER TABLE u RENAME b TO a; ALTER TABLE u RENAME c TO b")
        run.until(lambda: len(run.records) > 9)
    assert run.records[9].value["after"] == {"id": 1, "b": 2, "a": "x"}


def test_verify_leaves_no_setting_in_a_session_that_a_pooler_could_pass_on(database: Database) -> None:
    database.run(TABLE)
    settings = PostgresSource("test", database.settings | {"database.initial.statements": "SET work_mem = '5MB'"})
    with closing(PostgresSourceDatabase(settings)) as source:
        table = source.table(*source.tables())
        assert [row.texts for row in table.rows(["current_setting('work_mem')"], "id = 1")] == [["5MB"]]
        session = source._session.connection
        assert session.execute("SELECT name FROM pg_settings WHERE source = 'session'").fetchall() == []


def test_a_server_that_takes_the_connector_for_a_standby_is_warned_of(
    database: Database, caplog: pytest.LogCaptureFixture
) -> None:
    database.run(TABLE, "SET synchronous_commit = local")
    try:
        with Run(database, {"table.poll.interval.ms": "1"}) as run:
            run.drain()
            assert "synchronous_standby_names" not in caplog.text
            database.run("ALTER SYSTEM SET synchronous_standby_names = '*'", "SELECT pg_reload_conf()")
            run.until(lambda: "synchronous_standby_names has *" in caplog.text)
    finally:
        database.run("ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()")


def _listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


def test_a_pooler_is_warned_of_or_rejected_before_its_sessions_are_changed(
    database: Database, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    port = free_port()
    settings = tmp_path / "pool.ini"
    settings.write_text(
        f"[databases]\npostgres = host=127.0.0.1 port={database.server.port} user=postgres\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        f"pool_mode = transaction\n{'user = nobody' if os.getuid() == 0 else ''}\n"
    )
    with subprocess.Popen([need("pgbouncer"), "-q", str(settings)]) as pooler:
        try:
            wait_until(lambda: _listens(port))
            try:
                Run(database, {"database.port": str(port)}).catch_up()
            except ConfigError as error:  # PgBouncer before 1.23
                assert "PostgreSQL's own port" in str(error)  # noqa: PT017
                with psycopg.connect(f"postgresql://postgres@127.0.0.1:{port}/postgres") as application:
                    assert application.execute("SHOW row_security").fetchall() == [("on",)]
            else:
                assert "connects through a pooler" in caplog.text
        finally:
            pooler.kill()


def test_a_silent_stream_fails_the_task_and_the_next_run_loses_nothing(database, monkeypatch):
    monkeypatch.setattr(silence_watch, "timeout_s", 1.5)
    monkeypatch.setattr(silence_watch, "_CHECK_S", 0.2)
    database.run("CREATE TABLE t (id int PRIMARY KEY)")
    with closing(SilentProxy(database.server.port)) as proxy:
        settings = {"database.port": str(proxy.port), "database.sslmode": "disable", "status.update.interval.ms": "100"}
        with Run(database, settings) as run:
            quiet_until_s = time.monotonic() + 2.5
            run.until(lambda: time.monotonic() > quiet_until_s)  # an idle stream stays open
            proxy.silence(having_sent=b"START_REPLICATION")
            database.run("INSERT INTO t VALUES (1)")
            with pytest.raises(psycopg.OperationalError):
                run.until(lambda: run.records)
            run.restart()
            run.until(lambda: run.records)
    assert summary(run.records) == [("c", 1)]


def test_a_snapshot_may_pause_before_its_last_rows(database, monkeypatch):
    monkeypatch.setattr(silence_watch, "timeout_s", 0.5)
    monkeypatch.setattr(silence_watch, "_CHECK_S", 0.1)
    database.run("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 20)")
    database.run("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (21)")
    with Run(database, {"max.batch.size": "2", "status.update.interval.ms": "100"}) as run:
        run.until(lambda: run.records)
        assert len(run.records) < 20
        time.sleep(1.5)
        run.until(lambda: len(run.records) >= 21)
    assert summary(run.records) == [("r", id) for id in range(1, 22)]
