"""DescribeQuorum (API key 55): the metadata quorum's replicas and their offsets. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int16, int32, int64, message, string, struct, uint16, uuid


@struct(name="PartitionData")
class AskedPartition:
    partition_index: int = int32()


@struct(name="TopicData")
class AskedTopic:
    topic_name: str = string(entity="topicName")
    partitions: list[AskedPartition] = array(AskedPartition)


@message("request", 55, "0-2", flexible="0+")
class DescribeQuorumRequest:
    """The partitions to describe; only the metadata partition has a quorum."""

    topics: list[AskedTopic] = array(AskedTopic)


@struct
class ReplicaState:
    replica_id: int = int32(entity="brokerId")
    replica_directory_id: bytes = uuid("2+")
    log_end_offset: int = int64()
    last_fetch_timestamp: int = int64("1+", ignorable=True, default=-1)
    last_caught_up_timestamp: int = int64("1+", ignorable=True, default=-1)


@struct
class PartitionData:
    partition_index: int = int32()
    error_code: int = int16()
    error_message: str | None = string("2+", nullable="2+", ignorable=True)
    leader_id: int = int32(entity="brokerId")
    leader_epoch: int = int32()
    high_watermark: int = int64()
    current_voters: list[ReplicaState] = array(ReplicaState)
    observers: list[ReplicaState] = array(ReplicaState)


@struct
class TopicData:
    topic_name: str = string(entity="topicName")
    partitions: list[PartitionData] = array(PartitionData)


@struct
class Listener:
    name: str = string("2+")
    host: str = string("2+")
    port: int = uint16("2+")


@struct
class Node:
    node_id: int = int32("2+", entity="brokerId")
    listeners: list[Listener] = array(Listener, "2+")


@message("response", 55, "0-2", flexible="0+")
class DescribeQuorumResponse:
    """The leader, voters and observers, and their endpoints."""

    error_code: int = int16()
    error_message: str | None = string("2+", nullable="2+", ignorable=True)
    topics: list[TopicData] = array(TopicData)
    nodes: list[Node] = array(Node, "2+")
