"""A reader has the table's rows also where the log lacks generated columns, or the old key of an update."""

from __future__ import annotations

import json

import pytest
from psycopg.rows import dict_row

from moldau.connect.destinations import Destinations
from moldau.connect.source_texts import find_texts
from tests.support.apps.postgres_capture import Database, Run, summary
from tests.support.apps.record_copy import comparable, copied_rows

pytestmark = pytest.mark.external

EMPTY = "CREATE TABLE t (id int PRIMARY KEY, twice int NOT NULL GENERATED ALWAYS AS (a * 2) STORED, a int, b text)"
GENERATED = f"{EMPTY}; INSERT INTO t (id, a) VALUES (1, 1), (2, 2)"
LARGE = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 500) n)"
UNIQUE = "CREATE TABLE t (id int PRIMARY KEY, u int NOT NULL UNIQUE); INSERT INTO t VALUES (1, 1), (2, 2)"
BY_INDEX = "ALTER TABLE t REPLICA IDENTITY USING INDEX t_u_key"


def started(database: Database, setup: str, settings: dict[str, str] | None = None) -> Run:
    database.run(setup)
    run = Run(database, settings)
    run.catch_up()
    return run


def is_equal(run: Run) -> bool:
    rows = run.database.connection.cursor(row_factory=dict_row).execute("SELECT * FROM t")
    return copied_rows(run.records, "db.public.t") == comparable(rows)


def test_a_change_has_its_own_generated_values_or_none(database: Database) -> None:
    run = started(database, GENERATED)
    database.run("UPDATE t SET a = 3 WHERE id = 1", "UPDATE t SET a = 4, id = 5 WHERE id = 1")
    database.run("INSERT INTO t (id, a) VALUES (6, 6)", "UPDATE t SET a = 7 WHERE id = 6")
    assert summary(run.catch_up()) == [
        ("u", 1, 3, None),
        ("d", 1),
        (None, 1),
        ("c", 5, 8, 4, None),
        ("c", 6, 6, None),
        ("u", 6, 14, 7, None),
    ]
    assert run.records[-1].value_schema == run.records[0].value_schema
    assert is_equal(run)


def test_encoded_changes_have_generated_values_of_a_large_column(database: Database) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY, a text, size int GENERATED ALWAYS AS (length(a)) STORED)")
    database.run(f"INSERT INTO t VALUES (1, {LARGE})")
    run = Run(database, converter={"schemas.enable": "false"})
    run.catch_up()
    database.run("UPDATE t SET id = id", "INSERT INTO t VALUES (2, 'ab'), (3, 'abc')")
    assert [json.loads(record.value)["after"]["size"] for record in run.catch_up()] == [16000, 2, 3]


@pytest.mark.parametrize(
    "migration",
    [
        "ALTER TABLE t ADD c int DEFAULT 5",
        "ALTER TABLE t RENAME a TO c",
        "ALTER TABLE t DROP twice",
        "ALTER TABLE t ALTER twice DROP EXPRESSION",
    ],
)
def test_generated_columns_stay_right_through_a_migration(database: Database, migration: str) -> None:
    run = started(database, GENERATED)
    database.run("UPDATE t SET a = 3 WHERE id = 1", migration, "UPDATE t SET b = 'x' WHERE id = 2")
    records = run.catch_up()
    assert is_equal(run)
    assert ("twice" in records[-1].value["after"]) == ("DROP twice" not in migration)


@pytest.mark.parametrize("migration", ["ADD more int GENERATED ALWAYS AS (a * 3) STORED", "RENAME twice TO more"])
def test_a_generated_column_that_is_added_or_renamed_reaches_all_rows(database: Database, migration: str) -> None:
    run = started(database, GENERATED)
    database.run(f"ALTER TABLE t {migration}", "UPDATE t SET a = 3 WHERE id = 1")
    with run:
        run.until(lambda: is_equal(run))
        database.run("UPDATE t SET a = 4 WHERE id = 2")
        assert "more" in run.drain()[-1].value["after"]
    assert is_equal(run)


def test_chunks_with_generated_columns_end_while_the_table_changes(database: Database) -> None:
    run = started(database, GENERATED, {"incremental.snapshot.chunk.size": "1"})
    database.run("ALTER TABLE t ADD c int DEFAULT 5")

    def has_ended() -> bool:
        database.run("UPDATE t SET a = a + 1 WHERE id = 1")
        return bool(run.source.counts["rereads"]) and "moldau_incremental" not in run.position

    with run:
        run.until(has_ended)
        run.drain()
    assert is_equal(run)


