"""Partitions with and without the epochs they were assigned at."""

from __future__ import annotations

from moldau.core.coordinators.group.consumer.member import (
    CurrentAssignment,
    MemberState,
    holds,
    only_partitions,
    overlaps,
)

T = b"t" * 16
U = b"u" * 16


def test_held_partitions_are_compared_by_containment_and_overlap() -> None:
    held = {T: {0: 1, 1: 2}}
    assert only_partitions(held) == {T: {0, 1}}
    assert holds(held, {})
    assert holds(held, {T: frozenset({1})})
    assert not holds(held, {T: frozenset({1, 2})})
    assert not holds(held, {U: frozenset({0})})
    assert overlaps(held, {T: frozenset({1, 2})})
    assert not overlaps(held, {T: frozenset({2}), U: frozenset({0})})


def test_a_static_member_that_leaves_keeps_its_unrevoked_partitions() -> None:
    standing = CurrentAssignment(
        epoch=4, state=MemberState.UNREVOKED_PARTITIONS, assigned={T: {0: 1}}, revoking={U: {0: 1}}
    )
    assert standing.left_temporarily() == CurrentAssignment(epoch=-2, assigned={T: {0: 1}})
