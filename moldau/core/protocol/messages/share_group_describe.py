"""ShareGroupDescribe (API key 77): the members of share groups. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.messages.consumer_group_describe import Assignment as Assignment
from moldau.core.protocol.messages.consumer_group_describe import TopicPartitions as TopicPartitions
from moldau.core.protocol.schema import array, boolean, int16, int32, message, nested, string, struct


@message("request", 77, "1", flexible="0+")
class ShareGroupDescribeRequest:
    group_ids: list[str] = array(string(), entity="groupId")
    include_authorized_operations: bool = boolean()


@struct
class Member:
    member_id: str = string()
    rack_id: str | None = string(nullable="0+", default=None)
    member_epoch: int = int32()
    client_id: str = string()
    client_host: str = string()
    subscribed_topic_names: list[str] = array(string(), entity="topicName")
    assignment: Assignment = nested(Assignment)


@struct
class DescribedGroup:
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    group_id: str = string(entity="groupId")
    group_state: str = string()
    group_epoch: int = int32()
    assignment_epoch: int = int32()
    assignor_name: str = string()
    members: list[Member] = array(Member)
    authorized_operations: int = int32(default=-2147483648)


@message("response", 77, "1", flexible="0+")
class ShareGroupDescribeResponse:
    throttle_time_ms: int = int32()
    groups: list[DescribedGroup] = array(DescribedGroup)
