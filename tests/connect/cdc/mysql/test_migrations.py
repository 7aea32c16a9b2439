"""Copies stay equal when DDL changes the rows or columns of a captured table."""

from __future__ import annotations

import pytest

from moldau.connect.destinations import Destinations
from moldau.core.base.errors import ConfigError
from tests.connect.cdc.mysql.copies import assert_equal, copy_of, read_tables, steps_of
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
from tests.support.apps.mysql import MySQL

pytestmark = pytest.mark.external

COLUMNS = "(id INT PRIMARY KEY, a INT, b VARCHAR(9))"
ROWS = "VALUES (1, 10, 'x'), (2, 10, 'y'), (13, 300, NULL)"
RANGES = "PARTITION BY RANGE (id) (PARTITION p0 VALUES LESS THAN (10), PARTITION p1 VALUES LESS THAN (20))"

# Each case has a table of its own, so that one run of the connector covers all. `_T` is a table that is not captured.
CHANGING = {
    "new_default": ["ALTER TABLE T ADD c INT DEFAULT 7", "ALTER TABLE T ALTER c DROP DEFAULT"],
    "new_required": ["ALTER TABLE T ADD (c INT, d INT NOT NULL)"],
    "new_generated": ["ALTER TABLE T ADD c INT AS (a + 1) VIRTUAL"],
    "added_again": ["ALTER TABLE T DROP a", "ALTER TABLE T ADD a INT"],
    "narrowed": ["SET sql_mode = ''", "ALTER TABLE T MODIFY a TINYINT"],
    "retyped": ["ALTER TABLE T CHANGE a c VARCHAR(9)"],
    "other_key": ["ALTER TABLE T DROP PRIMARY KEY, ADD PRIMARY KEY (a, id)", "DELETE FROM T WHERE id = 1"],
    "without_key": ["ALTER TABLE T DROP PRIMARY KEY", "DELETE FROM T WHERE id = 1"],
    "swapped": [
        "CREATE TABLE _T (id INT PRIMARY KEY, c INT)",
        "INSERT INTO _T VALUES (2, 5), (7, 6)",
        "RENAME TABLE T TO _T_old, _T TO T",
    ],
    "swapped_in_steps": ["CREATE TABLE _T LIKE T", "DROP TABLE T", "ALTER TABLE _T RENAME TO T"],
    "truncated_partition": [f"ALTER TABLE T {RANGES}", "ALTER TABLE T TRUNCATE PARTITION p0"],
    "dropped_partition": [f"ALTER TABLE T {RANGES}", "ALTER TABLE T DROP PARTITION p1"],
    "shortened_list": [
        "ALTER TABLE T PARTITION BY LIST (id) (PARTITION p0 VALUES IN (1, 2), PARTITION p1 VALUES IN (13))",
        "ALTER TABLE T REORGANIZE PARTITION p0, p1 INTO (PARTITION p0 VALUES IN (1, 13))",
    ],
    "exchanged_partition": [
        f"CREATE TABLE _T {COLUMNS}",
        "INSERT INTO _T VALUES (5, 5, 'n')",
        f"ALTER TABLE T {RANGES}",
        "ALTER TABLE T EXCHANGE PARTITION p0 WITH TABLE _T",
    ],
    "exchanged_table": [
        f"CREATE TABLE _T {COLUMNS} {RANGES}",
        "DELETE FROM T WHERE id = 13",
        "ALTER TABLE _T EXCHANGE PARTITION p0 WITH TABLE T",
    ],
    "truncated": ["TRUNCATE T"],
    "truncated_and_altered": ["TRUNCATE T", "ALTER TABLE T RENAME COLUMN id TO number"],
    "created_again": ["DROP TABLE T", "CREATE TABLE T (id INT PRIMARY KEY, c INT)", "INSERT INTO T VALUES (2, 1)"],
    "created_from_select": ["DROP TABLE T", "CREATE TABLE T (PRIMARY KEY (id)) SELECT 2 AS id UNION SELECT 3"],
}
MARIADB_ONLY = {
    "replaced": [f"CREATE OR REPLACE TABLE T {COLUMNS}"],
    "ignored": ["ALTER IGNORE TABLE T ADD UNIQUE (a)"],
    "converted": [f"ALTER TABLE T {RANGES}", "ALTER TABLE T CONVERT PARTITION p0 TO TABLE _T"],
}


