"""ShareGroupHeartbeat (API key 76): a member joins, stays in or leaves its share group. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.messages.consumer_group_heartbeat import Assignment as Assignment
from moldau.core.protocol.messages.consumer_group_heartbeat import TopicPartitions as TopicPartitions
from moldau.core.protocol.schema import array, int16, int32, message, nested, string


@message("request", 76, "1", flexible="0+")
class ShareGroupHeartbeatRequest:
    group_id: str = string(entity="groupId")
    member_id: str = string()
    member_epoch: int = int32()
    rack_id: str | None = string(nullable="0+", default=None)
    subscribed_topic_names: list[str] | None = array(string(), nullable="0+", default=None, entity="topicName")


@message("response", 76, "1", flexible="0+")
class ShareGroupHeartbeatResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    member_id: str | None = string(nullable="0+", default=None)
    member_epoch: int = int32()
    heartbeat_interval_ms: int = int32()
    assignment: Assignment | None = nested(Assignment, nullable="0+", default=None)
