"""The SQL sink with a worker, a pooler, policies and locks around it."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import psycopg
import pytest

from moldau.client.admin.admin_client import Admin
from moldau.connect import BadRecords
from moldau.connect.runtime import task_control, worker
from moldau.connect.runtime.sink import sink_task
from moldau.connect.runtime.tasks import TaskState, WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.sql.postgresql.dialect import PostgreSQL as Connection
from moldau.connect.sql.sink.connector import SqlSink
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_connector import UPSERT, records, run
from tests.support.apps.connect_rig import QUICK, ConnectRig
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.ports import free_port
from tests.support.clients.producing import produce
from tests.support.requirements import need
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic


def _sink(target: Target, **more: str) -> dict[str, str]:
    return {"name": "c", "connector.class": "JdbcSink", "topics": "lines", "connection.url": target.url, **more}


def _write_ids(rig: ConnectRig, *ids: bytes, topic: str = "lines") -> None:
    produce(rig.connection, topic, [b'{"id":%b}' % each for each in ids])


def _once(rig: ConnectRig, config: dict[str, str]) -> WorkerTask:
    running = worker.ConnectWorker(WorkerSettings(QUICK), rig.connection, once=True)
    try:
        (task,) = running.create(config).tasks
        wait_until(lambda: not task.alive)
    finally:
        running.close()
    return task


@pytest.mark.slow
def test_no_record_is_lost_to_a_missing_table_or_a_recreated_topic(rig: ConnectRig, sqlite: Target) -> None:
    config = _sink(sqlite, **{"errors.tolerance": "all"})
    _write_ids(rig, b"1", b"2")
    assert "the table lines does not exist" in str(_once(rig, config).failure)
    sqlite.sql("CREATE TABLE lines (id int)")
    _once(rig, config)
    Admin(rig.connection).delete_topic("lines")
    assert "lines" in str(_once(rig, config).failure)
    make_topic(rig.connection.bootstrap, "lines", 1)
    _write_ids(rig, b"3", b"4", b"5")
    _once(rig, config)
    assert sqlite.sql("SELECT id FROM lines") == [(1,), (2,), (3,), (4,), (5,)]


@pytest.mark.slow
def test_once_writes_the_other_tables_before_it_fails(rig: ConnectRig, sqlite: Target) -> None:
    for topic in ("absent", "bad"):
        make_topic(rig.connection.bootstrap, topic, 1)
        _write_ids(rig, b"1", b'"x"', b"2", topic=topic)
    _write_ids(rig, b"1", b"2")
    for table in ("lines", "bad"):
        sqlite.sql(f"CREATE TABLE {table} (id int)")
    assert _once(rig, _sink(sqlite, topics="absent,bad,lines")).state is TaskState.FAILED
    assert (sqlite.sql("SELECT id FROM lines"), sqlite.sql("SELECT id FROM bad")) == ([(1,), (2,)], [(1,)])
    assert Admin(rig.connection).committed("connect-c") == {("lines", 0): 2, ("bad", 0): 1}


@pytest.mark.parametrize("target", ["postgresql", "mariadb"], indirect=True)
def test_a_locked_table_holds_up_no_other(rig: ConnectRig, target: Target) -> None:
    make_topic(rig.connection.bootstrap, "busy", 1)
    target.sql('CREATE TABLE busy (id int); CREATE TABLE "lines" (id int)')
    _write_ids(rig, b"1", topic="busy")
    with rig.worker() as running:
        with target.connect_mariadb() if target.server else psycopg.connect(target.url.removeprefix("jdbc:")) as other:
            other.cursor().execute("LOCK TABLE busy WRITE" if target.server else "LOCK TABLE busy")
            (task,) = running.create(_sink(target, topics="busy,lines", **{"moldau.lock.timeout.ms": "200"})).tasks
            wait_until(lambda: "the table busy is locked" in task.trace, state=lambda: task.trace)
            _write_ids(rig, b"2")
            wait_until(lambda: target.sql('SELECT id FROM "lines"') == [(2,)])
            assert task.state is TaskState.RUNNING
        wait_until(lambda: target.sql("SELECT id FROM busy") == [(1,)] and not task.trace)


def test_the_records_before_a_rejected_one_are_written(rig: ConnectRig, sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE lines (id int)")
    _write_ids(rig, b"1", b'"x"', b"2")
    assert str(_once(rig, _sink(sqlite)).failure).startswith("lines-0, offset 1: ")
    assert sqlite.sql("SELECT id FROM lines") == [(1,)]


@pytest.mark.slow
def test_deleting_a_connector_cancels_its_statement(
    rig: ConnectRig, postgresql: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_control, "_INTERRUPT_AFTER_S", 0.0)
    postgresql.sql("CREATE TABLE lines (id int)")
    _write_ids(rig, b"1")
    waiting = "SELECT 1 FROM pg_locks WHERE NOT granted"
    with psycopg.connect(postgresql.url.removeprefix("jdbc:")) as other, rig.worker() as running:
        other.execute("LOCK lines")
        (task,) = running.create(_sink(postgresql)).tasks
        wait_until(lambda: bool(postgresql.sql(waiting)))
        running.delete("c")
        assert not task.alive
        assert not postgresql.sql(waiting)


@pytest.mark.slow
def test_a_lost_connection_skips_no_record(rig: ConnectRig, postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE lines (id int)")
    _write_ids(rig, b"1", b"2", b"3")
    terminate = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT granted AND mode = 'RowExclusiveLock'"
    with psycopg.connect(postgresql.url.removeprefix("jdbc:")) as other, rig.worker() as running:
        other.execute("LOCK lines IN SHARE MODE")  # the sink waits in the middle of its batch
        running.create(_sink(postgresql, **{"errors.tolerance": "all"}))
        wait_until(lambda: bool(postgresql.sql(terminate)))
        other.commit()
        offsets = "SELECT next_offset FROM moldau_connect_offsets WHERE topic NOT LIKE 'moldau:%'"
        wait_until(lambda: postgresql.sql(offsets) == [(3,)])
    assert postgresql.sql("SELECT id FROM lines ORDER BY id") == [(1,), (2,), (3,)]


def test_once_ends_when_the_records_do_not_come(
    rig: ConnectRig, sqlite: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sink_task, "_ONCE_SILENCE_S", 0.0)
    monkeypatch.setattr(sink_task.SinkTask, "_read", lambda self: [])  # as from a partition without a leader
    _write_ids(rig, b"1")
    assert "although it is not at the end of its topics" in str(_once(rig, _sink(sqlite)).failure)


def test_a_policy_rejects_single_rows(postgresql: Target) -> None:
    postgresql.sql(
        """CREATE TABLE t (id int); ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (id <> 3);
        CREATE ROLE limited; GRANT ALL ON SCHEMA public TO limited; GRANT ALL ON t TO limited"""
    )
    limited = Target(f"{postgresql.url}?options=-crole%3Dlimited")
    group = run(limited, {}, records(*((None, {"id": number}) for number in range(20))))
    assert [each.offset for each in group.refused] == [3]
    assert postgresql.sql("SELECT count(*) FROM t") == [(19,)]


@pytest.mark.parametrize(("skips", "named"), [(False, 1), (True, 200)])
def test_bad_records_are_found_without_looking_the_table_up_for_each(
    postgresql: Target, monkeypatch: pytest.MonkeyPatch, skips: bool, named: int
) -> None:
    postgresql.sql("CREATE TABLE t (id int)")
    sink = SqlSink("c", {"connection.url": postgresql.url})
    sink.skips_bad_records = skips
    sink.start()
    looked_up = []
    find = Connection.find
    monkeypatch.setattr(Connection, "find", lambda self, name: looked_up.append(name) or find(self, name))
    with pytest.raises(BadRecords) as caught:
        sink.put(records(*[(None, {"id": "x"})] * 200))
    sink.stop()
    assert len(caught.value.reasons) == named
    assert len(looked_up) <= 2


def _accepts(url: str) -> bool:
    try:
        psycopg.connect(url).close()
    except psycopg.OperationalError:
        return False
    return True


@pytest.mark.slow
def test_sinks_share_one_connection_of_a_pooler(
    postgresql: Target, postgresql_server: PostgreSQL, tmp_path: Path
) -> None:
    postgresql.sql("CREATE TABLE a (id int PRIMARY KEY, v float8); CREATE TABLE b (id int PRIMARY KEY, v bigint)")
    port = free_port()
    settings = tmp_path / "pool.ini"
    settings.write_text(
        f"[databases]\ndb = host=127.0.0.1 port={postgresql_server.port} dbname=postgres user=postgres\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        f"pool_mode = transaction\ndefault_pool_size = 1\n{'user = nobody' if os.getuid() == 0 else ''}\n"
    )
    pooled = Target(f"postgresql://postgres@127.0.0.1:{port}/db")
    with subprocess.Popen([need("pgbouncer"), "-q", str(settings)]) as pooler:
        try:
            wait_until(lambda: _accepts(pooled.url))
            for topic in "ab":
                run(pooled, UPSERT, records(*((key, {"v": 42}) for key in range(1000)), topic=topic))
        finally:
            pooler.kill()
    assert postgresql.sql("SELECT v, count(*) FROM b GROUP BY v") == [(42, 1000)]
