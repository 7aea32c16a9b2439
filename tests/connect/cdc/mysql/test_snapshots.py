"""Initial and incremental snapshots of a real server."""

from __future__ import annotations

import json
import random
from typing import Any

import pytest

from moldau.connect.cdc.mysql.source import MariaDbSource
from moldau.connect.records import Positions
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture

pytestmark = pytest.mark.external

SIGNALS = "CREATE TABLE signals (id VARCHAR(42) PRIMARY KEY, type VARCHAR(32), data VARCHAR(2048))"


def fill(capture: MySqlCapture, table: str, rows: int) -> None:
    values = ", ".join(f"({each}, 0)" for each in range(rows))
    capture.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY, n INT)", f"INSERT INTO {table} VALUES {values}")


def test_snapshots_mark_their_records_and_follow_the_snapshot_mode(capture: MySqlCapture) -> None:
    fill(capture, "a", 3)
    fill(capture, "b", 2)
    capture.sql("CREATE TABLE empty_table (id INT)")
    capture.settings["snapshot.mode"] = "initial_only"
    capture.run()
    markers = [each.value["source"]["snapshot"] for each in capture.records]
    assert markers == ["first", "true", "last_in_data_collection", "first_in_data_collection", "last"]
    capture.sql("DELETE FROM b")
    assert capture.run() == []
    capture.settings |= {"snapshot.mode": "always", "snapshot.locking.mode": "none"}
    assert [op for op, _ in capture.run()] == ["r", "r", "r", "t"]  # it says that its table is empty
    assert capture.records[-1].value is None  # so does a tombstone, for a table with a key
    capture.position = None
    capture.settings["snapshot.mode"] = "schema_only"
    assert capture.run() == []
    capture.sql("DELETE FROM a WHERE id = 1")
    assert capture.run() == [("d", {"id": 1, "n": 0})]


def test_it_resumes_with_no_row_twice_while_rows_change(capture: MySqlCapture) -> None:
    chance = random.Random(7)
    names = [first + second for first in "aBcÄ" for second in "xYz"]  # the server's order is not Python's
    for table in "ab":
        capture.sql(f"CREATE TABLE {table} (name VARCHAR(5), id INT, n INT, PRIMARY KEY (name, id))")
        rows = ", ".join(f"('{name}', {each}, 0)" for name in names for each in range(3))
        capture.sql(f"INSERT IGNORE INTO {table} VALUES {rows}")
    capture.settings["max.batch.size"] = "6"
    crashes = 0
    while capture.position is None or "snapshot" in capture.position:
        capture.run(records=12)
        crashes += 1
        table = chance.choice("ab")
        one = chance.choice(names)
        other = chance.choice(names)
        capture.sql(
            f"UPDATE {table} SET n = n + 1 WHERE name = '{chance.choice(names)}'",
            f"UPDATE IGNORE {table} SET name = '{other}', id = id + 10 WHERE name = '{one}' LIMIT 1",
            f"DELETE FROM {table} WHERE name = '{other}' LIMIT 1",
            f"INSERT IGNORE INTO {table} VALUES ('{one}', {100 + crashes}, 0)",
        )
    capture.run()
    assert crashes > 3
    for table in "ab":
        assert capture.replica(table) == sorted(capture.sql(f"SELECT * FROM {table}"))


KEYS = {
    "DECIMAL(30,2)": ["-1.5", "12345678901234567890.01", "12345678901234567890.02"],
    "VARBINARY(4)": ["x'00'", "x'0000'", "x'ff'"],
    "DATETIME(6)": ["'0000-00-00'", "'2024-01-01 00:00:00.000001'", "'2024-01-01 00:00:00.000002'"],
    "TIMESTAMP(3)": ["'2001-01-01'", "'2024-01-01 00:00:00.001'", "'2024-01-02'"],
    "DATE": ["'1000-01-01'", "'2024-01-01'", "'2024-01-02'"],
    "TIME": ["'-100:00:00'", "'-1:00:00'", "'30:00:00'"],
    "ENUM('z','a','m')": ["'z'", "'a'", "'m'"],
    "FLOAT": ["0.1", "0.2", "0.3"],
    "CHAR(3) CHARACTER SET latin1": ["'a'''", "'é'", "'Z'"],
}


def test_it_resumes_by_a_key_of_any_type(capture: MySqlCapture) -> None:
    definitions = ", ".join(f"k{number} {kind} NOT NULL" for number, kind in enumerate(KEYS))
    key = ", ".join(f"k{number}" for number in range(len(KEYS)))
    chance = random.Random(3)
    rows = [[each[1] for each in KEYS.values()]]
    for at, values in enumerate(KEYS.values()):  # each differs from the first row in one column
        rows += [[*rows[0][:at], value, *rows[0][at + 1 :]] for value in (values[0], values[2])]
    chance.shuffle(rows)
    listed = ", ".join(f"({number}, 0, {', '.join(row)})" for number, row in enumerate(rows))
    capture.sql("SET sql_mode = ''", f"CREATE TABLE a (id INT, n INT, {definitions}, PRIMARY KEY ({key}))")
    capture.sql("SET sql_mode = ''", f"INSERT INTO a VALUES {listed}")
    capture.settings["max.batch.size"] = "5"
    while capture.position is None or "snapshot" in capture.position:
        reads = len([op for op, _ in capture.changes() if op == "r"])
        with capture.running():
            capture.poll_until(lambda reads=reads: len([op for op, _ in capture.changes() if op == "r"]) > reads)
        capture.sql("UPDATE a SET n = n + 1")
    capture.run()
    assert [row[:2] for row in capture.replica("a")] == sorted(capture.sql("SELECT id, n FROM a"))


