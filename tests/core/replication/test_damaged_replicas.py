"""Acknowledged records survive a power cut of all nodes with one damaged disk, in many schedules."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from moldau.core.metadata.partitions import log_comparison
from moldau.core.metadata.partitions.log_comparison import Comparison
from tests.support.scale import only_in_prove, slow_after_first
from tests.support.simulation.damage_simulation import WAIT_MS, DamageSimulation
from tests.support.simulation.seeds import Seeds

SEEDS = Seeds("damaged_replicas", test=2, prove=5000, piece=10)


def simulate(seed: int) -> DamageSimulation:
    simulation = DamageSimulation(seed, min_isr=1 + seed % 2)
    simulation.run_power_cuts(2)
    return simulation


@pytest.mark.slow
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_nothing_acknowledged_is_lost(first: int, result: Callable[..., None]) -> None:
    SEEDS.run(first, simulate, result)


@pytest.mark.prove
def test_schedules_damage_disks_and_acknowledge_records() -> None:
    simulations = [simulate(seed) for seed in (1, 3, 5, 7)]
    assert sum(simulation.damaged for simulation in simulations) >= 4
    assert sum(len(simulation.acknowledged) for simulation in simulations) > 40


def calm(simulation: DamageSimulation) -> None:
    for _ in range(10):
        simulation.calm()


def written(batches: int) -> DamageSimulation:
    """A cluster in which broker 1 leads, and every replica has these batches."""
    simulation = DamageSimulation(0, min_isr=2)
    calm(simulation)
    for _ in range(batches):
        simulation.write()
        calm(simulation)
    assert len(simulation.acknowledged) == batches
    return simulation


def cut_power(simulation: DamageSimulation, node_id: int, offset: int, byte: int, bit: int) -> None:
    """All nodes crash and return, one of them with a flipped bit in the batch at `offset`. Broker 1 is eligible."""
    segment, position = simulation.nodes[node_id].log.position_of(offset)
    for crashing in (3, 2, 1):
        simulation.crash(crashing, power=True)
        simulation.controller.fence(crashing)
    content = bytearray(simulation.disks[node_id].read_file(segment.path()))
    content[position + byte] ^= 1 << bit
    simulation.disks[node_id].write_file(segment.path(), bytes(content))
    for returning in (1, 2, 3):
        simulation.restart(returning)
        calm(simulation)


FIELDS = {
    "the offset's sign": (0, 7),
    "the offset, beyond the index": (2, 0),
    "the offset": (6, 1),
    "the length": (11, 2),
    "the leader epoch": (13, 0),
    "the magic byte": (16, 4),
    "a record": (63, 0),
}


@pytest.mark.parametrize("batch", [*slow_after_first([0, -3]), *only_in_prove(-1)], ids=["first", "recent", "last"])
@pytest.mark.parametrize("field", FIELDS)
def test_one_flipped_bit_on_the_preferred_leader_loses_nothing(field: str, batch: int) -> None:
    simulation = written(14)
    cut_power(simulation, 1, sorted(simulation.acknowledged)[batch], *FIELDS[field])
    simulation.write_in_haste(acks=1)
    simulation.heal()
    simulation.check()


@pytest.mark.slow
def test_a_leader_is_repaired_if_a_follower_cannot_copy_a_batch_with_a_raised_epoch() -> None:
    simulation = written(60)
    cut_power(simulation, 1, 0, *FIELDS["the leader epoch"])
    simulation.heal()
    assert simulation.controller.state.leader == 1  # the batch is below the checkpoint, so nobody has noticed
    simulation.nodes[3].log.mark_damaged("it must be copied again")
    simulation.heal()
    simulation.check()


def test_a_leader_with_a_corrupt_batch_gives_way_to_an_eligible_replica() -> None:
    simulation = written(5)
    for follower in (3, 2):
        simulation.controller.fence(follower)
    simulation.cut_off.update({2, 3})
    simulation.nodes[1].log.mark_damaged("a corrupt batch")
    for _ in range(5):
        calm(simulation)
    assert simulation.controller.state.leader == 2


def test_an_intact_replica_that_returns_after_the_wait_takes_over_if_nothing_was_appended() -> None:
    simulation = written(3)
    simulation.crash(2, power=True)
    simulation.controller.fence(2)
    for _ in range(3):
        simulation.write()
        calm(simulation)
    segment, position = simulation.nodes[1].log.position_of(max(simulation.acknowledged))
    for node_id in (3, 1):
        simulation.crash(node_id, power=True)
        simulation.controller.fence(node_id)
    simulation.disks[1].write_file(segment.path(), simulation.disks[1].read_file(segment.path())[:position])
    simulation.restart(1)
    simulation.restart(2)
    calm(simulation)
    simulation.pass_time(WAIT_MS)
    for _ in range(10):
        calm(simulation)
    assert (simulation.controller.state.isr, len(simulation.acknowledged)) == ((1, 2), 6)
    simulation.heal()
    simulation.check()


def test_a_damaged_follower_with_a_longer_log_does_not_take_over() -> None:
    simulation = written(5)
    simulation.cut_off.update({2, 3})
    simulation.write_in_haste(acks=1)
    calm(simulation)
    simulation.cut_off.clear()
    for node_id in (3, 2, 1):
        simulation.crash(node_id, power=False)
        simulation.controller.fence(node_id)
    simulation.restart(1)
    simulation.nodes[1].log.mark_damaged("a corrupt batch")
    simulation.restart(2)
    leaders = set()
    for _ in range(50):
        simulation.calm()
        leaders.add((simulation.controller.state.leader, simulation.controller.state.leader_epoch))
    assert [leader for leader, _ in leaders if leader >= 0] == [2]


@pytest.mark.prove
def test_a_loss_is_found_if_the_first_eligible_replica_leads(monkeypatch: pytest.MonkeyPatch) -> None:
    def first_to_report(_image, partition, ends) -> Comparison:
        return Comparison(next((replica for replica in partition.eligible if replica in ends), -1))

    monkeypatch.setattr(log_comparison, "compare_logs", first_to_report)
    with pytest.raises(AssertionError, match=r"is gone|is lost|committed as another"):
        list(map(simulate, range(43, 443, 2)))  # from the first seed that was seen to lose records
