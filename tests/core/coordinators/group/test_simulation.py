"""Random worlds from seeds; and proof that they would notice: planted bugs that they must find."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from moldau.core.coordinators.group.classic import metadata_record
from moldau.core.coordinators.group.classic.member import ClassicGroupMember
from moldau.core.coordinators.group.classic.membership import ClassicMembership
from moldau.core.coordinators.group.offsets import OffsetStore
from moldau.core.coordinators.runtime import CoordinatorRuntime
from tests.conftest import Result
from tests.support.simulation.group_simulation import Simulation
from tests.support.simulation.seeds import Seeds

SEEDS = Seeds("group_seeds", test=5, prove=2000, piece=25)
PLANTED_SEEDS = 25
STEPS = 250
# Many short worlds find other things than a few long ones: whatever hangs on how it all begins.
SHORT_SEEDS = Seeds("short_group_seeds", test=40, prove=100_000, piece=200)
SHORT_STEPS = 60


@pytest.mark.parametrize("first", SEEDS.pieces())
def test_group_invariants_hold_on_random_schedules(first: int) -> None:
    SEEDS.run(first, lambda seed: Simulation(seed).run(STEPS))


@pytest.mark.timeout(3600)
@pytest.mark.usefixtures("quiet")
@pytest.mark.parametrize("first", SHORT_SEEDS.pieces())
def test_group_invariants_hold_on_many_short_schedules(first: int, result: Result) -> None:
    SHORT_SEEDS.run(first, lambda seed: Simulation(seed).run(SHORT_STEPS), result)


# One rule broken each.


def answer_before_the_commit(patch: pytest.MonkeyPatch) -> None:
    """Answers leave at append."""
    original = CoordinatorRuntime._apply_result

    def carry_out(self, slot, decision, now):  # type: ignore[no-untyped-def]
        replies = decision.replies
        decision.replies = []
        original(self, slot, decision, now)
        if slot.shard is not None:
            for waiter, answer in replies:
                waiter.complete(answer)

    patch.setattr(CoordinatorRuntime, "_apply_result", carry_out)


def forget_the_assignment(patch: pytest.MonkeyPatch) -> None:
    """A replayed record does not say who reads what."""
    original = metadata_record._restore_member

    def restore(members, stored, protocol):  # type: ignore[no-untyped-def]
        original(members, stored, protocol)
        members.by_id[stored.member_id].assignment = b""

    patch.setattr(metadata_record, "_restore_member", restore)


def keep_a_leader_that_left(patch: pytest.MonkeyPatch) -> None:
    """Nobody takes the place of a leader that goes."""
    original = ClassicMembership.take

    def take(self: ClassicMembership, member_id: str) -> ClassicGroupMember | None:
        leader = self.leader
        member = original(self, member_id)
        self.leader = leader
        return member

    patch.setattr(ClassicMembership, "take", take)


def forget_who_waits_for_an_assignment(patch: pytest.MonkeyPatch) -> None:
    """A rebalance does not answer those who wait in SyncGroup."""

    def answer_sync(self: ClassicMembership, member: ClassicGroupMember, answer: object, out: object) -> bool:
        if isinstance(answer, int):
            member.waiting_sync = None
            return False
        return original(self, member, answer, out)  # type: ignore[arg-type]

    original = ClassicMembership.complete_sync
    patch.setattr(ClassicMembership, "complete_sync", answer_sync)


def keep_the_offsets_of_a_deleted_group(patch: pytest.MonkeyPatch) -> None:
    """A group goes, but what it committed stays."""
    patch.setattr(OffsetStore, "tombstones_of_group", lambda _self, _group_id: [])


PLANTED = [
    answer_before_the_commit,
    forget_the_assignment,
    keep_a_leader_that_left,
    forget_who_waits_for_an_assignment,
    keep_the_offsets_of_a_deleted_group,
]


@pytest.mark.prove
@pytest.mark.parametrize("plant", PLANTED)
def test_planted_bugs_are_found(plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    with pytest.raises((AssertionError, KeyError)):
        run_all()


def run_all() -> None:
    for seed in range(PLANTED_SEEDS):
        Simulation(seed).run(STEPS)
