"""ListPartitionReassignments (API key 46): the reassignments in progress. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    boolean,
    int16,
    int32,
    message,
    octets,
    string,
    struct,
)


@struct
class ListPartitionReassignmentsTopics:
    name: str = string(entity="topicName")
    partition_indexes: list[int] = array(int32())


@message("request", 46, "0", flexible="0+")
class ListPartitionReassignmentsRequest:
    """The partitions to list; None means all."""

    timeout_ms: int = int32(default=60000)
    topics: list[ListPartitionReassignmentsTopics] | None = array(
        ListPartitionReassignmentsTopics, nullable="0+", default=None
    )
    wants_balancer: bool = boolean(tag=EXTENSION_TAGS_FROM)  # A Moldau extension, which Apache Kafka ignores.


@struct
class OngoingPartitionReassignment:
    partition_index: int = int32()
    replicas: list[int] = array(int32(), entity="brokerId")
    adding_replicas: list[int] = array(int32(), entity="brokerId")
    removing_replicas: list[int] = array(int32(), entity="brokerId")


@struct
class OngoingTopicReassignment:
    name: str = string(entity="topicName")
    partitions: list[OngoingPartitionReassignment] = array(OngoingPartitionReassignment)


@message("response", 46, "0", flexible="0+")
class ListPartitionReassignmentsResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")
    topics: list[OngoingTopicReassignment] = array(OngoingTopicReassignment)
    balancer: bytes = octets(tag=EXTENSION_TAGS_FROM)  # a `BalancerStatus` as JSON
