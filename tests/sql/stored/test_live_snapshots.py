"""A query ends at one commit of a program that commits continuously. The brokers and the time are simulated."""

from __future__ import annotations

import pytest

from tests.support.scale import seed_range
from tests.support.simulation.snapshot_simulation import Setting, SnapshotSimulation

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("may_describe", [True, False])]

SEEDS = seed_range("snapshot_seeds", test=25, prove=500)


@pytest.mark.parametrize("brokers", [1, 6])
def test_a_query_finds_the_newest_commit_at_ten_commits_a_second(brokers: int, may_describe: bool) -> None:
    for seed in SEEDS:
        outcome = SnapshotSimulation(seed, Setting(brokers, may_describe=may_describe, round_trip_s=0.01)).run()
        assert (outcome.is_one_commit, outcome.is_current, outcome.has_warning) == (True, True, False), seed


def test_a_query_that_is_slower_than_the_commits_stops_waiting_and_warns(may_describe: bool) -> None:
    setting = Setting(3, may_describe=may_describe, round_trip_s=0.06, idle_s=0.001, markers_s=0.07)
    outcomes = [SnapshotSimulation(seed, setting).run() for seed in SEEDS]
    assert {outcome.has_warning for outcome in outcomes if not outcome.is_one_commit} == {True}
    assert max(outcome.elapsed_s for outcome in outcomes) < 3


def test_late_markers_are_awaited_if_the_user_may_describe_the_transaction(may_describe: bool) -> None:
    setting = Setting(3, may_describe=may_describe, round_trip_s=0.01, markers_s=0.9)
    outcomes = [SnapshotSimulation(seed, setting).run() for seed in range(25)]
    assert all(outcome.is_one_commit or outcome.has_warning for outcome in outcomes)
    assert all(outcome.is_one_commit for outcome in outcomes) == may_describe
