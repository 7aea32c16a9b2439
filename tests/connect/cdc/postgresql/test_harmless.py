"""Capture never makes the application's statements fail, and stops for what it cannot capture whole."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Iterator

import psycopg
import pytest

from moldau.core.base.errors import ConfigError
from tests.support.apps.postgres_capture import SERVER_SETTINGS, Database, Run, summary
from tests.support.apps.postgresql import VERSIONS, PostgreSQL
from tests.support.scale import only_in_prove

pytestmark = pytest.mark.external

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1)"
GENERATED = "CREATE TABLE {0} (id int PRIMARY KEY, v int, twice int GENERATED ALWAYS AS (v * 2) {1})"
ONLY_T = {"table.include.list": "public.t"}
EAGER = {"table.poll.interval.ms": "1"}
NEVER_FULL = {"moldau.replica.identity.full.enabled": "false"}
READER = {"database.user": "limited"}


@pytest.fixture(scope="module", params=[None, *only_in_prove(*VERSIONS)])
def server(request: pytest.FixtureRequest) -> Iterator[PostgreSQL]:
    if request.param is None:
        yield request.getfixturevalue("logical_server")
        return
    server = PostgreSQL(settings=SERVER_SETTINGS, version=request.param)
    yield server
    server.stop()


@pytest.fixture
def source(server: PostgreSQL) -> Iterator[Database]:
    database = Database(server)
    database.run("DROP ROLE IF EXISTS limited", "CREATE ROLE limited LOGIN REPLICATION")
    database.run("GRANT USAGE ON SCHEMA public TO limited")
    yield database
    database.connection.close()


@pytest.fixture
def without_trigger(source: Database) -> None:
    """Leave what an administrator leaves who drops the event trigger, so that the connector must repair tables."""
    source.run("CREATE SCHEMA moldau_capture")


on_18 = pytest.mark.parametrize("server", [18], indirect=True)
also_on_18 = pytest.mark.parametrize("server", [18, None, *only_in_prove(14, 17)], indirect=True)


def require_version(source: Database, least: int) -> None:
    if source.connection.info.server_version // 10000 < least:
        pytest.skip("not in this version of PostgreSQL")


def statements_in(error: pytest.ExceptionInfo[ConfigError]) -> list[str]:
    return re.findall(r"^  (.*)", str(error.value), re.MULTILINE)


def statements_of(run: Run) -> list[str]:
    with pytest.raises(ConfigError) as raised, run:
        pass
    return statements_in(raised)


def has_all_tables(source: Database) -> bool:
    return bool(source.run("SELECT 1 FROM pg_publication WHERE puballtables"))


def published(source: Database) -> list[str]:
    return [name for (name,) in source.run("SELECT tablename FROM pg_publication_tables ORDER BY 1")]


def test_a_later_table_gives_each_of_its_changes(source: Database) -> None:
    source.run(TABLE)
    with Run(source) as run:
        run.drain()
        source.run("CREATE TABLE outbox (id int PRIMARY KEY); INSERT INTO outbox VALUES (7); DELETE FROM outbox")
        assert summary(run.drain()) == [("c", 7), ("d", 7), (None, 7)]


@pytest.mark.parametrize("columns", ["v int", "v int, twice int GENERATED ALWAYS AS (v * 2) STORED"])
@pytest.mark.usefixtures("without_trigger")
def test_a_later_table_without_a_key_is_captured_and_becomes_writable(source: Database, columns: str) -> None:
    source.run(TABLE)
    run = Run(source, {"snapshot.generated.columns": "false", "column.exclude.list": ".*twice"})
    run.catch_up()
    source.run(f"CREATE TABLE log ({columns})", "INSERT INTO log VALUES (1)")
    assert summary(run.catch_up())[0] == ("c", 1)
    assert run.source.counts["identity_repairs"] == 1
    source.run("UPDATE log SET v = 2")
    assert summary(run.catch_up()) == [("u", 2)]
    assert has_all_tables(source)


@pytest.mark.usefixtures("without_trigger")
def test_a_captured_table_without_a_key_outlasts_its_lock_and_a_replacement(
    source: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("moldau.connect.cdc.postgresql.setup.setup_runner._EXCLUSIVE_PAUSE_S", 0)
    source.run(TABLE)
    run = Run(source, {"table.exclude.list": "public.other", "moldau.table.lock.timeout.ms": "10"})
    run.catch_up()
    source.run("CREATE TABLE log (v int)", "CREATE TABLE other (v int)", "INSERT INTO log VALUES (1)")
    with psycopg.connect(source.server.address) as report:
        report.execute("SELECT FROM log")
        assert summary(run.catch_up()) == [("c", 1)]
    assert published(source) == ["log", "t"]
    source.run("INSERT INTO log VALUES (2)", "CREATE TABLE later (v int)", "INSERT INTO later VALUES (3)")
    assert summary(run.catch_up()) == [("c", 2), ("r", 3)]
    source.run("DELETE FROM log", "DELETE FROM later", "DELETE FROM other")


@pytest.mark.parametrize("mode", ["all_tables", "filtered"])
def test_a_table_that_may_not_get_a_full_identity_is_taken_out_and_stops_the_task(source: Database, mode: str) -> None:
    source.run(TABLE)
    run = Run(source, NEVER_FULL | {"publication.autocreate.mode": mode})
    run.catch_up()
    source.run("ALTER TABLE t DROP CONSTRAINT t_pkey")
    statements = statements_of(run)
    source.run("UPDATE t SET v = 2")
    assert statements_of(run) == statements
    source.run(*statements)
    assert summary(run.catch_up())[-1] == ("r", 1, 2)


def test_a_later_table_without_a_key_is_asked_for_by_a_list(source: Database, caplog: pytest.LogCaptureFixture) -> None:
    source.run(TABLE)
    with Run(source, EAGER | {"publication.autocreate.mode": "filtered"}) as run:
        run.drain()
        source.run("CREATE TABLE later (v int)")
        run.until(lambda: run.source.gauges["unpublished_tables"] == 1)
        source.run("INSERT INTO later VALUES (3)", "UPDATE later SET v = 4")
        assert "ALTER TABLE public.later REPLICA IDENTITY FULL;" in caplog.text
        source.run("ALTER TABLE later REPLICA IDENTITY FULL")
        run.until(lambda: ("r", 4) in summary(run.records))
    assert "public.later is published only from now on" in caplog.text


@on_18
def test_a_virtual_column_that_is_added_to_a_full_identity_stops_the_task(source: Database) -> None:
    source.run(TABLE, "ALTER TABLE t REPLICA IDENTITY FULL")
    run = Run(source, {"snapshot.generated.columns": "false"})
    run.catch_up()
    source.run("ALTER TABLE t ADD twice int GENERATED ALWAYS AS (v * 2) VIRTUAL")
    statements = statements_of(run)
    source.run("UPDATE t SET v = 2", *statements)
    assert summary(run.catch_up())[-1] == ("r", 1, 2)


@pytest.mark.parametrize("via_root", ["false", "true"])
@pytest.mark.usefixtures("without_trigger")
def test_a_lagging_stream_reads_across_the_replacement_of_its_publication(source: Database, via_root: str) -> None:
    source.run(TABLE, "CREATE TABLE unused (id int PRIMARY KEY)")
    source.run("CREATE TABLE p (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE p1 PARTITION OF p DEFAULT")
    run = Run(source, {"table.include.list": "public.(t|p|p1|outbox)", "publish.via.partition.root": via_root})
    run.catch_up()
    source.run("CREATE TABLE outbox (id int PRIMARY KEY); INSERT INTO outbox VALUES (7); DELETE FROM outbox")
    source.run("INSERT INTO p VALUES (1)", "CREATE TABLE keyless (v int)", "UPDATE t SET v = 2")
    with run:
        source.run("UPDATE keyless SET v = 1", "UPDATE t SET v = 3", "INSERT INTO p VALUES (2)")
        assert summary(run.drain()) == [("c", 7), ("d", 7), (None, 7), ("c", 1), ("u", 1, 2), ("u", 1, 3), ("c", 2)]
    assert published(source) == ["outbox", "p" if via_root == "true" else "p1", "t"]
    assert run.catch_up() == []


@pytest.mark.usefixtures("without_trigger")
def test_a_replacement_waits_for_a_writer_and_keeps_the_tables_of_other_slots(
    source: Database, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("moldau.connect.cdc.postgresql.setup.setup_runner._EXCLUSIVE_PAUSE_S", 0)
    source.run(TABLE, "CREATE TABLE u (id int PRIMARY KEY)")
    run = Run(source, ONLY_T | {"moldau.table.lock.timeout.ms": "10"})
    other = Run(source, {"table.include.list": "public.u", "slot.name": "other"})
    run.catch_up()
    other.catch_up()
    source.run("CREATE TABLE keyless (v int)")
    with psycopg.connect(source.server.address) as writer:
        writer.execute("UPDATE t SET v = 2")
        run.catch_up()
        source.run("INSERT INTO u VALUES (1)")
    assert has_all_tables(source)
    assert "moldau.table.lock.timeout.ms" in caplog.text
    assert summary(run.catch_up()) == [("u", 1, 2)]
    source.run("DELETE FROM keyless", "INSERT INTO u VALUES (2)")
    assert summary(other.catch_up()) == [("c", 1), ("c", 2)]


@pytest.mark.parametrize("kind", ["STORED", "VIRTUAL"])
@pytest.mark.parametrize("is_later", [False, True])
@on_18
def test_a_generated_column_of_another_table_never_blocks_writes(source: Database, kind: str, is_later: bool) -> None:
    run = Run(source, ONLY_T | {"snapshot.generated.columns": "false"})
    source.run(TABLE)
    if is_later:
        run.catch_up()
    source.run(GENERATED.format("other", kind), "ALTER TABLE other REPLICA IDENTITY FULL")
    run.catch_up()
    source.run("DELETE FROM other")
    assert summary(run.records) == [("r", 1, 1)]


def test_a_publication_that_makes_a_table_reject_writes_is_reported(
    source: Database, caplog: pytest.LogCaptureFixture
) -> None:
    source.run(TABLE, "CREATE TABLE other (v int)", "CREATE PUBLICATION dbz_publication FOR ALL TABLES")
    with Run(source, ONLY_T) as run:
        assert summary(run.drain()) == [("r", 1, 1)]
    assert "ALTER TABLE public.other REPLICA IDENTITY FULL;" in caplog.text
    assert has_all_tables(source)


@pytest.mark.parametrize("has_generated", ["true", "false"])
def test_stored_generated_columns_in_an_identity_stay_writable(source: Database, has_generated: str) -> None:
    source.run(TABLE)
    settings = {"table.include.list": "public.t,public.lines", "snapshot.generated.columns": has_generated}
    with Run(source, settings) as run:
        for name in ("lines", "other"):
            source.run(GENERATED.format(name, "STORED"), f"ALTER TABLE {name} REPLICA IDENTITY FULL")
        run.restart()
        run.drain()
        source.run("INSERT INTO lines VALUES (1, 1)", "UPDATE lines SET v = 2", "DELETE FROM other")
        assert summary(run.drain())[-1][:3] == ("u", 1, 2)


@on_18
def test_a_virtual_column_in_a_full_identity_is_not_published(source: Database) -> None:
    source.run(GENERATED.format("t", "VIRTUAL"), "ALTER TABLE t REPLICA IDENTITY FULL", "INSERT INTO t VALUES (1, 1)")
    run = Run(source)
    statements = statements_of(run)
    source.run("UPDATE t SET v = 2", *statements)
    with run:
        source.run("UPDATE t SET v = 3")
        assert summary(run.drain())[-1] == ("u", 1, 3, 6)


@pytest.mark.parametrize(("members", "identity"), [("t", "NOTHING"), ("t (id)", "FULL")])
def test_an_identity_that_would_reject_writes_is_not_set(source: Database, members: str, identity: str) -> None:
    require_version(source, 15)
    source.run(TABLE, f"CREATE PUBLICATION of_others FOR TABLE {members}")
    run = Run(source, {"replica.identity.autoset.values": f"public.t:{identity}"})
    with pytest.raises(ConfigError, match=r"would make public\.t reject UPDATE"), run:
        pass
    source.run("UPDATE t SET v = 2")


def test_the_application_does_not_queue_behind_a_change_of_the_identity(source: Database) -> None:
    source.run(TABLE, "SET lock_timeout = '1500ms'")
    statements: list[str] = []
    run = Run(source, {"replica.identity.autoset.values": "public.t:FULL"})
    with psycopg.connect(source.server.address) as report:
        report.execute("SELECT FROM t")
        starting = threading.Thread(target=lambda: statements.extend(statements_of(run)))
        starting.start()
        try:
            while starting.is_alive():
                source.run("UPDATE t SET v = v + 1")
                time.sleep(0.02)
        finally:
            starting.join()
    assert "the table is in use" in statements[0]


@also_on_18
def test_sessions_survive_the_time_limits_of_the_server(source: Database) -> None:
    limits = ["statement_timeout", "idle_in_transaction_session_timeout", "idle_session_timeout", "lock_timeout"]
    limits += ["wal_sender_timeout"] + ["transaction_timeout"] * (source.connection.info.server_version >= 170000)
    source.run(TABLE, "GRANT SELECT ON t TO limited", "CREATE PUBLICATION dbz_publication FOR TABLE t")
    source.run(*(f"ALTER ROLE limited SET {name} = 700" for name in limits))
    with psycopg.connect(source.server.address) as writer:
        writer.execute("INSERT INTO t VALUES (2, 2)")  # the new slot waits for it
        commit = threading.Timer(1.0, writer.commit)
        commit.start()
        with Run(source, READER) as run:
            time.sleep(0.9)  # in the snapshot's transaction
            run.drain()
            time.sleep(0.9)  # as a paused task
            source.run("INSERT INTO t VALUES (3, 3)")
            run.drain()
        commit.join()
    assert summary(run.records) == [("r", 1, 1), ("r", 2, 2), ("c", 3, 3)]


def test_a_task_frees_the_slot_of_its_frozen_predecessor(source: Database) -> None:
    source.run(TABLE)
    with Run(source) as frozen:
        frozen.drain()
        successor = Run(source)
        successor.positions = frozen.positions
        with successor:
            source.run("INSERT INTO t VALUES (2, 2)")
            assert summary(successor.drain()) == [("c", 2, 2)]


def test_a_connector_of_the_same_name_elsewhere_keeps_its_slot(
    source: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("moldau.connect.cdc.postgresql.replication._RELEASE_WAIT_S", 0.1)
    source.run(TABLE)
    with Run(source) as owner:
        owner.drain()
        with pytest.raises(ConfigError, match=r"its own slot\.name"), Run(source) as other:
            other.until(lambda: False)
        source.run("INSERT INTO t VALUES (2, 2)")
        assert summary(owner.drain()) == [("c", 2, 2)]


@pytest.mark.parametrize(
    "restriction",
    ["GRANT SELECT ON t TO limited; ALTER TABLE t ENABLE ROW LEVEL SECURITY", "GRANT SELECT (id) ON t TO limited"],
)
def test_hidden_rows_or_columns_stop_with_the_statements_that_show_them(source: Database, restriction: str) -> None:
    source.run(TABLE, restriction, "CREATE PUBLICATION dbz_publication FOR TABLE t")
    run = Run(source, READER)
    source.run(*statements_of(run))
    with run:
        assert summary(run.drain()) == [("r", 1, 1)]


def test_a_table_that_is_only_streamed_needs_no_right_to_read_it(source: Database) -> None:
    source.run(TABLE, "GRANT SELECT ON t TO limited", "CREATE PUBLICATION dbz_publication FOR TABLE t")
    with Run(source, READER) as run:
        run.drain()
        source.run("REVOKE SELECT ON t FROM limited", "INSERT INTO t VALUES (2, 2)")
        run.restart()
        assert summary(run.drain()) == [("c", 2, 2)]
        source.run("ALTER ROLE limited NOREPLICATION")
    assert "GRANT rds_replication" in statements_of(run)[0]


@also_on_18
def test_a_key_with_a_generated_column_is_whole(source: Database) -> None:
    source.run(
        "CREATE TABLE t (team int, mail text, login text GENERATED ALWAYS AS (lower(mail)) STORED, "
        "PRIMARY KEY (team, login)); INSERT INTO t VALUES (1, 'Ann')"
    )
    run = Run(source)
    keys = [{"team": 1, "login": "ann"}, {"team": 1, "login": "bob"}]
    if source.connection.info.server_version < 180000:
        [statement] = statements_of(run)
        assert "generated key column login" in statement
        source.run(statement)
        run.settings["message.key.columns"] = re.findall(r"message.key.columns=(\S+)", statement)[0]
        keys = [{"team": 1, "mail": "Ann"}, {"team": 1, "mail": "Bob"}]
    with run:
        source.run("INSERT INTO t VALUES (1, 'Bob')", "DELETE FROM t WHERE login = 'ann'")
        assert [record.key for record in run.drain()] == [*keys, keys[0], keys[0]]


@pytest.mark.parametrize(
    "flaw",
    [
        "CREATE UNIQUE INDEX other ON t (v); ALTER TABLE t REPLICA IDENTITY USING INDEX other",
        "CREATE PUBLICATION dbz_publication FOR TABLE t (v)",
    ],
)
def test_a_key_that_changes_lack_stops_with_the_statement_that_adds_it(source: Database, flaw: str) -> None:
    require_version(source, 15)
    source.run(TABLE, "ALTER TABLE t ALTER v SET NOT NULL", flaw)
    run = Run(source)
    [statement] = statements_of(run)
    assert "lacks the key column id" in statement
    source.run(statement)
    with run:
        source.run("UPDATE t SET id = 2")
        assert summary(run.drain()) == [("r", 1, 1), ("d", 1), (None, 1), ("c", 2, 1)]


def test_a_running_job_whose_identity_lacks_the_key_goes_on_until_a_delete(
    source: Database, caplog: pytest.LogCaptureFixture
) -> None:
    source.run(TABLE, "ALTER TABLE t ALTER v SET NOT NULL", "CREATE UNIQUE INDEX other ON t (v)")
    run = Run(source)
    run.catch_up()
    source.run("ALTER TABLE t REPLICA IDENTITY USING INDEX other", "UPDATE t SET v = 2")
    assert summary(run.catch_up(ONLY_T)) == [("u", 1, 2), ("r", 1, 2)]
    assert "its replica identity lacks the key column id" in caplog.text
    source.run("DELETE FROM t")
    with pytest.raises(ConfigError, match=r"a delete in public\.t lacks"):
        run.catch_up()


def test_hidden_rows_do_not_stop_a_job_for_which_no_snapshot_is_due(source: Database) -> None:
    source.run(TABLE, "GRANT SELECT ON t TO limited", "CREATE PUBLICATION dbz_publication FOR TABLE t")
    run = Run(source, READER)
    assert summary(run.catch_up()) == [("r", 1, 1)]
    source.run("ALTER TABLE t ENABLE ROW LEVEL SECURITY", "INSERT INTO t VALUES (2, 2)")
    assert summary(run.catch_up(ONLY_T)) == [("c", 2, 2)]


def test_a_chosen_key_that_changes_lack_is_reported(source: Database, caplog: pytest.LogCaptureFixture) -> None:
    source.run(TABLE)
    with Run(source, {"message.key.columns": "public.t:v"}) as run:
        assert summary(run.drain()) == [("r", 1, 1)]
    assert "REPLICA IDENTITY FULL;  /* its replica identity lacks the key column v" in caplog.text


def test_a_varying_bit_string_keeps_its_length(source: Database) -> None:
    source.run("CREATE TABLE t (id int PRIMARY KEY, mask varbit); INSERT INTO t VALUES (1, '00101')")
    with Run(source) as run:
        mask = run.drain()[0].value["after"]["mask"]
    assert (bytes(mask), mask.length) == (b"\x05", 5)


@also_on_18
@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_migration_can_update_a_table_without_a_key_while_the_connector_is_stopped(source, is_upgraded):
    source.run(TABLE, "GRANT CREATE ON SCHEMA public TO limited")
    run = Run(source, {"table.include.list": "public.(t|log)"})
    if is_upgraded:
        run.catch_up(NEVER_FULL)
    run.catch_up({"moldau.replica.identity.full.enabled": "true"})
    source.run(
        "SET ROLE limited",
        'CREATE TABLE "Scratch" AS SELECT 1 AS v; UPDATE "Scratch" SET v = 2',
        "SELECT 1 AS v INTO copied; DELETE FROM copied",
        "CREATE TABLE p (v int PRIMARY KEY) PARTITION BY LIST (v); CREATE TABLE p1 PARTITION OF p DEFAULT",
        "ALTER TABLE p DROP CONSTRAINT p_pkey; DELETE FROM p",
        "CREATE TABLE log (v int); INSERT INTO log VALUES (1); UPDATE log SET v = 2",
        "CREATE TABLE keyed (id int PRIMARY KEY)",
        "RESET ROLE",
    )
    assert summary(run.catch_up())[:2] == [("c", 1), ("u", 2)]
    source.run("DROP PUBLICATION dbz_publication", "CREATE TABLE unpublished (v int)")
    full = source.run("SELECT relname FROM pg_class WHERE relreplident = 'f' ORDER BY 1")
    assert full == [("Scratch",), ("copied",), ("log",), ("p1",)]


def test_the_event_trigger_is_removed_when_it_is_turned_off(source, caplog):
    run = Run(source)
    run.catch_up()
    assert source.run("SELECT evtname FROM pg_event_trigger") == [("moldau_replica_identity",)]
    run.catch_up(NEVER_FULL)
    assert source.run("SELECT evtname FROM pg_event_trigger") == []
    assert caplog.text.count("has created the event trigger") == 1


def test_the_warning_of_a_publication_of_all_tables_makes_scratch_tables_writable(source, caplog):
    source.run(TABLE)
    run = Run(source, ONLY_T | NEVER_FULL)
    run.catch_up()
    assert (
        "drop the publication, and set publication.autocreate.mode=filtered and snapshot.mode=when_needed"
        in caplog.text
    )
    source.run("DROP PUBLICATION dbz_publication", "UPDATE t SET v = 2")
    run.catch_up({"publication.autocreate.mode": "filtered", "snapshot.mode": "when_needed"})
    source.run("CREATE TABLE scratch AS TABLE t; UPDATE scratch SET v = 3; UPDATE t SET v = 3")
    assert summary(run.catch_up()) == [("u", 1, 3)]


def test_the_publication_is_left_to_a_running_pg_restore(source):
    source.run(TABLE, "SET application_name = pg_restore")
    run = Run(source)
    with pytest.raises(ConnectionError, match="pg_restore is running"):
        run.catch_up()
    source.run("CREATE PUBLICATION dbz_publication FOR TABLE t")
    assert summary(run.catch_up()) == [("r", 1, 1)]
