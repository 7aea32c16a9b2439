"""CreatePartitions (API key 37): adds partitions to existing topics. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, boolean, int16, int32, message, string, struct


@struct
class CreatePartitionsAssignment:
    broker_ids: list[int] = array(int32(), entity="brokerId")


@struct
class CreatePartitionsTopic:
    name: str = string(entity="topicName")
    count: int = int32()
    assignments: list[CreatePartitionsAssignment] | None = array(CreatePartitionsAssignment, nullable="0+")


@message("request", 37, "0-3", flexible="2+")
class CreatePartitionsRequest:
    """Per topic, the new partition count and the replicas of the new partitions."""

    topics: list[CreatePartitionsTopic] = array(CreatePartitionsTopic)
    timeout_ms: int = int32()
    validate_only: bool = boolean()


@struct
class CreatePartitionsTopicResult:
    name: str = string(entity="topicName")
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)


@message("response", 37, "0-3", flexible="2+")
class CreatePartitionsResponse:
    throttle_time_ms: int = int32()
    results: list[CreatePartitionsTopicResult] = array(CreatePartitionsTopicResult)
