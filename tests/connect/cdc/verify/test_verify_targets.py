"""`connect verify` with inheritance, rows that are marked as deleted, and columns of another kind than their source."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from moldau.cli.main import run
from moldau.connect.transforms.base import Record
from tests.connect.cdc.verify.database_pair import Pair

pytestmark = pytest.mark.external

UNWRAP = {
    "transforms": "unwrap",
    "transforms.unwrap.type": "io.debezium.transforms.ExtractNewRecordState",
    "table.name.format": "t",
}


@pytest.mark.parametrize("captured", ["public.(parent|child)", "public.parent"])
def test_rows_of_a_child_table_are_not_those_of_its_parent(pair: Pair, captured: str) -> None:
    for side in (pair.source, pair.target):
        side("CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (PRIMARY KEY (id)) INHERITS (parent)")
        side("INSERT INTO parent VALUES (1); INSERT INTO child VALUES (2), (3)")
    pair.capture["table.include.list"] = captured
    pair.source("INSERT INTO parent VALUES (2)")
    assert pair.differences() == [("missing", 2)]


def test_children_that_only_the_copy_has_hold_its_rows(pair: Pair) -> None:
    pair.source("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY)")
    pair.source("INSERT INTO t VALUES (1), (2); INSERT INTO u VALUES (3)")
    pair.target("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE chunk () INHERITS (t)")
    pair.target("CREATE TABLE u () INHERITS (t); INSERT INTO chunk VALUES (1); INSERT INTO u VALUES (3)")
    assert pair.differences() == [("missing", 2)]


def test_a_sink_without_settings_is_compared_by_the_declared_key(pair: Pair) -> None:
    for side in (pair.source, pair.target):
        side("CREATE TABLE t (id int PRIMARY KEY, a text); INSERT INTO t VALUES (1, 'x'), (2, 'y')")
    pair.target("UPDATE t SET a = 'z' WHERE id = 2")
    for setting in ("insert.mode", "primary.key.mode", "pk.mode", "delete.enabled"):
        pair.sink.pop(setting, None)
    pair.sink["defaults"] = "0.7"
    assert pair.differences() == [("different", 2, "a")]


@pytest.mark.parametrize("settings", [{}, UNWRAP])
def test_a_sink_without_settings_is_compared_for_a_table_without_a_key(pair: Pair, settings: dict[str, str]) -> None:
    for side in (pair.source, pair.target):
        side("CREATE TABLE t (n int, a text); INSERT INTO t VALUES (1, 'x'), (1, 'x')")
    for setting in ("insert.mode", "primary.key.mode", "pk.mode", "delete.enabled"):
        pair.sink.pop(setting, None)
    pair.sink |= {"defaults": "0.7", **settings}
    assert pair.differences() == []
    pair.source("INSERT INTO t VALUES (1, 'x')")
    assert pair.differences() == [("missing", 1, "x")]


def test_a_source_column_named_deleted_is_an_ordinary_column(pair: Pair) -> None:
    for side in (pair.source, pair.target):
        side("CREATE TABLE t (id int PRIMARY KEY, __deleted text); INSERT INTO t VALUES (1, 'true'), (2, 'false')")
    pair.target("UPDATE t SET __deleted = 'true'")
    assert pair.differences() == [("different", 2, "__deleted")]


def test_the_flag_of_rewritten_deletes_may_have_another_name(pair: Pair) -> None:
    pair.source("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    pair.target("CREATE TABLE t (id int PRIMARY KEY, gone boolean)")
    pair.target("INSERT INTO t VALUES (1, false), (2, true), (3, true)")
    pair.sink |= UNWRAP | {
        "transforms": "unwrap,rename",
        "transforms.unwrap.delete.tombstone.handling.mode": "rewrite",
        "transforms.rename.type": "org.apache.kafka.connect.transforms.ReplaceField$Value",
        "transforms.rename.renames": "__deleted:gone",
    }
    assert pair.differences() == [("missing", 2)]


@pytest.mark.parametrize("sink", [{}, UNWRAP], ids=["envelopes", "flattened"])
def test_columns_that_match_only_after_a_conversion_are_named(
    pair: Pair, capsys: pytest.CaptureFixture[str], sink: dict[str, str]
) -> None:
    pair.source(
        "CREATE TABLE t (id int PRIMARY KEY, a bytea, b date, c int, d text, e numeric, f text, g date, h bytea)",
        "INSERT INTO t VALUES (1, '12', '2020-01-02', 1, 'MTI=', 0.5, 'abc', '2020-01-02', '12')",
    )
    pair.target(
        "CREATE TABLE t (id int PRIMARY KEY, a text, b int, c date, d bytea, e numeric, f text, g text, h bytea)",
        "INSERT INTO t VALUES (1, 'MTI=', 18263, '1970-01-02', '12', 0.5, 'a', '2020-01-02', '12')",
    )
    pair.capture |= {"decimal.handling.mode": "double", "column.truncate.to.1.chars": "public.t.f"}
    pair.sink |= sink
    assert run(["connect", "verify", *pair.files(), "--wait", "0"]) == 0
    notes = [line for line in capsys.readouterr().out.splitlines() if "conversion" in line]
    assert notes == [
        f"t: the column {column} is compared after a conversion: {how}"
        for column, how in {
            "a": "bytes are stored as text, by default in Base64",
            "b": "dates or times are stored as numbers",
            "c": "numbers are stored as dates or times",
            "d": "text is decoded as Base64 and stored as bytes",
            "e": "decimals are rounded to floating-point numbers",
            "f": "the source masks or truncates it",
        }.items()
    ]


def test_dates_that_are_numbers_in_an_array_are_named(pair: Pair) -> None:
    pair.source("CREATE TABLE t (id int PRIMARY KEY, a date[], b date[], c int[])")
    pair.target("CREATE TABLE t (id int PRIMARY KEY, a int[], b date[], c jsonb)")
    assert pair.verify().as_json()["tables"][0]["mapped_columns"] == {"a": "dates or times are stored as numbers"}


@pytest.mark.parametrize("target", ["postgresql", "mariadb", "sqlite"])
def test_a_copy_that_kept_the_former_types_is_not_silently_equal(
    pair_of: Callable[[str, str], Pair], target: str
) -> None:
    pair = pair_of("mariadb", target)
    pair.source("CREATE TABLE t (id int PRIMARY KEY, a varbinary(9), b date, c year)")
    pair.source("INSERT INTO t VALUES (1, '12', '2020-01-02', 2020)")
    pair.target("CREATE TABLE t (id int PRIMARY KEY, a text, b int, c int)")
    pair.copy()
    [table] = pair.verify().tables
    assert (table.result, [*table.mapped_columns]) == ("equal", ["a", "b"])


def with_days(record: Record) -> Record:
    return record.replace(value={**record.value, "days": record.value["day"] + 1})


def test_an_own_transform_gets_the_values_that_it_gets_in_a_worker(pair: Pair) -> None:
    pair.source("CREATE TABLE t (id int PRIMARY KEY, day date, a bytea)")
    pair.source("INSERT INTO t VALUES (1, '1970-01-03', 'a'), (2, '1970-01-03', 'a')")
    pair.target("CREATE TABLE t (id int PRIMARY KEY, day date, a bytea, days int)")
    pair.target("INSERT INTO t VALUES (1, '1970-01-03', 'a', 3), (2, '1970-01-03', 'a', 4)")
    pair.capture["time.precision.mode"] = "connect"
    pair.sink |= UNWRAP | {"transforms": "unwrap,own", "transforms.own.type": f"python:{__name__}:with_days"}
    assert pair.differences() == [("different", 2, "days")]


def test_dates_that_capture_replaces_are_named(pair_of: Callable[[str, str], Pair]) -> None:
    pair = pair_of("mariadb", "sqlite")
    pair.source("SET sql_mode = ''", "CREATE TABLE t (id int PRIMARY KEY, a date, b datetime, c date)")
    pair.source("INSERT INTO t VALUES (1, '0001-01-01', '0000-00-00', '2001-01-01'), (2, NULL, NULL, NULL)")
    pair.capture["enable.time.adjuster"] = "true"
    pair.copy()
    [table] = pair.verify().tables
    assert (table.result, [*table.mapped_columns]) == ("equal", ["a", "b"])
    assert "enable.time.adjuster=false" in table.mapped_columns["a"]


@pytest.mark.parametrize("mode", ["hex", "base64", "base64-url-safe"])
def test_a_binary_column_gets_the_bytes_of_each_binary_mode(pair, mode):
    for side in (pair.source, pair.target):
        side("CREATE TABLE t (id int PRIMARY KEY, v bytea)")
    pair.source("INSERT INTO t VALUES (1, '\\xfbff')")
    pair.capture["binary.handling.mode"] = mode
    pair.copy()
    assert pair.target.execute("SELECT v FROM t").fetchall() == [(b"\xfb\xff",)]
    assert pair.differences() == []
