"""Topics by the metadata, and whose assignor is taken."""

from __future__ import annotations

from moldau.core.coordinators.group.assignors.ranges import RangeAssignor
from moldau.core.coordinators.group.consumer.group import ConsumerGroup, ConsumerGroupDraft
from moldau.core.coordinators.group.consumer.member import MemberSubscription
from moldau.core.coordinators.group.consumer.records import ConsumerGroupRecordType
from moldau.core.coordinators.group.consumer.target_assignment import assign, preferred_assignor, topic_ids, topics_hash
from moldau.core.metadata.topics.topic_creation import NewTopic
from tests.support.metadata.images import created, with_topics

IMAGE = with_topics(NewTopic("t", 2, 1), NewTopic("u", 1, 1))


class Other(RangeAssignor):
    name = "other"


def test_the_hash_changes_with_the_topics_that_are_read() -> None:
    both = topics_hash(["t", "u", "absent"], IMAGE)
    assert both == topics_hash(["u", "t"], IMAGE) != topics_hash(["t"], IMAGE)
    assert both == topics_hash(["t", "u"], created(IMAGE, NewTopic("v", 1, 1))[0])
    assert topics_hash(["absent"], IMAGE) == 0
    assert topic_ids(["t", "absent"], IMAGE) == {IMAGE.topics_by_name["t"].id}


def test_most_members_choose_the_assignor() -> None:
    group = ConsumerGroup("g")
    assignors = [RangeAssignor(), Other()]
    assert preferred_assignor(group, assignors).name == "range"
    group.subscriptions = {str(n): MemberSubscription(assignor=name) for n, name in enumerate((None, "other", None))}
    assert preferred_assignor(group, assignors).name == "other"


def test_only_members_whose_target_changes_are_written() -> None:
    draft = ConsumerGroupDraft(ConsumerGroup("g"))
    draft.put(ConsumerGroupRecordType.MEMBER, MemberSubscription(topics=frozenset({"t"})), "a")
    assign(draft, IMAGE, RangeAssignor(), 1000)
    assert draft.target == {"a": {IMAGE.topics_by_name["t"].id: {0, 1}}}
    written = len(draft.records)
    assign(draft, IMAGE, RangeAssignor(), 2000)
    assert (len(draft.records), draft.target_epoch) == (written + 1, (1, 2000))
