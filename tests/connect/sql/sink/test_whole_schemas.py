"""One sink copies all captured tables: those without a key, with equal names, or with a migration in the backlog."""

from __future__ import annotations

from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

import pytest
from msgspec import structs

from moldau.connect import Schema, SinkRecord
from moldau.connect.cdc import schemas
from moldau.connect.sql.database import Database
from moldau.connect.sql.sink.migrations.renamed_columns import RenamedColumns
from moldau.connect.sql.sink.tables import TargetTables
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, SnapshotMark, SnapshotState
from moldau.serialization.repeated_records import REPEATED_TABLE
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.migrating import Copy, change

TYPES = {
    "doc": Schema("string", True, "io.debezium.data.Json"),
    "real": Schema("float", True),
    "term": Schema("int64", True, "io.debezium.time.MicroDuration"),
}
BY_TABLE = {"collection.name.format": "${source.table}"}
LAST = SnapshotMark(5, "t", SnapshotState.LAST, 1).header


def keyless(op: str, row: dict[str, Any], before: dict[str, Any] | None = None, **more: Any) -> SinkRecord:
    event = change(row, op=op, key=[], types=TYPES, **more)
    return structs.replace(event, key=None, key_schema=None, value=event.value | ({"before": before} if before else {}))


def test_a_change_without_a_key_affects_one_of_the_equal_rows(target: Target, caplog: pytest.LogCaptureFixture) -> None:
    row = {"name": "a%", "n": 1, "none": None, "doc": '{"b":1,  "a":2}', "real": 0.1}
    upper = row | {"name": "A%"}
    copy = Copy(target)
    copy.put(keyless("r", upper), *[keyless("r", row)] * 3, change({"id": 1}, topic="other"))
    copy.put(keyless("u", row | {"n": 2}, row), keyless("d", row), SinkRecord("t", 0, 0, None, None))
    assert sorted(copy.rows("name, n")) == [("A%", 1), ("a%", 1), ("a%", 2)]
    assert copy.rows(table="other") == [(1,)]
    assert "a changed row is missing" not in caplog.text
    copy.put(keyless("d", row | {"n": 9}))
    assert "The copy of t is wrong: a changed row is missing" in caplog.text


def test_a_table_without_a_key_is_read_again_and_gets_a_key(target: Target) -> None:
    copy = Copy(target)
    mark = SnapshotMark(2, "t", SnapshotState.READ)
    copy.put(keyless("r", {"n": 1}), keyless("r", {"n": 2}))
    carrier = keyless("t", {}, headers=[structs.replace(mark, carrier=True).header])
    copy.put(carrier, keyless("r", {"n": 2}, headers=[mark.header, REPEATED_TABLE]))
    assert copy.rows() == [(2,)]
    copy.put(change({"id": 7, "n": 3}, at=4, headers=[mark.header, AWAITS_SNAPSHOT]))
    copy.put(change({"id": 7, "n": 3}, op="r", at=5, headers=[LAST, REPEATED_TABLE]))
    assert copy.rows("id, n") == [(7, 3)]


def differences(copy: Copy) -> str:
    """Return what a task reports after a restart, without any record."""
    with ExitStack() as stack:
        stack.callback((sink := copy.task()).stop)
        return sink.differences()


@pytest.mark.slow
@pytest.mark.parametrize("deletes", ["true", "false"])
def test_each_copy_whose_source_lost_its_key_is_reported_until_a_snapshot(target: Target, deletes: str) -> None:
    copy = Copy(target, {"moldau.reread.deletes": deletes})
    copy.put(*(change({"id": 1}, topic=topic) for topic in "tu"))
    with ExitStack() as stack:
        stack.callback((sink := copy.task()).stop)
        assert sink.differences() == ""
        copy.send(sink, *(keyless("c", {"id": 2}, topic=topic, headers=[AWAITS_SNAPSHOT]) for topic in "tu"))
        report, command, tables = sink.differences().partition("`moldau connector snapshot NAME ")
        assert "of t, u is wrong: the source has lost its key" in report
        assert tables == "t` and `moldau connector snapshot NAME u`."
        assert differences(copy) == f"{report}{command}TABLE`."  # A new task has not seen these topics.
        copy.put(change({"id": 2}, op="r", at=5, headers=[LAST]))  # by another task
        assert "of u is wrong" in sink.differences()
        sink.change_offsets(None)
        assert sink.differences() == ""


