"""Consumers read what was committed, whatever a partition went through: see
`tests/support/simulation/directory_simulation.py`.
"""

from __future__ import annotations

import pytest

from tests.support.simulation.directory_simulation import Lives

TURNS = 120
LIVES = 4
QUICK = 25
ALL = 4_100
PART = 500


def run(seed: int) -> None:
    lives = Lives(seed)
    for _ in range(LIVES):
        lives.live(TURNS)


def test_some_lives() -> None:
    for seed in range(QUICK):
        run(seed)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(QUICK, ALL, PART))
def test_all_lives(first: int) -> None:
    for seed in range(first, min(first + PART, ALL)):
        run(seed)
