"""The sink follows the columns and keys that its source renames, drops or replaces."""

from __future__ import annotations

import random

import pytest
from msgspec import structs

from moldau.connect import Schema, SinkRecord
from moldau.connect.sql.sink.migrations import renamed_columns
from moldau.connect.sql.sink.migrations.migrations_table import Moment, Step
from moldau.connect.sql.sink.migrations.renames import Renamer
from tests.connect.sql.conftest import Target, on_servers
from tests.connect.sql.sink.migrating import FIXED, Copy, change, flattened, random_history
from tests.connect.sql.sink.test_connector import UPSERT, run
from tests.support.scale import seed_range

SWAP = [("a", "x"), ("b", "a"), ("x", "b")]


def test_renamed_columns_and_keys_keep_their_values_also_for_a_lagging_task(target: Target) -> None:
    copy = Copy(target)
    lagging = copy.task()
    try:
        copy.send(lagging, change({"id": 1, "a": "one"}), change({"id": 4, "a": "gone"}), partition=1)
        copy.put(change({"n": 2, "b": "two"}, ("id", "n"), ("a", "b"), key=["n"], at=5))
        copy.send(lagging, change({"id": 3, "a": "late"}), change({"id": 4}, op="d"), partition=1)
    finally:
        lagging.stop()
    assert copy.rows("n, b") == copy.rows() == [(1, "one"), (2, "two"), (3, "late")]


@pytest.mark.parametrize(
    ("content", "renamed"),
    [
        (b'{"id":1,"dropped":2}', b'{"n":1,"dropped":2}'),
        (b'{"schema":{},"payload":{"id":1}}', b'{"n":1}'),
        (b"Struct{id=1}", b"Struct{id=1}"),
    ],
)
def test_the_headers_of_an_older_key_change_get_the_new_column_names(content: bytes, renamed: bytes) -> None:
    steps = [Step("t", "id", "n", "1", Moment(5, 5)), Step("t", "dropped", None, "2", Moment(5, 5))]
    headers = [(name, content) for name in ("__debezium.oldkey", "__debezium.newkey", "other")]
    record = Renamer(steps, are_envelopes=False).renamed(SinkRecord("t", 0, 0, {"id": 3}, None, 1, headers), None)
    assert dict(record.headers) == {"__debezium.oldkey": renamed, "__debezium.newkey": renamed, "other": content}


@on_servers
def test_a_swap_is_applied_once(target: Target) -> None:
    copy = Copy(target)
    copy.put(change({"id": 1, "a": "A", "b": "B"}))
    for key in (2, 3):
        copy.put(change({"id": key, "b": "A", "a": "B"}, *SWAP, at=5))
    copy.put(structs.replace(change({"id": 4, "a": "A", "b": "B"}), timestamp=9))  # repeated after a crash
    assert copy.rows("id, a, b") == [(key, "B", "A") for key in (1, 2, 3, 4)]


def test_a_swap_is_not_repeated_after_a_crash_between_ddl_and_commit(
    mariadb: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = Copy(mariadb)
    swapped = change({"id": 2, "b": "A", "a": "B"}, *SWAP, at=5)
    copy.put(change({"id": 1, "a": "A", "b": "B"}))
    with monkeypatch.context() as patch:
        patch.setattr(renamed_columns, "_complete", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            copy.put(swapped)
    assert copy.rows("a, b") == [("B", "A")]
    copy.put(swapped)
    assert copy.rows("a, b") == [("B", "A")] * 2


def test_without_the_right_to_evolve_the_message_has_the_renames(target: Target) -> None:
    Copy(target).put(change({"id": 1, "a": "A", "b": "B"}))
    copy = Copy(target, FIXED)
    swapped = change({"id": 2, "b": "A", "a": "B"}, *SWAP, at=5)
    message = copy.stop_message(swapped)
    assert message == copy.stop_message(swapped)
    assert "the table t renamed a to x" in message
    copy.obey(message)
    copy.put(swapped)
    assert copy.rows("a, b") == [("B", "A")] * 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "by_hand",
    [["RENAME a TO c"], ["RENAME a TO b"], ["ADD c text"], ["RENAME a TO c", "ADD a text"]],
)
def test_a_rename_that_was_begun_by_hand_is_completed(sqlite: Target, by_hand: list[str]) -> None:
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "a": "one"}))
    for clause in by_hand:
        sqlite.sql(f"ALTER TABLE t {clause}")
    steps = [("a", "c")] if "ADD a text" in by_hand else [("a", "b"), ("b", "c")]
    copy.put(change({"id": 2, "c": "two", "a": "new"}, *steps, at=5))
    assert copy.rows("id, c, a") == [(1, "one", None), (2, "two", "new")]