@pytest.mark.slow
@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize(("lost_after", "is_wrong"), [(4, False), (5, True)])
def test_only_a_later_snapshot_repairs_a_copy_whichever_partition_comes_first(sqlite, step, lost_after, is_wrong):
    copy = Copy(sqlite)
    mark = SnapshotMark(lost_after, "t", SnapshotState.READ)
    copy.put(change({"id": 1}))
    records = keyless("c", {"id": 2}, headers=[mark.header]), change({"id": 1}, op="r", headers=[LAST])
    with ExitStack() as stack:
        stack.callback((sink := copy.task()).stop)
        for partition, record in enumerate(records[::step]):
            copy.send(sink, record, partition=partition)
        assert bool(sink.differences()) == is_wrong


def test_a_row_that_is_missing_after_a_migration_is_reported_until_a_snapshot(target: Target) -> None:
    copy = Copy(target)
    mark = SnapshotMark(2, "t", SnapshotState.READ, carrier=True)
    copy.put(keyless("c", {"n": 1}))
    copy.put(keyless("d", {"n": 1, "added": 7}))
    assert "of t is wrong: a changed row is missing" in differences(copy)
    copy.put(keyless("t", {}, headers=[mark.header]))
    assert differences(copy) == ""


def test_a_copy_follows_a_source_that_lost_its_key_once_its_own_is_dropped(postgresql: Target) -> None:
    copy = Copy(postgresql)
    mark = SnapshotMark(2, "t", SnapshotState.READ)
    copy.put(change({"id": 1}))
    postgresql.sql("ALTER TABLE t DROP CONSTRAINT t_pkey")
    carrier = keyless("t", {}, headers=[structs.replace(mark, carrier=True).header])
    copy.put(carrier, *[keyless("r", {"id": 2}, headers=[mark.header])] * 2)
    assert copy.rows() == [(2,), (2,)]


