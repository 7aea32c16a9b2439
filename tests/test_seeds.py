"""Each `make prove` continues with the seeds after those of the last one."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support import scale
from tests.support.simulation import seeds


def test_proofs_continue_where_the_last_ones_ended(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = tmp_path / "seeds.json"
    monkeypatch.setattr(seeds, "ENDS", page)
    monkeypatch.setattr(seeds, "proven", {})
    monkeypatch.setenv("PROVE", "1")
    monkeypatch.delenv("SEED", raising=False)
    monkeypatch.delenv("PROVE_SHARE", raising=False)
    ran: list[int] = []
    for _ in range(2):
        each = seeds.Seeds("some", test=1, prove=5, piece=3)
        for piece in each.pieces():
            each.run(piece.values[0], ran.append)
        seeds.remember(page)
    assert ran == list(range(10))
    seeds.proven.clear()
    failing = seeds.Seeds("some", test=1, prove=5, piece=3)
    with pytest.raises(AssertionError, match=r"seed 10: lost\nagain: SEED=10 .*test_seeds.py::test_proofs_continue"):
        failing.run(10, _fail)
    assert seeds.proven == {}


def test_make_check_runs_a_fifth_of_the_seeds_and_the_slow_stage_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(seeds, "proven", {})
    monkeypatch.delenv("PROVE", raising=False)
    monkeypatch.delenv("SEED", raising=False)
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
