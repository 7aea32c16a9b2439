"""Protocols of appending at an expected version keep their promises in every schedule; wrong variants are caught."""

from __future__ import annotations

import pytest

from tests.support.scale import amount
from tests.support.simulation.append_protocols import PROTOCOLS, WRONG, problems

SCHEDULES = amount("schedules", test=300, prove=3000)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_each_protocol_keeps_its_guarantees_on_random_schedules(protocol: str) -> None:
    assert {seed: found for seed in range(SCHEDULES) if (found := problems(protocol, seed))} == {}


@pytest.mark.parametrize(("wrong", "protocol"), WRONG.items())
def test_wrong_variants_are_caught(wrong: str, protocol: str) -> None:
    assert any(problems(protocol, seed, wrong) for seed in range(SCHEDULES))
