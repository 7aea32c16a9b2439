"""Integer expressions have the same results in NumPy as in polars."""

import operator
import random

import msgspec
import polars as pl
import pytest

from moldau.streams import col, lit
from moldau.streams.columnar.integer_arithmetic import integer_column
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.dsl.values.schema import value_type

NUMBERS = [*range(-9, 10), 1 << 31, -(1 << 32), 1 << 62, (1 << 63) - 1, -(1 << 63)]
OPERATIONS = [operator.add, operator.sub, operator.mul, operator.floordiv, operator.mod]


class Pair(msgspec.Struct):
    a: int | None
    b: int | None


def expression(rng, depth):
    if not depth:
        return rng.choice([col("a"), col("b"), lit(rng.choice(NUMBERS))])
    return rng.choice(OPERATIONS)(*(expression(rng, rng.randrange(depth)) for _ in range(2)))


@pytest.mark.slow
def test_numpy_gives_the_result_of_polars_or_none():
    rng = random.Random(1)
    schema = value_type(Pair).schema
    compared = 0
    for _ in range(1000):
        frame = pl.DataFrame([pl.Series(name, rng.choices([*NUMBERS, None], k=2), pl.Int64) for name in "ab"])
        expr = expression(rng, 3)
        if (column := integer_column("result", expr, frame)) is not None:
            assert column.equals(frame.select(to_polars(expr, schema)).to_series(), check_dtypes=True), (expr, frame)
            compared += 1
    assert 300 < compared < 900


@pytest.mark.parametrize("is_constant", [False, True])
def test_floor_division_fails_only_if_it_overflows(is_constant):
    def divide(dividends, divisor):
        expr = col("a") // (divisor if is_constant else col("b"))
        frame = pl.DataFrame({"a": dividends, "b": [divisor] * len(dividends)})
        return frame.select(to_polars(expr, value_type(Pair).schema)).to_series().to_list()

    for divisor in NUMBERS:
        dividends = NUMBERS[:-1] if divisor == -1 else NUMBERS
        assert divide(dividends, divisor) == [number // divisor if divisor else None for number in dividends]
    with pytest.raises(pl.exceptions.InvalidOperationError):
        divide([-(1 << 63)], -1)
