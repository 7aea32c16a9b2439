"""Every commit of a single process equals DuckDB at its input offsets, and writes only net changes.

That holds through kills, large steps, retention, and moves between one process and several. While several processes
run, the views must be right whenever all work is done. A failure prints the program and what happened to it.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.streams.consistency.simulation import Simulation
from tests.streams.consistency.workloads import WORKLOADS
from tests.support.column_paths import column_paths
from tests.support.simulation.seeds import Seeds

pytestmark = pytest.mark.slow

SEEDS = Seeds("consistency_seeds", test=10, prove=2000, piece=10)
WAITING_SEEDS = Seeds("consistency_waiting_seeds", test=5, prove=500, piece=10)
SITUATIONS = {
    "kill with held output",
    "scale in with repartitioned records",
    "scale out with repartitioned records",
    "expiry",
}


def simulate(kind: str, seed: int, directory: Path, *, waits: bool = False, standbys: bool = False) -> set[str]:
    """Run a simulation, and return the situations that occurred in it."""
    with column_paths(seed):
        simulation = Simulation(kind, seed, directory, waits=waits, standbys=standbys)
        simulation.run()
    return set(simulation.seen)


@pytest.mark.parametrize(("kind", "first"), [("sums", 10), ("python", 82)])
def test_every_commit_equals_duckdb_in_each_situation(kind: str, first: int, tmp_path: Path) -> None:
    """The first seeds were chosen to have all situations. After a change of the engine, more may be needed."""
    missing = set(SITUATIONS)
    for seed in range(first, first + 30):
        if missing:
            missing -= simulate(kind, seed, tmp_path)
    assert not missing


@pytest.mark.parametrize(("kind", "first"), [("sums", 10), ("python", 82)])
def test_every_commit_equals_duckdb_after_takeovers_from_standbys(kind: str, first: int, tmp_path: Path) -> None:
    seeds = range(first, first + 30)
    assert any("takeover of held output" in simulate(kind, seed, tmp_path, standbys=True) for seed in seeds)


@pytest.mark.prove
@pytest.mark.parametrize("first", SEEDS.pieces())
@pytest.mark.parametrize("kind", WORKLOADS)
def test_every_commit_equals_duckdb(kind: str, first: int, tmp_path: Path) -> None:
    SEEDS.run(first, lambda seed: simulate(kind, seed, tmp_path, standbys=seed % 2 == 1))


@pytest.mark.prove
@pytest.mark.parametrize("first", WAITING_SEEDS.pieces())
@pytest.mark.parametrize("kind", ["sql", "python"])
def test_programs_with_windows_and_lookups_end_equal_to_duckdb(kind: str, first: int, tmp_path: Path) -> None:
    WAITING_SEEDS.run(first, lambda seed: simulate(kind, seed, tmp_path, waits=True, standbys=seed % 2 == 1))
