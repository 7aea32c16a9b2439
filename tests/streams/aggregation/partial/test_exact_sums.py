"""Float sums and means equal those of fractions, however the values are split."""

import random
from fractions import Fraction

import numpy as np
import polars as pl
import pytest

from moldau.streams.aggregation.partial.exact_sums import exact_means, merge_sums, sum_values
from tests.support.scale import seed_range


@pytest.mark.parametrize("seed", seed_range("exact_sums", test=8, prove=2000))
def test_merged_sums_are_rounded_once(seed):
    dice = random.Random(seed)
    exponents = [(0, 1), (-40, 40), (-1074, -1000), (-1074, 1010)][seed % 4]
    values = [dice.uniform(-1, 1) * 2.0 ** dice.randint(*exponents) for _ in range(60)]
    values += [-value for value in values[:30]]
    sums = merge_sums(sum_values(pl.Series(values), np.arange(90) % 9, 9), np.arange(9) % 3, 3)
    totals = [sum(map(Fraction, values[group::3])) for group in range(3)]
    assert sums.nearest.to_list() == list(map(float, totals))
    assert exact_means(sums, pl.Series([30] * 3)).to_list() == [float(total / 30) for total in totals]
