"""Protocols of appending at an expected version keep their promises in every schedule; wrong variants are caught."""

from __future__ import annotations

import pytest

from tests.support.scale import seed_range
from tests.support.simulation.append_protocols import PROTOCOLS, WRONG, problems

BUG_SEEDS = 300  # each bug shows within this many


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_each_protocol_keeps_its_guarantees_on_random_schedules(protocol: str) -> None:
    seeds = seed_range("protocol_seeds", test=100, prove=3000)
    assert {seed: found for seed in seeds if (found := problems(protocol, seed))} == {}


@pytest.mark.parametrize(("wrong", "protocol"), WRONG.items())
def test_wrong_variants_are_caught(wrong: str, protocol: str) -> None:
    assert any(problems(protocol, seed, wrong) for seed in range(BUG_SEEDS))
