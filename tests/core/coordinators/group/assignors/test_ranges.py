"""Ranges: every partition once, to someone who reads its topic, and equal shares."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from moldau.core.coordinators.group.assignors import AssignorMember
from moldau.core.coordinators.group.assignors.ranges import RangeAssignor

TOPICS = [bytes([number]) * 16 for number in range(1, 5)]
members = st.dictionaries(
    st.text("abcdef", min_size=1, max_size=3),
    st.builds(
        AssignorMember, topics=st.frozensets(st.sampled_from(TOPICS)), instance_id=st.none() | st.sampled_from("xyz")
    ),
    max_size=8,
)
topics = st.dictionaries(st.sampled_from(TOPICS), st.integers(1, 12))


@given(members, topics)
def test_every_subscribed_partition_has_one_owner(
    subscribers: dict[str, AssignorMember], counts: dict[bytes, int]
) -> None:
    assigned = RangeAssignor().assign(subscribers, counts)
    assert assigned.keys() == subscribers.keys()
    given_out = [(topic, p) for each in assigned.values() for topic, partitions in each.items() for p in partitions]
    read = {topic for each in subscribers.values() for topic in each.topics} & counts.keys()
    assert sorted(given_out) == sorted((topic, p) for topic in read for p in range(counts[topic]))
    for member_id, partitions in assigned.items():
        assert partitions.keys() <= subscribers[member_id].topics
        assert all(partitions.values())


def test_the_first_members_take_what_is_left() -> None:
    topic = TOPICS[0]
    subscribers = {name: AssignorMember(topics=frozenset({topic})) for name in ("b", "a", "c")}
    assigned = RangeAssignor().assign(subscribers, {topic: 5})
    assert assigned == {"a": {topic: {0, 1}}, "b": {topic: {2, 3}}, "c": {topic: {4}}}


def test_a_static_member_keeps_its_range_under_a_new_id() -> None:
    topic = TOPICS[0]
    before = {
        "m1": AssignorMember(topics=frozenset({topic}), instance_id="one"),
        "m2": AssignorMember(topics=frozenset({topic})),
    }
    after = {"m2": before["m2"], "z9": before["m1"]}
    assigned = RangeAssignor().assign
    assert assigned(before, {topic: 4})["m1"] == assigned(after, {topic: 4})["z9"]
