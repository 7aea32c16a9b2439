"""Random worlds of KIP-848 groups from seeds; and proof that they would notice: planted bugs that they must find."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from moldau.core.coordinators.group.consumer import heartbeats, manager, reconciliation
from moldau.core.coordinators.group.consumer.group import ConsumerGroup
from moldau.core.coordinators.group.consumer.manager import ConsumerGroupManager
from moldau.core.coordinators.group.consumer.records import ConsumerGroupChange, ConsumerGroupRecordType
from moldau.core.coordinators.runtime import CoordinatorRuntime
from tests.conftest import Result
from tests.support.scale import prove_after_first
from tests.support.simulation.consumer_group_simulation import simulate
from tests.support.simulation.seeds import Seeds

SEEDS = Seeds("consumer_seeds", test=8, prove=5_000, piece=50)
PLANTED_SEEDS = 60
# Many short worlds find other things than a few long ones: whatever hangs on how it all begins.
SHORT_SEEDS = Seeds("short_consumer_seeds", test=20, prove=100_000, piece=200)
SHORT_STEPS = 40


@pytest.mark.slow
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_group_invariants_hold_on_random_schedules(first: int) -> None:
    SEEDS.run(first, simulate)


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.usefixtures("quiet")
@pytest.mark.parametrize("first", SHORT_SEEDS.pieces())
def test_group_invariants_hold_on_many_short_schedules(first: int, result: Result) -> None:
    SHORT_SEEDS.run(first, lambda seed: simulate(seed, SHORT_STEPS, briefly=True), result)


# One rule broken each.


def give_what_others_have(patch: pytest.MonkeyPatch) -> None:
    """A partition goes to its next owner before the last one gave it up."""
    patch.setattr(ConsumerGroup, "is_free_for", lambda *_: True)


def do_not_wait_for_revocations(patch: pytest.MonkeyPatch) -> None:
    """Who is told to give up is taken to have done so."""
    patch.setattr(reconciliation, "_still_owns", lambda *_: False)


def answer_before_the_commit(patch: pytest.MonkeyPatch) -> None:
    """Answers leave at append, and a crash forgets what they said."""
    original = CoordinatorRuntime._apply_result

    def carry_out(self: Any, slot: Any, decision: Any, now: Any) -> None:
        replies = decision.replies
        decision.replies = []
        original(self, slot, decision, now)
        for waiter, answer in replies:
            waiter.complete(answer)

    patch.setattr(CoordinatorRuntime, "_apply_result", carry_out)


def forget_who_left(patch: pytest.MonkeyPatch) -> None:
    """A departure makes no new epoch: nobody gets what is free."""

    def remove(self: ConsumerGroupManager, group: ConsumerGroup, member_ids: Any, now: Any, out: Any) -> None:
        for member_id in member_ids:
            draft = manager.ConsumerGroupDraft(group)
            draft.remove_member(member_id)
            out.records += draft.records

    patch.setattr(ConsumerGroupManager, "_remove", remove)


def lose_targets_in_a_replay(patch: pytest.MonkeyPatch) -> None:
    """What a member shall have is not in the state that is made from the log."""
    original = ConsumerGroupManager.replay

    def replay(self: ConsumerGroupManager, change: ConsumerGroupChange) -> None:
        if change.kind is not ConsumerGroupRecordType.TARGET_OF_MEMBER:
            original(self, change)

    patch.setattr(ConsumerGroupManager, "replay", replay)


def never_look_at_topics_again(patch: pytest.MonkeyPatch) -> None:
    """New partitions are not noticed."""
    patch.setattr(heartbeats, "topics_hash", lambda *_: 1)


PLANTED = [
    give_what_others_have,
    do_not_wait_for_revocations,
    answer_before_the_commit,
    forget_who_left,
    lose_targets_in_a_replay,
    never_look_at_topics_again,
]


@pytest.mark.slow
@pytest.mark.parametrize("plant", prove_after_first(PLANTED))
def test_planted_bugs_are_found(plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError):
        run_all()


def run_all() -> None:
    for seed in range(PLANTED_SEEDS):
        simulate(seed)
