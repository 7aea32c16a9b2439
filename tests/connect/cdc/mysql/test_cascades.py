"""Rows that a foreign key's action changes reach the copy, although the binlog lacks them."""

from __future__ import annotations

import pytest

from tests.connect.cdc.mysql.copies import assert_equal, copy_of, read_tables
from tests.connect.cdc.mysql.rig import Rig

pytestmark = pytest.mark.external

CHILDREN = {
    "deleted": "parent (id) ON DELETE CASCADE",
    "nulled": "parent (id) ON DELETE SET NULL ON UPDATE CASCADE",
    "grandchild": "deleted (id) ON DELETE CASCADE",
    "restricted": "parent (id)",
}


def family(rig: Rig) -> None:
    rig.sql("CREATE TABLE parent (id INT PRIMARY KEY, n INT)", "INSERT INTO parent (id) VALUES (1), (2), (3), (4)")
    for name, reference in CHILDREN.items():
        rows = "(3, 3)" if name == "restricted" else "(1, 1), (2, 2), (3, 3)"
        constraint = f"CONSTRAINT {name}_up FOREIGN KEY (up) REFERENCES {reference}"
        rig.sql(
            f"CREATE TABLE {name} (id INT PRIMARY KEY, up INT, {constraint})",
            f"INSERT INTO {name} VALUES {rows}",
        )
    rig.sql("INSERT INTO nulled VALUES (4, 4)")


