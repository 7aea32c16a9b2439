"""`connect verify` finds exactly the rows that differ, between all kinds of database."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from moldau.connect.verify.reader import TableReader
from tests.connect.cdc.verify.database_pair import Pair
from tests.support.apps.postgres_capture import TYPES, TYPES_SETUP, column_name, create_types_table, insert_all_types
from tests.support.scale import only_in_prove

pytestmark = pytest.mark.external

PairOf = Callable[[str, str], Pair]
TARGETS = ["postgresql", "mariadb", "sqlite"]
MYSQL_PAIRS = [
    "mariadb-postgresql",
    "mysql-mysql",
    *only_in_prove("mariadb-mariadb", "mariadb-sqlite", "mysql-postgresql"),
]
MYSQL_TYPES = {
    "tinyint(1)": ["1", "-7"],
    "int(6) unsigned zerofill": ["42", "0"],
    "bigint": ["-9223372036854775808", "5"],
    "decimal(12,3)": ["100.500", "-0.001"],
    "decimal(30)": ["123456789012345678901234567800", "0"],
    "float": ["1.1", "1.2345678"],
    "double": ["0.1", "1e300"],
    "bit(1)": ["b'1'", "b'0'"],
    "bit(12)": ["b'101000000001'", "b'1'"],
    "char(4)": ["'ab'", "'AB'"],
    "varchar(9) CHARACTER SET latin1": ["'é'", "''"],
    "text": ["'a \"b\" 😀'", "'a \"b\" 😀 '"],
    "binary(3)": ["x'00ff'", "x'01'"],
    "blob": ["x'00'", "''"],
    "enum('b','a')": ["'a'", "'b'"],
    "set('b','a')": ["'a,b'", "''"],
    "json": ['\'{"b": 1.50, "a": [null]}\'', "'\"x\"'"],
    "year": ["2024", "1901"],
    "date": ["'2024-02-29'", "'1000-01-01'"],
    "time(3)": ["'10:00:00'", "'12:34:56.780'"],
    "datetime": ["'2024-03-04 05:06:00'", "'1969-12-31 23:59:59'"],
    "datetime(6)": ["'2024-03-04 05:06:10'", "'2024-03-04 05:06:10.000001'"],
    "timestamp(3) NULL": ["'2024-03-04 05:06:07.120'", "'1970-01-02 00:00:00'"],
    "point": ["POINT(1.5, -2)", "POINT(0, 0)"],
}


def fill_orders(pair: Pair) -> None:
    moment = "timestamptz" if pair.source.kind == "postgresql" else "timestamp(6) NULL"
    rows = ", ".join(f"({n}, 'n\"{n}', '', {n}0.50, '2026-01-01 10:00:{n:02}.5', {n}.25)" for n in range(1, 11))
    pair.source(
        f"CREATE TABLE orders (id int PRIMARY KEY, a text, b text, sum decimal(9,2), at {moment}, f double precision)",
        f"INSERT INTO orders VALUES {rows}",
    )
    pair.copy()


def test_missing_extra_and_different_rows_are_named(any_pair: Pair) -> None:
    fill_orders(any_pair)
    any_pair.target(
        "DELETE FROM orders WHERE id = 3",
        "INSERT INTO orders (id) VALUES (-5), (99)",
        "UPDATE orders SET sum = sum + 0.01, f = 0 WHERE id = 4",
        "UPDATE orders SET b = NULL WHERE id = 6",
        "UPDATE orders SET a = 'N\"7' WHERE id = 7",
        "UPDATE orders SET a = '', b = 'n\"10' WHERE id = 10",
    )
    assert any_pair.differences() == [
        ("different", 10, "a", "b"),
        ("different", 4, "sum", "f"),
        ("different", 6, "b"),
        ("different", 7, "a"),
        ("extra", -5),
        ("extra", 99),
        ("missing", 3),
    ]


def test_equal_tables_are_compared_by_checksums_alone(any_pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    fill_orders(any_pair)
    monkeypatch.setattr("moldau.connect.verify.scan.Scan._add_source", None)
    [table] = any_pair.verify().tables
    assert (table.result, table.rows) == ("equal", 10)


def test_values_that_two_rows_have_swapped_are_found(any_pair: Pair) -> None:
    fill_orders(any_pair)
    any_pair.target("UPDATE orders SET sum = 31 - sum WHERE id IN (1, 2)")
    assert any_pair.differences() == [("different", 1, "sum"), ("different", 2, "sum")]


def test_text_and_binary_keys_match_whatever_their_order(any_pair: Pair) -> None:
    is_postgresql = any_pair.source.kind == "postgresql"
    text, binary = ('text COLLATE "und-x-icu"', "bytea") if is_postgresql else ("varchar(9)", "varbinary(4)")
    names = ["a", "B", "c", "Z", "ä1", "_", "", "o''k", "10", "9"]
    rows = ", ".join(f"('{name}', '{part}', 0)" for name in names for part in "xy")
    any_pair.source(
        f"CREATE TABLE tags (name {text}, part {binary}, n int, PRIMARY KEY (name, part))",
        f"INSERT INTO tags VALUES {rows}",
    )
    any_pair.copy()
    assert any_pair.differences() == []
    any_pair.target("UPDATE tags SET n = 1 WHERE name = 'o''k'", "UPDATE tags SET name = 'b' WHERE name = 'B'")
    assert any_pair.differences() == [
        (kind, name, part, *columns)
        for kind, name, *columns in (("different", "o'k", "n"), ("extra", "b"), ("missing", "B"))
        for part in ("78", "79")
    ]


@pytest.mark.parametrize("target", TARGETS)
def test_composite_keys_of_uuids_and_times_are_looked_up(pair_of: PairOf, target: str) -> None:
    pair = pair_of("postgresql", target)
    pair.source(
        "CREATE TABLE visits (id uuid, at timestamptz, n int, PRIMARY KEY (id, at))",
        "INSERT INTO visits SELECT md5((n / 4)::text)::uuid, to_timestamp(n / 2.0), n FROM generate_series(1, 9) n",
    )
    pair.copy()
    pair.target("DELETE FROM visits WHERE n = 5")
    assert pair.differences() == [("missing", "c4ca4238-a0b9-2382-0dcc-509a6f75849b", "1970-01-01 00:00:02.5")]


def test_duplicates_in_a_table_without_a_key_are_counted(any_pair: Pair) -> None:
    any_pair.source("CREATE TABLE log (n int, note text)", "INSERT INTO log VALUES (1, 'a'), (1, 'a'), (2, NULL)")
    any_pair.sink |= {"pk.mode": "none", "insert.mode": "insert", "moldau.envelopes": "apply"}
    any_pair.copy()
    assert any_pair.differences() == []
    any_pair.target("DELETE FROM log WHERE n = 1", "INSERT INTO log VALUES (2, NULL), (2, NULL)")
    assert any_pair.differences() == [("extra", 2, None), ("missing", 1, "a")]


def test_a_large_table_without_a_key_is_read_in_pieces(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    for side in (pair.source, pair.target):
        side("CREATE TABLE log AS SELECT n FROM generate_series(1, 1000) n")
    pair.sink |= {"pk.mode": "none", "insert.mode": "insert", "moldau.envelopes": "apply"}
    pair.target("DELETE FROM log WHERE n IN (1, 1000)")
    hashes = TableReader.hashes
    conditions = []
    monkeypatch.setattr(TableReader, "hashes", lambda *given: conditions.append(given[-1]) or hashes(*given))
    assert pair.differences() == [("missing", 1), ("missing", 1000)]
    assert len(conditions) > 4


@pytest.mark.parametrize("target", TARGETS)
def test_all_types_of_postgresql_are_compared(pair_of: PairOf, target: str) -> None:
    pair = pair_of("postgresql", target)
    pair.source(TYPES_SETUP, create_types_table("everything"), *insert_all_types("everything", 1))
    left_out = ["pair", "int4multirange", "tsquery", "pg_lsn", "numeric", "numeric(12,2)"]
    if target != "postgresql":  # they have values that only PostgreSQL can store
        left_out += ["real", "double precision", "date", "timestamp", "timestamp(3)", "timestamptz", "timestamptz(3)"]
    pair.capture["column.exclude.list"] = ",".join(f"public.everything.{column_name(name)}" for name in left_out)
    pair.copy()
    assert pair.differences() == []
    # With its old key the row is extra, so each value is compared with another row's, most of them with NULL.
    pair.target("DELETE FROM everything WHERE id = 2", "UPDATE everything SET id = 2 WHERE id = 1")
    columns = [column_name(name) for name in TYPES if name not in left_out]
    assert pair.differences() == [("different", 2, *columns), ("missing", 1)]


@pytest.mark.parametrize("kinds", MYSQL_PAIRS)
def test_all_types_of_mysql_are_compared(pair_of: PairOf, kinds: str) -> None:
    pair = pair_of(*kinds.split("-"))
    columns = [f"c{number}" for number in range(len(MYSQL_TYPES))]
    rows = [[values[number] for values in MYSQL_TYPES.values()] for number in (0, 1)] + [["NULL"] * len(columns)]
    definitions = ", ".join(map(" ".join, zip(columns, MYSQL_TYPES, strict=True)))
    pair.source(
        f"CREATE TABLE everything (id int PRIMARY KEY, {definitions})",
        *(f"INSERT INTO everything VALUES ({number}, {', '.join(row)})" for number, row in enumerate(rows, 1)),
    )
    pair.copy()
    assert pair.differences() == []
    pair.target("DELETE FROM everything WHERE id = 2", "UPDATE everything SET id = 2 WHERE id = 1")
    assert pair.differences() == [("different", 2, *columns), ("missing", 1)]


def test_null_for_a_value_that_its_field_cannot_hold_is_a_difference(pair: Pair) -> None:
    pair.source("CREATE TABLE t (id int PRIMARY KEY, n numeric, grid int[])")
    pair.source("INSERT INTO t VALUES (1, 'NaN', '{{1},{2}}'), (2, 1.500, '{1}')")
    pair.copy()
    assert pair.target.execute("SELECT n::text, grid FROM t WHERE id = 1").fetchall() == [("NaN", [[1], [2]])]
    assert pair.differences() == []
    pair.target("UPDATE t SET n = NULL, grid = NULL WHERE id = 1")
    assert pair.differences() == [("different", 1, "n", "grid")]


def test_a_value_that_its_column_truncated_is_a_difference(pair: Pair) -> None:
    pair.source("CREATE TABLE t (id int PRIMARY KEY, a text, n numeric)", "INSERT INTO t VALUES (1, 'abcd', 1.26)")
    pair.target("CREATE TABLE t (id int PRIMARY KEY, a varchar(3), n numeric(3,1))")
    pair.target("INSERT INTO t VALUES (1, 'abc', 1.26)")
    assert pair.differences() == [("different", 1, "a", "n")]


def test_times_without_a_zone_are_in_the_zone_of_the_sink(pair: Pair) -> None:
    pair.source("CREATE TABLE t (id int PRIMARY KEY, at timestamptz)")
    pair.source("INSERT INTO t VALUES (1, '2026-01-01 10:00Z'), (2, '2026-01-01 10:00Z')")
    pair.target("CREATE TABLE t (id int PRIMARY KEY, at timestamp)")
    pair.sink["db.timezone"] = "Europe/Prague"
    pair.copy()
    pair.target("UPDATE t SET at = '2026-01-01 10:00' WHERE id = 2")
    assert pair.differences() == [("different", 2, "at")]


def test_a_key_whose_text_changes_only_in_a_late_row_is_still_found(pair: Pair) -> None:
    pair.source("CREATE TABLE t (id char(3) PRIMARY KEY)", "INSERT INTO t SELECT generate_series(100, 300)")
    pair.source("INSERT INTO t VALUES ('8'), ('9')")
    pair.copy()
    pair.target("DELETE FROM t WHERE id = '9  '")
    assert pair.differences(range_rows=1000) == [("missing", "9  ")]


def test_binary_values_too_long_for_their_text_are_compared(pair_of: PairOf) -> None:
    pair = pair_of("mariadb", "mariadb")
    for side, filler in ((pair.source, "a"), (pair.target, "b")):
        side("CREATE TABLE t (id int PRIMARY KEY, content longblob)")
        side(f"INSERT INTO t VALUES (1, REPEAT('{filler}', @@max_allowed_packet * 0.6)), (2, REPEAT('a', 5000))")
    assert pair.differences() == [("different", 1, "content")]


def test_a_key_whose_text_the_connectors_change_is_still_found(pair: Pair) -> None:
    pair.source("CREATE TABLE t (id bytea PRIMARY KEY, n int)", "INSERT INTO t VALUES ('a', 1), ('b', 2)")
    pair.capture["binary.handling.mode"] = "base64"
    pair.copy()
    pair.target("DELETE FROM t WHERE n = 2")
    assert pair.differences() == [("missing", "Yg==")]
