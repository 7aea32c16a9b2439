"""DescribeShareGroupOffsets (API key 90): start offsets and lag of share groups. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    boolean,
    int16,
    int32,
    int64,
    message,
    string,
    struct,
    uuid,
)


@struct
class DescribeShareGroupOffsetsRequestTopic:
    topic_name: str = string(entity="topicName")
    partitions: list[int] = array(int32())


@struct
class DescribeShareGroupOffsetsRequestGroup:
    group_id: str = string(entity="groupId")
    topics: list[DescribeShareGroupOffsetsRequestTopic] | None = array(
        DescribeShareGroupOffsetsRequestTopic, nullable="0+"
    )


@message("request", 90, "0-1", flexible="0+")
class DescribeShareGroupOffsetsRequest:
    groups: list[DescribeShareGroupOffsetsRequestGroup] = array(DescribeShareGroupOffsetsRequestGroup)
    in_flight_only: bool = boolean(tag=EXTENSION_TAGS_FROM)  # A Moldau extension, which Apache Kafka ignores.


@struct
class DescribeShareGroupOffsetsResponsePartition:
    partition_index: int = int32()
    start_offset: int = int64()
    leader_epoch: int = int32()
    lag: int = int64("1+", default=-1, ignorable=True)
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    # This is filled in only if the request sets `in_flight_only`, and only by the partition's leader.
    locked_records: int = int64(default=-1, tag=EXTENSION_TAGS_FROM)
    blocked_dead_letters: int = int64(tag=EXTENSION_TAGS_FROM + 1)
    accepted: int = int64(tag=EXTENSION_TAGS_FROM + 2)
    redelivered: int = int64(tag=EXTENSION_TAGS_FROM + 3)
    expired: int = int64(tag=EXTENSION_TAGS_FROM + 4)
    rejected: int = int64(tag=EXTENSION_TAGS_FROM + 5)
    delayed_records: int = int64(tag=EXTENSION_TAGS_FROM + 6)


@struct
class DescribeShareGroupOffsetsResponseTopic:
    topic_name: str = string(entity="topicName")
    topic_id: bytes = uuid()
    partitions: list[DescribeShareGroupOffsetsResponsePartition] = array(DescribeShareGroupOffsetsResponsePartition)


@struct
class DescribeShareGroupOffsetsResponseGroup:
    group_id: str = string(entity="groupId")
    topics: list[DescribeShareGroupOffsetsResponseTopic] = array(DescribeShareGroupOffsetsResponseTopic)
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)


@message("response", 90, "0-1", flexible="0+")
class DescribeShareGroupOffsetsResponse:
    throttle_time_ms: int = int32()
    groups: list[DescribeShareGroupOffsetsResponseGroup] = array(DescribeShareGroupOffsetsResponseGroup)
