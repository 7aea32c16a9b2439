"""A source's migration removes or garbles nothing in a target that is more than a plain copy."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

import pytest
from msgspec import structs

from moldau.connect import Schema, SinkRecord
from moldau.connect.cdc import schemas
from moldau.serialization.changes.snapshot_marks import (
    AWAITS_SNAPSHOT,
    READS_CASCADES,
    RETYPED_SUFFIX,
    SnapshotMark,
    SnapshotState,
)
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.migrating import FIXED, Copy, change, flattened
from tests.connect.sql.sink.test_gone_rows import NOW_MS, Topics, rows, snapshot

RETYPED = [("moldau.renames", json.dumps([["a", None, f"1{RETYPED_SUFFIX}"]]).encode()), AWAITS_SNAPSHOT]


@pytest.fixture
def sqlite(tmp_path: Path) -> Target:
    return Target(f"jdbc:sqlite:{tmp_path / 'a.db'}")


def test_a_rename_that_a_transform_has_undone_is_not_followed(sqlite: Target) -> None:
    copy = Copy(sqlite)
    copy.put(*(flattened(change({"id": key, "note": "a"})) for key in (1, 2)))
    copy.put(flattened(change({"id": 2, "note": None}, ("note", "remark"), op="d", at=2)))
    copy.put(flattened(change({"id": 3, "note": "b"}, ("note", "remark"), at=3)))
    assert copy.rows() == [(1, "a"), (3, "b")]


def test_a_column_that_one_shard_adds_again_keeps_the_values_of_the_other(sqlite: Target) -> None:
    copy = Copy(sqlite, {"collection.name.format": "t"})
    copy.put(change({"id": 1, "w": "keep"}, topic="b"), change({"id": 2, "w": "x"}))
    copy.put(change({"id": 2, "w": "y"}, ("w", None), at=2))
    assert copy.rows() == [(1, "keep"), (2, "y")]


def test_a_column_that_is_read_again_keeps_the_values_of_archived_rows(sqlite: Target) -> None:
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "w": "archived"}))
    copy.put(change({"id": 2, "w": "y"}, ("w", None), at=2, headers=[AWAITS_SNAPSHOT]))
    assert copy.rows() == [(1, "archived"), (2, "y")]


@pytest.mark.parametrize("settings", [{}, FIXED], ids=["evolves", "fixed"])
def test_a_column_with_another_kind_of_type_is_replaced(sqlite: Target, settings: Mapping[str, str]) -> None:
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "a": "12"}))
    copy.settings.update(settings)
    record = change({"id": 1, "a": b"12"}, types={"a": Schema("bytes", True)}, at=2, headers=RETYPED)
    if settings:
        copy.obey(copy.stop_message(record))
    copy.put(record)
    assert copy.rows() == [(1, b"12")]


def test_a_table_with_json_text_as_its_key_keeps_that_form(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (id text PRIMARY KEY, v text)")
    sqlite.sql("""INSERT INTO t VALUES ('{"id":1}', 'a'), ('{"id":2}', 'b')""")
    copy = Copy(sqlite, {"primary.key.fields": "id"})
    copy.put(change({"id": 1, "v": "new"}), change({"id": 2, "v": None}, op="d"))
    assert copy.rows() == [('{"id":1}', "new")]


def test_a_sink_that_only_updates_keeps_the_rows_that_others_insert(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, note text)")
    topics = Topics(sqlite, {"insert.mode": "update"})
    topics.apply(*rows(1))
    sqlite.sql("INSERT INTO t (id) VALUES (1), (77)")
    assert topics.apply(*snapshot(1)) == [1, 77]


def test_a_delete_does_not_cascade_to_a_copy_that_is_read_again(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id int PRIMARY KEY)")
    postgresql.sql("CREATE TABLE child (id int PRIMARY KEY REFERENCES t ON DELETE CASCADE)")
    copy = Copy(postgresql)
    copy.put(*(change({"id": key}, topic=topic, connector="mysql") for topic in ("t", "child") for key in (1, 2)))
    copy.put(change({"id": 1}, op="d", connector="mysql", headers=[READS_CASCADES]))
    copy.put(change({"id": 2}, op="d", connector="mysql"))
    assert copy.rows(table="child") == [(1,)]


def test_values_that_debeziums_types_lack_are_written_from_their_header(postgresql: Target) -> None:
    types = {"term": schemas.MICRO_DURATION, "amount": Schema("decimal", True, scale=2)}
    types["grid"] = Schema("array", True, items=schemas.INT32)
    texts = {"term": [5, "P1M2D"], "amount": [None, "NaN"], "grid": [None, "{{1,2},{3,4}}"]}

    def record(key: int, term: int) -> SinkRecord:
        row = {"id": key, "term": term, "amount": None, "grid": None}
        return change(row, types=types, headers=[("moldau.texts", json.dumps(texts).encode())])

    copy = Copy(postgresql)
    copy.put(record(1, 5), record(2, 0))
    assert copy.rows("id, extract(month FROM term)::int, amount::text, grid::text") == [
        (1, 1, "NaN", "{{1,2},{3,4}}"),
        (2, 0, "NaN", "{{1,2},{3,4}}"),
    ]


@pytest.mark.parametrize(("is_routed", "kept"), [(False, [1]), (True, [1, 11])])
def test_rows_of_an_earlier_release_stay_if_their_topic_is_routed(
    sqlite: Target, is_routed: bool, kept: list[int]
) -> None:
    topics = Topics(sqlite)
    topics.apply(*rows(1, 11))
    sqlite.sql("DELETE FROM moldau_connect_offsets WHERE topic LIKE 'moldau:%'")
    mark = SnapshotMark(NOW_MS + 1, "t", SnapshotState.LAST, 1, routed=is_routed)
    assert topics.apply(structs.replace(snapshot(1)[0], headers=[mark.header])) == kept


def test_a_snapshot_deletes_no_rows_of_a_table_that_inherits_from_its_own(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id int PRIMARY KEY, note text); CREATE TABLE heir () INHERITS (t)")
    topics = Topics(postgresql)
    topics.apply(*rows(1, 2))
    postgresql.sql("INSERT INTO heir (id) VALUES (9)")
    assert topics.apply(*snapshot(1)) == [1, 9]


def test_a_flattened_array_of_dates_gets_a_column_of_dates(postgresql: Target) -> None:
    copy = Copy(postgresql)
    days = Schema("array", True, items=schemas.DATE)
    copy.put(flattened(change({"id": 1, "days": [1]}, types={"days": days})))
    assert copy.rows("days::text") == [("{1970-01-02}",)]