def test_two_columns_with_values_are_merged_only_if_the_table_is_read_again(sqlite: Target) -> None:
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "b": "one"}), change({"id": 2, "a": "two"}))
    assert "has both columns" in copy.stop_message(change({"id": 3, "b": "three"}, ("a", "b")))
    copy.put(change({"id": 3, "b": "three"}, ("a", "b", "7+reread")))  # type: ignore[arg-type]
    assert copy.rows("id, b") == [(1, "one"), (2, "two"), (3, "three")]


@pytest.mark.parametrize("exists", [False, True])
def test_a_table_that_is_created_after_a_swap_is_not_swapped(sqlite: Target, exists: bool) -> None:
    if exists:
        sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, b int, a text)")
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "a": 7, "b": "B"}), change({"id": 2, "b": 8, "a": "C"}, *SWAP, at=5))
    assert copy.rows("id, b, a") == [(1, 7, "B"), (2, 8, "C")]


def test_the_steps_begin_again_after_the_offsets_of_the_source_were_reset(sqlite: Target) -> None:
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "a": "A", "b": "B"}))
    copy.put(change({"id": 2, "b": "A", "a": "B"}, *SWAP, at=5))
    copy.put(change({"id": 3, "b": "A", "a": "B"}, at=9))
    copy.put(change({"id": 4, "c": "A", "a": "B"}, ("b", "c"), at=10))
    assert copy.rows("a, c") == [("B", "A")] * 4


def test_flattened_events_are_followed_too(sqlite: Target) -> None:
    copy = Copy(sqlite)
    copy.put(flattened(change({"id": 1, "a": "one"})))
    copy.put(flattened(change({"id": 2, "b": "two"}, ("a", "b"), at=5)), flattened(change({"id": 3, "a": "late"})))
    assert copy.rows() == [(1, "one"), (2, "two"), (3, "late")]


@on_servers
def test_a_column_that_is_dropped_and_added_again_has_no_old_values(target: Target) -> None:
    target.sql("CREATE TABLE t (id int PRIMARY KEY, a varchar(9) NOT NULL, b text, c text, d text)")
    copy = Copy(target)
    drops = [("a", None), ("b", None), ("d", None), ("c", "d")]
    copy.put(change({"id": 1, "a": "old", "b": "old", "c": "kept", "d": "old"}))
    copy.put(change({"id": 2}, *drops[:3], at=4))
    assert copy.rows("id, a") == [(1, "old"), (2, None)]
    copy.put(change({"id": 3, "a": "new", "b": 7, "d": None}, *drops, at=5))
    copy.put(change({"id": 4, "a": "old", "b": "old", "c": "late", "d": "old"}))
    expected = [(1, None, None, "kept"), (2, None, None, None), (3, "new", 7, None), (4, None, None, "late")]
    assert copy.rows("id, a, b, d") == expected


def test_a_column_of_another_topic_is_not_cleared(sqlite: Target) -> None:
    copy = Copy(sqlite, {"collection.name.format": "t"})
    copy.put(change({"id": 1, "a": "kept"}, topic="east"))
    copy.put(change({"id": 2}, ("a", None), topic="west"), change({"id": 3, "a": "also"}, topic="east"))
    assert copy.rows() == [(1, "kept"), (2, None), (3, "also")]


def test_a_stored_migration_is_not_applied_again(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, b text, a text)")
    sqlite.sql("INSERT INTO t VALUES (1, 'one', 'new')")
    sqlite.sql("CREATE TABLE moldau_connect_migrations (id varchar(64) PRIMARY KEY, content text)")
    content = '{"steps":[{"topic":"t","old":"a","new":"b","id":"#0","seen":[5,5]}]}'
    table_id = "8954e277d7dd60825ab3b273b3fb335bafae16e92dba8059497bea6750dac363"
    sqlite.sql(f"INSERT INTO moldau_connect_migrations VALUES ('{table_id}', '{content}')")
    copy = Copy(sqlite)
    copy.put(change({"id": 2, "a": "late"}), change({"id": 3, "b": "three", "a": "new"}, ("a", "b"), at=6))
    assert copy.rows() == [(1, "one", "new"), (2, "late", None), (3, "three", "new")]


def test_a_setting_with_the_old_name_stops_the_sink(sqlite: Target) -> None:
    copy = Copy(sqlite, {"primary.key.fields": "id"})
    copy.put(change({"id": 1}))
    message = copy.stop_message(change({"n": 2}, ("id", "n"), key=["n"]))
    assert "the table t renamed id to n: rename it in primary.key.fields" in message


def test_a_malformed_header_rejects_its_record(sqlite: Target) -> None:
    assert "moldau.renames is not" in Copy(sqlite).stop_message(change({"id": 1}, headers=[("moldau.renames", b"[1]")]))


