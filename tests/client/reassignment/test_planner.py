"""Plans that give brokers equal shares and copy little."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.client.reassignment.planner import PartitionMove, PlacementImpossible, copied_bytes, plan
from tests.support.call_counter import calls_in

RACKS = {1: "a", 2: "a", 3: "b", 4: "b"}


def after(
    partitions: dict[tuple[str, int], list[int]], moves: list[PartitionMove]
) -> dict[tuple[str, int], tuple[int, ...]]:
    changed = {(move.topic, move.partition): move.after for move in moves}
    return {key: changed.get(key, tuple(replicas)) for key, replicas in partitions.items()}


def test_a_balanced_cluster_stays_as_it_is() -> None:
    assert plan({("t", 0): [1, 2], ("t", 1): [2, 1]}, {1: "", 2: ""}) == []


def test_a_new_broker_gets_its_share() -> None:
    partitions = {("t", index): [1 + index % 2] for index in range(9)}
    moves = plan(partitions, {1: "", 2: "", 3: ""})
    assert Counter(replicas[0] for replicas in after(partitions, moves).values()) == {1: 3, 2: 3, 3: 3}
    assert len(moves) == 3
    assert copied_bytes(moves, dict.fromkeys(partitions, 10)) == 30


def test_a_broker_is_emptied() -> None:
    moves = plan({("t", 0): [3, 1], ("t", 1): [1, 2]}, {1: "", 2: ""})
    assert moves == [PartitionMove("t", 0, (3, 1), (1, 2))] or moves == [PartitionMove("t", 0, (3, 1), (2, 1))]


def test_leaders_are_spread_without_copies() -> None:
    partitions = {("t", index): [1, 2] for index in range(4)}
    moves = plan(partitions, {1: "", 2: ""})
    assert [move.after for move in moves] == [(2, 1), (2, 1)]
    assert copied_bytes(moves, dict.fromkeys(partitions, 10)) == 0


def test_a_plan_with_too_few_brokers_is_rejected() -> None:
    with pytest.raises(PlacementImpossible, match="t-0 needs 3 brokers, but only these can host it: 1, 2"):
        plan({("t", 0): [1]}, {1: "", 2: ""}, factor=3)


def test_some_topics_stay_on_some_brokers() -> None:
    partitions = {**{("ours", index): [1] for index in range(4)}, **{("any", index): [1] for index in range(4)}}
    moves = plan(partitions, {1: "", 2: ""}, confined={"ours": [1]})
    assert {move.topic for move in moves} == {"any"}
    assert len(moves) == 4
    with pytest.raises(PlacementImpossible, match="only these support its configs"):
        plan({("ours", 0): [1]}, {2: ""}, confined={"ours": [1]})


def test_the_plan_counts_partitions_that_do_not_move() -> None:
    assert plan({("t", 0): [1]}, {1: "", 2: ""}, besides=[[1], [1]]) == [PartitionMove("t", 0, (1,), (2,))]


@given(
    st.lists(st.lists(st.integers(1, 6), min_size=1, max_size=3, unique=True), min_size=1, max_size=30),
    st.sampled_from([None, 1, 2, 3]),
)
def test_every_plan_is_valid_balanced_and_stable(assignments: list[list[int]], factor: int | None) -> None:
    partitions = {("t", index): replicas for index, replicas in enumerate(assignments)}
    new = after(partitions, plan(partitions, RACKS, factor=factor))
    for key, replicas in new.items():
        assert len(replicas) == len(set(replicas)) == (factor or len(partitions[key]))
        assert set(replicas) <= set(RACKS)
        assert len(replicas) == 1 or len({RACKS[replica] for replica in replicas}) == 2
    shares = Counter(dict.fromkeys(RACKS, 0))
    shares.update(replica for replicas in new.values() for replica in replicas)
    assert max(shares.values()) - min(shares.values()) <= 2
    again = {key: list(replicas) for key, replicas in new.items()}
    assert sum(move.copies for move in plan(again, RACKS)) == 0


def test_the_work_grows_with_the_partitions_and_not_faster() -> None:
    """Those that the new brokers have already are not looked at again for each move."""

    def calls(count: int) -> int:
        partitions = {("t", index): [1 + (index + each) % 3 for each in range(3)] for index in range(count)}
        return calls_in(lambda: plan(partitions, dict.fromkeys(range(1, 6), "")))

    assert calls(800) < 6 * calls(200)
