"""Topics are deleted, made anew, cut and moved at every step of checkpoints, syncs, rolls, retention and compaction.

Each seed is a schedule: `tests/support/simulation/partition_simulation.py` says what happens, `interleaving.py` beside
it who goes on in the middle of whose work. The broker goes on, and every partition holds its records and no others.
"""

from __future__ import annotations

import pytest

from moldau.core.base.errors import MoldauError
from moldau.core.log.file_fencing import FencedFiles
from tests.conftest import Result
from tests.support.simulation.partition_simulation import Simulation
from tests.support.simulation.seeds import Seeds

TURNS = 60
QUICK = 35
SEEDS = Seeds("partition_seeds", test=10, prove=20_000, piece=400)


def run(seed: int) -> Simulation:
    """Every third one is stopped in the middle of everything."""
    simulation = Simulation(seed)
    stopped = seed % 3 == 0
    simulation.run(TURNS, settle=not stopped)
    if not stopped:
        simulation.check()
    simulation.restart(power=seed % 2 == 0)
    return simulation


@pytest.mark.slow
def test_the_log_keeps_its_invariants_on_a_few_random_schedules() -> None:
    happened: set[str] = set()
    for seed in range(QUICK):
        happened |= run(seed).done.keys()
    assert happened == {"append", "tick", "delete", "create_again", "cut", "begin_later", "move", "checkpoint"}


@pytest.mark.prove
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_the_log_keeps_its_invariants_on_many_random_schedules(first: int, result: Result) -> None:
    SEEDS.run(first, lambda seed: run(QUICK + seed), result)


@pytest.mark.prove
def test_a_planted_bug_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """Workers that reach the files of partitions that went take the broker down, or mix their records with others."""
    monkeypatch.setattr(FencedFiles, "fence", lambda _self: None)
    with pytest.raises((AssertionError, OSError, MoldauError)):
        list(map(run, range(100)))