@pytest.mark.parametrize("skips_bad_records", [False, True])
def test_a_changed_key_stops_the_sink_with_its_statements(target: Target, skips_bad_records: bool) -> None:
    copy = Copy(target)
    copy.put(change({"id": 1, "shop": "a", "v": "old"}))
    batch = [change({"id": 2, "shop": "a", "v": "before"})]
    batch.append(change({"id": 1, "shop": "b", "v": "after"}, key=["id", "shop"], at=5))
    message = copy.stop_message(*batch, skips_bad_records=skips_bad_records)
    assert "the table t has the primary key (id), but its records have the key (id, shop)" in message
    assert "DELETE" not in message
    copy.obey(message)
    copy.put(*batch)
    assert copy.rows("v, id, shop") == [("after", 1, "b"), ("before", 2, "a"), ("old", 1, "a")]


@on_servers
def test_a_key_of_a_new_column_needs_the_rows_again(target: Target) -> None:
    copy = Copy(target)
    copy.put(change({"id": 1}))
    batch = [change({"id": 2}), *(change({"id": n, "code": f"c{n}"}, key=["code"], at=5) for n in (1, 2))]
    message = copy.stop_message(*batch)
    assert "read the table again" in message
    copy.obey(message)
    copy.put(*batch)
    assert copy.rows() == [(1, "c1"), (2, "c2")]


def test_a_mysql_table_with_a_key_of_its_own_is_still_written(mariadb: Target) -> None:
    mariadb.sql("CREATE TABLE t (own int AUTO_INCREMENT PRIMARY KEY, id int, v text)")
    copy = Copy(mariadb)
    copy.put(change({"id": 7, "v": "a"}), change({"id": 7, "v": "b"}))
    assert copy.rows() == [(1, 7, "b")]


def test_old_rows_do_not_get_the_default_of_an_optional_column(
    sqlite: Target, caplog: pytest.LogCaptureFixture
) -> None:
    copy = Copy(sqlite)
    types = {"plan": Schema("string", optional=True, default="paid")}
    copy.put(change({"id": 1}))
    copy.put(change({"id": 2}), change({"id": 3, "plan": "free"}, types=types))
    assert copy.rows() == [(1, None), (2, None), (3, "free")]
    assert "the new column plan of t is NULL in older rows" in caplog.text


def test_a_table_that_stores_events_keeps_its_columns(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, before json, after json, source json, op text)")
    record = change({"id": 1, "kind": "a"}, ("op", "kind"))
    assert run(sqlite, UPSERT, [record]).refused == []
    assert sqlite.sql("SELECT op FROM t") == [("u",)]


def test_an_unseen_column_that_replaces_a_dropped_one_shows_no_old_values(sqlite: Target) -> None:
    copy = Copy(sqlite)
    record = change({"id": 2, "b": "new"}, ("b", None), ("a", "b"), at=5)
    copy.put(change({"id": 1, "b": "old"}))
    copy.obey(copy.stop_message(record))
    copy.put(record)
    assert copy.rows() == [(1, None), (2, "new")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("renames", test=1, prove=200))
def test_random_migrations_give_the_source_in_any_order_of_partitions(sqlite: Target, seed: int) -> None:
    rng = random.Random(seed)
    columns, rows, partitions = random_history(rng)
    copy = Copy(sqlite)
    tasks = [copy.task() for _ in partitions]
    try:
        while waiting := [number for number, records in enumerate(partitions) if records]:
            number, size = rng.choice(waiting), rng.randint(1, 12)
            batch = partitions[number][:size]
            partitions[number] = partitions[number][size:]
            copy.send(tasks[number], *batch, partition=number)
    finally:
        for task in tasks:
            task.stop()
    assert copy.rows(", ".join(["id", *columns])) == rows


def test_postgresql_follows_a_rename_that_changes_only_the_case(postgresql):
    copy = Copy(postgresql, {"quote.identifiers": "true"})
    copy.put(change({"id": 1, "userId": 5}))
    copy.put(change({"id": 2, "userid": 6}, ("userId", "userid"), at=2))
    assert copy.rows("userid") == [(5,), (6,)]


@on_servers
def test_the_default_of_a_dropped_column_fills_no_later_row(target):
    copy = Copy(target)
    drop = ("v", None)
    sink = copy.task()
    try:
        copy.send(sink, change({"id": 1, "v": 1}, types={"v": Schema("int32", default=4)}))
        copy.send(sink, change({"id": 1, "v": 2}, drop, at=3))
        copy.send(sink, change({"id": 2}, drop, at=2), partition=1)
    finally:
        sink.stop()
    assert copy.rows() == [(1, 2), (2, None)]


def test_an_excluded_field_that_is_renamed_stops_the_sink(target):
    copy = Copy(target, {"field.exclude.list": "ssn"})
    record = change({"id": 2, "tax": "x"}, ("ssn", "tax"), at=2)
    copy.put(change({"id": 1, "ssn": "x"}))
    assert "renamed ssn to tax: rename it in field.exclude.list" in copy.stop_message(record)
    copy.settings["field.exclude.list"] = "tax"
    copy.put(record)
    assert copy.rows() == [(1,), (2,)]
