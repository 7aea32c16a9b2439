"""Adds floats without rounding errors. A sum then does not depend on batching or on the aggregation engine.

A sum has two columns: the float that is nearest to it, and its remainder, which is one of

    null        the float is exact, or NaN or an infinity was added
    8 bytes     a little-endian double; the sum is the float plus this double
    9+ bytes    the whole sum as the text of a fraction, padded with spaces

NumPy computes the first two forms for all groups at once. The third is for sums of more than about 106 bits.
"""

from __future__ import annotations

import math
import struct
from fractions import Fraction
from typing import NamedTuple

import numpy as np
import numpy.typing as npt
import polars as pl

Floats = npt.NDArray[np.float64]
Numbers = npt.NDArray[np.int64]

_DOUBLE = struct.Struct("<d")
_EXACT_INTEGERS = 2.0**53
_HUGE = 2.0**900  # sums of smaller floats cannot overflow


class ExactSums(NamedTuple):
    """A column of exact sums, each stored as the nearest float and an encoded remainder."""

    nearest: pl.Series
    remainders: pl.Series


def adds_exactly(values: pl.Series) -> bool:
    """Return whether the values are whole numbers small enough to add exactly as floats, in any order."""
    if values.dtype.is_decimal():
        return False
    numbers = (values.drop_nulls() if values.null_count() else values).to_numpy()
    largest = max(float(numbers.max(initial=0)), -float(numbers.min(initial=0)))
    is_small = largest * len(numbers) < _EXACT_INTEGERS
    return is_small and (values.dtype.is_integer() or bool((numbers == np.floor(numbers)).all()))


def sum_values(values: pl.Series, groups: Numbers, count: int) -> ExactSums:
    """Return the exact sum of each of `count` groups. `groups` holds the group number of each value."""
    cells = values.to_physical().fill_null(0)
    if values.dtype.is_float():
        return _sums(cells.to_numpy(), groups, count, {})
    if isinstance(values.dtype, pl.Decimal):
        totals = [0] * count
        unit = 10**values.dtype.scale
        for group, cell in zip(groups.tolist(), cells.to_list(), strict=True):
            totals[group] += cell
        return _sums(np.empty(0), groups[:0], count, {at: Fraction(total, unit) for at, total in enumerate(totals)})
    low = cells.to_numpy() & 0xFFFF_FFFF  # Split the integers into 32-bit halves, which floats hold exactly.
    return _sums(np.concatenate([cells.to_numpy() - low, low]).astype(np.float64), np.tile(groups, 2), count, {})


def merge_sums(sums: ExactSums, groups: Numbers, count: int) -> ExactSums:
    """Add exact sums into `count` groups. `groups` holds the group number of each sum."""
    nearest = sums.nearest.to_numpy()
    sizes = sums.remainders.bin.size().fill_null(0).to_numpy()
    is_double = sizes == _DOUBLE.size
    is_text = sizes > _DOUBLE.size
    fractions: dict[int, Fraction] = {}
    for group, text in zip(groups[is_text].tolist(), sums.remainders.filter(is_text).to_list(), strict=True):
        fractions[group] = fractions.get(group, 0) + Fraction(text.decode())
    doubles = np.frombuffer(b"".join(sums.remainders.filter(is_double).to_list()), "<f8")
    terms = np.concatenate([np.where(is_text, 0.0, nearest), doubles])
    return _sums(terms, np.concatenate([groups, groups[is_double]]), count, fractions)


def exact_means(sums: ExactSums, counts: pl.Series) -> pl.Series:
    """Divide exact sums by their counts, rounding each mean only once."""
    rows = zip(sums.nearest.to_list(), sums.remainders.to_list(), counts.to_list(), strict=True)
    return pl.Series([_mean(*row) for row in rows], dtype=pl.Float64)


def _mean(nearest: float, remainder: bytes | None, count: int) -> float | None:
    """Divide an exact sum, given as its nearest float and encoded remainder, by `count`."""
    if remainder is None:
        return nearest / count if count else None
    if len(remainder) > _DOUBLE.size:
        return _rounded(Fraction(remainder.decode()) / count)
    high, high_unit = nearest.as_integer_ratio()
    low, low_unit = float(*_DOUBLE.unpack(remainder)).as_integer_ratio()
    return (high * low_unit + low * high_unit) / (high_unit * low_unit * count)


def _sums(terms: Floats, groups: Numbers, count: int, fractions: dict[int, Fraction]) -> ExactSums:
    """Return the exact sum of the float terms in each of `count` groups.

    `groups` holds the group number of each term. `fractions` holds additional terms by group number.
    """
    is_finite = np.isfinite(terms)
    is_usual = np.abs(terms) < _HUGE
    high, low, needs_fraction = _double_sums(np.where(is_usual, terms, 0.0), groups, count)
    needs_fraction[groups[~is_usual]] = needs_fraction[list(fractions)] = True
    if not is_finite.all():
        special = np.bincount(groups[~is_finite], terms[~is_finite], count)
        is_special = special != 0
        high[is_special] = special[is_special]
        low[is_special] = 0.0
        needs_fraction[is_special] = False
    remainders = np.full(count, None, object)
    remainders[low != 0] = low[low != 0].astype("<f8").view("V8").astype(object)
    if needs_fraction.any():
        is_wanted = needs_fraction[groups] & (terms != 0)
        for group, term in zip(groups[is_wanted].tolist(), terms[is_wanted].tolist(), strict=True):
            fractions[group] = fractions.get(group, 0) + Fraction(term)
        for group in np.flatnonzero(needs_fraction).tolist():
            total = fractions[group]
            high[group] = nearest = _rounded(total)
            remainders[group] = None if total == nearest else str(total).ljust(_DOUBLE.size + 1).encode()
    return ExactSums(pl.Series(high), pl.Series(remainders.tolist(), dtype=pl.Binary))


def _double_sums(terms: Floats, groups: Numbers, count: int) -> tuple[Floats, Floats, npt.NDArray[np.bool_]]:
    """Return each group's sum as a high and a low float, and a mask of the sums that are still inexact.

    Each iteration splits all terms into high and low bits, at the same bit position. The high parts have so few bits
    that they add up exactly. The low parts are the terms of the next iteration.
    """
    high = np.zeros(count)
    low = np.zeros(count)
    is_inexact = np.zeros(count, np.bool_)
    while largest := float(np.abs(terms).max(initial=0)):
        cut = math.ldexp(1, math.frexp(largest)[1] + (len(terms) + 2).bit_length())
        leading = (cut + terms) - cut
        terms = terms - leading
        high, carried = _two_sum(high, np.bincount(groups, leading, count).astype(np.float64, copy=False))
        low, lost = _two_sum(low, carried)
        high, low = _two_sum(high, low)
        is_inexact |= lost != 0
    return high, low, is_inexact


def _two_sum(left: Floats, right: Floats) -> tuple[Floats, Floats]:
    """Return the rounded sum and its exact rounding error."""
    total = left + right
    taken = total - left
    return total, (left - (total - taken)) + (right - taken)


def _rounded(number: Fraction) -> float:
    """Return the float nearest to `number`, or an infinity if the number is too large."""
    try:
        return float(number)
    except OverflowError:
        return math.inf if number > 0 else -math.inf