def test_a_table_without_a_key_is_read_again_after_a_truncate(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    capture.sql("CREATE TABLE a (n INT)", "INSERT INTO a VALUES (1), (2), (3)")
    capture.settings |= {"max.batch.size": "2", "skipped.operations": "none"}
    capture.run(records=1)
    assert [op for op, _ in capture.run()] == ["t", "r", "r", "r"]
    assert capture.source.counts["repeated_snapshots"] == 1


def test_a_preview_uses_the_overridden_snapshot_select(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    fill(capture, "a", 3)
    overrides = "snapshot.select.statement.overrides"
    capture.settings |= {overrides: "shop.a", f"{overrides}.shop.a": "SELECT id FROM shop.a WHERE id % 2 = 0"}
    source = MariaDbSource("preview", capture.settings)
    source.previewing = source.once = True
    try:
        source.start(Positions())
        batch = source.poll(0)
        assert batch is not None
        assert [each.value["after"] for each in batch.records] == [{"id": 0, "n": None}, {"id": 2, "n": None}]
        assert source.poll(0) is None
    finally:
        source.stop()


def test_a_table_that_is_added_to_the_list_is_read_beside_the_stream(capture: MySqlCapture) -> None:
    fill(capture, "a", 1)
    fill(capture, "b", 30)
    capture.settings |= {"table.include.list": "shop.a,shop.new", "incremental.snapshot.chunk.size": "4"}
    capture.run()
    fill(capture, "new", 1)  # complete in the binlog, so it needs no snapshot
    capture.settings["table.include.list"] += ",shop.b"
    capture.run(records=6)
    with capture.running():
        for number in range(5):
            capture.sql(f"UPDATE b SET n = n + 1 WHERE id % 7 = {number}", f"DELETE FROM b WHERE id = {29 - number}")
            capture.poll()
    capture.run()
    rows: dict[int, Any] = {}
    values = [(each.key["id"], each.value) for each in capture.records if each.topic == "db.shop.b" and each.value]
    for key, value in values:
        rows[key] = value["after"]
    assert [tuple(row.values()) for _, row in sorted(rows.items()) if row] == capture.sql("SELECT * FROM b")
    reads = [key for key, value in values if value["op"] == "r"]
    assert len(reads) == len(set(reads))
    assert capture.replica("new") == [(0, 0)]


def test_a_signal_starts_a_snapshot(capture: MySqlCapture) -> None:
    fill(capture, "a", 9)
    capture.sql(SIGNALS)
    capture.settings |= {"signal.data.collection": "shop.signals", "table.include.list": "shop.a"}
    capture.settings["snapshot.mode"] = "no_data"
    capture.run()
    for number, condition in enumerate(["no_such_column", "id % 4 = 0"]):
        conditions = [{"data-collection": "shop.a", "filter": condition}]
        data = json.dumps({"data-collections": ["shop.a"], "additional-conditions": conditions})
        capture.sql(f"INSERT INTO signals VALUES ('{number}', 'execute-snapshot', '{data}')")
    assert [row["id"] for _, row in capture.run()] == [0, 4, 8]
    assert capture.records[0].value["source"]["snapshot"] == "incremental"
    assert capture.source.counts["skipped_snapshots"] == 1
    assert capture.run() == []


@pytest.mark.parametrize("skipping", [{"skipped.operations": "u"}, {"skip.messages.without.change": "true"}])
def test_a_skipped_update_does_not_take_its_row_out_of_a_chunk(
    mariadb_capture: MySqlCapture, skipping: dict[str, str]
) -> None:
    capture = mariadb_capture
    fill(capture, "a", 1)
    fill(capture, "b", 3)
    capture.settings |= skipping | {"table.include.list": "shop.a", "column.exclude.list": "shop.b.n"}
    capture.run()
    capture.settings |= {"table.include.list": "shop.a,shop.b", "max.batch.size": "2"}
    # The chunk is read after the first batch, and waits while the rest is streamed.
    capture.sql("INSERT INTO a VALUES (1, 0)", "INSERT INTO a VALUES (2, 0)")
    capture.sql("UPDATE b SET n = 1", "DELETE FROM b WHERE id = 2")
    assert [row for op, row in capture.run() if op == "r"] == [{"id": 0}, {"id": 1}]
