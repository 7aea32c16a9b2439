"""Expressions on columns give what Python gives, and an integer never wraps."""

from __future__ import annotations

import operator
from typing import Any

import polars as pl
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.dsl.values.expressions import Expr, col
from moldau.streams.dsl.values.schema import FieldType
from tests.support.scale import examples

SCHEMA = {"a": FieldType.INT, "b": FieldType.INT, "t": FieldType.STR}
INT64 = st.integers(-(1 << 63), (1 << 63) - 1)


def compute(expr: Expr, **values: Any) -> Any:
    dtypes = {"a": pl.Int64, "b": pl.Int64, "t": pl.String}
    frame = pl.DataFrame(
        {name: [value] for name, value in values.items()}, schema={name: dtypes[name] for name in values}
    )
    return frame.select(to_polars(expr, SCHEMA).alias("result")).item()


@pytest.mark.parametrize("name", ["add", "sub", "mul"])
@settings(max_examples=examples(10), deadline=None)
@given(a=INT64, b=INT64)
def test_integers_are_right_or_an_error(name: str, a: int, b: int) -> None:
    operation = getattr(operator, name)
    expected = operation(a, b)
    if -(1 << 63) <= expected < 1 << 63:
        assert compute(operation(col("a"), col("b")), a=a, b=b) == expected
    else:
        with pytest.raises(pl.exceptions.InvalidOperationError):
            compute(operation(col("a"), col("b")), a=a, b=b)


@pytest.mark.parametrize(
    ("expr", "expected"),
    [
        (col("a") // 2, -4),
        (col("a") % 3, 2),
        (col("a") / 2, -3.5),
        ((col("a") < 0) & ~(col("a") == 3), True),
        (col("a").is_in([1, -7]), True),
        (col("t").str.contains("+b"), True),
        (col("t").str.starts_with("A") | col("t").str.ends_with("x"), True),
        (col("t").str.to_lowercase() + "!", "a+bü!"),
        (col("t").str.to_uppercase(), "A+BÜ"),
        (col("t").str.len_chars(), 4),
    ],
)
def test_expressions_compute_the_expected_values(expr: Expr, expected: Any) -> None:
    assert compute(expr, a=-7, b=0, t="A+bü") == expected


def test_null_spreads_and_is_filled() -> None:
    assert compute(col("a") + 1, a=None) is None
    assert compute(col("a") == 1, a=None) is None
    assert compute(col("a").fill_null(5), a=None) == 5
    assert compute(col("a").is_null(), a=None) is True
