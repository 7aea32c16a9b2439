"""DescribeTopicPartitions (API key 75): describes topics, with pagination. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, boolean, int16, int32, message, nested, string, struct, uuid


@struct
class TopicRequest:
    name: str = string(entity="topicName")


@struct(frozen=True, name="Cursor")
class AskedCursor:
    topic_name: str = string(entity="topicName")
    partition_index: int = int32()


@message("request", 75, "0", flexible="0+")
class DescribeTopicPartitionsRequest:
    """The topics (empty means all), a cursor, and a limit on the number of partitions."""

    topics: list[TopicRequest] = array(TopicRequest)
    response_partition_limit: int = int32(default=2000)
    cursor: AskedCursor | None = nested(AskedCursor, nullable="0+", default=None)


@struct
class DescribeTopicPartitionsResponsePartition:
    error_code: int = int16()
    partition_index: int = int32()
    leader_id: int = int32(entity="brokerId")
    leader_epoch: int = int32(default=-1, ignorable=True)
    replica_nodes: list[int] = array(int32(), entity="brokerId")
    isr_nodes: list[int] = array(int32(), entity="brokerId")
    eligible_leader_replicas: list[int] | None = array(int32(), nullable="0+", default=None, entity="brokerId")
    last_known_elr: list[int] | None = array(int32(), nullable="0+", default=None, entity="brokerId")
    offline_replicas: list[int] = array(int32(), ignorable=True, entity="brokerId")


@struct
class DescribeTopicPartitionsResponseTopic:
    error_code: int = int16()
    name: str | None = string(nullable="0+", entity="topicName")
    topic_id: bytes = uuid(ignorable=True)
    is_internal: bool = boolean(ignorable=True)
    partitions: list[DescribeTopicPartitionsResponsePartition] = array(DescribeTopicPartitionsResponsePartition)
    topic_authorized_operations: int = int32(default=-0x80000000)


@struct(frozen=True, name="Cursor")
class NextCursor:
    topic_name: str = string(entity="topicName")
    partition_index: int = int32()


@message("response", 75, "0", flexible="0+")
class DescribeTopicPartitionsResponse:
    """One page and the next cursor, which is None after the last page."""

    throttle_time_ms: int = int32(ignorable=True)
    topics: list[DescribeTopicPartitionsResponseTopic] = array(DescribeTopicPartitionsResponseTopic)
    next_cursor: NextCursor | None = nested(NextCursor, nullable="0+", default=None)
