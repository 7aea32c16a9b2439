"""Columns as fields of records."""

from __future__ import annotations

from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql

from moldau.connect import Schema
from moldau.connect.sql.fields import field, fixed_sqlite_field, is_read_as_text, sqlite_field

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


def _text(*values: str | None) -> tuple[Schema, list[Any]]:
    return Schema("string", optional=True), list(values)


@pytest.mark.parametrize(
    ("column", "values", "schema", "expected"),
    [
        (sa.SmallInteger(), [1], Schema("int16", optional=True), [1]),
        (sa.Integer(), [1], Schema("int32", optional=True), [1]),
        (sa.BigInteger(), [None], Schema("int64", optional=True), [None]),
        (sa.REAL(), [0.5], Schema("float", optional=True), [0.5]),
        (sa.DateTime(), [NOON.replace(tzinfo=None), None], Schema("timestamp", optional=True), [NOON, None]),
        (sa.Numeric(), [None], Schema("decimal", optional=True, scale=None), [None]),
        (sa.Numeric(), [Decimal("NaN")], Schema("decimal", optional=True, scale=None), ["NaN"]),
        (postgresql.UUID(), ["x"], Schema("string", optional=True), ["x"]),
        (
            postgresql.ARRAY(sa.Text()),
            [["a"]],
            Schema("array", optional=True, items=Schema("string", optional=True)),
            [["a"]],
        ),
    ],
)
def test_column_types_map_to_schemas_and_values(
    column: Any, values: list[Any], schema: Schema, expected: list[Any]
) -> None:
    assert field(column, values) == (schema, expected)


@pytest.mark.parametrize(
    ("column", "scale", "precision"),
    [
        (sa.Numeric(), None, None),
        (sa.Numeric(10, 2), 2, "10"),
        (sa.Numeric(10), 0, "10"),
        (sa.Numeric(3, -2), 0, "5"),
        (sa.Numeric(3, 5), 5, "5"),
    ],
)
def test_the_schema_of_a_decimal_column_does_not_depend_on_its_values(column: Any, scale: Any, precision: Any) -> None:
    given = [Decimal("1" * 40 + ".5"), Decimal("0.125"), None]
    parameters = {"connect.decimal.precision": precision} if precision else {}
    assert field(column, given) == (Schema("decimal", True, scale=scale, parameters=parameters), given)


@pytest.mark.parametrize(
    ("column", "values", "kind", "expected"),
    [
        (sa.Integer(), [1, "two", 2.5, None], "int64", [1, "two", 2.5, None]),
        (sa.Numeric(10, 2), [2], "double", [2.0]),
        (sa.Boolean(), [1, 2], "boolean", [True, 2]),
        (sa.DateTime(), [None], "timestamp", [None]),
        (sa.DateTime(), ["2026-03-01 12:00:00", "soon", 5], "timestamp", [NOON, "soon", 5]),
        (sa.LargeBinary(), [b"a", "YQ=="], "bytes", [b"a", "YQ=="]),
        (sa.types.NullType(), [1, "a"], "string", ["1", "a"]),
    ],
)
def test_for_a_registry_the_column_of_sqlite_counts(column: Any, values: list[Any], kind: Any, expected: Any) -> None:
    schema, found = fixed_sqlite_field(column, values)
    assert (schema, repr(found)) == (Schema(kind, optional=True), repr(expected))


@pytest.mark.parametrize(
    ("column", "as_text"),
    [
        (postgresql.JSONB(), True),
        (postgresql.INET(), True),
        (postgresql.ARRAY(postgresql.UUID()), True),
        (postgresql.ARRAY(sa.Integer()), False),
        (sa.Text(), False),
    ],
)
def test_types_without_a_connect_equivalent_are_read_as_text(column: Any, as_text: bool) -> None:
    assert is_read_as_text(column) is as_text


@pytest.mark.parametrize(
    ("column", "values", "kind", "expected"),
    [
        (sa.Integer(), [1, "two", None], "string", ["1", "two", None]),
        (sa.Integer(), [1, 2.5], "double", [1.0, 2.5]),
        (sa.Integer(), [None], "int64", [None]),
        (sa.Boolean(), [1, 0, None], "boolean", [True, False, None]),
        (sa.Boolean(), [2], "int64", [2]),
        (sa.DateTime(), ["2026-03-01 12:00:00"], "timestamp", [NOON]),
        (sa.DateTime(), ["soon"], "string", ["soon"]),
        (sa.DateTime(), [1_772_366_400], "int64", [1_772_366_400]),  # seconds or milliseconds: nobody knows
        (sa.Text(), [b"\0"], "bytes", [b"\0"]),
    ],
)
def test_values_of_sqlite_count_more_than_the_column(
    column: Any, values: list[Any], kind: Any, expected: list[Any]
) -> None:
    assert sqlite_field(column, values) == (Schema(kind, optional=True), expected)
