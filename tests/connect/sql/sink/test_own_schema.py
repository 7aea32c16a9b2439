"""What a target has of its own is kept: rows, triggers and cascades. Changes by hand are not silently wrong."""

from __future__ import annotations

import pytest

from moldau.connect import Schema
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.migrating import Copy, change
from tests.connect.sql.sink.test_gone_rows import Topics, rows, snapshot


def test_the_statement_for_a_unique_constraint_works_with_foreign_keys(target: Target) -> None:
    target.sql("CREATE TABLE t (id int PRIMARY KEY, place int UNIQUE)")
    target.sql("CREATE TABLE child (place int, FOREIGN KEY (place) REFERENCES t (place))")
    copy = Copy(target)
    records = [change({"id": key, "place": place}) for key, place in [(1, 1), (2, 1), (1, 3)]]
    copy.obey(copy.stop_message(*records), "drop the constraint: ")
    copy.put(*records)
    assert copy.rows() == [(1, 3), (2, 1)]


def test_triggers_fire_on_a_table_with_foreign_keys(postgresql: Target, caplog: pytest.LogCaptureFixture) -> None:
    postgresql.sql(
        "CREATE TABLE t (id int PRIMARY KEY, parent int REFERENCES t, v int);"
        "CREATE FUNCTION zero() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN new.v = 0; RETURN new; END';"
        "CREATE TRIGGER zero BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION zero()"
    )
    copy = Copy(postgresql)
    orphan = change({"id": 2, "parent": 9, "v": 5})
    copy.put(change({"id": 1, "parent": 1, "v": 5}))
    assert caplog.text.count("may make the copy differ") == 1
    assert "moldau.replica.mode=always" in copy.stop_message(orphan)
    Copy(postgresql, {"moldau.replica.mode": "always"}).put(orphan)
    assert copy.rows("id, v") == [(1, 0), (2, 5)]


@pytest.mark.parametrize("kind", ["postgresql", "mariadb"])
def test_deletes_cascade_to_a_table_that_is_not_a_copy(kind: str, request: pytest.FixtureRequest) -> None:
    target: Target = request.getfixturevalue(kind)
    target.sql("CREATE TABLE t (id int PRIMARY KEY)")
    target.sql("CREATE TABLE own (id int, FOREIGN KEY (id) REFERENCES t (id) ON DELETE CASCADE)")
    copy = Copy(target)
    copy.put(*(change({"id": key}) for key in (1, 2, 3)))
    target.sql("INSERT INTO own VALUES (1), (2), (3)")
    copy.put(change({"id": 1}, op="d"), change({"id": 2}, op="d", headers=[("__debezium.newkey", b'{"id":4}')]))
    assert copy.rows(table="own") == [(3,)]
    copy.put(change({}, op="t", key=[]))
    assert copy.rows(table="own") == []


def test_rows_from_before_the_sink_are_deleted_only_on_request(
    target: Target, caplog: pytest.LogCaptureFixture
) -> None:
    target.sql("CREATE TABLE t (id int PRIMARY KEY, note text)")
    target.sql("INSERT INTO t (id) VALUES (7)")
    topics = Topics(target)
    assert (topics.apply(*rows(1), *snapshot(2)), topics.counts["unfinished_removals"]) == ([1, 2, 7], 1)
    assert "set moldau.reread.deletes=true" in caplog.text
    topics.settings["moldau.reread.deletes"] = "true"
    assert topics.apply(*snapshot(2, number=2)) == [2]
    assert "deleted 2 rows of t" in caplog.text


@pytest.mark.parametrize(("has_other", "left"), [(False, [2]), (True, [1, 2])])
def test_an_upgraded_sink_keeps_rows_if_another_may_have_written_them(
    sqlite: Target, has_other: bool, left: list[int]
) -> None:
    topics = Topics(sqlite)
    topics.apply(*rows(1))
    sqlite.sql("DELETE FROM moldau_connect_offsets WHERE topic LIKE 'moldau:%'")
    if has_other:
        sqlite.sql("INSERT INTO moldau_connect_offsets VALUES ('quiet', 'u', 0, 1, NULL, NULL, NULL)")
    assert topics.apply(*snapshot(2)) == left


def test_columns_that_were_exchanged_by_hand_stop_the_sink(sqlite: Target) -> None:
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "a": "A", "b": "B"}))
    steps = [("a", "c"), ("b", "a"), ("c", "b")]
    for old, new in steps:
        sqlite.sql(f"ALTER TABLE t RENAME {old} TO {new}")
    read = change({"id": 1, "b": "A", "a": "B"}, *steps, at=5)
    message = copy.stop_message(read)
    assert "read the table again" in message
    copy.obey(message)
    copy.put(read)
    assert copy.rows("b, a") == [("A", "B")]


@pytest.mark.parametrize("is_optional", [False, True])
def test_a_column_that_was_replaced_by_hand_is_reported(
    sqlite: Target, caplog: pytest.LogCaptureFixture, is_optional: bool
) -> None:
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "a": "A", "b": "B"}))
    copy.obey("ALTER TABLE t DROP b; ALTER TABLE t RENAME a TO b")
    copy.put(change({"id": 2, "a": "A", "b": "B"}))
    later = change({"id": 3, "b": "A"}, ("b", None), ("a", "b"), at=5, types={"b": Schema("string", is_optional)})
    if is_optional:
        copy.put(later)
    assert "read the table again" in (caplog.text if is_optional else copy.stop_message(later))
