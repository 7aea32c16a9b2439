"""Defines the accumulator for variance, covariance and regression.

Its arithmetic is exact, so a retraction leaves no rounding error.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple


class ProductSums(NamedTuple):
    """The exact sums of x, y and x * y over a group's rows, stored as a JSON array.

    `x` and `y` are in units of 2 ** -bits, and `xy` is in the square of that unit.
    """

    rows: int = 0
    not_finite: int = 0
    bits: int = 0
    x: int = 0
    y: int = 0
    xy: int = 0


@dataclass(frozen=True)
class Comoment:
    """Accumulates the sum of (x - mean of x) * (y - mean of y).

    Each value is a pair (x, y), or one float that is both x and y.
    """

    def create(self) -> ProductSums:
        return ProductSums()

    def add(self, state: ProductSums, value: float | Sequence[float]) -> ProductSums:
        return self.merge(state, _sums_of(value, 1))

    def retract(self, state: ProductSums, value: float | Sequence[float]) -> ProductSums:
        return self.merge(state, _sums_of(value, -1))

    def merge(self, state: ProductSums, other: ProductSums) -> ProductSums:
        """Add two sets of fixed-point sums, after scaling both to the higher precision."""
        fine, coarse = (state, other) if state.bits >= other.bits else (other, state)
        shift = fine.bits - coarse.bits
        return ProductSums(
            rows=fine.rows + coarse.rows,
            not_finite=fine.not_finite + coarse.not_finite,
            bits=fine.bits,
            x=fine.x + (coarse.x << shift),
            y=fine.y + (coarse.y << shift),
            xy=fine.xy + (coarse.xy << 2 * shift),
        )

    def result(self, state: ProductSums) -> float | None:
        """Return the sum of the products of deviations, None without rows, or NaN if a value is not finite."""
        if state.rows <= 0:
            return None
        if state.not_finite:
            return math.nan
        numerator = state.rows * state.xy - state.x * state.y
        try:
            return numerator / (state.rows << 2 * state.bits)
        except OverflowError:
            return math.inf if numerator > 0 else -math.inf


def _sums_of(value: float | Sequence[float], sign: int) -> ProductSums:
    """Return the exact sums for a single value. `sign` is 1 to add the value, or -1 to retract it."""
    first, second = (value, value) if isinstance(value, float | int) else value
    if not (math.isfinite(first) and math.isfinite(second)):
        return ProductSums(sign, sign)
    x, x_unit = first.as_integer_ratio()
    y, y_unit = second.as_integer_ratio()
    unit = max(x_unit, y_unit)
    x, y = x * (unit // x_unit), y * (unit // y_unit)
    return ProductSums(rows=sign, not_finite=0, bits=unit.bit_length() - 1, x=sign * x, y=sign * y, xy=sign * x * y)
