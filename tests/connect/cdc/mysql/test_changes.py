"""Changes from the binlog of a real server."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from decimal import Decimal

import pytest

from moldau.core.base.errors import ConfigError
from tests.connect.cdc.mysql import every_type
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
from tests.support.apps.mysql import MySQL

pytestmark = pytest.mark.external

ITEMS = "CREATE TABLE items (id INT PRIMARY KEY, note TEXT)"


def ids(changes: list[tuple[str, dict[str, int]]]) -> list[str]:
    return [f"{op}{row['id'] if row else ''}" for op, row in changes]


def insert(numbers: range, note: str = "'a'") -> str:
    return "INSERT INTO items VALUES " + ", ".join(f"({each}, {note})" for each in numbers)


def test_the_binlog_gives_the_values_that_a_query_gives(capture: MySqlCapture) -> None:
    columns: Mapping[str, Sequence[str]] = every_type.MARIADB | every_type.MARIADB_ONLY
    if isinstance(capture.server, MySQL):
        columns = every_type.of_mysql(capture.server.version)
    capture.sql(every_type.create(columns), *every_type.inserts(columns, 1))
    read = [row for _, row in capture.run()]
    capture.sql(*every_type.inserts(columns, 11))
    streamed = [row for _, row in capture.run()]
    assert [row["c_time2"] for row in streamed] == [360_000_250_000, -10_000, -3_600_000_000, None]
    assert [row["c_set"] for row in streamed] == ["z,x", "z,y,x", "", None]
    assert streamed[2]["c_wide"] == Decimal("-1e-9")
    assert [row.pop("c_timestamp6") for row in (read[0], streamed[0])] == [
        "2024-02-29T12:34:56.12Z",
        "2024-02-29T12:34:56.120000Z",
    ]
    assert len(read) == len(streamed) == 4
    for one, other in zip(read, streamed, strict=True):
        for row in (one, other):
            row.update(id=0, c_timestamp6=None, c_opaque=None, c_json=json.loads(row["c_json"] or "0", parse_int=float))
        assert one == other
    first, last = (dict(each.value_schema.fields["after"].fields) for each in (capture.records[0], capture.records[-1]))
    assert first | {"m_emoji": None} == last | {"m_emoji": None}  # the catalog shows such a member as "?"


def test_updates_deletes_key_changes_and_truncates_are_captured(capture: MySqlCapture) -> None:
    capture.settings |= {"skipped.operations": "none", "provide.transaction.metadata": "true"}
    capture.sql(ITEMS, insert(range(1, 3)))
    capture.run()
    capture.sql("UPDATE items SET note = 'b' WHERE id = 1", "UPDATE items SET id = 5 WHERE id = 2", "DELETE FROM items")
    capture.sql("/* a comment */ truncate table `shop` . `items`")
    assert ids(capture.run()) == ["u1", "d2", "c5", "d1", "d5", "t"]
    assert [each.key for each in capture.records if each.value is None] == [{"id": 2}, {"id": 1}, {"id": 5}]
    counts = [each.value["event_count"] for each in capture.records if each.topic == "db.transaction"]
    assert counts == [None, 1, None, 2, None, 2]
    assert capture.run() == []
    del capture.settings["skipped.operations"]
    capture.sql("TRUNCATE items")
    assert (ids(capture.run()), capture.source.counts["skipped_truncates"]) == ([], 1)
    assert (capture.records[-1].key, capture.records[-1].value) == ({"id": 0}, None)  # it carries moldau.snapshot
    capture.settings["skipped.operations"] = "t"
    capture.sql("TRUNCATE items")
    assert (capture.run(), capture.source.counts["skipped_truncates"]) == ([], 1)


def test_schema_changes_while_it_is_stopped_mislabel_nothing(capture: MySqlCapture) -> None:
    capture.settings["include.schema.changes"] = "true"
    capture.sql("CREATE TABLE items (id INT PRIMARY KEY, a INT, b INT)")
    capture.run()
    capture.sql(
        "INSERT INTO items VALUES (1, 10, 20)",
        "ALTER TABLE items CHANGE a b INT, CHANGE b a INT",
        "INSERT INTO items VALUES (2, 10, 20)",
        "ALTER TABLE items DROP b, ADD c ENUM('x', 'y') FIRST, MODIFY a VARCHAR(5)",
        "INSERT INTO items VALUES ('y', 3, 'z')",
        "CREATE TABLE copied (PRIMARY KEY (id)) SELECT id FROM items WHERE id = 3",
        "DROP TABLE items",
        "CREATE TABLE other (id INT PRIMARY KEY)",
    )
    rows = [{"id": 1, "a": 10, "b": 20}, {"id": 2, "b": 10, "a": 20}, {"c": "y", "id": 3, "a": "z"}, {"id": 3}]
    assert [row for _, row in capture.run()] == rows
    changes = [each.value["tableChanges"][0] for each in capture.records if each.topic == "db"]
    assert [each["type"] for each in changes] == ["CREATE", "ALTER", "ALTER", "CREATE", "DROP", "CREATE"]
    assert changes[1]["table"] is None
    assert changes[-1]["table"]["primaryKeyColumnNames"] == ["id"]


@pytest.mark.parametrize("by_file", [False, True])
def test_it_resumes_inside_a_large_transaction(capture: MySqlCapture, by_file: bool) -> None:
    capture.settings |= {"max.batch.size": "7", "gtid.ignore.on.recovery": str(by_file), "include.query": "true"}
    capture.settings["provide.transaction.metadata"] = "true"
    capture.sql(ITEMS)
    capture.run()
    capture.sql("BEGIN", insert(range(60), "REPEAT('x', 3000)"), "UPDATE items SET id = id + 100", "COMMIT")
    capture.run(records=1)
    assert capture.position is not None
    assert "event" in capture.position
    while capture.run(records=50):
        pass
    assert capture.replica("items") == capture.sql("SELECT * FROM items")
    orders = [each.value["transaction"]["total_order"] for each in capture.records if each.value and "op" in each.value]
    assert orders == list(range(1, 181))
    assert [each.value["status"] for each in capture.records if each.topic == "db.transaction"] == ["BEGIN", "END"]


def test_another_server_repeats_a_transaction_that_was_read_in_part(capture: MySqlCapture, caplog) -> None:
    capture.settings["max.batch.size"] = "7"
    capture.sql(ITEMS)
    capture.run()
    capture.sql(insert(range(60), "REPEAT('x', 3000)"))
    assert 0 < len(capture.run(records=1)) < 60
    capture.position = {**capture.position, "moldau_server_id": 4711}
    assert ids(capture.run()) == [f"c{each}" for each in range(60)]
    assert "the server changed" in caplog.text


def test_a_row_larger_than_a_packet_is_captured(mysql_capture: MySqlCapture) -> None:
    mysql_capture.sql("CREATE TABLE items (id INT PRIMARY KEY, note LONGTEXT)")
    mysql_capture.run()
    mysql_capture.sql(insert(range(1), "REPEAT('x', 17000000)"))
    assert mysql_capture.run() == [("c", {"id": 0, "note": "x" * 17_000_000})]


def test_compressed_binlog_events_are_captured(capture: MySqlCapture) -> None:
    capture.settings |= {"max.batch.size": "7", "skipped.operations": "none"}
    capture.sql(ITEMS)
    capture.run()
    name = "binlog_transaction_compression" if isinstance(capture.server, MySQL) else "log_bin_compress"
    capture.sql(f"SET GLOBAL {name} = ON")
    try:
        capture.sql(insert(range(30), "REPEAT('x', 3000)"), "DELETE FROM items WHERE id = 3")
        capture.sql(f"TRUNCATE /* {'x' * 300} */ items")
    finally:
        capture.sql(f"SET GLOBAL {name} = OFF")
    capture.run(records=1)
    capture.run()
    assert ids(capture.changes()) == [*(f"c{each}" for each in range(30)), "d3", "t"]


def test_rolled_back_rows_in_the_binlog_are_left_out(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture  # MySQL with GTIDs rejects such a transaction
    capture.settings["table.include.list"] = "shop.items"
    capture.sql(ITEMS, "CREATE TABLE plain (id INT) ENGINE=MyISAM")
    capture.run()
    undone = ["SAVEPOINT `a b`", insert(range(2, 9)), "INSERT INTO plain VALUES (1)", "ROLLBACK TO `a b`"]
    capture.sql("BEGIN", insert(range(1)), *undone, insert(range(9, 10)), "COMMIT")
    before = capture.position
    assert ids(capture.run()) == ["c0", "c9"]
    capture.position = before
    capture.settings["max.batch.size"] = "2"
    with pytest.raises(ConfigError, match="rolls back more changes"):
        capture.run()


def test_xa_transactions_need_a_decision(capture: MySqlCapture) -> None:
    capture.sql(ITEMS)
    capture.run()
    for number, end in enumerate([("XA PREPARE 'a'", "XA COMMIT 'a'"), ("XA PREPARE 'a'", "XA ROLLBACK 'a'")]):
        capture.sql("XA START 'a'", insert(range(number, number + 1)), "XA END 'a'", *end)
    capture.sql(insert(range(2, 3)))
    with pytest.raises(ConfigError, match=r"xa\.handling\.mode=prepared"):
        capture.run()
    capture.settings["xa.handling.mode"] = "prepared"
    assert ids(capture.run()) == ["c0", "c1", "c2"]
    assert capture.source.counts["xa_rollbacks"] == 1


@pytest.mark.parametrize(
    ("session", "message"),
    [("binlog_format = STATEMENT", "logged as a statement"), ("binlog_row_image = MINIMAL", "without all its columns")],
)
def test_a_session_that_logs_too_little_stops_it(capture: MySqlCapture, session: str, message: str) -> None:
    capture.sql(ITEMS, insert(range(1)))
    capture.run()
    capture.sql(f"SET {session}", "UPDATE items SET note = 'b'", "SET binlog_format = ROW", insert(range(1, 2)))
    with pytest.raises(ConfigError, match=message):
        capture.run()
    capture.settings["event.processing.failure.handling.mode"] = "warn"
    assert ids(capture.run()) == ["c1", "r0", "r1"]
    assert capture.source.counts["skipped_events"] == 1


def test_a_number_that_does_not_fit_is_never_wrapped(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    capture.sql("CREATE TABLE items (id BIGINT UNSIGNED PRIMARY KEY, yes BOOL)", "INSERT INTO items VALUES (~0, 1)")
    with pytest.raises(ConfigError, match=r"shop\.items\.id .*bigint\.unsigned\.handling\.mode=precise"):
        capture.run()
    converter = "io.debezium.connector.binlog.converters.TinyIntOneToBooleanConverter"
    capture.settings |= {"bigint.unsigned.handling.mode": "precise", "converters": "b", "b.type": converter}
    [(_, row)] = capture.run()
    assert (row["id"], row["yes"] is True) == (Decimal(2**64 - 1), True)


def test_the_offset_advances_while_the_tables_are_quiet(capture: MySqlCapture) -> None:
    capture.settings["table.include.list"] = "shop.items"
    capture.sql(ITEMS, "CREATE TABLE other (id INT)")
    capture.run()
    with capture.running() as source:
        capture.sql("INSERT INTO other VALUES (1)", "FLUSH BINARY LOGS")
        newest = capture.sql("SHOW BINARY LOGS")[-1][0]
        capture.poll_until(lambda: capture.position and capture.position["file"] == newest)
        capture.sql(insert(range(1)))
        capture.poll_until(lambda: capture.records)
        assert {"binlog_lag_bytes", "binlog_lag_seconds"} <= source.gauges.keys()
    assert capture.records[0].value["source"]["file"] == newest


@pytest.mark.parametrize("by_file", [False, True])
def test_a_purged_binlog_stops_it_or_starts_a_snapshot(capture: MySqlCapture, by_file: bool) -> None:
    capture.settings["gtid.ignore.on.recovery"] = str(by_file)
    capture.sql(ITEMS)
    capture.run()
    capture.sql(insert(range(1)), "FLUSH BINARY LOGS")
    while len(logs := capture.sql("SHOW BINARY LOGS")) > 1:  # a file is kept until its readers have left
        capture.sql("FLUSH ENGINE LOGS", f"PURGE BINARY LOGS TO '{logs[-1][0]}'")
    with pytest.raises(ConfigError, match="moldau connector repair"):
        capture.run()
    capture.settings["snapshot.mode"] = "when_needed"
    assert ids(capture.run()) == ["r0"]
