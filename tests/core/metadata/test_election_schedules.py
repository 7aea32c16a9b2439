"""In-sync replicas and elections in thousands of orders; and that the simulation finds what it is there to find."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from moldau.core.metadata.brokers import broker_registration
from moldau.core.metadata.image.metadata_image import NO_LEADER, PartitionImage
from moldau.core.metadata.partitions import isr_updates, leader_changes, partition_change
from moldau.core.metadata.topics import topic_records
from tests.conftest import Result
from tests.support.scale import prove_after_first
from tests.support.simulation.election_simulation import Broken, Simulation
from tests.support.simulation.seeds import Seeds

SEEDS = Seeds("election_seeds", test=150, prove=750_000, piece=1000)
STEPS = 200

# Each planted bug shows within this many seeds.
BUG_SEEDS = 3000


def schedule(seed: int) -> Simulation:
    simulation = Simulation(seed)
    simulation.run(STEPS)
    simulation.settle()
    return simulation


@pytest.mark.slow
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_no_acknowledged_record_is_lost_and_who_leads_is_in_sync(first: int, result: Result) -> None:
    SEEDS.run(first, schedule, result)


@pytest.mark.slow
def test_random_schedules_hold_elections_and_acknowledge_writes() -> None:
    done = [schedule(seed) for seed in range(100)]
    assert sum(each.acknowledged for each in done) > 200
    assert sum(each.elections for each in done) > 150


def elect_anybody(old: PartitionImage, replicas: tuple[int, ...], _valid: Any, _choice: Any) -> Any:
    return partition_change._ElectedLeader(next((each for each in replicas if each != old.leader), NO_LEADER))


def epoch_stays(old: PartitionImage, record: Any) -> PartitionImage:
    return REAL_CHANGED(old, record)._replace(leader_epoch=old.leader_epoch)


REAL_CHANGED = topic_records.apply_partition_change


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "name", "planted", "found"),
    prove_after_first(
        [
            (partition_change, "_elect", elect_anybody, "not in sync|without acknowledged|is fenced"),
            (broker_registration, "restart_partition_changes", lambda *_: iter(()), "without acknowledged|is fenced"),
            (isr_updates, "_may_be_in_sync", lambda *_: True, "without acknowledged|is fenced|commits beside"),
            (leader_changes, "remove_from_isrs", lambda *_, **_more: iter(()), "is fenced"),
            (topic_records, "apply_partition_change", epoch_stays, "two leaders"),
        ]
    ),
)
def test_each_planted_bug_is_found(
    monkeypatch: pytest.MonkeyPatch, module: Any, name: str, planted: Callable[..., Any], found: str
) -> None:
    monkeypatch.setattr(module, name, planted)
    with pytest.raises(Broken, match=found):
        all(schedule(seed) for seed in range(BUG_SEEDS))


def test_a_seed_gives_the_same_schedule_again() -> None:
    first = schedule(3)
    again = schedule(3)
    assert (first.acknowledged, first.elections) == (again.acknowledged, again.elections)
