"""The records of `__consumer_offsets` for share groups. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int8, int32, int64, message, string, struct, uuid
from moldau.core.protocol.stored.consumer_groups import TopicPartition as TopicPartition


@message("coordinator-key", 10, "0")
class ShareGroupMemberMetadataKey:
    group_id: str = string()
    member_id: str = string()


@message("coordinator-value", 10, "0", flexible="0+")
class ShareGroupMemberMetadataValue:
    rack_id: str | None = string(nullable="0+")
    client_id: str = string()
    client_host: str = string()
    subscribed_topic_names: list[str] = array(string())


@message("coordinator-key", 11, "0")
class ShareGroupMetadataKey:
    group_id: str = string()


@message("coordinator-value", 11, "0", flexible="0+")
class ShareGroupMetadataValue:
    epoch: int = int32()
    metadata_hash: int = int64()


@message("coordinator-key", 12, "0")
class ShareGroupTargetAssignmentMetadataKey:
    group_id: str = string()


@message("coordinator-value", 12, "0", flexible="0+")
class ShareGroupTargetAssignmentMetadataValue:
    assignment_epoch: int = int32()
    assignment_timestamp: int = int64(tag=0, ignorable=True)


@message("coordinator-key", 13, "0")
class ShareGroupTargetAssignmentMemberKey:
    group_id: str = string()
    member_id: str = string()


@message("coordinator-value", 13, "0", flexible="0+")
class ShareGroupTargetAssignmentMemberValue:
    topic_partitions: list[TopicPartition] = array(TopicPartition)


@message("coordinator-key", 14, "0")
class ShareGroupCurrentMemberAssignmentKey:
    group_id: str = string()
    member_id: str = string()


@struct
class TopicPartitions:
    topic_id: bytes = uuid()
    partitions: list[int] = array(int32())


@message("coordinator-value", 14, "0", flexible="0+")
class ShareGroupCurrentMemberAssignmentValue:
    member_epoch: int = int32()
    previous_member_epoch: int = int32()
    state: int = int8()
    assigned_partitions: list[TopicPartitions] = array(TopicPartitions)


@message("coordinator-key", 15, "0")
class ShareGroupStatePartitionMetadataKey:
    group_id: str = string()


@struct
class TopicPartitionsInfo:
    topic_id: bytes = uuid()
    topic_name: str = string()
    partitions: list[int] = array(int32())


@struct
class TopicInfo:
    topic_id: bytes = uuid()
    topic_name: str = string()


@message("coordinator-value", 15, "0", flexible="0+")
class ShareGroupStatePartitionMetadataValue:
    initializing_topics: list[TopicPartitionsInfo] = array(TopicPartitionsInfo)
    initialized_topics: list[TopicPartitionsInfo] = array(TopicPartitionsInfo)
    deleting_topics: list[TopicInfo] = array(TopicInfo)
