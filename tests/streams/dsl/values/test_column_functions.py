"""`map_columns` calls a function with whole columns."""

from typing import Any

import polars as pl
import pytest

from moldau.streams import App, Expr, col, lit, map_columns, when
from moldau.streams.testing import TestDriver

N = col("n", int)


def results(value: Expr, *numbers: int | None) -> list[Any]:
    app = App("shop")
    app.stream("numbers", errors="skip").select(result=value).to("results")
    driver = TestDriver(app)
    for number in numbers:
        driver.put("numbers", {"n": number})
    driver.run()
    return [record.json()["result"] for record in driver.read("results")]


def quotients(dividends: pl.Series, divisors: pl.Series) -> list[int]:
    return [dividend // divisor for dividend, divisor in zip(dividends, divisors, strict=True)]


def test_only_the_records_that_raise_fail() -> None:
    assert results(map_columns(quotients, lit(6), N, returns=int), 1, 0, 3) == [6, 2]


@pytest.mark.parametrize(("numbers", "expected"), [((0, 2, None, 3), [-1, 3, -1, 2]), ((0, 0), [-1, -1])])
def test_the_function_sees_only_the_rows_of_its_branch(numbers: tuple[int, ...], expected: list[int]) -> None:
    value = when(N != 0).then(map_columns(quotients, lit(6), N, returns=int)).otherwise(-1)
    assert results(value, *numbers) == expected


def test_a_narrower_array_is_widened() -> None:
    assert results(map_columns(lambda n: n.to_numpy().astype("int8"), N, returns=int), 1, 2) == [1, 2]


@pytest.mark.parametrize("function", [lambda n: n / 2, lambda n: n[1:]])
def test_results_of_another_type_or_length_fail(function: Any) -> None:
    assert results(map_columns(function, N, returns=int), 1, 3) == []


def test_constant_arguments_and_unsupported_types_are_rejected() -> None:
    with pytest.raises(TypeError, match="reads the record"):
        map_columns(abs, lit(1), returns=int)
    with pytest.raises(TypeError, match="do not support"):
        map_columns(abs, N, returns=dict)
