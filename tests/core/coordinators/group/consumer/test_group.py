"""The state of a group: changes applied to it, and drafts that leave it as it is."""

from __future__ import annotations

from moldau.core.coordinators.group.consumer.group import ConsumerGroup, Draft
from moldau.core.coordinators.group.consumer.member import Standing, Subscription
from moldau.core.coordinators.group.consumer.records import GroupEpoch, Kind, ResolvedRegex, TargetEpoch, parse
from moldau.core.coordinators.group.states import ConsumerGroupState

T = b"t" * 16


def test_a_draft_changes_the_group_by_its_records_only() -> None:
    group = ConsumerGroup("g")
    draft = Draft(group)
    draft.put(Kind.MEMBER, Subscription(instance_id="i", topics=frozenset({"t"}), regex="x"), "m")
    draft.put(Kind.REGEX, ResolvedRegex(frozenset({"x"})), "x")
    draft.put(Kind.ASSIGNMENT, Standing(epoch=1, assigned={T: {0: 1}}), "m")
    draft.put(Kind.GROUP, GroupEpoch(2, 9))
    assert (group.subscriptions, group.owners, group.epoch) == ({}, {}, 1)
    for record in draft.records:
        change = parse(record)
        assert change is not None
        group.apply(change)
    assert (group.epoch, group.topics_hash, group.instances) == (2, 9, {"i": "m"})
    assert group.topics() == {"t", "x"}
    assert group.is_free_for("m", T, 0)
    assert not group.is_free_for("n", T, 0)


def test_states_follow_from_epochs() -> None:
    group = Draft(ConsumerGroup("g"))
    assert group.state is ConsumerGroupState.EMPTY
    group.put(Kind.MEMBER, Subscription(), "m")
    group.put(Kind.GROUP, GroupEpoch(2))
    assert group.state is ConsumerGroupState.ASSIGNING
    group.put(Kind.TARGET, TargetEpoch(2))
    assert group.state is ConsumerGroupState.RECONCILING
    group.put(Kind.ASSIGNMENT, Standing(epoch=2), "m")
    assert group.state is ConsumerGroupState.STABLE


def test_a_partition_is_free_when_its_last_owner_says_so() -> None:
    group = Draft(ConsumerGroup("g"))
    group.put(Kind.ASSIGNMENT, Standing(revoking={T: {0: 1}}), "a")
    assert not group.is_free_for("b", T, 0)
    group.put(Kind.ASSIGNMENT, Standing(assigned={T: {0: 2}}), "b")
    group.put(Kind.ASSIGNMENT, None, "a")  # too late to free what is another's by now
    assert not group.is_free_for("a", T, 0)
    group.remove_member("b")
    assert group.is_free_for("a", T, 0)
