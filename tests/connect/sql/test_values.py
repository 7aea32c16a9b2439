"""Values and columns: what fits, what is turned, and what would lose something."""

from __future__ import annotations

from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql

from moldau.connect import Schema
from moldau.connect.sql.values import Kind, column_type, convert, kind_of

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("kind", "given", "expected"),
    [
        (Kind.INTEGER, [1, None, 2.0, "-30", True, Decimal("4.0")], [1, None, 2, -30, 1, 4]),
        (Kind.FLOAT, [1, 1.5, "2.5"], [1.0, 1.5, 2.5]),
        (Kind.DECIMAL, [1, 0.1, "1.10"], [Decimal(1), Decimal("0.1"), Decimal("1.10")]),
        (Kind.BOOLEAN, [True, 0, "FALSE", None], [True, False, False, None]),
        (Kind.TEXT, ["007", 7, True, {"a": [1]}, NOON], ["007", "7", "true", '{"a":[1]}', "2026-03-01 12:00:00+00:00"]),
        (Kind.BYTES, [b"\0", "aGk="], [b"\0", b"hi"]),
        (Kind.DATE, [date(2026, 3, 1), "2026-03-01", 1], [date(2026, 3, 1), date(2026, 3, 1), date(1970, 1, 2)]),
        (Kind.TIME, ["12:30:00", 1500], [time(12, 30), time(0, 0, 1, 500_000)]),
        (Kind.TIMESTAMP, ["2026-03-01T12:00:00Z", "2026-03-01 12:00", 1_772_366_400_000], [NOON, NOON, NOON]),
        (
            Kind.LOCAL_TIMESTAMP,
            [NOON.astimezone(timezone(timedelta(hours=5)))],
            [datetime(2026, 3, 1, 12)],
        ),
        (Kind.JSON, [{"a": 1}, '{"b": 2}', 3], ['{"a":1}', '{"b": 2}', "3"]),
        (Kind.OTHER, ["a-uuid", [1, 2], {"a": 1}], ["a-uuid", [1, 2], '{"a":1}']),
    ],
)
def test_values_that_fit(kind: Kind, given: list[Any], expected: list[Any]) -> None:
    found = list(convert(kind, given))
    assert found == expected
    assert list(map(type, found)) == list(map(type, expected))


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Kind.INTEGER, "007"),
        (Kind.INTEGER, 1.5),
        (Kind.INTEGER, {"a": 1}),
        (Kind.INTEGER, float("nan")),
        (Kind.INTEGER, float("inf")),
        (Kind.FLOAT, "1,5"),
        (Kind.DECIMAL, "x"),
        (Kind.BOOLEAN, 2),
        (Kind.BOOLEAN, "yes"),
        (Kind.BYTES, "no Base64!"),
        (Kind.DATE, "yesterday"),
        (Kind.TIME, -1),
        (Kind.TIMESTAMP, 10**18),
        (Kind.JSON, "{"),
    ],
)
def test_values_that_would_lose_something(kind: Kind, value: Any) -> None:
    with pytest.raises(ValueError, match=f"is not {kind.value}$"):
        convert(kind, [None, value])


def test_long_values_are_shortened_in_errors() -> None:
    with pytest.raises(ValueError, match=r"x\.\.\. is not a whole number") as caught:
        convert(Kind.INTEGER, ["x" * 10_000])
    assert len(str(caught.value)) < 120


@pytest.mark.parametrize(
    ("column", "kind"),
    [
        (sa.BigInteger(), Kind.INTEGER),
        (sa.Double(), Kind.FLOAT),
        (sa.Numeric(10, 2), Kind.DECIMAL),
        (postgresql.JSONB(), Kind.JSON),
        (postgresql.BYTEA(), Kind.BYTES),
        (postgresql.TIMESTAMP(timezone=True), Kind.TIMESTAMP),
        (postgresql.TIMESTAMP(), Kind.LOCAL_TIMESTAMP),
        (postgresql.ENUM("a", name="letters"), Kind.OTHER),
        (postgresql.UUID(), Kind.OTHER),
        (postgresql.ARRAY(sa.Text()), Kind.OTHER),
    ],
)
def test_kinds_of_columns(column: sa.types.TypeEngine[Any], kind: Kind) -> None:
    assert kind_of(column) is kind


@pytest.mark.parametrize(
    ("schema", "values", "expected"),
    [
        (None, [None], None),
        (None, [None, 1], sa.BigInteger),
        (None, [1, 1.5], sa.Double),
        (None, [1, "a"], sa.Text),
        (None, [True], sa.Boolean),
        (None, [NOON], sa.DateTime),
        (None, [{}], sa.JSON),
        (Schema("int32"), [None], sa.Integer),
        (Schema("decimal", scale=2), [Decimal("1.00")], sa.Numeric),
    ],
)
def test_types_of_new_columns(schema: Schema | None, values: list[Any], expected: type | None) -> None:
    found = column_type(schema, values)
    assert found is None if expected is None else type(found) is expected
