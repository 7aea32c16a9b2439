"""One sink copies all captured tables: those without a key, with equal names, or with a migration in the backlog."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec import structs

from moldau.connect import Schema, SinkRecord
from moldau.connect.cdc import schemas
from moldau.connect.sql.sink.migrations.renamed_columns import RenamedColumns
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, SnapshotMark, SnapshotState
from moldau.serialization.repeated_records import REPEATED_TABLE
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.migrating import Copy, change

TYPES = {"doc": Schema("string", True, "io.debezium.data.Json"), "real": Schema("float", True)}
LAST = SnapshotMark(5, "t", SnapshotState.LAST, 1).header


def keyless(op: str, row: dict[str, Any], before: dict[str, Any] | None = None, **more: Any) -> SinkRecord:
    event = change(row, op=op, key=[], types=TYPES, **more)
    return structs.replace(event, key=None, key_schema=None, value=event.value | ({"before": before} if before else {}))


def test_a_change_without_a_key_affects_one_of_the_equal_rows(target: Target, caplog: pytest.LogCaptureFixture) -> None:
    row = {"name": "a%", "n": 1, "none": None, "doc": '{"b":1,  "a":2}', "real": 0.1}
    upper, copy = row | {"name": "A%"}, Copy(target)
    copy.put(keyless("r", upper), *[keyless("r", row)] * 3, change({"id": 1}, topic="other"))
    copy.put(keyless("u", row | {"n": 2}, row), keyless("d", row), SinkRecord("t", 0, 0, None, None))
    assert sorted(copy.rows("name, n")) == [("A%", 1), ("a%", 1), ("a%", 2)]
    assert copy.rows(table="other") == [(1,)]
    assert "lacks a row" not in caplog.text
    copy.put(keyless("d", row | {"n": 9}))
    assert "t has no key and lacks a row" in caplog.text


def test_a_table_without_a_key_is_read_again_and_gets_a_key(target: Target) -> None:
    copy, mark = Copy(target), SnapshotMark(2, "t", SnapshotState.READ)
    copy.put(keyless("r", {"n": 1}), keyless("r", {"n": 2}))
    carrier = keyless("t", {}, headers=[structs.replace(mark, carrier=True).header])
    copy.put(carrier, keyless("r", {"n": 2}, headers=[mark.header, REPEATED_TABLE]))
    assert copy.rows() == [(2,)]
    copy.put(change({"id": 7, "n": 3}, at=4, headers=[mark.header, AWAITS_SNAPSHOT]))
    copy.put(change({"id": 7, "n": 3}, op="r", at=5, headers=[LAST, REPEATED_TABLE]))
    assert copy.rows("id, n") == [(7, 3)]


def test_tables_without_a_key_can_be_left_out(sqlite: Target) -> None:
    copy = Copy(sqlite, {"moldau.keyless.tables": "skip"})
    copy.put(keyless("c", {"n": 1}, topic="log"), change({"id": 1}), keyless("t", {}), change({"id": 2}))
    assert copy.rows() == [(2,)]
    assert sqlite.sql("SELECT 1 FROM sqlite_master WHERE name = 'log'") == []


def test_tables_of_two_schemas_share_a_target_only_if_that_is_declared(sqlite: Target) -> None:
    def of_schema(schema: str, key: str = "id") -> SinkRecord:
        event = change({key: 1, "origin": schema}, topic=f"db.{schema}.t", key=[key])
        event.value["source"] |= {"name": "db", "schema": schema, "table": "t"}
        return event

    copy = Copy(sqlite, {"collection.name.format": "${source.table}"})
    copy.put(of_schema("a"))
    assert "a.t and b.t would share the table t" in copy.stop_message(of_schema("b"), skips_bad_records=True)
    assert copy.rows() == [(1, "a")]
    copy.settings["moldau.shared.tables"] = "true"
    copy.put(of_schema("b"))
    del copy.settings["moldau.shared.tables"]
    copy.put(of_schema("b"))  # as after an upgrade: both are known writers
    assert "give each its own target" in copy.stop_message(of_schema("b", "code"))


def test_a_backlog_in_which_a_uuid_replaces_the_key_is_copied(postgresql: Target) -> None:
    copy, uuid = Copy(postgresql), "00000000-0000-0000-0000-000000000001"
    new = change({"id": uuid, "v": "a"}, ("id", None), op="r", at=5, types={"id": schemas.UUID}, headers=[LAST])
    copy.put(change({"id": 1, "v": "a"}, op="r"), new)
    assert copy.rows("id::text, v") == [(uuid, "a")]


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
