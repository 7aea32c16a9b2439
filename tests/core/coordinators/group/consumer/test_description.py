"""What an administrator sees of a group."""

from __future__ import annotations

from tests.support.coordinators.consumer_groups import Consumers, Member


def test_members_show_what_they_have_still_to_give_up() -> None:
    consumers = Consumers()
    one = Member(consumers, "one", instance_id="i", rack_id="r")
    two = Member(consumers, "two")
    one.beat()
    two.beat()
    one.beat()
    group = consumers.described()
    topic_id = consumers.topic_id()
    assert (group.group_id, group.state.value, group.epoch, group.target_epoch) == ("g", "Reconciling", 3, 3)
    shown = group.members[0]
    subscription = shown.subscription
    assert (shown.member_id, subscription.instance_id, subscription.rack_id, shown.epoch) == ("one", "i", "r", 2)
    assert (subscription.topics, subscription.regex, subscription.classic) == ({"t"}, "", None)
    assert (shown.assigned, len(shown.target[topic_id])) == ({topic_id: {0, 1, 2, 3}}, 2)
