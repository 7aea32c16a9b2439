"""Decides whether a series of measurements has levelled off."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

PERIODS = 4
FEWEST_VALUES = 4 * PERIODS


class Noise(NamedTuple):
    """The rise from one period to the next that means nothing: an amount, plus a share of the earlier level."""

    amount: float
    share: float = 0.0


def levels(values: Sequence[float]) -> list[float]:
    """Divide the values into equal periods, and return the lower quartile of each.

    A leak raises the low values too. A stall, a passing client or a segment that awaits deletion does not.
    """
    if len(values) < FEWEST_VALUES:
        raise ValueError(f"{len(values)} values are too few to show a trend")
    bounds = [len(values) * period // PERIODS for period in range(PERIODS + 1)]
    return [sorted(values[start:end])[(end - start) // 4] for start, end in pairwise(bounds)]


def keeps_growing(values: Sequence[float], noise: Noise) -> bool:
    """Return whether the last period and at least one earlier period each reached a new highest level.

    A single step is not growth, because a process may load a module or enlarge a pool at any time.
    """
    highest, *later = levels(values)
    rises = []
    for level in later:
        rises.append(level > highest * (1 + noise.share) + noise.amount)
        highest = max(highest, level)
    return rises[-1] and any(rises[:-1])