def create(capture: MySqlCapture, *tables: str, columns: str = COLUMNS) -> None:
    capture.sql(*(sql for name in tables for sql in (f"CREATE TABLE {name} {columns}", f"INSERT INTO {name} {ROWS}")))


def migrate(capture: MySqlCapture, table: str, statements: list[str]) -> None:
    capture.sql(*(f"{sql} ".replace("_T", f"_{table}").replace(" T ", f" {table} ") for sql in statements))


def test_rows_that_change_without_events_reach_the_copy(capture: MySqlCapture) -> None:
    cases = CHANGING if isinstance(capture.server, MySQL) else CHANGING | MARIADB_ONLY
    capture.settings |= {"table.exclude.list": "shop._.*", "incremental.snapshot.chunk.size": "2"}
    create(capture, *cases)
    capture.run()
    for table, statements in cases.items():
        migrate(capture, table, statements)
    for _ in range(3):  # crashes
        capture.run(records=4)
    capture.run()
    assert_equal(capture, *cases)
    assert capture.run() == []


def test_a_running_connector_follows_two_migrations_in_a_row(capture: MySqlCapture) -> None:
    capture.settings |= {"table.exclude.list": "shop._.*", "incremental.snapshot.chunk.size": "1"}
    create(capture, "items")
    capture.run()
    with capture.running():
        migrate(capture, "items", CHANGING["new_default"])
        capture.poll_until(lambda: read_tables(capture, 3))
        migrate(capture, "items", CHANGING["swapped"])
        capture.poll_until(lambda: sorted(tuple(row.values()) for row in copy_of(capture, "items")) == [(2, 5), (7, 6)])


@pytest.mark.parametrize(
    "clause", ["MODIFY name VARCHAR(9) COLLATE utf8mb4_bin NOT NULL", "DROP PRIMARY KEY, ADD PRIMARY KEY (n)"]
)
def test_a_key_that_changes_its_order_while_a_table_is_read_loses_no_rows(capture: MySqlCapture, clause: str) -> None:
    capture.settings |= {"incremental.snapshot.chunk.size": "1", "max.batch.size": "1"}
    capture.sql("CREATE TABLE items (name VARCHAR(9) PRIMARY KEY, n INT NOT NULL)", "CREATE TABLE other (id INT)")
    capture.sql("INSERT INTO items VALUES ('a', 3), ('B', 2), ('c', 1)")
    capture.run()
    capture.sql("ALTER TABLE items ADD c INT DEFAULT 1")
    capture.run(records=1)
    capture.sql("INSERT INTO other VALUES (1)", f"ALTER TABLE items {clause}")  # the next chunk comes between them
    capture.run()
    assert_equal(capture, "items")


def test_a_table_with_long_values_in_a_prefix_key_is_read_again_whole(capture: MySqlCapture) -> None:
    capture.settings["incremental.snapshot.chunk.size"] = "2"
    tables = {"single": ("k(760)", 700), "composite": ("k(9), n", 20_000)}
    for table, (key, shared) in tables.items():
        rows = ", ".join(f"(CONCAT(REPEAT('x', {shared}), {n * 3 % 7}), {n})" for n in range(7))
        columns = f"k TEXT COLLATE utf8mb4_unicode_ci, n INT, PRIMARY KEY ({key})"
        capture.sql(f"CREATE TABLE {table} ({columns})", f"INSERT INTO {table} VALUES {rows}")
    capture.run()
    capture.sql(*(f"ALTER TABLE {table} ADD c INT DEFAULT 1" for table in tables))
    capture.run()
    assert_equal(capture, *tables)


def test_statements_that_leave_rows_alone_cause_no_snapshot(capture: MySqlCapture) -> None:
    create(capture, "items")
    capture.run()
    for clause in (
        "ADD INDEX by_a (a), ADD UNIQUE (b), COMMENT 'DROP PARTITION'",
        "DROP INDEX b, ADD c ENUM('x') DEFAULT NULL AFTER id, ALGORITHM = COPY",
        "MODIFY a BIGINT COMMENT 'wide', MODIFY b VARCHAR(300), MODIFY c ENUM('x', 'y')",
        "CHANGE b note VARCHAR(300), ALTER a SET DEFAULT 1, ENGINE = InnoDB",
        RANGES,
        "ADD PARTITION (PARTITION p2 VALUES LESS THAN (30))",
    ):
        capture.sql(f"ALTER TABLE items {clause}")
    capture.sql("OPTIMIZE TABLE items", f"CREATE TABLE IF NOT EXISTS items {COLUMNS}", "DROP TABLE IF EXISTS fresh")
    create(capture, "fresh")
    capture.sql("UPDATE items SET a = 5 WHERE id = 1")
    assert [op for op, _ in capture.run()][:4] == ["c", "c", "c", "u"]
    assert capture.source.counts["rereads"] == 0
    assert_equal(capture, "items", "fresh")


