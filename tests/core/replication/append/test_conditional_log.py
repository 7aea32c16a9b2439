"""Conditional appends on a log whose disk fails, forgets and tears."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.conditional_append import index_store
from moldau.core.log.conditional_append.version_index import VersionIndex
from moldau.core.log.config import KEY_VERSION, LogConfig
from moldau.core.log.producer_state.state_manager import DuplicateBatch
from moldau.core.replication.append.conditional_log import ConditionalLog
from tests.support.log.log_rig import LogRig
from tests.support.log.versioned_batches import versioned_batch
from tests.support.scale import seed_range
from tests.support.simulation.conditional_log_simulation import WRONG, Caught, Life

LIVES = 30
STEPS = 120


@pytest.fixture(autouse=True)
def _saved_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "FLUSH_ENTRIES", 6)


def test_a_partition_that_is_taken_over_is_loaded_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "SLICE_BYTES", 1)
    rig = LogRig(defaults=LogConfig(append_condition=KEY_VERSION))
    before = ConditionalLog(rig.log(), 1, rig.chores.submit)
    for version in (1, 2, 3):
        before.append(versioned_batch([("a", version)]), 1)
    follows = versioned_batch([("a", 4)])
    appends = ConditionalLog(rig.log(), 1, rig.chores.submit, at_once=False)
    rig.turn()
    for _ in range(3):
        refusal = appends.append(follows, 2)
        assert isinstance(refusal, Refusal)
        assert refusal.code is ErrorCode.NOT_LEADER_OR_FOLLOWER
        rig.chores.run(1)
    rig.settle()
    assert appends.append(follows, 2) == 3
    assert isinstance(appends.append(follows, 2), DuplicateBatch | Refusal)


@pytest.mark.slow
def test_the_index_is_a_function_of_the_log_after_every_step() -> None:
    for seed in seed_range("conditional_log_seeds", test=10, prove=300):
        Life(seed).run(STEPS)


@pytest.mark.prove
@pytest.mark.parametrize("variant", WRONG)
def test_planted_bugs_are_caught(variant: type[VersionIndex]) -> None:
    def is_caught(seed: int) -> bool:
        try:
            Life(seed, variant).run(STEPS)
        except Caught:
            return True
        return False

    assert any(is_caught(seed) for seed in range(LIVES))
