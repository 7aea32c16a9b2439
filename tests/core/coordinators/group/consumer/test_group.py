"""The state of a group: changes applied to it, and drafts that leave it as it is."""

from __future__ import annotations

from moldau.core.coordinators.group.consumer.group import ConsumerGroup, ConsumerGroupDraft
from moldau.core.coordinators.group.consumer.member import CurrentAssignment, MemberSubscription
from moldau.core.coordinators.group.consumer.records import (
    ConsumerGroupRecordType,
    GroupEpoch,
    ResolvedRegex,
    TargetEpoch,
    parse,
)
from moldau.core.coordinators.group.states import ConsumerGroupState

T = b"t" * 16


def test_a_draft_changes_the_group_only_through_its_records() -> None:
    group = ConsumerGroup("g")
    draft = ConsumerGroupDraft(group)
    draft.put(
        ConsumerGroupRecordType.MEMBER, MemberSubscription(instance_id="i", topics=frozenset({"t"}), regex="x"), "m"
    )
    draft.put(ConsumerGroupRecordType.REGEX, ResolvedRegex(frozenset({"x"})), "x")
    draft.put(ConsumerGroupRecordType.ASSIGNMENT, CurrentAssignment(epoch=1, assigned={T: {0: 1}}), "m")
    draft.put(ConsumerGroupRecordType.GROUP, GroupEpoch(2, 9))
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
    group = ConsumerGroupDraft(ConsumerGroup("g"))
    assert group.state is ConsumerGroupState.EMPTY
    group.put(ConsumerGroupRecordType.MEMBER, MemberSubscription(), "m")
    group.put(ConsumerGroupRecordType.GROUP, GroupEpoch(2))
    assert group.state is ConsumerGroupState.ASSIGNING
    group.put(ConsumerGroupRecordType.TARGET, TargetEpoch(2))
    assert group.state is ConsumerGroupState.RECONCILING
    group.put(ConsumerGroupRecordType.ASSIGNMENT, CurrentAssignment(epoch=2), "m")
    assert group.state is ConsumerGroupState.STABLE


def test_a_partition_is_free_only_when_its_current_owner_releases_it() -> None:
    group = ConsumerGroupDraft(ConsumerGroup("g"))
    group.put(ConsumerGroupRecordType.ASSIGNMENT, CurrentAssignment(revoking={T: {0: 1}}), "a")
    assert not group.is_free_for("b", T, 0)
    group.put(ConsumerGroupRecordType.ASSIGNMENT, CurrentAssignment(assigned={T: {0: 2}}), "b")
    group.put(ConsumerGroupRecordType.ASSIGNMENT, None, "a")  # too late to free what is another's by now
    assert not group.is_free_for("a", T, 0)
    group.remove_member("b")
    assert group.is_free_for("a", T, 0)
