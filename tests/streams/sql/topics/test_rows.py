"""Values in topics and the SQL types that they are read as."""

import json
import random
from datetime import UTC
from functools import cache

import numpy as np
import polars as pl
import pytest
from duckdb.sqltypes import DuckDBPyType

from moldau.serialization.changes.column_types import UNKNOWN_TYPE
from moldau.serialization.changes.payloads import json_payload
from moldau.streams.columnar.records import RecordColumns, ValueSpans
from moldau.streams.sql.syntax.dialect import parse
from moldau.streams.sql.topics.column_projection import ColumnProjection
from moldau.streams.sql.topics.rows import SqlRows
from moldau.streams.sql.topics.value_readers import value_reader
from moldau.streams.sql.values.scalars import Scalars

ZONE = "Europe/Prague"


@cache
def scalars():
    found = Scalars()
    found.set_time_zone(ZONE)
    return found


def read(kind, text):
    rows = SqlRows("Row", {"c": DuckDBPyType(kind)}, time_zone=ZONE)
    return rows, rows.row(json_payload(b'{"c":%s}' % text.encode()))


@pytest.mark.essential
@pytest.mark.parametrize(
    ("kind", "given", "written"),
    [
        ("TINYINT", "-128", "-128"),
        ("BIGINT", '"9007199254740993"', "9007199254740993"),
        ("INTEGER", "2.0", "2"),
        ("BOOLEAN", "1", "true"),
        ("DOUBLE", '"-Infinity"', '"-Infinity"'),
        ("FLOAT", "0.1", "0.1"),
        ("DECIMAL(4, 2)", "59.699999999999996", "59.70"),
        ("DECIMAL(4, 2)[]", '[1.005, -0.125, -0.001, 1.0049, "5e-3"]', "[1.01,-0.13,0.00,1.00,0.01]"),
        ("DECIMAL(38, 9)", "0", "0.000000000"),
        ("DECIMAL(38, 2)", '"123456789012345678901234567890123456.7"', "123456789012345678901234567890123456.70"),
        ("TEXT", '{"a": [1]}', r'"{\"a\":[1]}"'),
        ("JSON", '{"a": [1, null]}', '{"a":[1,null]}'),
        ("TIMESTAMP", '"2024-01-01 10:00:00.25"', '"2024-01-01T10:00:00.250000"'),
        ("TIMESTAMPTZ", '"2024-01-01 10:00:00+02"', '"2024-01-01T08:00:00Z"'),
        ("TIMESTAMPTZ", '"2024-10-27 02:30:00"', '"2024-10-27T01:30:00Z"'),
        ("TIMESTAMPTZ", '"2024-03-31 02:30:00"', '"2024-03-31T01:30:00Z"'),
        ("TIMESTAMPTZ", '"1969-01-01T10:00:00.123456789Z"', '"1969-01-01T10:00:00.123456Z"'),
        ("DATE", '"2024-02-29"', '"2024-02-29"'),
        ("TIME", '"10:00:00.500"', '"10:00:00.5"'),
        ("INTERVAL", '"-13 months -1 day 90 minutes"', '"-1 year -1 month -1 day 01:30:00"'),
        ("INTERVAL", '"2 days -100:00:00.25"', '"2 days -100:00:00.25"'),
        ("ENUM('low', 'high')", '"high"', '"high"'),
        ("STRUCT(a DECIMAL(4, 1), b DATE[])", '{"a": 1, "b": [null]}', '{"a":1.0,"b":[null]}'),
        ("MAP(INTEGER, TEXT)", '{"2": "x", "1": null}', '{"2":"x","1":null}'),
    ],
)
def test_a_value_is_read_as_duckdb_reads_it_and_survives_being_written(kind, given, written):
    rows, row = read(kind, given)
    literal = f"'{given[1:-1]}'" if given.startswith('"') else f"json('{given}')"
    assert row.c == scalars().literal(parse(literal), DuckDBPyType(kind)).value
    assert rows.to_json(row).decode() == f'{{"c":{written}}}'
    assert read(kind, written)[1].c == row.c


