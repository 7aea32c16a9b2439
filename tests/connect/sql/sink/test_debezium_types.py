"""Debezium's numbers are read in their own units."""

from __future__ import annotations

import pytest
from msgspec import structs

from moldau.connect import Schema, SinkRecord
from moldau.connect.converters.json_converter import JsonConverter
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_connector import UPSERT, records, run
from tests.connect.sql.sink.test_debezium import apply
from tests.support.apps.postgres_capture import (
    SERVER_SETTINGS,
    TYPES,
    TYPES_SETUP,
    Database,
    Run,
    column_name,
    create_types_table,
    insert_all_types,
)
from tests.support.apps.postgresql import PostgreSQL

CASES = [
    ("time.MicroTime", "time", 60_000_001, "00:01:00.000001"),
    ("time.NanoTime", "time", 60_000_000_000, "00:01:00"),
    ("time.MicroTimestamp", "timestamp", -1, "1969-12-31 23:59:59.999999"),
    ("time.MicroTimestamp", "timestamp", 9223372036825200000, "infinity"),
    ("time.MicroTimestamp", "bigint", 5, "5"),
    ("time.Date", "timestamp", 1, "1970-01-02 00:00:00"),
    ("time.MicroDuration", "interval", 1_500_000, "00:00:01.5"),
    ("data.VariableScaleDecimal", "numeric", {"scale": 2, "value": b"\x7d"}, "1.25"),
]


def test_debezium_types_are_converted_in_values_and_keys(postgresql: Target) -> None:
    columns = ", ".join(f"c{number} {case[1]}" for number, case in enumerate(CASES))
    postgresql.sql(f"CREATE TABLE t (id time PRIMARY KEY, {columns})")
    fields = {f"c{number}": Schema("int64", name=f"io.debezium.{case[0]}") for number, case in enumerate(CASES)}
    value = {f"c{number}": case[2] for number, case in enumerate(CASES)}
    schemas = {"value_schema": Schema("struct", fields=fields), "key_schema": fields["c0"]}
    group = run(postgresql, UPSERT, records((1_000_000, value), (2, {"c1": 1}), **schemas))
    assert [each.offset for each in group.refused] == [1]  # one nanosecond
    found = postgresql.sql(f"SELECT id::text, {', '.join(f'{name}::text' for name in value)} FROM t")
    assert found == [("00:00:01", *(case[3] for case in CASES))]


# Debezium's events lack a part of these: NaN, a zone, an array's bounds, leading zeros, or the whole column.
LOSSY = ("numeric(12,2)", "numeric", "timetz", "timetz[]", "integer[]", "varbit(20)", "varbit", "bit(1)", "money")
LOSSY += ("int4multirange", "tsquery", "pg_lsn", "pair", "numeric[]")


@pytest.mark.slow
def test_every_captured_type_returns_to_its_column(postgresql: Target, mariadb: Target, sqlite: Target) -> None:
    server = PostgreSQL(settings=SERVER_SETTINGS)
    try:
        source = Database(server)
        with source.connection:
            source.run(TYPES_SETUP, create_types_table("t"), *insert_all_types("t", 1))
            source.run(*(f"ALTER TABLE t DROP {column_name(each)}" for each in LOSSY))
            with Run(source, {"interval.handling.mode": "string"}, {}) as capture:
                encoded = [each for each in capture.drain() if each.topic == "db.public.t"]
            texts = ", ".join(f"{column_name(each)}::text" for each in TYPES if each not in LOSSY)
            expected = source.run(f"SELECT {texts} FROM t ORDER BY id")
    finally:
        server.stop()
    decode = JsonConverter({}).decode
    given = []
    for offset, each in enumerate(encoded):
        key, key_schema = decode(each.key)
        value, schema = decode(each.value)
        given.append(SinkRecord("t", 0, offset, key, value, value_schema=schema, key_schema=key_schema))
    postgresql.sql(f"{TYPES_SETUP}; {create_types_table('t')}")
    assert apply(postgresql, given) == []
    assert postgresql.sql(f"SELECT {texts} FROM t ORDER BY id") == expected
    assert apply(postgresql, [structs.replace(each, topic="created") for each in given]) == []
    same = ("date", "time", "timestamp", "timestamptz(3)", "interval", "uuid", "json", "point", "date[]", "uuid[]")
    selected = ", ".join(f"{column_name(each)}::text" for each in (*same, "bit(12)", "circle", "bytea[]"))
    assert postgresql.sql(f"SELECT {selected} FROM created ORDER BY id") == postgresql.sql(
        f"SELECT {selected} FROM t ORDER BY id"
    )
    for other in (mariadb, sqlite):  # they lack NaN, which the second row has
        assert apply(other, given[:2]) == [1]
        [row] = other.sql("SELECT c_date, c_timestamp, c_timestamptz, c_numeric_30_, c_date__, c_uuid FROM t")
        assert list(map(str, row)) == [
            "2024-02-29",
            "2024-03-04 05:06:07.123456",
            "2024-03-04 03:06:07.123456",
            *TYPES["numeric(30)"],
            '["2024-02-29"]',
            *TYPES["uuid"],
        ]