def limit_user(rig: Rig, readable: str) -> None:
    user = "cascades@localhost"
    rig.sql(f"CREATE OR REPLACE USER {user}", f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {user}")
    rig.sql(f"GRANT SELECT ON {readable} TO {user}")
    rig.settings["database.user"] = "cascades"


def run(rig: Rig, *statements: str) -> set[str]:
    """Returns the tables that were read again."""
    before = len(rig.records)
    rig.sql(*statements)
    rig.run()
    return read_tables(rig, before)


def test_only_the_tables_that_an_action_reaches_are_read_again(mariadb_rig: Rig) -> None:
    rig = mariadb_rig
    family(rig)
    limit_user(rig, "*.*")  # it sees no REFERENTIAL_CONSTRAINTS
    rig.run()
    assert run(rig, "UPDATE parent SET n = 1", "INSERT INTO parent (id) VALUES (8), (9)") == set()
    assert run(rig, "SET foreign_key_checks = 0", "DELETE FROM parent WHERE id = 9") == set()
    assert run(rig, "UPDATE parent SET id = 5 WHERE id = 4") == {"nulled"}
    assert run(rig, "DELETE FROM parent WHERE id = 1") == {"deleted", "nulled", "grandchild"}
    assert_equal(rig, "parent", *CHILDREN)
    deletes = [record for record in rig.records if record.topic == "db.shop.parent" and record.value is None]
    assert "moldau.cascades" in dict(deletes[-1].headers)


def test_cascades_from_tables_that_are_not_captured_reach_the_copy(rig: Rig) -> None:
    family(rig)
    rig.settings["table.include.list"] = "shop.grandchild,shop.nulled"
    rig.run()
    assert run(rig, "UPDATE parent SET n = 1") == set()
    for statements in (
        ["UPDATE parent SET id = 5 WHERE id = 4"],
        ["DELETE FROM parent WHERE id = 1", "RENAME TABLE parent TO renamed"],
        ["DELETE FROM renamed WHERE id = 2", "ALTER TABLE deleted DROP FOREIGN KEY deleted_up"],
    ):
        run(rig, *statements)
        assert_equal(rig, "grandchild", "nulled")


def test_a_cascade_through_a_table_that_the_user_cannot_see_reaches_the_copy(mariadb_rig: Rig) -> None:
    rig = mariadb_rig
    family(rig)
    limit_user(rig, "grandchild")
    rig.settings["table.include.list"] = "shop.grandchild"
    rig.run()
    assert run(rig, "UPDATE parent SET n = 1", "DELETE FROM grandchild WHERE id = 2") == set()
    run(rig, "DELETE FROM parent WHERE id = 1")
    assert_equal(rig, "grandchild")


def test_what_a_logged_statement_changes_indirectly_reaches_the_copy(mariadb_rig: Rig, caplog) -> None:
    rig = mariadb_rig
    rig.sql(
        "CREATE TABLE items (id INT PRIMARY KEY, n INT)",
        "INSERT INTO items VALUES (1, 1)",
        "CREATE VIEW a_view AS SELECT * FROM items",
        "CREATE TABLE other (id INT)",
        "CREATE TRIGGER a_trigger AFTER INSERT ON other FOR EACH ROW UPDATE items SET n = 3",
        "CREATE FUNCTION a_function() RETURNS INT DETERMINISTIC BEGIN UPDATE items SET n = 4; RETURN 0; END",
    )
    rig.settings["table.include.list"] = "shop.items"
    rig.run()
    for statement in ("UPDATE a_view SET n = 2", "INSERT INTO other VALUES (1)", "DO a_function()"):
        run(rig, "SET binlog_format = STATEMENT", statement)
        assert_equal(rig, "items")
    assert "Set binlog_format=ROW for all sessions" in caplog.text
    elsewhere = ("CREATE DATABASE elsewhere", "CREATE TABLE elsewhere.a (id INT)", "INSERT INTO elsewhere.a VALUES (1)")
    assert run(rig, "SET binlog_format = STATEMENT", *elsewhere, "DROP DATABASE elsewhere") == set()


def test_a_table_waits_for_the_interval_and_a_restart_does_not_forget_it(mariadb_rig: Rig) -> None:
    rig = mariadb_rig
    family(rig)
    rig.settings |= {"table.include.list": "shop.parent,shop.deleted", "cascade.reread.interval.ms": "3600000"}
    rig.run()
    with rig.running() as source:
        rig.sql("DELETE FROM parent WHERE id = 1")
        rig.poll_until(lambda: len(copy_of(rig, "deleted")) == 2)
        rig.sql("DELETE FROM parent WHERE id = 2")
        rig.poll_until(lambda: len(copy_of(rig, "parent")) == 2)
        assert (source.counts["rereads"], source.gauges["cascade_tables"]) == (1, 1)
    rig.run()
    assert_equal(rig, "deleted")


def test_a_foreign_key_that_is_added_while_it_runs_counts(mariadb_rig: Rig) -> None:
    rig = mariadb_rig
    rig.sql("CREATE TABLE parent (id INT PRIMARY KEY)", "CREATE TABLE child (id INT PRIMARY KEY)")
    rig.run()
    with rig.running():
        rig.sql("INSERT INTO parent VALUES (1)", "INSERT INTO child VALUES (1)")
        rig.poll_until(lambda: copy_of(rig, "child"))
        rig.sql("ALTER TABLE child ADD FOREIGN KEY (id) REFERENCES parent (id) ON DELETE CASCADE", "DELETE FROM parent")
        rig.poll_until(lambda: not copy_of(rig, "child"))


def test_the_mode_warn_reads_nothing(mariadb_rig: Rig, caplog) -> None:
    family(mariadb_rig)
    mariadb_rig.settings["cascade.handling.mode"] = "warn"
    mariadb_rig.run()
    assert run(mariadb_rig, "DELETE FROM parent WHERE id = 1") == set()
    assert "a foreign key or a statement may have changed rows of shop.grandchild" in caplog.text


def test_cascades_that_mysql_logs_cause_no_snapshot(mysql_rig: Rig) -> None:
    if mysql_rig.sql("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'") == []:
        pytest.skip("MySQL logs cascades since 9.6")
    family(mysql_rig)
    mysql_rig.run()
    assert run(mysql_rig, "DELETE FROM parent WHERE id = 1") == set()
    assert_equal(mysql_rig, *CHILDREN)
