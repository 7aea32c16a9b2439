"""Rows that a foreign key's action changes reach the copy, although the binlog lacks them."""

from __future__ import annotations

import pytest

from tests.connect.cdc.mysql.copies import assert_equal, copy_of, read_tables
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture

pytestmark = pytest.mark.external

CHILDREN = {
    "deleted": "parent (id) ON DELETE CASCADE",
    "nulled": "parent (id) ON DELETE SET NULL ON UPDATE CASCADE",
    "grandchild": "deleted (id) ON DELETE CASCADE",
    "restricted": "parent (id)",
}


def family(capture: MySqlCapture) -> None:
    capture.sql("CREATE TABLE parent (id INT PRIMARY KEY, n INT)", "INSERT INTO parent (id) VALUES (1), (2), (3), (4)")
    for name, reference in CHILDREN.items():
        rows = "(3, 3)" if name == "restricted" else "(1, 1), (2, 2), (3, 3)"
        constraint = f"CONSTRAINT {name}_up FOREIGN KEY (up) REFERENCES {reference}"
        capture.sql(
            f"CREATE TABLE {name} (id INT PRIMARY KEY, up INT, {constraint})",
            f"INSERT INTO {name} VALUES {rows}",
        )
    capture.sql("INSERT INTO nulled VALUES (4, 4)")


def limit_user(capture: MySqlCapture, readable: str) -> None:
    user = "cascades@localhost"
    capture.sql(f"CREATE OR REPLACE USER {user}", f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {user}")
    capture.sql(f"GRANT SELECT ON {readable} TO {user}")
    capture.settings["database.user"] = "cascades"


def run(capture: MySqlCapture, *statements: str) -> set[str]:
    """Returns the tables that were read again."""
    before = len(capture.records)
    capture.sql(*statements)
    capture.run()
    return read_tables(capture, before)


def test_only_the_tables_that_an_action_reaches_are_read_again(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    family(capture)
    limit_user(capture, "*.*")  # it sees no REFERENTIAL_CONSTRAINTS
    capture.run()
    assert run(capture, "UPDATE parent SET n = 1", "INSERT INTO parent (id) VALUES (8), (9)") == set()
    assert run(capture, "SET foreign_key_checks = 0", "DELETE FROM parent WHERE id = 9") == set()
    assert run(capture, "UPDATE parent SET id = 5 WHERE id = 4") == {"nulled"}
    assert run(capture, "DELETE FROM parent WHERE id = 1") == {"deleted", "nulled", "grandchild"}
    assert_equal(capture, "parent", *CHILDREN)
    deletes = [record for record in capture.records if record.topic == "db.shop.parent" and record.value is None]
    assert "moldau.cascades" in dict(deletes[-1].headers)


def test_cascades_from_tables_that_are_not_captured_reach_the_copy(capture: MySqlCapture) -> None:
    family(capture)
    capture.settings["table.include.list"] = "shop.grandchild,shop.nulled"
    capture.run()
    assert run(capture, "UPDATE parent SET n = 1") == set()
    for statements in (
        ["UPDATE parent SET id = 5 WHERE id = 4"],
        ["DELETE FROM parent WHERE id = 1", "RENAME TABLE parent TO renamed"],
        ["DELETE FROM renamed WHERE id = 2", "ALTER TABLE deleted DROP FOREIGN KEY deleted_up"],
    ):
        run(capture, *statements)
        assert_equal(capture, "grandchild", "nulled")


def test_a_cascade_through_a_table_that_the_user_cannot_see_reaches_the_copy(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    family(capture)
    limit_user(capture, "grandchild")
    capture.settings["table.include.list"] = "shop.grandchild"
    capture.run()
    assert run(capture, "UPDATE parent SET n = 1", "DELETE FROM grandchild WHERE id = 2") == set()
    run(capture, "DELETE FROM parent WHERE id = 1")
    assert_equal(capture, "grandchild")


def test_what_a_logged_statement_changes_indirectly_reaches_the_copy(mariadb_capture: MySqlCapture, caplog) -> None:
    capture = mariadb_capture
    capture.sql(
        "CREATE TABLE items (id INT PRIMARY KEY, n INT)",
        "INSERT INTO items VALUES (1, 1)",
        "CREATE VIEW a_view AS SELECT * FROM items",
        "CREATE TABLE other (id INT)",
        "CREATE TRIGGER a_trigger AFTER INSERT ON other FOR EACH ROW UPDATE items SET n = 3",
        "CREATE FUNCTION a_function() RETURNS INT DETERMINISTIC BEGIN UPDATE items SET n = 4; RETURN 0; END",
    )
    capture.settings["table.include.list"] = "shop.items"
    capture.run()
    for statement in ("UPDATE a_view SET n = 2", "INSERT INTO other VALUES (1)", "DO a_function()"):
        run(capture, "SET binlog_format = STATEMENT", statement)
        assert_equal(capture, "items")
    assert "Set binlog_format=ROW for all sessions" in caplog.text
    elsewhere = ("CREATE DATABASE elsewhere", "CREATE TABLE elsewhere.a (id INT)", "INSERT INTO elsewhere.a VALUES (1)")
    assert run(capture, "SET binlog_format = STATEMENT", *elsewhere, "DROP DATABASE elsewhere") == set()


def test_a_table_waits_for_the_interval_and_a_restart_does_not_forget_it(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    family(capture)
    capture.settings |= {"table.include.list": "shop.parent,shop.deleted", "cascade.reread.interval.ms": "3600000"}
    capture.run()
    with capture.running() as source:
        capture.sql("DELETE FROM parent WHERE id = 1")
        capture.poll_until(lambda: len(copy_of(capture, "deleted")) == 2)
        capture.sql("DELETE FROM parent WHERE id = 2")
        capture.poll_until(lambda: len(copy_of(capture, "parent")) == 2)
        assert (source.counts["rereads"], source.gauges["cascade_tables"]) == (1, 1)
    capture.run()
    assert_equal(capture, "deleted")


def test_a_foreign_key_that_is_added_while_it_runs_counts(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    capture.sql("CREATE TABLE parent (id INT PRIMARY KEY)", "CREATE TABLE child (id INT PRIMARY KEY)")
    capture.run()
    with capture.running():
        capture.sql("INSERT INTO parent VALUES (1)", "INSERT INTO child VALUES (1)")
        capture.poll_until(lambda: copy_of(capture, "child"))
        capture.sql(
            "ALTER TABLE child ADD FOREIGN KEY (id) REFERENCES parent (id) ON DELETE CASCADE", "DELETE FROM parent"
        )
        capture.poll_until(lambda: not copy_of(capture, "child"))


def test_the_mode_warn_reads_nothing(mariadb_capture: MySqlCapture, caplog) -> None:
    family(mariadb_capture)
    mariadb_capture.settings["cascade.handling.mode"] = "warn"
    mariadb_capture.run()
    assert run(mariadb_capture, "DELETE FROM parent WHERE id = 1") == set()
    assert "a foreign key or a statement may have changed rows of shop.grandchild" in caplog.text


def test_cascades_that_mysql_logs_cause_no_snapshot(mysql_capture: MySqlCapture) -> None:
    if mysql_capture.sql("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'") == []:
        pytest.skip("MySQL logs cascades since 9.6")
    family(mysql_capture)
    mysql_capture.run()
    assert run(mysql_capture, "DELETE FROM parent WHERE id = 1") == set()
    assert_equal(mysql_capture, *CHILDREN)
