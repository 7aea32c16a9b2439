"""Rows that are encoded from columns have the same bytes as those of msgspec."""

import math
from random import Random

import msgspec
import polars as pl
import pytest

from moldau.streams.columnar.msgpack_rows import msgpack_rows
from tests.support.scale import seed_range

pytestmark = pytest.mark.slow

EDGES = [sign * (1 << bits) + step for sign in (1, -1) for bits in (0, 5, 7, 8, 15, 16, 31, 32) for step in (-1, 0, 1)]
SIZES = [0, 1, 12, 13, 31, 32, 255, 256, 65_535, 65_536]
VALUES = {
    pl.Int64: [*EDGES, -(1 << 63), (1 << 63) - 1],
    pl.Float64: [0.0, -0.0, 1.5, -1e300, math.inf, math.nan],
    pl.String: ["é" * 16, *("a" * size for size in SIZES)],
    pl.Binary: [b"\0" * size for size in SIZES],
}


@pytest.mark.parametrize("seed", seed_range("msgpack_rows_seeds", test=1, prove=20))
@pytest.mark.parametrize("count", [3, 400])
def test_rows_equal_those_of_msgspec(count, seed):
    dice = Random(seed)
    columns = [
        pl.Series(dice.choices([*values, *nulls], k=count + 1), dtype=dtype)[1:]
        for dtype, values in VALUES.items()
        for nulls in ([], [None])
    ]
    columns.append(pl.Series([None] * count, dtype=pl.Binary))
    dice.shuffle(columns)
    assert msgpack_rows(columns).to_list() == list(map(msgspec.msgpack.encode, zip(*columns, strict=True)))


def test_other_types_and_long_rows_are_left_to_msgspec():
    assert msgpack_rows([pl.Series([1]), pl.Series([True])]) is None
    assert msgpack_rows([pl.Series([1])] * 15).to_list() == [msgspec.msgpack.encode([1] * 15)]
    assert msgpack_rows([pl.Series([1])] * 16) is None