def test_a_quiet_table_gives_one_row_to_show_its_new_column(capture: MySqlCapture) -> None:
    create(capture, "items")
    capture.run()
    capture.sql("ALTER TABLE items ADD c INT")
    assert capture.run() == [("r", {"id": 1, "a": 10, "b": "x", "c": None})]


def test_renamed_and_dropped_columns_are_reported_at_their_place(capture: MySqlCapture) -> None:
    create(capture, "items")
    capture.run()
    capture.sql(
        "UPDATE items SET a = 1 WHERE id = 1",
        "ALTER TABLE items RENAME COLUMN ID TO number",
        "UPDATE items SET a = 2 WHERE number = 1",
        "ALTER TABLE items CHANGE a b INT, CHANGE b a VARCHAR(9)",
        "UPDATE items SET b = 3 WHERE number = 1",
        "ALTER TABLE items RENAME COLUMN b TO a, DROP a",
        "UPDATE items SET a = 4 WHERE number = 1",
    )
    capture.settings["max.batch.size"] = "1"
    while capture.run(records=1):
        pass
    assert [len(steps_of(record)) for record in capture.records[3:7]] == [0, 1, 4, 6]
    assert steps_of(capture.records[-1])[0] == ["id", "number"]
    assert_equal(capture, "items")


def test_a_column_with_another_kind_of_type_is_reported_before_its_rows(capture: MySqlCapture) -> None:
    capture.settings["table.exclude.list"] = "shop._.*"
    other = "(id INT PRIMARY KEY, a INT, b BLOB)"
    cases = {
        "altered": ["ALTER TABLE T MODIFY a BIGINT, MODIFY b VARBINARY(9)"],
        "swapped": [f"CREATE TABLE _T {other}", "INSERT INTO _T SELECT * FROM T", "RENAME TABLE T TO _T_old, _T TO T"],
        "created": ["DROP TABLE T", f"CREATE TABLE T {other}", f"INSERT INTO T {ROWS}"],
        "unlogged": ["SET sql_log_bin = 0", "ALTER TABLE T MODIFY b BLOB", "SET sql_log_bin = 1", "UPDATE T SET a = 1"],
    }
    create(capture, *cases)
    capture.run()
    before = len(capture.records)
    for table, statements in cases.items():
        migrate(capture, table, statements)
    capture.run()
    assert [steps_of(record) for record in capture.records[before:]] == [[["b", None]]] * (
        len(capture.records) - before
    )
    assert_equal(capture, *cases)


