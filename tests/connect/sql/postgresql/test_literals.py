"""The extreme values of PostgreSQL's types are the same after source, topic and sink, as statements and by COPY."""

from __future__ import annotations

from itertools import cycle, islice

import pytest

from moldau.connect import SinkRecord
from moldau.connect.converters import create_converter
from moldau.connect.sql.source.connector import SqlSource
from moldau.connect.testing import MemoryTopics
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_connector import run

TIMES = ["infinity", "-infinity", "0044-03-15 12:00 BC", "20000-01-01", "9999-12-31 23:59:59.999999", "0001-01-01"]
VALUES = {
    "int2": ["-32768", "32767"],
    "int8": ["-9223372036854775808", "9223372036854775807"],
    "numeric": ["NaN", "Infinity", "-Infinity", "1.50", "3", "1e-400", "1e400", "0.1234567890123456789012"],
    "numeric(30,18)": ["1.123456789012345678", "0", "NaN"],
    "float4": ["NaN", "-Infinity", "3.4028235e38", "1e-45", "0.1", "-0", "16777216"],
    "float8": ["NaN", "Infinity", "1.7976931348623157e308", "5e-324", "0.30000000000000004", "-0"],
    "money": ["-92233720368547758.08", "0.01"],
    "text": ["", "NaN", "a\\b'c\"\n\t\\N😀"],
    "char(3)": ["a", ""],
    "bytea": ["\\x", "\\x00ff5c27"],
    "date": ["infinity", "-infinity", "4713-01-01 BC", "5874897-12-31", "0001-01-01", "9999-12-31"],
    "time": ["24:00:00", "23:59:59.999999", "00:00"],
    "timetz": ["24:00:00+02", "01:02:03.456789-15:59"],
    "timestamp": [*TIMES, "1969-12-31 23:59:59.000001"],
    "timestamptz": [*TIMES, "1800-01-01 00:00:00.000001+01"],
    "interval": ["-178000000 years", "-1 day +00:00:00.000001"],
    "json": ['{"a": 1,  "a": 1e999}', "null", '"x"'],
    "jsonb": ['{"a": 0.12345678901234567890}', "null"],
    "varbit": ["", "0101"],
    "inet": ["::1", "10.0.0.1/8"],
    "point": ["(0.30000000000000004,NaN)"],
    "tstzrange": ["empty", "[2020-01-01,infinity)"],
    "tsvector": ["a:1 b:2"],
    "int[]": ["{}", "{{1,2},{3,NULL}}", "[0:1]={1,2}"],
    "float8[]": ["{NaN,-Infinity,1.5,NULL}"],
    "text[]": ['{"NULL",NULL,"a\\\\b\\"",""}'],
    "numeric[]": ["{1.10,NaN}"],
}


@pytest.mark.parametrize("batch", [1, 100])
@pytest.mark.parametrize(("schemas", "decimals"), [("true", "BASE64"), ("false", "NUMERIC")])
def test_extreme_values_are_copied_unchanged(postgresql: Target, schemas: str, decimals: str, batch: int) -> None:
    columns = ", ".join(f'"{type_}" {type_}' for type_ in VALUES)
    texts = ([*(f"$${value}$$" for value in values), "NULL"] for values in VALUES.values())
    rows = zip(map(str, range(9)), *(islice(cycle(each), 9) for each in texts), strict=True)
    postgresql.sql(
        f"""CREATE TABLE a (id int, {columns}); CREATE TABLE t (LIKE a);
        INSERT INTO a VALUES {", ".join(f"({', '.join(row)})" for row in rows)}"""
    )
    url = f"{postgresql.url}?options=-ctimezone%3DAmerica/New_York%20-cextra_float_digits%3D0"
    settings = {"mode": "bulk", "table.whitelist": "a", "timestamp.granularity": "micros_iso_datetime_string"}
    topics = MemoryTopics()
    topics.run(SqlSource("c", {"connection.url": url, "topic.prefix": "", **settings}))
    converter = create_converter("JsonConverter", {"schemas.enable": schemas, "decimal.format": decimals})
    converter.exact_numbers = True
    decoded = [converter.decode(converter.encode(each.value, each.value_schema)) for each in topics.records]
    given = [SinkRecord("t", 0, at, None, value, value_schema=schema) for at, (value, schema) in enumerate(decoded)]
    assert not run(Target(url), {}, given, batch=batch).refused
    as_text = "SELECT " + ", ".join(f'"{type_}"::text' for type_ in VALUES)
    assert postgresql.sql(f"{as_text} FROM t ORDER BY id") == postgresql.sql(f"{as_text} FROM a ORDER BY id")
