"""In a worker, the SQL sink applies the corrections of a stream program, marks them, or says that it cannot."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.connect.runtime.tasks import WorkerTask
from tests.connect.corrections import (
    CORRECTIONS,
    FINAL,
    FIRST,
    RESULTS,
    WITH_SCHEMAS,
    Result,
    final_query,
    produce_results,
)
from tests.connect.sql.conftest import Target, on_servers
from tests.support.apps.connect_rig import ConnectRig

pytestmark = pytest.mark.slow

COLUMNS = "page varchar(20), window_start int, views int"
KEY = "PRIMARY KEY (page, window_start)"
UPSERT = {"insert.mode": "upsert", "pk.fields": "page,window_start"}
BY_KEY = UPSERT | {"pk.mode": "record_key"}
BY_VALUE = UPSERT | {"pk.mode": "record_value"}


def run(rig: ConnectRig, target: Target, settings: dict[str, str]) -> WorkerTask:
    common = {"name": "sink", "connector.class": "JdbcSink", "topics": "lines", "table.name.format": "t"}
    task = rig.once(common | {"connection.url": target.url} | settings)
    assert task.failure is None
    return task


def rows(target: Target) -> list[tuple[Any, ...]]:
    return sorted(target.sql("SELECT * FROM t"))


def test_an_appended_table_gets_the_marks_with_its_first_correction(rig: ConnectRig, target: Target) -> None:
    produce_results(rig, [Result("a", 0, 1)])
    run(rig, target, {"auto.create": "true"})
    assert rows(target) == [("a", 0, 1)]
    produce_results(rig)
    assert not run(rig, target, {"auto.create": "true"}).differences
    assert sorted(target.sql(final_query("t"))) == [("a", 0, 1), *FINAL]


@pytest.mark.parametrize(
    "settings",
    [
        {"insert.mode": "upsert", "pk.mode": "kafka"},
        WITH_SCHEMAS,
        {"fields.whitelist": "page,window_start,views"},
        {"connector.class": "DebeziumJdbcSink", "schema.evolution": "basic"},
    ],
)
def test_other_sinks_that_append_store_the_marks(rig: ConnectRig, postgresql: Target, settings: dict[str, str]) -> None:
    produce_results(rig, has_schemas=settings is WITH_SCHEMAS)
    run(rig, postgresql, settings if "schema.evolution" in settings else settings | {"auto.create": "true"})
    assert sorted(postgresql.sql(final_query("t"))) == FINAL


def test_a_fixed_table_keeps_first_results_until_it_has_the_columns(
    rig: ConnectRig, target: Target, caplog: pytest.LogCaptureFixture
) -> None:
    target.sql(f"CREATE TABLE t ({COLUMNS})")
    produce_results(rig)
    task = run(rig, target, {})
    assert (rows(target), task.counts["skipped_revisions"]) == (FIRST, CORRECTIONS)
    assert "add the columns _revision bigint and _retracted boolean" in task.differences
    assert task.differences in caplog.text
    target.sql("ALTER TABLE t ADD _revision bigint")
    target.sql("ALTER TABLE t ADD _retracted boolean")
    produce_results(rig, [result for result in RESULTS if result.headers])
    assert not run(rig, target, {}).differences
    assert sorted(target.sql(final_query("t"))) == FINAL


@pytest.mark.parametrize("pk_mode", ["none", "record_key", "record_value"])
def test_an_insert_does_not_violate_a_results_primary_key(rig: ConnectRig, sqlite: Target, pk_mode: str) -> None:
    sqlite.sql(f"CREATE TABLE t ({COLUMNS}, {KEY})")
    produce_results(rig)
    task = run(rig, sqlite, {"auto.evolve": "true", "pk.mode": pk_mode, "pk.fields": "page,window_start"})
    assert rows(sqlite) == FIRST
    assert "set insert.mode=upsert" in task.differences


def test_a_run_that_ends_before_its_first_periodic_commit_reports_its_differences(
    rig: ConnectRig, sqlite: Target
) -> None:
    sqlite.sql(f"CREATE TABLE t ({COLUMNS})")
    produce_results(rig)
    common = {"name": "sink", "connector.class": "JdbcSink", "topics": "lines", "table.name.format": "t"}
    task = rig.once(common | {"connection.url": sqlite.url}, **{"offset.flush.interval.ms": "600000"})
    assert "cannot store revisions" in task.differences


def test_a_key_of_all_fields_does_not_count_a_revision_twice(rig: ConnectRig, sqlite: Target) -> None:
    produce_results(rig)
    task = run(rig, sqlite, {"auto.create": "true", "insert.mode": "upsert", "pk.mode": "record_value"})
    assert rows(sqlite) == FIRST
    assert "identify a result in pk.fields" in task.differences


@on_servers
@pytest.mark.parametrize("settings", [BY_KEY | {"delete.enabled": "true"}, BY_KEY, BY_VALUE])
@pytest.mark.parametrize("time_column", ["window_start", "began"])
def test_an_upsert_applies_corrections(
    rig: ConnectRig, target: Target, settings: dict[str, str], time_column: str
) -> None:
    """Without `window_start` in the key, the sink compares the row with the retraction."""
    target.sql(f"CREATE TABLE t ({COLUMNS}, {KEY})".replace("window_start", time_column))
    produce_results(rig, has_keys=settings is not BY_VALUE)
    rename = {"transforms": "r", "transforms.r.type": "ReplaceField$Value"}
    rename |= {"transforms.r.renames": f"window_start:{time_column}", "pk.fields": f"page,{time_column}"}
    task = run(rig, target, settings | rename)
    assert (rows(target), task.counts["skipped_retractions"]) == (FINAL, 0)


def assert_retractions_are_skipped(rig: ConnectRig, target: Target, settings: dict[str, str]) -> None:
    target.sql(f"CREATE TABLE t ({COLUMNS}, {KEY})")
    produce_results(rig)
    assert run(rig, target, settings).counts["skipped_retractions"] == 3
    assert rows(target) == sorted([*FINAL, ("session", 20, 2), ("session", 30, 1)])


def test_a_user_can_forbid_deletes(rig: ConnectRig, sqlite: Target) -> None:
    assert_retractions_are_skipped(rig, sqlite, BY_KEY | {"delete.enabled": "false"})


@pytest.mark.old_defaults
def test_with_the_old_defaults_a_retraction_needs_deletes(rig: ConnectRig, sqlite: Target) -> None:
    assert_retractions_are_skipped(rig, sqlite, BY_KEY)


def test_an_upsert_by_record_key_rejects_results_without_one(rig: ConnectRig, sqlite: Target) -> None:
    produce_results(rig, has_keys=False)
    common = {"name": "sink", "connector.class": "JdbcSink", "topics": "lines", "connection.url": sqlite.url}
    assert "the record has no key" in str(rig.once(common | BY_KEY).failure)
