"""AlterPartitionReassignments (API key 45): starts and cancels reassignments. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, boolean, int16, int32, message, string, struct


@struct
class ReassignablePartition:
    partition_index: int = int32()
    replicas: list[int] | None = array(int32(), nullable="0+", default=None, entity="brokerId")


@struct
class ReassignableTopic:
    name: str = string(entity="topicName")
    partitions: list[ReassignablePartition] = array(ReassignablePartition)


@message("request", 45, "0-1", flexible="0+")
class AlterPartitionReassignmentsRequest:
    """The target replicas per partition; None cancels its reassignment."""

    timeout_ms: int = int32(default=60000)
    allow_replication_factor_change: bool = boolean("1+", default=True)
    topics: list[ReassignableTopic] = array(ReassignableTopic)


@struct
class ReassignablePartitionResponse:
    partition_index: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")


@struct
class ReassignableTopicResponse:
    name: str = string(entity="topicName")
    partitions: list[ReassignablePartitionResponse] = array(ReassignablePartitionResponse)


@message("response", 45, "0-1", flexible="0+")
class AlterPartitionReassignmentsResponse:
    throttle_time_ms: int = int32()
    allow_replication_factor_change: bool = boolean("1+", default=True, ignorable=True)
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")
    responses: list[ReassignableTopicResponse] = array(ReassignableTopicResponse)
