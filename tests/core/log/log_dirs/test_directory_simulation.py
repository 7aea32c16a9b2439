"""Consumers read what was committed, whatever a partition went through: see
`tests/support/simulation/directory_simulation.py`.
"""

from __future__ import annotations

import pytest

from tests.conftest import Result
from tests.support.simulation.directory_simulation import Lives
from tests.support.simulation.seeds import Seeds

TURNS = 120
LIVES = 4
SEEDS = Seeds("directory_seeds", test=5, prove=8_000, piece=100)


def run(seed: int) -> None:
    lives = Lives(seed)
    for _ in range(LIVES):
        lives.live(TURNS)


@pytest.mark.slow
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_directories_keep_their_invariants_on_random_runs(first: int, result: Result) -> None:
    SEEDS.run(first, run, result)
