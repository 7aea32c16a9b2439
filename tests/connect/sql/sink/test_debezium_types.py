"""Debezium's numbers are read in their own units."""

from __future__ import annotations

from moldau.connect import Schema
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_connector import UPSERT, records, run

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


def test_named_types_in_values_and_keys(postgresql: Target) -> None:
    columns = ", ".join(f"c{number} {case[1]}" for number, case in enumerate(CASES))
    postgresql.sql(f"CREATE TABLE t (id time PRIMARY KEY, {columns})")
    fields = {f"c{number}": Schema("int64", name=f"io.debezium.{case[0]}") for number, case in enumerate(CASES)}
    value = {f"c{number}": case[2] for number, case in enumerate(CASES)}
    schemas = {"value_schema": Schema("struct", fields=fields), "key_schema": fields["c0"]}
    group = run(postgresql, UPSERT, records((1_000_000, value), (2, {"c1": 1}), **schemas))
    assert [each.offset for each in group.refused] == [1]  # one nanosecond
    found = postgresql.sql(f"SELECT id::text, {', '.join(f'{name}::text' for name in value)} FROM t")
    assert found == [("00:00:01", *(case[3] for case in CASES))]
