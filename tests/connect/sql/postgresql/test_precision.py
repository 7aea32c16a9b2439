"""A value that its column would change is rejected."""

from __future__ import annotations

from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_connector import records, run

# The type, a value that fits, and one that the database would take and change.
CASES: list[tuple[str, Any, Any]] = [
    ("numeric(10,2)", Decimal("1.230"), 1.234),
    ("numeric(10,2)[]", [1.25], "{1.255}"),
    ("cents", "1.25", "1.255"),
    ("money", 1.25, 1.255),
    ("float4", 0.1, 16777217),
    ("float4[]", [0.10000000149011612], [1e-60]),
    ("float8", Decimal("0.10000000000000001"), 2**53 + 1),
    ("varchar(2)", "ab", "ab "),
    ("name", "a" * 63, "a" * 64),
    ("date", datetime(2026, 1, 1, tzinfo=UTC), datetime(2026, 1, 1, 5, tzinfo=UTC)),
    ("time", "12:00:00", "12:00:00+02:00"),
    ("timestamp(0)", 1000, 1500),
    ("timestamptz", "2026-01-01T00:00:00.123456000Z", "2026-01-01T00:00:00.123456789Z"),
    ("interval(0)", "1 second", "1.5 seconds"),
    ("interval", "0.000001 seconds", "0.0000001 seconds"),
    ("money[]", [1.25, None], [1.25, 1.255]),
    ("timestamp(1)", "12020-01-01 00:00:00.50", "12020-01-01 00:00:00.55"),
    ("pg_catalog.char", "\\377", "ab"),
]


def test_postgresql_rounds_and_truncates_nothing(postgresql: Target) -> None:
    columns = ", ".join(f'"{type_}" {type_}' for type_, _, _ in CASES)
    postgresql.sql(f"CREATE DOMAIN cents AS numeric(10,2); CREATE TABLE t ({columns})")
    given = records(*((None, {type_: value}) for type_, *values in CASES for value in values))
    assert [each.value for each in run(postgresql, {}, given).refused] == [{type_: bad} for type_, _, bad in CASES]


def test_sqlite_keeps_values_or_rejects_them(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (rate REAL, untyped)")
    group = run(sqlite, {}, records((None, {"rate": "NaN"}), (None, {"rate": "Infinity", "untyped": 7})))
    assert [each.offset for each in group.refused] == [0]
    assert sqlite.sql("SELECT * FROM t") == [(float("inf"), 7)]