def test_an_alter_table_in_two_phases_counts_once(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    create(capture, "items")
    capture.run()
    swap = "ALTER TABLE items RENAME COLUMN a TO b, RENAME COLUMN b TO a, ALGORITHM = COPY"
    capture.sql("SET binlog_alter_two_phase = ON", swap, "DELETE FROM items WHERE id = 1")
    capture.run()
    assert len(steps_of(capture.records[-1])) == 3
    assert_equal(capture, "items")


def test_statements_on_a_temporary_table_leave_the_copy_of_the_real_one_alone(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    create(capture, "items")
    capture.run()
    with capture.server.connect() as connection, connection.cursor() as cursor:
        cursor.execute("SET binlog_format = MIXED")
        for statement in ("CREATE TEMPORARY TABLE items (a INT)", "TRUNCATE items", "ALTER TABLE items CHANGE a c INT"):
            cursor.execute(statement)
            capture.run()
            assert_equal(capture, "items")


def test_a_procedure_that_uses_a_temporary_table_still_gives_a_truncate_record(capture: MySqlCapture) -> None:
    capture.settings["skipped.operations"] = "none"
    create(capture, "items")
    capture.sql("CREATE PROCEDURE p() BEGIN CREATE TEMPORARY TABLE x (a INT); INSERT x VALUES (1); TRUNCATE items; END")
    capture.run()
    capture.sql("CALL p()")
    assert capture.run() == [("t", None)]


def test_a_column_that_is_not_captured_causes_no_snapshot_until_it_is(capture: MySqlCapture) -> None:
    capture.settings["column.exclude.list"] = "shop.items.hidden"
    create(capture, "items")
    capture.run()
    capture.sql("ALTER TABLE items ADD hidden INT NOT NULL DEFAULT 4")
    assert capture.run() == []
    capture.sql("ALTER TABLE items RENAME COLUMN hidden TO shown")
    with pytest.raises(ConfigError, match="To publish the values, remove the old name"):
        capture.run()
    del capture.settings["column.exclude.list"]
    capture.run()
    assert_equal(capture, "items")


def test_a_table_without_a_key_is_read_again_in_one_piece(capture: MySqlCapture) -> None:
    create(capture, "items", columns="(id INT, a INT, b VARCHAR(9))")
    create(capture, "other")
    capture.settings["max.batch.size"] = "2"
    capture.run()
    capture.sql("ALTER TABLE items ADD c INT DEFAULT 1", "INSERT INTO items (id) VALUES (4)")
    capture.run(records=3)
    capture.sql("INSERT INTO items (id) VALUES (5)", "DELETE FROM other WHERE id = 1")
    capture.run()
    assert read_tables(capture, 6) == {"items"}
    assert_equal(capture, "items", "other")


def test_a_new_key_that_no_statement_names_causes_a_snapshot(capture: MySqlCapture) -> None:
    create(capture, "items", columns="(id INT NOT NULL, a INT, b VARCHAR(9))")
    capture.run()
    capture.sql("CREATE UNIQUE INDEX by_id ON items (id)", "DELETE FROM items WHERE id = 1")
    capture.run()
    assert [record.key for record in capture.records[-2:]] == [{"id": 2}, {"id": 13}]


@pytest.mark.parametrize(
    ("migration", "partitions"),
    [("RENAME COLUMN id TO k", 1), ("RENAME COLUMN id TO k", 2), ("MODIFY id bigint NOT NULL", 2)],
)
def test_a_migration_that_moves_rows_to_other_partitions_causes_a_snapshot(
    mariadb_capture, monkeypatch, migration, partitions
):
    monkeypatch.setattr(Destinations, "partition_counts", lambda _, topics: dict.fromkeys(topics, partitions))
    create(mariadb_capture, "items")
    mariadb_capture.run()
    mariadb_capture.sql(f"ALTER TABLE items {migration}", "UPDATE items SET a = -a - 1")
    assert {op for op, _ in mariadb_capture.run()} == ({"u", "r"} if partitions > 1 else {"u"})
    mariadb_capture.sql("UPDATE items SET a = -a")
    assert {op for op, _ in mariadb_capture.run()} == {"u"}


def test_a_migration_outside_of_the_binlog_is_noticed_at_the_next_change(capture: MySqlCapture) -> None:
    create(capture, "items")
    capture.run()
    capture.sql("SET sql_log_bin = 0", "ALTER TABLE items DROP b, ADD c INT DEFAULT 3")
    capture.sql("DELETE FROM items WHERE id = 1")
    capture.run()
    assert_equal(capture, "items")


@pytest.mark.parametrize("room", ["32768", "0"])
def test_a_dropped_table_gets_a_warning_and_its_successor_starts_empty(
    capture: MySqlCapture, room: str, caplog
) -> None:
    capture.settings["offset.definitions.max.bytes"] = room
    create(capture, "one", "two")
    capture.run()
    capture.sql("DROP TABLE one")
    assert (capture.run(), "shop.one was dropped" in caplog.text) == ([], True)
    capture.sql("DROP DATABASE shop", "CREATE DATABASE shop")
    assert (capture.run(), capture.source.counts["dropped_tables"]) == ([], 1)
    capture.sql(
        f"CREATE TABLE one {COLUMNS}", f"CREATE TABLE IF NOT EXISTS two {COLUMNS}", "INSERT INTO two (id) VALUE (5)"
    )
    capture.run()
    assert_equal(capture, "one", "two")


def test_a_table_that_is_renamed_into_the_lists_is_read(capture: MySqlCapture, caplog) -> None:
    capture.settings["table.include.list"] = "shop.items,shop.former"
    create(capture, "staged", "former")
    capture.run()
    capture.sql("RENAME TABLE staged TO items, former TO archive")
    capture.run()
    assert_equal(capture, "items")
    assert "shop.former was renamed to shop.archive" in caplog.text


def test_an_imported_tablespace_is_read(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    create(capture, "items")
    file = capture.server.data / "shop" / "items.ibd"
    with capture.server.connect() as connection, connection.cursor() as cursor:
        cursor.execute("FLUSH TABLES items FOR EXPORT")
        exported = {path: path.read_bytes() for path in (file, file.with_suffix(".cfg"))}
    capture.sql("UPDATE items SET id = id + 100")
    capture.run()
    capture.sql("ALTER TABLE items DISCARD TABLESPACE")
    assert capture.run() == []
    for path, content in exported.items():
        path.write_bytes(content)
    capture.sql("ALTER TABLE items IMPORT TABLESPACE")
    capture.run()
    assert sorted(row["id"] for row in copy_of(capture, "items")) == [1, 2, 13]


@pytest.mark.parametrize("crashes", [True, False])
def test_migrations_during_the_first_snapshot_reach_the_copy(capture: MySqlCapture, crashes: bool) -> None:
    capture.settings |= {"table.exclude.list": "shop._.*", "max.batch.size": "4"}
    create(capture, "a_read", "b_reading", "c_renamed", "d_swapped", "e_truncated")

    def migrations() -> None:
        migrate(capture, "a_read", CHANGING["new_default"])
        capture.sql("UPDATE c_renamed SET a = id", "ALTER TABLE c_renamed RENAME COLUMN a TO c")
        migrate(capture, "d_swapped", CHANGING["swapped"])
        migrate(capture, "e_truncated", CHANGING["truncated"])

    with capture.running():
        capture.poll_until(lambda: capture.records)
        if not crashes:
            migrations()
            capture.poll_until(lambda: "snapshot" not in capture.position)
    if crashes:
        migrations()
        migrate(capture, "b_reading", CHANGING["swapped"])
    capture.run()
    assert_equal(capture, "a_read", "b_reading", "c_renamed", "d_swapped", "e_truncated")


def test_no_data_reads_no_rows_but_warns_and_reports_an_emptied_table(capture: MySqlCapture, caplog) -> None:
    capture.settings["snapshot.mode"] = "no_data"
    capture.sql(f"CREATE TABLE one {COLUMNS}", f"CREATE TABLE two {COLUMNS}")
    capture.run()
    capture.sql(
        f"INSERT INTO one {ROWS}", f"INSERT INTO two {ROWS}", "ALTER TABLE one ADD c INT NOT NULL", "TRUNCATE two"
    )
    capture.run()
    assert (read_tables(capture, 0), copy_of(capture, "two")) == (set(), [])
    assert "the rows of shop.one may have changed without events" in caplog.text


def test_an_offset_without_definitions_resumes_and_notices_migrations(capture: MySqlCapture) -> None:
    create(capture, "one", "two")
    capture.run()
    del capture.position["moldau_definitions"]
    migrate(capture, "one", CHANGING["narrowed"])
    migrate(capture, "two", CHANGING["created_again"])
    capture.run()
    assert_equal(capture, "one", "two")


def test_a_migration_that_is_repeated_after_a_reset_revives_nothing(mariadb_capture, monkeypatch):
    capture = mariadb_capture
    migration = ("ALTER TABLE items ADD extra int", "CREATE TABLE coupons (id int PRIMARY KEY)")
    monkeypatch.setattr(
        Destinations, "has_records", lambda _, topic: topic in {record.topic for record in capture.records}
    )
    create(capture, "items")
    capture.sql(*migration, "INSERT INTO coupons VALUES (1)")
    capture.run()
    capture.sql("ALTER TABLE items DROP extra", "DROP TABLE coupons")
    capture.position = None
    capture.run()
    before = len(capture.records)
    capture.sql(*migration, "INSERT INTO coupons VALUES (2)")
    capture.run()
    assert len([op for op, _ in capture.changes(before) if op == "r"]) == len(capture.sql("SELECT * FROM items"))
    assert_equal(capture, "items", "coupons")