def test_a_row_without_a_key_is_found_by_the_length_of_its_interval(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (term interval, terms interval[] DEFAULT '{}')")
    postgresql.sql("INSERT INTO t VALUES ('30 days'), ('2 days'), ('1 month'), ('-13 months')")
    lengths = (172_800_000_000, 2_629_800_000_000, -13 * 2_629_800_000_000)
    Copy(postgresql).put(*(keyless("d", {"term": length, "terms": "{}"}) for length in lengths))
    assert postgresql.sql("SELECT term::text FROM t") == [("30 days",)]


def test_a_new_table_without_a_key_is_not_looked_up_for_each_record(sqlite: Target) -> None:
    with patch.object(TargetTables, "get", autospec=True, side_effect=TargetTables.get) as get:
        Copy(sqlite).put(*[keyless("c", {"n": 1})] * 100)
    assert get.call_count < 50


def test_only_the_retry_of_a_topic_waits_briefly_for_locks(sqlite: Target) -> None:
    copy = Copy(sqlite)
    with ExitStack() as stack, patch.object(Database, "limit_lock_waits") as limit:
        stack.callback((sink := copy.task()).stop)
        sink.has_several_topics = True
        sink.suspect_topics = {"busy"}
        for topic, wait_ms in ("busy", 250), ("t", 10_000):
            copy.send(sink, change({"id": 1}, topic=topic))
            limit.assert_called_with(wait_ms)


def test_tables_without_a_key_can_be_left_out(sqlite: Target) -> None:
    copy = Copy(sqlite, {"moldau.keyless.tables": "skip"})
    copy.put(keyless("c", {"n": 1}, topic="log"), change({"id": 1}), keyless("t", {}), change({"id": 2}))
    assert copy.rows() == [(2,)]
    assert sqlite.sql("SELECT 1 FROM sqlite_master WHERE name = 'log'") == []


def of_schema(schema: str, id: int = 1, *, op: str = "r", key: str = "id", origin: str = "") -> SinkRecord:
    row = {key: id, "origin": origin or schema, "doc": "{}", "day": 20_000}
    types = TYPES | {"day": Schema("int32", True, "io.debezium.time.Date")}
    event = change(row, op=op, topic=f"db.{schema}.t", key=[key], types=types)
    event.value["source"] |= {"name": "db", "schema": schema, "table": "t"}
    return event


def test_a_new_source_table_stops_before_it_replaces_the_row_of_another(target: Target) -> None:
    copy = Copy(target, BY_TABLE)
    assert "a row of a.t would replace" in copy.stop_message(of_schema("b"), of_schema("a"))
    copy.put(of_schema("a"))
    for _ in range(2):  # a restart does not clear it
        message = copy.stop_message(of_schema("b", 2), of_schema("b"), skips_bad_records=True)
        assert "a row of b.t would replace" in message
    assert copy.rows("id, origin") == [(1, "a")]
    copy.settings["moldau.shared.tables"] = "true"
    copy.put(of_schema("b"))
    del copy.settings["moldau.shared.tables"]
    copy.put(of_schema("a"))  # as after an upgrade: both are known writers
    assert "share this table; separate them" in copy.stop_message(of_schema("b", op="u", key="code"))


def test_source_tables_are_merged_if_no_row_is_lost(target: Target, caplog: pytest.LogCaptureFixture) -> None:
    copy = Copy(target, BY_TABLE)
    copy.put(of_schema("a"), of_schema("b", 2), of_schema("b", 2, origin="read again"))
    copy.put(of_schema("c", 3), of_schema("c", 1, origin="a"))
    copy.put(of_schema("b", 2, op="d"), of_schema("archive", 2, op="c"))
    copy.put(of_schema("renamed", 3, op="u"))
    assert copy.rows("id, origin") == [(1, "a"), (2, "archive"), (3, "renamed")]
    assert "replace each other if their sources use the same keys" in caplog.text


def test_rows_from_before_the_sink_may_be_those_of_the_new_source_table(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (id integer PRIMARY KEY, origin text)")
    sqlite.sql("INSERT INTO t VALUES (2, 'dump')")
    copy = Copy(sqlite, BY_TABLE)
    copy.put(of_schema("a"))
    copy.put(of_schema("b", 2))
    assert copy.rows("id, origin") == [(1, "a"), (2, "b")]


def test_keys_that_the_target_merges_are_reported(target: Target, caplog: pytest.LogCaptureFixture) -> None:
    is_postgresql = "postgresql" in target.url
    if is_postgresql:
        target.sql("CREATE COLLATION nocase (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
    collation = "nocase" if target.sqlite or is_postgresql else "utf8mb4_general_ci"
    target.sql(f"CREATE TABLE t (id varchar(9) COLLATE {collation} PRIMARY KEY, n integer)")
    copy = Copy(target, {"delete.enabled": str(collation != "nocase").lower()})
    copy.put(change({"id": "a", "n": 1}), change({"id": "a", "n": 2}))
    assert "both spellings" not in caplog.text
    copy.put(change({"id": "A", "n": 3}))
    assert "both spellings" in caplog.text


def test_a_backlog_in_which_a_uuid_replaces_the_key_is_copied(postgresql: Target) -> None:
    copy = Copy(postgresql)
    uuid = "00000000-0000-0000-0000-000000000001"
    new = change({"id": uuid, "v": "a"}, ("id", None), op="r", at=5, types={"id": schemas.UUID}, headers=[LAST])
    copy.put(change({"id": 1, "v": "a"}, op="r"), new)
    assert copy.rows("id::text, v") == [(uuid, "a")]


@pytest.mark.slow
def test_a_migration_without_effect_is_not_repeated_for_ever(sqlite: Target, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RenamedColumns, "_migrate", lambda *_: None)
    assert "table t still does not fit" in Copy(sqlite).stop_message(change({"id": 1, "b": 1}, ("a", "b")))


def test_a_text_column_whose_source_becomes_a_number_is_reported(
    sqlite: Target, caplog: pytest.LogCaptureFixture
) -> None:
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "n": "9"}))
    assert "sorted as text" not in caplog.text
    copy.put(change({"id": 2, "n": 10}))
    assert "sorted as text" in caplog.text