@pytest.mark.parametrize(
    ("kind", "given"),
    [
        *(("TINYINT", given) for given in ("128", "1.5", '"x"', "true", "[]", "1e999999999", '"NaN"')),
        *(("DECIMAL(4, 2)", given) for given in ("99.995", "100", '"NaN"')),
        *(("TIMESTAMP", given) for given in ("1.5", "1e18", '"soon"')),
        ("TIMESTAMP_NS", '"2024-01-01T00:00:00.0000001Z"'),
        ("UBIGINT", "-1"),
        ("DOUBLE", "1e400"),
        ("FLOAT", "1e40"),
        ("BOOLEAN", "2"),
        ("DATE", "19000"),
        ("DATE", '"2024-01-01T10:00:00"'),
        ("INTERVAL", "5"),
        ("INTEGER[2]", "[1]"),
        ("ENUM('a')", '"b"'),
        ("MAP(INTEGER, TEXT)", '{"1": "a", "01": "b"}'),
    ],
)
def test_a_value_that_does_not_fit_fails_and_names_its_column(kind, given):
    with pytest.raises(ValueError, match=r"^c: "):
        read(kind, given)


def test_a_decimal_key_is_not_rounded():
    rows = SqlRows("Row", {"c": DuckDBPyType("DECIMAL(4, 2)")}, key_columns=["c"])
    with pytest.raises(ValueError, match="larger scale"):
        rows.row(json_payload(b'{"c":1.005}'))


def test_an_interval_may_be_written_in_iso_8601():
    interval = value_reader(DuckDBPyType("INTERVAL"), UTC)
    assert interval("P1Y2DT3M0.5S", UNKNOWN_TYPE) == interval("1 year 2 days 00:03:00.5", UNKNOWN_TYPE)


def random_value(rng):
    choices = {
        "n": [1, -5, 0, 127, 128, 1.0, "3", None],
        "c": [0, -0.0, 1.5, -99.99, 100, 0.005, 1e-7, "1", None],
        "d": ["2024-02-29", "2023-02-29", "0000-01-01", "9999-12-31", None],
        "u": ["0" * 8 + "-000a" * 3 + "-" + "0" * 12, "A" * 32, None],
        "s": ["", "é", "x", None, 5],
        "f": [0.1, 2, None, "NaN"],
        "t": ["2024-01-01T00:00:00+01:00", 1_700_000_000_123, None, 10**18, "2024-01-01T00:00:00.0000005Z"],
    }
    row = {rng.choices([name, name.upper(), "x"], [12, 1, 1])[0]: rng.choice(each) for name, each in choices.items()}
    return json.dumps(row if rng.random() < 0.95 else {"schema": None, "payload": row}).encode()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "required"), [("nsf", ()), ("nsf", ("n",)), ("nsft", ()), ("nc", ()), ("ndu", ("n",))]
)
def test_batches_are_read_like_single_values(names, required):
    types = dict(zip("nsftcdu", ["TINYINT", "TEXT", "DOUBLE", "TIMESTAMPTZ", "DEC(4, 2)", "DATE", "UUID"], strict=True))
    rows = SqlRows("Row", {name: DuckDBPyType(types[name]) for name in names}, required=required)
    rng = random.Random(1)
    accepted = 0
    for _ in range(150):
        value = random_value(rng)
        zero = np.zeros(1, int)
        spans = ValueSpans(np.frombuffer(bytearray(value + b"\n"), np.uint8), zero, zero + len(value))
        records = RecordColumns(pl.Series([None], dtype=pl.Binary), spans, zero, zero)
        columns = ColumnProjection(rows, list(names)).read(spans)
        batch = rows.decoder(json_payload).decode_batch(records)
        for found in filter(None, [batch, columns and rows.value.from_columns(columns)]):
            assert found == [rows.row(json_payload(value))], value
            accepted += 1
    assert accepted > 10