@pytest.mark.parametrize(("setup", "fetches"), [(EMPTY, "true"), (GENERATED, "false")])
def test_changes_get_no_column_that_readers_lack_or_that_is_turned_off(
    database: Database, caplog: pytest.LogCaptureFixture, setup: str, fetches: str
) -> None:
    run = started(database, setup, {"moldau.generated.columns.fetch": fetches})
    caplog.clear()
    database.run("INSERT INTO t (id, a) VALUES (3, 3)")
    assert summary(run.catch_up()) == [("c", 3, 3, None)]
    assert "change events lack the generated column public.t.twice" in caplog.text
    assert run.source.gauges["outdated_generated_columns"] == 1


def test_values_that_a_record_cannot_hold_are_in_a_header(database: Database) -> None:
    insert = "INSERT INTO t VALUES ({0}1, '1 hour', 1), ({0}2, '1 day', 1), ({0}3, NULL, 'NaN')"
    database.run("CREATE TABLE t (id int PRIMARY KEY, term interval, amount numeric(5, 2))", insert.format(1))
    run = Run(database, converter={})
    run.catch_up()
    database.run(insert.format(2))
    run.catch_up()
    texts = [{}, {"term": (86_400_000_000, "P1D")}, {"amount": (None, "NaN")}]
    assert [find_texts(record.headers) for record in run.records] == texts * 2


def test_a_key_that_changes_unseen_is_removed_by_reads_with_pauses(database: Database) -> None:
    run = started(database, UNIQUE)
    database.run(BY_INDEX, "INSERT INTO t VALUES (3, 3)")
    assert summary(run.catch_up()) == [("c", 3, 3)]
    with run:
        database.run("UPDATE t SET id = 5 WHERE id = 1")
        run.until(lambda: is_equal(run))
        database.run("UPDATE t SET id = 6 WHERE id = 2")
        run.drain()
        assert run.source.counts["rereads"] == 1
    run.catch_up()
    assert is_equal(run)
    assert run.catch_up() == []


def test_a_job_that_may_not_read_its_table_goes_on_without_those_reads(
    database: Database, caplog: pytest.LogCaptureFixture
) -> None:
    database.run("DROP ROLE IF EXISTS limited", "CREATE ROLE limited LOGIN REPLICATION", UNIQUE)
    grants = "GRANT USAGE ON SCHEMA public TO limited; GRANT SELECT ON t TO limited"
    run = started(database, f"{grants}; CREATE PUBLICATION dbz_publication FOR TABLE t", {"database.user": "limited"})
    database.run(BY_INDEX, "REVOKE SELECT ON t FROM limited", "UPDATE t SET u = 5 WHERE id = 1")
    assert summary(run.catch_up()) == [("u", 1, 5)]
    assert "public.t is not read again" in caplog.text


def test_an_array_with_other_bounds_is_in_the_header(database):
    run = started(
        database, "CREATE TABLE t (a int[], id serial PRIMARY KEY); INSERT INTO t VALUES ('{7}'), ('[0:0]={7}')"
    )
    assert [find_texts(record.headers) for record in run.records] == [{}, {"a": (1, "[0:0]={7}")}]


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_placeholder_in_a_compacted_topic_gets_a_warning(database, caplog, monkeypatch, is_compacted):
    monkeypatch.setattr(Destinations, "is_compacted", lambda *_: is_compacted)
    run = started(database, f"CREATE TABLE t (id int PRIMARY KEY, a text); INSERT INTO t VALUES (1, {LARGE})")
    database.run("UPDATE t SET id = id")
    run.catch_up()
    assert ("The table's topic is compacted" in caplog.text) == is_compacted


def test_an_offset_without_the_states_of_tables_gets_one_warning(database, caplog):
    run = started(database, UNIQUE)
    run.positions.set(run.source.partition, {k: v for k, v in run.position.items() if k != "moldau_table_states"})
    run.catch_up()
    run.catch_up()
    assert caplog.text.count("an offset of Debezium or of an earlier release") == 1
    database.run("ALTER TABLE t ADD c int")
    run.catch_up()
    assert "public.t has the new column c. If a column of that name was dropped" in caplog.text


def test_an_unchanged_large_array_is_a_placeholder(database):
    run = started(database, f"CREATE TABLE t (id int PRIMARY KEY, a text[]); INSERT INTO t VALUES (1, ARRAY[{LARGE}])")
    database.run("UPDATE t SET id = id")
    assert summary(run.catch_up()) == [("u", 1, ["__debezium_unavailable_value"])]


def test_a_large_value_whose_commit_is_not_visible_yet_causes_a_read(database, monkeypatch):
    monkeypatch.setattr("moldau.connect.cdc.postgresql.tables.await_visible", lambda *_: False)
    run = started(database, f"CREATE TABLE t (id int PRIMARY KEY, a text); INSERT INTO t VALUES (1, {LARGE})")
    database.run("UPDATE t SET id = 2")
    assert summary(run.catch_up())[-1][:2] == ("r", 2)
