"""A column whose source gets another kind of type is replaced, or the sink stops with statements that work."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from moldau.connect import Schema, SinkRecord
from moldau.connect.cdc import schemas
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, RETYPED_SUFFIX, SnapshotMark, SnapshotState
from tests.connect.sql.conftest import Target, on_servers
from tests.connect.sql.sink.migrating import FIXED, Copy, change

DATE = Schema("int32", True, "io.debezium.time.Date")
INSTANT = Schema("string", True, "io.debezium.time.ZonedTimestamp")
UUID = Schema("string", True, "io.debezium.data.Uuid")
TEXT = Schema("string", True)
BYTES = Schema("bytes", True)
AN_UUID = "00000000-0000-4000-8000-000000000001"
APPEND = {"insert.mode": "insert", "primary.key.mode": "none", "delete.enabled": "false"}


@pytest.fixture
def sqlite(tmp_path: Path) -> Target:
    return Target(f"jdbc:sqlite:{tmp_path / 'a.db'}")


def retyped(row: Mapping[str, Any], field: str, schema: Schema) -> SinkRecord:
    step = ("moldau.renames", json.dumps([[field, None, f"1{RETYPED_SUFFIX}"]]).encode())
    return change(row, types={field: schema}, at=2, headers=[step, AWAITS_SNAPSHOT])


@on_servers
@pytest.mark.parametrize("settings", [{}, FIXED])
def test_a_number_that_becomes_a_timestamp_gets_such_a_column(target: Target, settings: Mapping[str, str]) -> None:
    Copy(target).put(change({"id": 1, "a": 5}))
    copy = Copy(target, settings)
    record = retyped({"id": 1, "a": "2020-01-02T12:00:00Z"}, "a", INSTANT)
    if settings:
        copy.obey(copy.stop_message(record, skips_bad_records=True))
    copy.put(record, change({"id": 2, "a": 6}))  # the second is older, as from another partition
    assert [value and str(value)[:10] for _, value in copy.rows()] == ["2020-01-02", None]


def test_a_key_with_another_type_needs_a_new_table(postgresql: Target) -> None:
    copy = Copy(postgresql)
    record = retyped({"id": AN_UUID}, "id", UUID)
    copy.put(change({"id": 1}))
    copy.obey(copy.stop_message(record))
    copy.put(change({"id": 2}), record, change({"id": 3}))  # the others are older
    assert copy.rows("id::text") == [(AN_UUID,)]


def test_an_archive_does_not_lose_the_values_of_rows_that_are_gone(sqlite: Target) -> None:
    copy = Copy(sqlite, {"moldau.reread.deletes": "false"})
    copy.put(change({"id": 1, "a": "12"}))
    assert "convert the column to BLOB" in copy.stop_message(retyped({"id": 2, "a": b"12"}, "a", BYTES))
    assert copy.rows() == [(1, "12")]


@pytest.mark.parametrize("settings", [FIXED, APPEND])
def test_a_text_column_that_is_not_replaced_keeps_old_and_new_values(
    sqlite: Target, settings: Mapping[str, str]
) -> None:
    sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, a text NOT NULL)")
    copy = Copy(sqlite, settings)
    copy.put(change({"id": 1, "a": "2020-01-01"}), retyped({"id": 2, "a": 18263}, "a", DATE))
    assert copy.rows() == [(1, "2020-01-01"), (2, "2020-01-02")]


def test_a_text_column_that_a_view_needs_is_kept(postgresql: Target, caplog: pytest.LogCaptureFixture) -> None:
    postgresql.sql("CREATE TABLE t (id int PRIMARY KEY, a text); CREATE VIEW v AS SELECT a FROM t")
    copy = Copy(postgresql)
    copy.put(retyped({"id": 1, "a": AN_UUID}, "a", UUID))
    assert copy.rows() == [(1, AN_UUID)]
    assert "changed the type of a" in caplog.text


def test_a_column_that_its_owner_has_converted_is_kept(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id int PRIMARY KEY, a numeric); INSERT INTO t VALUES (1, 7)")
    copy = Copy(postgresql)
    copy.put(retyped({"id": 2, "a": 8}, "a", schemas.INT32))
    assert copy.rows() == [(1, 7), (2, 8)]


@pytest.mark.parametrize(
    ("declared", "value", "schema", "expected"),
    [
        ("int", "2020-01-02Z", Schema("string", True, "io.debezium.time.IsoDate"), date(2020, 1, 2)),
        ("uuid", "x", TEXT, "x"),
    ],
)
def test_a_rejected_value_of_another_type_gets_the_statements(
    postgresql: Target, declared: str, value: str, schema: Schema, expected: object
) -> None:
    postgresql.sql(f"CREATE TABLE t (id int PRIMARY KEY, a {declared})")
    copy, record = Copy(postgresql), change({"id": 1, "a": value}, types={"a": schema})  # as from Debezium
    message = copy.stop_message(record)
    assert "read the table again" in message
    copy.obey(message)
    copy.put(record)
    assert copy.rows() == [(1, expected)]


def test_a_number_that_becomes_an_enum_gets_a_text_column(sqlite: Target) -> None:
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "a": 0}))
    copy.put(change({"id": 1, "a": "new"}, types={"a": Schema("string", True, "io.debezium.data.Enum")}))
    assert copy.rows() == [(1, "new")]


def read(row: Mapping[str, Any], mark: SnapshotMark, types: Mapping[str, Schema] = {}) -> SinkRecord:
    return change(row, op="r", at=mark.id, types=types, headers=[mark.header])


@on_servers
@pytest.mark.parametrize("settings", [{}, FIXED])
def test_a_restore_takes_a_changed_type_back(target: Target, settings: Mapping[str, str]) -> None:
    Copy(target).put(change({"id": 1, "a": 5}), retyped({"id": 1, "a": 18263}, "a", DATE))
    copy = Copy(target, settings)
    restored = read({"id": 1, "a": 5}, SnapshotMark(9, "t", SnapshotState.READING))
    if settings:
        copy.obey(copy.stop_message(restored))
    copy.put(restored)
    # A row of the snapshot before, as from another partition, must not change the column again.
    copy.put(read({"id": 2, "a": 18263}, SnapshotMark(3, "t", SnapshotState.READING), {"a": DATE}))
    copy.put(read({"id": 3, "a": 6}, SnapshotMark(9, "t", SnapshotState.LAST, 2)))
    assert {(1, 5), (3, 6)} <= set(copy.rows())


def test_json_that_becomes_text_in_mariadb_gets_a_statement_that_works(mariadb):
    copy = Copy(mariadb)
    record = retyped({"id": 1, "a": "plain"}, "a", TEXT)
    copy.put(change({"id": 1, "a": "{}"}, types={"a": schemas.JSON}))
    copy.obey(copy.stop_message(record))
    copy.put(record)
    assert copy.rows() == [(1, "plain")]


@pytest.mark.parametrize(
    ("column", "schema", "value", "condition"),
    [("timestamp", INSTANT, "2020-01-02T12:00:00Z", "a = '2020-01-02 13:00+01'"), ("int", schemas.BOOLEAN, True, "a")],
)
def test_a_column_with_another_meaning_gets_a_warning(postgresql, caplog, column, schema, value, condition):
    postgresql.sql(f"CREATE TABLE t (id int PRIMARY KEY, a {column})")
    copy = Copy(postgresql)
    copy.put(change({"id": 1, "a": value}, types={"a": schema}))
    copy.obey(next(message for message in caplog.messages if "another type" in message))
    assert copy.rows(condition) == [(True,)]


def test_an_array_keeps_its_bounds(postgresql):
    copy = Copy(postgresql)
    header = ("moldau.texts", b'{"a": [2, "[0:1]={7,1}"]}')
    copy.put(change({"id": 1, "a": [7, 1]}, types={"a": Schema("array", items=schemas.INT32)}, headers=[header]))
    assert copy.rows("a[0]") == [(7,)]


def test_a_float_with_a_scale_takes_the_values_of_an_equal_column(mariadb):
    mariadb.sql("CREATE TABLE t (id int PRIMARY KEY, a float(9,2))")
    copy = Copy(mariadb, FIXED)
    copy.put(change({"id": 1, "a": 19.989999771118164}))
    assert copy.rows() == [(1, 19.99)]
    assert "narrower" in copy.stop_message(change({"id": 1, "a": 0.125}))


@pytest.mark.parametrize(
    ("column", "schema", "value", "effect"),
    [("integer", DATE, 19723, "stored as numbers"), ("blob", TEXT, "Anna", "decoded as Base64")],
)
def test_a_column_that_converts_its_values_gets_a_warning(sqlite, caplog, column, schema, value, effect):
    sqlite.sql(f"CREATE TABLE t (id int PRIMARY KEY, a {column})")
    Copy(sqlite).put(change({"id": 1, "a": value}, types={"a": schema}))
    assert effect in caplog.text


def test_a_decimal_key_that_an_earlier_release_stored_as_base64_stops_the_sink(sqlite):
    copy = Copy(sqlite)
    record = change({"id": Decimal(1)}, types={"id": Schema("decimal")})
    copy.put(change({"id": "AQ=="}))
    sqlite.sql("DELETE FROM moldau_connect_offsets WHERE topic LIKE 'moldau:%'")
    copy.obey(copy.stop_message(record))
    copy.put(record)
    assert copy.rows() == [("1",)]


def test_a_decimal_that_becomes_text_keeps_its_spelling(target: Target) -> None:
    copy = Copy(target)
    copy.put(change({"id": 1, "a": Decimal(7)}, types={"a": Schema("decimal", True, scale=0)}))
    copy.put(retyped({"id": 1, "a": "7"}, "a", TEXT), retyped({"id": 2, "a": "3.10"}, "a", TEXT))
    assert copy.rows() == [(1, "7"), (2, "3.10")]


def test_a_decimal_key_that_sqlite_widens_to_text_still_finds_its_rows(sqlite: Target) -> None:
    def row(key: str, digits: int) -> SinkRecord:
        schema = Schema("decimal", scale=5, parameters={"connect.decimal.precision": str(digits)})
        return change({"id": Decimal(key), "a": digits}, types={"id": schema})

    copy = Copy(sqlite)
    keys = ["-2.00000", "0.00005", "1.50000", "12345678901234567890.00001"]
    copy.put(*(row(key, 10) for key in keys[:3]))
    copy.put(*(row(key, 30) for key in keys))
    assert copy.rows() == [(key, 30) for key in keys]
