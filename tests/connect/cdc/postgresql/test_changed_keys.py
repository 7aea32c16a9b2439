"""Each record with a table's new key tells sinks that all rows follow, also before the tables are compared."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from moldau.connect.destinations import Destinations
from moldau.connect.records import SourceRecord
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, find_mark
from tests.support.apps.postgres_capture import Database, Run

pytestmark = pytest.mark.external

TABLE = "CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t SELECT n, n FROM generate_series(1, 9) n"
LONGER_KEY = "ALTER TABLE t ADD b int NOT NULL DEFAULT 1, DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, b)"
OTHER_KEY = "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (a)"
OTHER_TABLE = "DROP TABLE t; CREATE TABLE t (id int, a int PRIMARY KEY); INSERT INTO t VALUES (1, 1), (2, 2)"
CHANGES = "UPDATE t SET a = 20 WHERE id = 1; DELETE FROM t WHERE id = 2"


def unannounced(records: Iterable[SourceRecord]) -> list[SourceRecord]:
    """Return the records with a new key that come before the snapshot which begins with it, and do not await that."""
    first_keys: dict[int, list[str]] = {}
    early = []
    for record in records:
        mark = find_mark(record.headers)
        if mark is not None and mark.is_counted and first_keys.setdefault(mark.id, [*record.key]) != ["id"]:
            return early
        if [*record.key] != ["id"] and AWAITS_SNAPSHOT not in record.headers:
            early.append(record)
    raise AssertionError("no snapshot has begun with the new key")


@pytest.mark.parametrize("migration", [LONGER_KEY, OTHER_TABLE], ids=["longer key", "other table"])
def test_changes_right_after_a_new_key_await_the_snapshot(database: Database, migration: str) -> None:
    database.run(TABLE, "CREATE PUBLICATION dbz_publication FOR ALL TABLES")
    run = Run(database)
    run.catch_up()
    database.run(migration, CHANGES, "ALTER TABLE t RENAME id TO number", "UPDATE t SET a = -a")
    assert unannounced(run.catch_up()) == []
    database.run("UPDATE t SET a = -a")
    assert {AWAITS_SNAPSHOT in record.headers for record in run.catch_up()} == {False}


@pytest.mark.parametrize("migration", [LONGER_KEY, OTHER_KEY], ids=["longer key", "other key"])
@pytest.mark.parametrize("changes", [CHANGES, "SELECT"], ids=["changes", "idle"])
def test_a_scan_does_not_go_on_with_another_key(database: Database, migration: str, changes: str) -> None:
    database.run(TABLE)
    run = Run(database, {"incremental.snapshot.chunk.size": "2"})
    before = len(run.catch_up())
    database.run("ALTER TABLE t ADD c int DEFAULT 5")
    with run:
        run.until(lambda: len(run.records) > before)
        database.run(migration, changes)
        run.drain()
    run.catch_up()
    assert unannounced(run.records) == []


def test_changes_await_no_snapshot_that_the_settings_exclude(database: Database) -> None:
    database.run(TABLE)
    run = Run(database, {"moldau.reread.enabled": "false"})
    run.catch_up()
    database.run(LONGER_KEY, CHANGES)
    assert {AWAITS_SNAPSHOT in record.headers for record in run.catch_up()} == {False}


@pytest.mark.parametrize(
    ("migration", "partitions", "is_read"),
    [
        ("RENAME id TO k", 1, False),
        ("RENAME id TO k", 2, True),
        ("ALTER id SET DEFAULT 7", 2, True),
        ("ALTER a SET DEFAULT 7", 2, False),
        ("ALTER id TYPE bigint", 2, True),
    ],
)
def test_a_migration_that_moves_rows_to_other_partitions_causes_one_read(
    database, monkeypatch, migration, partitions, is_read
):
    monkeypatch.setattr(Destinations, "partition_counts", lambda _, topics: dict.fromkeys(topics, partitions))
    database.run(TABLE)
    run = Run(database)
    run.catch_up()
    database.run(f"ALTER TABLE t {migration}", "UPDATE t SET a = 0")
    assert [record.value["op"] for record in run.catch_up()] == ["u"] * 9 + ["r"] * 9 * is_read
    database.run("UPDATE t SET a = 1")
    assert [record.value["op"] for record in run.catch_up()] == ["u"] * 9


def test_a_table_that_loses_its_key_is_read_once_it_has_another(database, caplog):
    database.run(TABLE)
    run = Run(database)
    run.catch_up()
    database.run("ALTER TABLE t DROP CONSTRAINT t_pkey, REPLICA IDENTITY FULL")
    assert run.catch_up() == []
    assert "public.t has lost its key" in caplog.text
    database.run("UPDATE t SET a = 0 WHERE id = 1")
    assert [(record.key, AWAITS_SNAPSHOT in record.headers) for record in run.catch_up()] == [(None, True)]
    database.run("ALTER TABLE t ADD PRIMARY KEY (id)")
    assert [record.key for record in run.catch_up()] == [{"id": key} for key in range(1, 10)]
