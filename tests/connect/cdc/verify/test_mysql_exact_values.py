"""MySQL's values that Debezium's types cannot hold reach the copy, or stop the sink."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext

import pytest

from moldau.connect.connector import BadRecords
from tests.connect.cdc.verify.database_pair import Pair

pytestmark = pytest.mark.external

PairOf = Callable[[str, str], Pair]
COLUMNS = "n bigint unsigned, a date, b datetime(3) NOT NULL, c timestamp NOT NULL DEFAULT '2020-01-02', d datetime"
LARGEST = 2**64 - 1


def rows(pair: Pair, query: str) -> list[tuple[object, ...]]:
    result = pair.target.execute(query)
    cursor = pair.target.execute.__self__ if isinstance(result, int) else result  # type: ignore[attr-defined]
    return list(cursor.fetchall())


@pytest.mark.parametrize("time_mode", ["adaptive_time_microseconds", "connect", "isostring"])
def test_a_copy_in_mysql_has_zero_dates_early_years_and_large_numbers(pair_of: PairOf, time_mode: str) -> None:
    pair = pair_of("mariadb", "mariadb")
    pair.capture["time.precision.mode"] = time_mode
    pair.source("SET sql_mode = ''", f"CREATE TABLE t (id int PRIMARY KEY, {COLUMNS})")
    pair.source("INSERT INTO t VALUES (1, ~0, '2024-00-00', 0, 0, '0001-01-01'), (2, 1, 0, 20240101, DEFAULT, NULL)")
    pair.target("CREATE TABLE t LIKE shop.t")
    pair.copy()
    assert rows(pair, "SELECT * FROM t") == rows(pair, "SELECT * FROM shop.t")
    [table] = pair.verify().tables
    assert table.result == "equal"
    assert not any("dates" in note or "years" in note for note in table.mapped_columns.values())
    pair.target("UPDATE t SET n = NULL, a = NULL WHERE id = 1")
    assert pair.differences() == [("different", 1, "n", "a")]


@pytest.mark.parametrize("target", ["postgresql", "sqlite", "mariadb"])
def test_a_signed_column_is_widened_for_a_large_unsigned_number(pair_of: PairOf, target: str) -> None:
    pair = pair_of("mariadb", target)
    pair.source("CREATE TABLE t (id int PRIMARY KEY, n bigint unsigned)", "INSERT INTO t VALUES (1, 5), (2, ~0)")
    pair.sink["auto.evolve"] = "false"
    with pytest.raises(BadRecords, match=r"column n .* narrower"):
        pair.copy()
    pair.sink["auto.evolve"] = "true"
    pair.copy()
    assert [int(str(number)) for (number,) in rows(pair, "SELECT n FROM t ORDER BY id")] == [5, LARGEST]
    assert pair.differences() == []


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_only_an_upgraded_sink_goes_on_storing_1970(
    pair_of: PairOf, is_upgraded: bool, caplog: pytest.LogCaptureFixture
) -> None:
    pair = pair_of("mariadb", "sqlite")
    pair.source("SET sql_mode = ''", "CREATE TABLE t (id int PRIMARY KEY, a date NOT NULL)")
    pair.source("INSERT INTO t VALUES (1, '2020-01-02')")
    pair.copy()
    if is_upgraded:
        pair.target("DELETE FROM moldau_connect_offsets WHERE topic = 'moldau:new'")
    pair.source("UPDATE t SET a = 0")
    with nullcontext() if is_upgraded else pytest.raises(BadRecords, match="0000-00-00"):
        pair.copy()
    assert rows(pair, "SELECT a FROM t") == [("1970-01-01" if is_upgraded else "2020-01-02",)]
    assert ("cannot hold the date 0000-00-00" in caplog.text) == is_upgraded


@pytest.mark.parametrize(("advice", "stored"), [("text", "0000-00-00"), ("rounding", "1970-01-01")])
def test_1970_for_a_zero_date_stops_the_sink_and_null_does_not(pair_of: PairOf, advice: str, stored: str) -> None:
    pair = pair_of("mariadb", "postgresql")
    pair.source("SET sql_mode = ''", "CREATE TABLE t (id int PRIMARY KEY, a date NOT NULL, b date)")
    pair.source("INSERT INTO t VALUES (1, 0, 0)")
    pair.target("CREATE TABLE t (id int PRIMARY KEY, a date, b date)")
    with pytest.raises(BadRecords, match=r"0000-00-00\. Make it a text column, or set moldau.rounding=allow"):
        pair.copy()
    if advice == "text":
        pair.target("ALTER TABLE t ALTER a TYPE text")
    else:
        pair.sink["moldau.rounding"] = "allow"
    pair.copy()
    assert rows(pair, "SELECT a::text, b FROM t") == [(stored, None)]
    assert pair.differences() == []


@pytest.mark.external
def test_a_decimal_inside_json_keeps_its_digits_in_mysql(pair_of: PairOf) -> None:
    pair = pair_of("mysql", "mysql")
    long = "12345678901234567890.123456789"
    document = f"""JSON_OBJECT('a''"', JSON_ARRAY(0.1e0, {long}), 'b', -{"9" * 30}, 'c', '{long}', 'd', 1e30)"""
    pair.source("CREATE TABLE t (id int PRIMARY KEY, j json)")
    pair.source(f"INSERT INTO t VALUES (1, {document}), (2, CAST({long} AS JSON))")
    pair.copy()
    copied = f"""{{"b": -{"9" * 30}, "c": "{long}", "d": 1e30, "a'\\"": [0.1, {long}]}}"""
    assert rows(pair, "SELECT CAST(j AS CHAR) FROM t ORDER BY id") == [(copied,), (long,)]
    assert pair.differences() == []
