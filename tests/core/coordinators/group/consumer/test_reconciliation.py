"""One member's way to its target, step by step."""

from __future__ import annotations

from moldau.core.coordinators.group.consumer.member import CurrentAssignment, MemberState
from moldau.core.coordinators.group.consumer.reconciliation import MemberTarget, is_reconciled, reconcile

T = b"t" * 16
U = b"u" * 16
BOTH = frozenset({T, U})


def nobody_has(_topic_id: bytes, _partition: int) -> bool:
    return True


def test_a_member_revokes_partitions_before_it_gets_new_ones() -> None:
    standing = CurrentAssignment(epoch=3, assigned={T: {0: 2, 1: 3}})
    goal = MemberTarget(5, {T: frozenset({1}), U: frozenset({0})}, BOTH)
    asked = reconcile(standing, goal, {T: frozenset({0, 1})}, nobody_has, changed=False)
    assert (asked.state, asked.epoch) == (MemberState.UNREVOKED_PARTITIONS, 3)
    assert (asked.assigned, asked.revoking) == ({T: {1: 3}}, {T: {0: 2}})
    for owned in (None, {T: frozenset({0, 1})}):
        assert reconcile(asked, goal, owned, nobody_has, changed=False) is asked
    there = reconcile(asked, goal, {T: frozenset({1})}, nobody_has, changed=False)
    assert asked.previous_epoch == 3
    assert there == CurrentAssignment(epoch=5, previous_epoch=3, assigned={T: {1: 3}, U: {0: 5}})
    assert is_reconciled(there, 5)


def test_a_member_waits_until_others_release_its_partitions() -> None:
    goal = MemberTarget(2, {T: frozenset({0, 1})}, BOTH)
    standing = reconcile(CurrentAssignment(), goal, {}, lambda _topic, partition: partition == 0, changed=False)
    assert (standing.state, standing.epoch) == (MemberState.UNRELEASED_PARTITIONS, 2)
    assert standing.assigned == {T: {0: 2}}
    assert standing.previous_epoch == 0
    # A step within the epoch: the member has heard of it by now, and may not come with the one before.
    there = reconcile(standing, goal, None, nobody_has, changed=False)
    assert there == CurrentAssignment(epoch=2, previous_epoch=2, assigned={T: {0: 2, 1: 2}})


def test_unsubscribed_partitions_are_revoked_before_there_is_a_new_target() -> None:
    standing = CurrentAssignment(epoch=2, assigned={T: {0: 2}, U: {0: 2}})
    goal = MemberTarget(2, {T: frozenset({0}), U: frozenset({0})}, frozenset({T}))
    less = reconcile(standing, goal, {T: frozenset({0}), U: frozenset({0})}, nobody_has, changed=True)
    assert (less.state, less.epoch, less.revoking) == (MemberState.UNREVOKED_PARTITIONS, 2, {U: {0: 2}})
    assert less.previous_epoch == standing.previous_epoch
    done = reconcile(less, goal, {T: frozenset({0})}, nobody_has, changed=False)
    assert (done.state, done.epoch, done.assigned) == (MemberState.STABLE, 2, {T: {0: 2}})
    # It has given it up already: nothing to wait for.
    assert reconcile(standing, goal, {T: frozenset({0})}, nobody_has, changed=True).state is MemberState.STABLE
