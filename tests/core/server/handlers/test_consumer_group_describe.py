"""ConsumerGroupDescribe on the wire's side."""

from __future__ import annotations

from dataclasses import replace

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest
from moldau.core.server.handlers.consumer_group_describe import consumer_group_describe
from tests.support.coordinators.consumer_groups import Consumers, Member
from tests.support.coordinators.group_context import Broker


@pytest.mark.parametrize("version", [0, 1])
def test_every_group_is_answered(version: int) -> None:
    consumers = Consumers()
    Member(consumers, "one").beat()
    broker = Broker(consumers, replace(consumers.image, features={"group.version": 1}))
    request = ConsumerGroupDescribeRequest(["g", "absent", ""], True)
    group, absent, unnamed = broker.ask(consumer_group_describe, request, version).groups
    assert (group.error_code, group.group_state, group.group_epoch, group.assignment_epoch) == (0, "Stable", 2, 2)
    assert (group.assignor_name, group.authorized_operations) == (consumers.config.consumer_assignors[0], 3400)
    (member,) = group.members
    assert (member.member_id, member.member_epoch, member.subscribed_topic_names) == ("one", 2, ["t"])
    assert member.member_type == (1 if version else -1)
    (topic,) = member.assignment.topic_partitions
    assert (topic.topic_id, topic.topic_name, topic.partitions) == (broker.topic_id("t"), "t", [0, 1, 2, 3])
    assert member.target_assignment == member.assignment
    assert (absent.error_code, absent.error_message) == (ErrorCode.GROUP_ID_NOT_FOUND, "Group absent not found.")
    assert (unnamed.error_code, unnamed.group_id) == (ErrorCode.INVALID_GROUP_ID, "")


def test_a_cluster_without_the_feature_does_not_serve_it() -> None:
    (group,) = Broker(Consumers()).ask(consumer_group_describe, ConsumerGroupDescribeRequest(["g"]), 1).groups
    assert group.error_code == ErrorCode.UNSUPPORTED_VERSION
