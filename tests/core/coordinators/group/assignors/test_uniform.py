"""Equal shares: every partition once, nobody has much more than another, and what need not move stays."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.coordinators.group.assignors import AssignorMember, Partitions
from moldau.core.coordinators.group.assignors.uniform import UniformAssignor
from tests.support.scale import examples

TOPICS = [bytes([number]) * 16 for number in range(1, 6)]
ids = st.text("abcdef", min_size=1, max_size=3)
counts = st.dictionaries(st.sampled_from(TOPICS), st.integers(1, 12), min_size=1)
subscriptions = st.frozensets(st.sampled_from(TOPICS))
alike = subscriptions.flatmap(lambda topics: st.dictionaries(ids, st.just(topics), min_size=1, max_size=8))
mixed = st.dictionaries(ids, subscriptions, max_size=8)
assign = UniformAssignor().assign


def joined(
    topics_of: dict[str, frozenset[bytes]], last: dict[str, Partitions] | None = None
) -> dict[str, AssignorMember]:
    owned = last or {}
    return {name: AssignorMember(topics=topics, owned=owned.get(name, {})) for name, topics in topics_of.items()}


def places(assigned: dict[str, Partitions]) -> dict[tuple[bytes, int], str]:
    """The member that each partition is with."""
    rows = [((topic, p), name) for name, each in assigned.items() for topic, parts in each.items() for p in parts]
    assert len(rows) == len(dict(rows)), "a partition has two owners"
    return dict(rows)


def sizes(assigned: dict[str, Partitions]) -> dict[str, int]:
    return {name: sum(map(len, each.values())) for name, each in assigned.items()}


def check(subscribers: dict[str, AssignorMember], topics: dict[bytes, int], assigned: dict[str, Partitions]) -> None:
    assert assigned.keys() == subscribers.keys()
    read = {topic for each in subscribers.values() for topic in each.topics} & topics.keys()
    assert places(assigned).keys() == {(topic, p) for topic in read for p in range(topics[topic])}
    size = sizes(assigned)
    for name, each in assigned.items():
        assert each.keys() <= subscribers[name].topics
        assert all(each.values())
        # No partition could move to a smaller share and make both more equal.
        for topic in each:
            smallest = min(size[other] for other, member in subscribers.items() if topic in member.topics)
            assert size[name] - smallest <= 1


@pytest.mark.slow
@settings(max_examples=examples(40))
@given(mixed, mixed, counts, counts)
def test_assignments_are_complete_balanced_and_stable_after_any_change(
    before: dict[str, frozenset[bytes]],
    after: dict[str, frozenset[bytes]],
    topics: dict[bytes, int],
    later: dict[bytes, int],
) -> None:
    first = assign(joined(before), topics)
    check(joined(before), topics, first)
    subscribers = joined(after, first)
    second = assign(subscribers, later)
    check(subscribers, later, second)
    backwards = dict(reversed(subscribers.items()))
    assert assign(backwards, dict(reversed(later.items()))) == second, "the order of members and topics decides"
    assert assign(joined(after, second), later) == second, "a second look moves something"


def test_a_chain_of_overlapping_subscriptions_is_balanced_over_several_rounds() -> None:
    topics = dict.fromkeys(TOPICS, 12)
    chain = {f"member-{at}": frozenset(TOPICS[at : at + 2]) for at in range(len(TOPICS))}
    subscribers = joined(chain, {"member-0": dict.fromkeys(TOPICS[:2], frozenset(range(12)))})
    check(subscribers, topics, assign(subscribers, topics))


@pytest.mark.slow
@settings(max_examples=examples(25))
@given(alike, alike, counts)
def test_equal_subscriptions_move_as_few_partitions_as_possible(
    before: dict[str, frozenset[bytes]], after: dict[str, frozenset[bytes]], topics: dict[bytes, int]
) -> None:
    first = assign(joined(before), topics)
    subscribers = joined(after, first)
    second = assign(subscribers, topics)
    size = sizes(second)
    assert max(size.values()) - min(size.values()) <= 1
    had = places(first)
    has = places(second)
    stayed = sum(has.get(place) == name for place, name in had.items())
    # The best that shares of these sizes allow: the largest of them go to those who could keep most.
    keepable = sorted(
        sum(owner == name and topic in each.topics for (topic, _), owner in had.items())
        for name, each in subscribers.items()
    )
    assert stayed == sum(min(pair) for pair in zip(keepable, sorted(size.values()), strict=True))


def test_a_partition_that_two_claim_goes_to_one() -> None:
    topic = TOPICS[0]
    both = AssignorMember(topics=frozenset({topic}), owned={topic: frozenset({0, 1, 7})})
    assert places(assign({"a": both, "b": replace(both)}, {topic: 2})).keys() == {(topic, 0), (topic, 1)}


def test_an_unchanged_member_gets_the_same_object_back() -> None:
    topic = TOPICS[0]
    owned = {topic: frozenset({1, 2})}
    members = {
        "a": AssignorMember(topics=frozenset({topic}), owned=owned),
        "b": AssignorMember(topics=frozenset({topic})),
    }
    assert assign(members, {topic: 4})["a"] is owned
    assert assign({}, {topic: 4}) == {}
