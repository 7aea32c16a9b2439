"""`make test` runs the same seeds every time, and `make prove` new ones."""

from __future__ import annotations

import pytest

from tests.support import scale
from tests.support.simulation import seeds


@pytest.fixture(autouse=True)
def _as_in_make_test(monkeypatch):
    for name in ("PROVE", "PROVE_SEED", "PROVE_SHARE", "SEED"):
        monkeypatch.delenv(name, raising=False)


def test_a_proof_starts_at_its_own_seed_and_a_failure_says_how_to_repeat_it(monkeypatch):
    monkeypatch.setenv("PROVE", "1")
    monkeypatch.setenv("PROVE_SEED", "700")
    simulation = seeds.Seeds("some", test=1, prove=5, piece=3)
    ran: list[int] = []
    for piece in simulation.pieces():
        simulation.run(piece.values[0], ran.append)
    assert ran == list(scale.seed_range("some", test=1, prove=5)) == [700, 701, 702, 703, 704]
    with pytest.raises(AssertionError, match=r"seed 700: lost\nagain: SEED=700 .*test_seeds.py::test_a_proof_starts"):
        simulation.run(700, _fail)


def test_make_check_runs_a_fifth_of_the_seeds_and_the_slow_stage_the_others():
    simulation = seeds.Seeds("some", test=10, prove=50, piece=6)
    quick: list[int] = []
    slow: list[int] = []
    for piece in simulation.pieces():
        simulation.run(piece.values[0], slow.append if piece.marks else quick.append)
    assert (quick, slow) == ([0, 1], list(range(2, 10)))


@pytest.mark.parametrize(("proving", "share", "count"), [("", "0.1", 10), ("1", "0.1", 110), ("1", "", 1010)])
def test_a_share_shortens_only_the_proofs(monkeypatch, proving, share, count):
    monkeypatch.setenv("PROVE", proving)
    monkeypatch.setenv("PROVE_SHARE", share)
    assert scale.amount("some", test=10, prove=1010) == count


def _fail(_seed: int) -> None:
    raise AssertionError("lost")
