"""Missing rights, binlog filters, and the advice for managed services."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from moldau.connect.cdc.mysql import capture as capture_module
from moldau.connect.cdc.mysql.setup import variable_steps
from moldau.connect.connector import StoredStop
from moldau.core.base.errors import ConfigError
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
from tests.support.apps.mariadb import MariaDB

USER = "reader@localhost"
VARIABLES = {
    "version": "8.4.2",
    "basedir": "/usr/",
    "log_bin": "ON",
    "binlog_format": "ROW",
    "binlog_row_image": "FULL",
    "binlog_row_metadata": "MINIMAL",
}


@pytest.fixture
def limited(capture: MySqlCapture) -> Iterator[MySqlCapture]:
    """Its user may read the table a, and not b."""
    for table in "ab":
        capture.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY, n INT)", f"INSERT INTO {table} VALUES (1, 10)")
    capture.sql(f"CREATE USER {USER}", f"GRANT RELOAD, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {USER}")
    capture.sql(f"GRANT SELECT ON a TO {USER}")
    capture.settings["database.user"] = "reader"
    yield capture
    capture.sql(f"DROP USER {USER}")


def follow_the_message(capture: MySqlCapture) -> None:
    with pytest.raises(ConfigError, match=r"may not read all captured columns of shop\.b,") as raised:
        capture.run()
    capture.sql(re.findall(r"GRANT [^;]*", str(raised.value))[0])
    capture.run()


def rows_of_b(capture: MySqlCapture) -> list[tuple[int, ...]]:
    latest = {record.key["id"]: record.value for record in capture.records if record.topic == "db.shop.b"}
    return [tuple(value["after"].values()) for _, value in sorted(latest.items())]


@pytest.mark.slow
@pytest.mark.parametrize("columns", [None, "id"], ids=["no_right", "column_grant"])
def test_a_listed_table_that_is_not_readable_stops_it_with_the_grant(
    limited: MySqlCapture, columns: str | None
) -> None:
    limited.settings["table.include.list"] = r"shop.a, shop\.b"
    if columns:
        limited.sql(f"GRANT SELECT ({columns}) ON b TO {USER}")
    follow_the_message(limited)
    assert rows_of_b(limited) == [(1, 10)]


@pytest.mark.slow
@pytest.mark.parametrize("columns", [None, "id"], ids=["no_right", "column_grant"])
def test_what_a_pattern_hides_stops_it_at_its_first_change_and_is_read_after_the_grant(
    limited: MySqlCapture, columns: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    limited.settings |= {"table.include.list": r"shop\..*", "column.exclude.list": ".*password"}
    if columns:
        limited.sql(f"GRANT SELECT ({columns}) ON b TO {USER}")
    limited.run()
    assert "GRANT SELECT ON `shop`.*" in caplog.text
    limited.sql("INSERT INTO b VALUES (2, 20)")
    follow_the_message(limited)
    assert rows_of_b(limited) == [(1, 10), (2, 20)]


@pytest.mark.slow
def test_a_table_that_is_granted_beside_the_stream_is_read(
    limited: MySqlCapture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(capture_module, "_SERVER_CHECK_S", 0.0)
    monkeypatch.setattr(capture_module, "_TABLE_CHECK_S", 0.0)
    limited.run()
    with limited.running():
        limited.sql(f"GRANT SELECT ON b TO {USER}")
        limited.poll_until(lambda: rows_of_b(limited))
    assert [op for op, _ in limited.changes()] == ["r", "r"]


@pytest.mark.slow
@pytest.mark.parametrize("columns", [{"column.exclude.list": "shop.b.n"}, {"column.include.list": "shop.b.id"}])
def test_columns_that_are_not_captured_need_no_right(limited: MySqlCapture, columns: dict[str, str]) -> None:
    limited.settings |= {"table.include.list": "shop.b", **columns}
    limited.sql(f"GRANT SELECT (id) ON b TO {USER}")
    limited.run()
    limited.sql("INSERT INTO b VALUES (2, 20)")
    limited.run()
    assert limited.changes() == [("r", {"id": 1}), ("c", {"id": 2})]


@pytest.mark.slow
def test_a_user_with_too_few_connections_is_told_how_many_it_needs(limited: MySqlCapture) -> None:
    limited.sql(f"ALTER USER {USER} WITH MAX_USER_CONNECTIONS 1")
    with pytest.raises(ConfigError, match="needs up to 8 connections"):
        limited.run()


@pytest.mark.external
def test_a_database_that_the_binlog_leaves_out_stops_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(capture_module, "_SERVER_CHECK_S", 0.0)
    monkeypatch.setattr(capture_module, "_TABLE_CHECK_S", 0.0)
    capture = MySqlCapture(MariaDB(settings="binlog_do_db = shop"))
    try:
        with capture.running():
            capture.poll()
            capture.sql("CREATE DATABASE later", "USE later", "CREATE TABLE a (id INT PRIMARY KEY)")
            with pytest.raises(StoredStop, match=r"add the lines binlog_do_db=later .*moldau connector repair"):
                capture.poll_until(lambda: False)
        capture.position = None
        with pytest.raises(ConfigError, match="binlog_do_db=later") as raised:
            capture.run()
        assert not isinstance(raised.value, StoredStop)
    finally:
        capture.server.stop()


@pytest.mark.parametrize(
    ("variables", "advice"),
    [
        ({"basedir": "/rdsdbbin/mysql-8.4.2.R1/"}, "DB parameter group"),
        ({"basedir": "/rdsdbbin/mysql-8.4.2.R1/", "log_bin": "OFF"}, "automated backups"),
        ({"basedir": "/rdsdbbin/oscar/", "aurora_version": "3.08.0"}, "DB cluster parameter group"),
        ({"version": "8.0.37-google"}, "database flags"),
        ({"version": "8.0.37-google", "log_bin": "OFF"}, "point-in-time recovery"),
        ({"version": "8.0.39-azure"}, "server parameters"),
    ],
)
def test_a_managed_service_gets_advice_that_it_allows(variables: dict[str, str], advice: str) -> None:
    steps = " ".join(variable_steps(VARIABLES | variables))
    assert advice in steps
    assert "binlog_row_metadata=FULL" in steps
    assert not re.search("SET PERSIST|SET GLOBAL|option file", steps)


@pytest.mark.slow
def test_rights_on_the_captured_columns_suffice_with_schema_changes(limited):
    limited.sql(f"GRANT SELECT (id) ON b TO {USER}")
    limited.settings |= {"include.schema.changes": "true", "column.exclude.list": "shop.b.n"}
    limited.run()
    assert rows_of_b(limited) == [(1,)]


def test_a_named_table_that_is_not_captured_is_reported(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    capture.settings |= {"table.include.list": "shop.a,shop.b,shop.other.*"}
    capture.sql("CREATE TABLE a (id int PRIMARY KEY)", "CREATE VIEW b AS SELECT id FROM a")
    capture.run()
    assert [text.split(",")[0] for text in capture.source.gaps.texts] == ["shop.b is not captured"]
    capture.sql("DROP VIEW b", "CREATE TABLE b (id int PRIMARY KEY)")
    capture.run()
    assert not capture.source.gaps.texts
