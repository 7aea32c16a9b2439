"""Values and columns: what fits, what is turned, and what would lose something."""

from __future__ import annotations

from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql

from moldau.connect import Schema
from moldau.connect.sql.values import ColumnKind, column_type, convert, kind_of

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("kind", "given", "expected"),
    [
        (ColumnKind.INTEGER, [1, None, 2.0, "-30", True, Decimal("4.0")], [1, None, 2, -30, 1, 4]),
        (ColumnKind.FLOAT, [1, 1.5, "2.5"], [1.0, 1.5, 2.5]),
        (ColumnKind.DECIMAL, [1, 0.1, "1.10"], [Decimal(1), Decimal("0.1"), Decimal("1.10")]),
        (ColumnKind.BOOLEAN, [True, 0, "FALSE", None], [True, False, False, None]),
        (
            ColumnKind.TEXT,
            ["007", 7, True, {"a": [1]}, NOON],
            ["007", "7", "true", '{"a":[1]}', "2026-03-01 12:00:00+00:00"],
        ),
        (ColumnKind.BYTES, [b"\0", "aGk="], [b"\0", b"hi"]),
        (ColumnKind.DATE, [date(2026, 3, 1), "2026-03-01", 1], [date(2026, 3, 1), date(2026, 3, 1), date(1970, 1, 2)]),
        (ColumnKind.TIME, ["12:30:00", 1500], [time(12, 30), time(0, 0, 1, 500_000)]),
        (ColumnKind.TIMESTAMP, ["2026-03-01T12:00:00Z", "2026-03-01 12:00", 1_772_366_400_000], [NOON, NOON, NOON]),
        (
            ColumnKind.LOCAL_TIMESTAMP,
            [NOON.astimezone(timezone(timedelta(hours=5)))],
            [datetime(2026, 3, 1, 12)],
        ),
        (ColumnKind.JSON, [{"a": 1}, '{"b": 2}', 3], ['{"a":1}', '{"b": 2}', "3"]),
        (ColumnKind.OTHER, ["a-uuid", [1, 2], {"a": 1}], ["a-uuid", [1, 2], '{"a":1}']),
    ],
)
def test_values_are_converted_to_the_kind_of_their_column(
    kind: ColumnKind, given: list[Any], expected: list[Any]
) -> None:
    found = list(convert(kind, given))
    assert found == expected
    assert list(map(type, found)) == list(map(type, expected))


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (ColumnKind.INTEGER, "007"),
        (ColumnKind.INTEGER, 1.5),
        (ColumnKind.INTEGER, {"a": 1}),
        (ColumnKind.INTEGER, float("nan")),
        (ColumnKind.INTEGER, float("inf")),
        (ColumnKind.FLOAT, "1,5"),
        (ColumnKind.DECIMAL, "x"),
        (ColumnKind.BOOLEAN, 2),
        (ColumnKind.BOOLEAN, "yes"),
        (ColumnKind.BYTES, "no Base64!"),
        (ColumnKind.DATE, "yesterday"),
        (ColumnKind.TIME, -1),
        (ColumnKind.TIMESTAMP, 10**18),
        (ColumnKind.JSON, "{"),
    ],
)
def test_a_lossy_conversion_is_rejected(kind: ColumnKind, value: Any) -> None:
    with pytest.raises(ValueError, match=f"is not {kind.value}$"):
        convert(kind, [None, value])


def test_long_values_are_shortened_in_errors() -> None:
    with pytest.raises(ValueError, match=r"x\.\.\. is not a whole number") as caught:
        convert(ColumnKind.INTEGER, ["x" * 10_000])
    assert len(str(caught.value)) < 120


@pytest.mark.parametrize(
    ("column", "kind"),
    [
        (sa.BigInteger(), ColumnKind.INTEGER),
        (sa.Double(), ColumnKind.FLOAT),
        (sa.Numeric(10, 2), ColumnKind.DECIMAL),
        (postgresql.JSONB(), ColumnKind.JSON),
        (postgresql.BYTEA(), ColumnKind.BYTES),
        (postgresql.TIMESTAMP(timezone=True), ColumnKind.TIMESTAMP),
        (postgresql.TIMESTAMP(), ColumnKind.LOCAL_TIMESTAMP),
        (postgresql.ENUM("a", name="letters"), ColumnKind.OTHER),
        (postgresql.UUID(), ColumnKind.OTHER),
        (postgresql.ARRAY(sa.Text()), ColumnKind.OTHER),
    ],
)
def test_sql_types_map_to_column_kinds(column: sa.types.TypeEngine[Any], kind: ColumnKind) -> None:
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
def test_a_new_column_gets_its_type_from_the_schema_or_the_values(
    schema: Schema | None, values: list[Any], expected: type | None
) -> None:
    found = column_type(schema, values)
    assert found is None if expected is None else type(found) is expected
