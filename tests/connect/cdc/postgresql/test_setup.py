"""The slot and the publication, and what a user is told when they are not in order."""

from __future__ import annotations

import re
from contextlib import closing

import pytest

from moldau.core.base.errors import ConfigError
from tests.support.apps.postgres_capture import Database, Run, summary
from tests.support.apps.postgresql import PostgreSQL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

TABLE = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)"
CONFIRMED = "SELECT (confirmed_flush_lsn - '0/0')::bigint FROM pg_replication_slots"


def statements_of(run: Run) -> list[str]:
    with pytest.raises(ConfigError) as raised, run:
        pass
    return re.findall(r"^  (.*)", str(raised.value), re.MULTILINE)


def test_the_statements_for_a_user_without_rights_are_enough(database: Database) -> None:
    database.run(TABLE, "CREATE TABLE keyless (v int)", "DROP ROLE IF EXISTS reader", "CREATE ROLE reader LOGIN")
    run = Run(database, {"database.user": "reader"})
    statements = statements_of(run)
    assert [" ".join(each.split()[:2]) for each in statements] == [
        "ALTER ROLE",
        "ALTER TABLE",
        "CREATE PUBLICATION",
        "GRANT USAGE",
        "GRANT SELECT",
    ]
    database.run(*statements)
    with run:
        assert summary(run.drain()) == [("r", 1)]
    database.run("CREATE TABLE more (id int PRIMARY KEY); GRANT SELECT ON more TO reader")
    run.settings["table.include.list"] = "public.t,public.more"
    assert statements_of(run) == ['ALTER PUBLICATION "dbz_publication" ADD TABLE ONLY public.more;']
    database.run("REVOKE SELECT ON more FROM reader")
    assert statements_of(run)[-1] == "GRANT SELECT ON public.more TO reader;"


def test_an_unprepared_server_gets_the_statements_that_fix_it() -> None:
    server = PostgreSQL()
    try:
        database = Database(server)
        with closing(database.connection):
            assert statements_of(Run(database))[0].startswith("ALTER SYSTEM SET wal_level = logical;")
            assert database.run("SELECT FROM pg_publication") == []
            server.kill()
            server.data.joinpath("pg_hba.conf").write_text("host all postgres 127.0.0.1/32 trust\n")
            server.start()
            line, reload = statements_of(Run(database, {"database.user": "reader"}))
            assert (line, reload) == ('host "postgres" "reader" 127.0.0.1/32 scram-sha-256', "SELECT pg_reload_conf();")
    finally:
        server.stop()


def test_a_table_without_a_key_stays_writable(database: Database) -> None:
    database.run(TABLE, "CREATE TABLE keyless (v int); INSERT INTO keyless VALUES (1)")
    assert statements_of(Run(database))[0].startswith("ALTER TABLE public.keyless REPLICA IDENTITY FULL;")
    with Run(database, {"table.include.list": "public.t"}) as run:
        database.run("UPDATE keyless SET v = 2")
        assert summary(run.drain()) == [("r", 1)]
        run.restart({"table.include.list": ".*", "replica.identity.autoset.values": "public.keyless:FULL"})
        database.run("UPDATE keyless SET v = 3")
        assert summary(run.drain())[-1][1] == 3


def test_the_identity_moves_to_another_index(database: Database) -> None:
    database.run(
        "CREATE TABLE t (id int PRIMARY KEY); CREATE UNIQUE INDEX a ON t (id); CREATE UNIQUE INDEX b ON t (id)"
    )
    with Run(database, {"replica.identity.autoset.values": "public.t:INDEX a"}) as run:
        run.drain()
        run.restart({"replica.identity.autoset.values": "public.t:INDEX b"})
        assert database.run("SELECT indexrelid::regclass::text FROM pg_index WHERE indisreplident") == [("b",)]


def test_a_partitioned_table_without_its_partitions_is_explained(database: Database) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE p PARTITION OF t DEFAULT")
    assert "publish_via_partition_root" in statements_of(Run(database, {"table.include.list": "public.t"}))[0]


def test_the_slot_follows_commits_and_advances_while_the_tables_are_quiet(database: Database) -> None:
    database.run(TABLE, "CREATE TABLE other (v text)")
    with Run(database, {"table.include.list": "public.t", "status.update.interval.ms": "20"}) as run:
        run.drain()
        database.run(
            "INSERT INTO other SELECT md5(n::text) FROM generate_series(1, 9999) n", "INSERT INTO t VALUES (2)"
        )
        while (batch := run.source.poll(1.0)) is None or not batch.records:  # returned, but never committed
            pass
        wait_until(lambda: run.source.gauges.get("slot_lag_bytes", 0) > 500_000, "the lag shows")
        assert database.run(CONFIRMED)[0][0] <= run.position["lsn_commit"]
        run.restart()
        assert summary(run.drain()) == [("c", 2)]
        database.run("INSERT INTO other VALUES ('quiet')")
        [(end,)] = database.run("SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint")
        run.until(lambda: database.run(CONFIRMED)[0][0] >= end)
        run.until(lambda: run.source.gauges["slot_lag_bytes"] < 500_000)


@pytest.mark.parametrize("fate", ["does not exist", "created again", "invalidated", "publication"])
def test_lost_changes_stop_the_connector(database: Database, fate: str) -> None:
    database.run(TABLE)
    with Run(database) as run:
        run.drain()
    wait_until(lambda: not database.run("SELECT 1 FROM pg_replication_slots WHERE active"), "the slot is free")
    database.run("INSERT INTO t VALUES (2)")
    if fate == "invalidated":
        database.run("ALTER SYSTEM SET max_slot_wal_keep_size = 0", "SELECT pg_reload_conf()")
        lost = "SELECT 1 FROM pg_replication_slots WHERE wal_status = 'lost'"
        wait_until(lambda: database.run("SELECT txid_current(), pg_switch_wal()", "CHECKPOINT", lost), "it is lost")
        database.run("ALTER SYSTEM RESET max_slot_wal_keep_size", "SELECT pg_reload_conf()")
    elif fate == "publication":
        database.run("DROP PUBLICATION dbz_publication")
    else:
        database.drop_slots()
    if fate == "created again":
        database.run("SELECT pg_create_logical_replication_slot('debezium', 'pgoutput')")
    with pytest.raises(ConfigError, match=f"{fate}.*moldau connector repair"), run:
        pass
    run.settings["snapshot.mode"] = "when_needed"
    with run:
        database.run("INSERT INTO t VALUES (3)")
        assert summary(run.drain()) == [("r", 1), ("r", 2), ("c", 3)]
