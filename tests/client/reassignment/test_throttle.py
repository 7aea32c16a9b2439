"""Which replicas are listed as throttled."""

from __future__ import annotations

from moldau.client.reassignment.throttle import FOLLOWERS, LEADERS, partitions_of, planned_moves, with_moves, without


def test_sources_are_leaders_and_new_replicas_are_followers() -> None:
    current = {("t", 0): [1, 2], ("t", 1): [1, 2], ("t", 2): [1, 2]}
    targets = {("t", 0): [2, 3], ("t", 1): [2, 1], ("t", 2): [1], ("gone", 0): [1]}
    assert with_moves({}, planned_moves(current, targets)) == {
        ("t", LEADERS): {"0:1", "0:2"},
        ("t", FOLLOWERS): {"0:3"},
    }


def test_other_entries_and_wildcards_are_kept() -> None:
    before = {("t", LEADERS): frozenset({"*"}), ("t", FOLLOWERS): frozenset({"10:2"})}
    during = with_moves(before, planned_moves({("t", 1): [1]}, {("t", 1): [3]}))
    assert during == {("t", LEADERS): {"*"}, ("t", FOLLOWERS): {"10:2", "1:3"}}
    assert partitions_of(during) == {("t", 1), ("t", 10)}
    assert without(during, {("t", 1)}) == before
    assert without(during, partitions_of(during)) == {("t", LEADERS): {"*"}}
