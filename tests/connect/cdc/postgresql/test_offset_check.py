"""An offset belongs to one history: restores stop the connector, while crashes and clean failovers do not."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import psycopg
import pytest

from moldau.connect.cdc.postgresql.timelines import ServerLog, Timeline
from moldau.connect.connector import StoredStop
from tests.support.apps.postgres_capture import SERVER_SETTINGS, Database, Run, summary
from tests.support.apps.postgresql import VERSIONS, PostgreSQL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

TABLES = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); CREATE TABLE filler (n int)"
ONLY_T = {"table.include.list": "public.t"}
LOG_END = "SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint"
CONFIRMED = "SELECT (confirmed_flush_lsn - '0/0')::bigint FROM pg_replication_slots WHERE slot_name = 'debezium'"
SMALL_FILES = f"{SERVER_SETTINGS}shared_buffers = 16MB\n"


@pytest.fixture(scope="module", params=[None, *(pytest.param(major, marks=pytest.mark.prove) for major in VERSIONS)])
def server(request: pytest.FixtureRequest) -> Iterator[PostgreSQL]:
    server = PostgreSQL(settings=SMALL_FILES, version=request.param)
    yield server
    server.stop()


@pytest.fixture
def source(server: PostgreSQL) -> Iterator[Database]:
    database = Database(server)
    database.run(TABLES)
    yield database
    database.connection.close()


def reconnect(database: Database, server: PostgreSQL | None = None) -> None:
    database.connection.close()
    database.connection = psycopg.connect((server or database.server).address, autocommit=True)


def fill(database: Database, rows: int = 2000) -> None:
    database.run(f"INSERT INTO filler SELECT generate_series(1, {rows})")


def grow_past_offset(run: Run) -> None:
    while run.database.run(LOG_END)[0][0] < run.position["lsn_commit"] + 10_000:
        fill(run.database)


def follow_to_end(run: Run) -> None:
    """Unlike `drain`, this writes no transaction."""
    [(end,)] = run.database.run(LOG_END)
    run.until(lambda: run.position.get("lsn_commit", 0) >= end and "moldau_snapshot" not in run.position)


def captured_once(source: Database) -> Run:
    with Run(source, ONLY_T) as run:
        run.drain()
    return run


def test_a_disk_snapshot_that_is_put_back_stops_however_far_the_log_grows(source: Database) -> None:
    run = captured_once(source)
    backup = source.server.back_up()
    reconnect(source)
    fill(source)
    source.run("INSERT INTO t VALUES (2)")
    with run:
        run.drain()
    source.server.restore(backup)
    reconnect(source)
    source.run("INSERT INTO t VALUES (3)")
    with pytest.raises(StoredStop, match=r"the log ends at.*snapshot.mode=when_needed"), run:
        pass
    grow_past_offset(run)
    with pytest.raises(StoredStop, match="lacks the last captured transaction"), run:
        pass

    run.settings["snapshot.mode"] = "when_needed"
    before = len(run.records)
    with run:
        follow_to_end(run)
    assert summary(run.records[before:]) == [("r", 1), ("r", 3)]

    # No transaction has been captured since that snapshot, whose rows are gone again.
    source.server.restore(backup)
    reconnect(source)
    grow_past_offset(run)
    run.settings["snapshot.mode"] = "initial"
    with pytest.raises(StoredStop, match="lacks the point"), run:
        pass


def test_a_restore_is_noticed_when_only_other_tables_were_written(source: Database) -> None:
    run = captured_once(source)
    backup = source.server.back_up()
    reconnect(source)
    fill(source)
    with run:
        follow_to_end(run)
    source.server.restore(backup)
    reconnect(source)
    source.run("INSERT INTO t VALUES (2)")
    grow_past_offset(run)
    # PostgreSQL 14 also sends the empty transactions of other tables.
    with pytest.raises(StoredStop, match=r"has a transaction at|lacks the last"), run:
        pass


def test_a_recovery_to_a_new_timeline_stops(source: Database) -> None:
    run = captured_once(source)
    backup = source.server.back_up()
    reconnect(source)
    fill(source)
    with run:
        run.drain()
    source.server.restore(backup, new_timeline=True)
    reconnect(source)
    grow_past_offset(run)
    with pytest.raises(StoredStop, match=r"is on timeline \d+, but the server's timeline"), run:
        pass


def test_a_new_timeline_that_lacks_no_captured_change_is_read_from_its_start(source: Database) -> None:
    if source.connection.info.server_version < 150000:
        pytest.skip("the transactions of other tables are captured too, as empty ones")
    run = captured_once(source)
    backup = source.server.back_up()
    reconnect(source)
    fill(source)
    with run:
        follow_to_end(run)
    source.server.restore(backup, new_timeline=True)
    reconnect(source)
    source.run("INSERT INTO t VALUES (2)")
    with run:
        assert summary(run.drain()) == [("c", 2)]


def test_a_crash_that_moves_the_slot_back_does_not_stop(source: Database) -> None:
    def crash() -> None:
        run.stop()
        source.server.kill()
        source.server.start()
        reconnect(source)
        assert source.run(CONFIRMED)[0][0] <= run.position["lsn_commit"]
        run.restart()

    with Run(source, ONLY_T | {"max.batch.size": "10"}) as run:
        follow_to_end(run)
        crash()
        source.run("INSERT INTO t VALUES (2)")
        fill(source)
        follow_to_end(run)
        crash()
        source.run("INSERT INTO t SELECT generate_series(3, 99)")
        run.until(lambda: run.position.get("moldau_changes"))
        crash()
        run.drain()
    assert summary(run.records) == [("r", 1), *(("c", number) for number in range(2, 100))]


def test_the_offset_of_another_cluster_stops(source: Database, database: Database) -> None:
    run = captured_once(source)
    database.run(TABLES)
    captured_once(database)
    run.settings |= database.settings
    with pytest.raises(StoredStop, match="pg_upgrade or loaded from a dump"), run:
        pass


def test_an_offset_that_a_user_moved_forward_skips_changes(source: Database) -> None:
    run = captured_once(source)
    source.run("INSERT INTO t VALUES (2)")
    run.positions.set(run.source.partition, {**run.position, "lsn_commit": source.run(LOG_END)[0][0]})
    source.run("INSERT INTO t VALUES (3)")
    with run:
        assert summary(run.drain()) == [("c", 3)]


def test_an_offset_without_a_history_resumes_and_gets_one(source: Database) -> None:
    run = captured_once(source)
    fields = ("lsn", "lsn_proc", "lsn_commit", "txId", "ts_usec", "moldau_lists", "moldau_tables")
    run.positions.set(run.source.partition, {name: run.position[name] for name in fields if name in run.position})
    source.run("INSERT INTO t VALUES (2)")
    with run:
        assert summary(run.drain()) == [("c", 2)]
    assert "moldau_log" in run.position


def test_a_stored_history_is_read(source: Database) -> None:
    run = Run(source, ONLY_T)
    with run:
        partition = run.source.partition
    history = (
        '{"system":"7723956713107258681","publication":"dbz_publication","since":90,"offset":100,'
        '"timeline":[2,50],"last":[95,740,1798373814000000],"mark":[96,99,"5f0c2a"]}'
    )
    run.positions.set(partition, {"lsn": 100, "lsn_commit": 100, "moldau_lists": 1, "moldau_log": history})
    with pytest.raises(StoredStop, match="belongs to database cluster 7723956713107258681"), run:
        pass


def test_changes_from_while_the_publication_was_gone_stop(source: Database) -> None:
    run = captured_once(source)
    source.run("DROP PUBLICATION dbz_publication", "INSERT INTO t VALUES (2)")
    source.run("CREATE PUBLICATION dbz_publication FOR TABLE t")
    with pytest.raises(StoredStop, match="did not exist when some changes were made"), run:
        run.drain()


def test_a_paused_task_does_not_hold_up_a_shutdown(source: Database) -> None:
    with Run(source, ONLY_T | {"status.update.interval.ms": "20"}) as run:
        run.drain()
        source.run("INSERT INTO t VALUES (2)")
        source.server.shut_down()
        source.server.start()
        reconnect(source)
        run.restart()
        assert summary(run.drain()) == [("c", 2)]


def test_a_timeline_is_known_by_its_number_and_its_start() -> None:
    log = ServerLog("1", 900, False, [Timeline(1, 0), Timeline(2, 300), Timeline(4, 700)])
    assert [log.left_at(timeline) for timeline in log.timelines] == [300, 700, None]
    assert log.left_at(Timeline(2, 310)) == log.left_at(Timeline(3, 500)) == 0


@pytest.mark.parametrize("version", [18, pytest.param(17, marks=pytest.mark.prove)])
@pytest.mark.parametrize("lags", [False, True])
def test_a_failover_stops_only_if_the_standby_lagged(lags: bool, version: int) -> None:
    with ExitStack() as stack:
        primary = PostgreSQL(settings=SMALL_FILES, version=version)
        stack.callback(primary.stop)
        source = Database(primary)
        stack.callback(lambda: source.connection.close())
        source.run(TABLES, "SELECT pg_create_physical_replication_slot('standby', true)")
        follower = (
            "hot_standby_feedback = on\nprimary_slot_name = 'standby'\nsync_replication_slots = on\n"
            "wal_receiver_status_interval = 1\n"
        )
        standby = PostgreSQL(settings=follower, standby_of=primary)
        stack.callback(standby.stop)
        run = Run(source, ONLY_T)
        if lags:  # the setting also applies to a slot that exists
            run.catch_up()
        run.settings["slot.failover"] = "true"
        with run:
            with psycopg.connect(standby.address, autocommit=True) as watcher:
                is_synced = "SELECT 1 FROM pg_replication_slots WHERE synced AND NOT temporary"

                def slot_is_synced() -> bool:
                    source.run("SELECT txid_current(), pg_log_standby_snapshot()")
                    run.drain()
                    return bool(watcher.execute(is_synced).rowcount)

                wait_until(slot_is_synced, "the standby has the slot")
            if lags:
                standby.kill()
            source.run("INSERT INTO t VALUES (2)")
            run.drain()
        primary.shut_down()
        if lags:
            standby.start()
        standby.promote()
        reconnect(source, standby)
        source.run("INSERT INTO t VALUES (3)")
        grow_past_offset(run)
        run.settings["database.port"] = str(standby.port)
        if lags:
            with pytest.raises(StoredStop, match="timeline 2 lacks a part"), run:
                pass
        else:
            with run:
                run.drain()
            assert summary(run.records) == [("r", 1), ("c", 2), ("c", 3)]
