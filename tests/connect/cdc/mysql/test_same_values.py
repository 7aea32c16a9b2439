"""A column has the same field and values in snapshots and changes, also when the connector lags."""

from __future__ import annotations

import pytest

from tests.connect.cdc.mysql.mysql_capture import MySqlCapture

pytestmark = pytest.mark.external

UUID = "123e4567-e89b-12d3-a456-426614174000"
ADDRESS = "2001:db8::1"


@pytest.mark.parametrize("start", ["before the table", "after the table", "from an offset without definitions"])
def test_uuid_and_inet_stay_text_when_it_lags_behind_renames(mariadb_capture: MySqlCapture, start: str) -> None:
    capture = mariadb_capture
    if start == "before the table":
        capture.run()
    capture.sql("CREATE TABLE items (id INT PRIMARY KEY, u UUID, i INET6)")
    if start != "before the table":
        capture.run()
    capture.sql(f"INSERT INTO items VALUES (1, '{UUID}', '{ADDRESS}')", "ALTER TABLE items RENAME COLUMN u TO v")
    capture.sql(f"INSERT INTO items VALUES (2, '{UUID}', '{ADDRESS}')", "ALTER TABLE items CHANGE i j INET6")
    if start == "from an offset without definitions":
        del capture.position["moldau_definitions"]
    else:
        capture.sql("RENAME TABLE items TO other")
    rows = [row for op, row in capture.run() if op == "c"]
    assert rows == [{"id": 1, "u": UUID, "i": ADDRESS}, {"id": 2, "v": UUID, "i": ADDRESS}]


def test_binary_stays_bytes_when_it_lags_behind_a_change_to_uuid(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    capture.sql("CREATE TABLE items (id INT PRIMARY KEY, u BINARY(16))")
    capture.run()
    capture.sql(f"INSERT INTO items VALUES (1, x'{UUID.replace('-', '')}')", "ALTER TABLE items MODIFY u UUID")
    assert [row["u"] for _, row in capture.run()] == [bytes.fromhex(UUID.replace("-", "")), UUID]


def test_a_binary_enum_and_set_are_the_same_text_in_snapshots_and_changes(capture: MySqlCapture) -> None:
    columns = "e ENUM('a', 'ü', x'ff41') CHARSET binary, s SET('a', 'é') CHARSET binary DEFAULT 'é'"
    capture.sql(f"CREATE TABLE items (id INT PRIMARY KEY, {columns})", "INSERT INTO items VALUES (1, 2, 3), (2, 3, 1)")
    read = [(row["e"], row["s"]) for _, row in capture.run()]
    capture.sql("INSERT INTO items VALUES (3, 2, 3), (4, 3, 1)")
    assert read == [(row["e"], row["s"]) for _, row in capture.run()] == [("ü", "a,é"), ("\\xffA", "a")]
    assert {record.value_schema.fields["after"].fields["s"].default for record in capture.records} == {"é"}


@pytest.mark.parametrize(
    ("columns", "key"),
    [
        ("a INT, b INT NOT NULL, UNIQUE (a), UNIQUE (b, a)", []),
        ("a INT, b INT NOT NULL, UNIQUE (a), UNIQUE (b)", ["b"]),
        ("a INT NOT NULL, b INT NOT NULL, UNIQUE z (a, b), UNIQUE y (b, a)", ["a", "b"]),
    ],
)
def test_the_key_is_the_first_unique_index_without_nulls(capture: MySqlCapture, columns: str, key: list[str]) -> None:
    capture.sql(f"CREATE TABLE items ({columns})", "INSERT INTO items VALUES (1, 1)")
    capture.run()
    capture.sql("INSERT INTO items VALUES (2, 2)")
    capture.run()
    assert [list(record.key or ()) for record in capture.records] == [key, key]


def test_a_hidden_generated_key_is_in_snapshots(mysql_capture: MySqlCapture) -> None:
    capture = mysql_capture
    capture.sql(
        "SET sql_generate_invisible_primary_key = ON", "CREATE TABLE items (n INT)", "INSERT INTO items VALUES (7)"
    )
    capture.sql("SET GLOBAL show_gipk_in_create_table_and_information_schema = OFF")
    try:
        capture.run()
        capture.sql("UPDATE items SET n = 8")
        capture.run()
    finally:
        capture.sql("SET GLOBAL show_gipk_in_create_table_and_information_schema = ON")
    assert [record.key for record in capture.records] == [{"my_row_id": 1}] * 2
