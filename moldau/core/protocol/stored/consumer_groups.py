"""The records of `__consumer_offsets` for KIP-848 consumer groups.

Each declaration gives its record type. Type 3 is a group's epoch, 4 its topics (until Kafka 4.0), and 5 a member. Type
6 is the epoch of the target assignment. Types 7 and 8 are a member's target and current assignment. Type 16 lists the
topics that a regular expression matches.
"""

from __future__ import annotations

from moldau.core.protocol.schema import array, int8, int32, int64, message, nested, octets, string, struct, uuid


@message("coordinator-key", 3, "0")
class ConsumerGroupMetadataKey:
    group_id: str = string()


@message("coordinator-value", 3, "0", flexible="0+")
class ConsumerGroupMetadataValue:
    """The group epoch, and a hash of the subscribed topics' metadata."""

    epoch: int = int32()
    metadata_hash: int = int64(tag=0)


@message("coordinator-key", 4, "0")
class ConsumerGroupPartitionMetadataKey:
    """The key of a group's topic metadata. Moldau reads this record, but never writes it."""

    group_id: str = string()


@struct
class PartitionMetadata:
    partition: int = int32()
    racks: list[str] = array(string())


@struct
class TopicMetadata:
    topic_id: bytes = uuid()
    topic_name: str = string()
    num_partitions: int = int32()
    partition_metadata: list[PartitionMetadata] = array(PartitionMetadata)


@message("coordinator-value", 4, "0", flexible="0+")
class ConsumerGroupPartitionMetadataValue:
    """A group's topics at its last assignment. Moldau reads this record, but never writes it."""

    topics: list[TopicMetadata] = array(TopicMetadata)


@message("coordinator-key", 5, "0")
class ConsumerGroupMemberMetadataKey:
    group_id: str = string()
    member_id: str = string()


@struct
class ClassicProtocol:
    name: str = string()
    metadata: bytes = octets()


@struct
class ClassicMemberMetadata:
    session_timeout_ms: int = int32()
    supported_protocols: list[ClassicProtocol] = array(ClassicProtocol)


@message("coordinator-value", 5, "0", flexible="0+")
class ConsumerGroupMemberMetadataValue:
    """A member's identity and subscription."""

    instance_id: str | None = string(nullable="0+")
    rack_id: str | None = string(nullable="0+")
    client_id: str = string()
    client_host: str = string()
    subscribed_topic_names: list[str] = array(string())
    subscribed_topic_regex: str | None = string(nullable="0+")
    rebalance_timeout_ms: int = int32(default=-1)
    server_assignor: str | None = string(nullable="0+")
    classic_member_metadata: ClassicMemberMetadata | None = nested(
        ClassicMemberMetadata, nullable="0+", default=None, tag=0
    )


@message("coordinator-key", 6, "0")
class ConsumerGroupTargetAssignmentMetadataKey:
    group_id: str = string()


@message("coordinator-value", 6, "0", flexible="0+")
class ConsumerGroupTargetAssignmentMetadataValue:
    """The group epoch of the target assignment, and when it was computed."""

    assignment_epoch: int = int32()
    assignment_timestamp: int = int64(tag=0, ignorable=True)


@message("coordinator-key", 7, "0")
class ConsumerGroupTargetAssignmentMemberKey:
    group_id: str = string()
    member_id: str = string()


@struct
class TopicPartition:
    topic_id: bytes = uuid()
    partitions: list[int] = array(int32())


@message("coordinator-value", 7, "0", flexible="0+")
class ConsumerGroupTargetAssignmentMemberValue:
    topic_partitions: list[TopicPartition] = array(TopicPartition)


@message("coordinator-key", 8, "0")
class ConsumerGroupCurrentMemberAssignmentKey:
    group_id: str = string()
    member_id: str = string()


@struct
class TopicPartitions:
    topic_id: bytes = uuid()
    partitions: list[int] = array(int32())
    assignment_epochs: list[int] | None = array(int32(), nullable="0+", default=None, tag=0)


@message("coordinator-value", 8, "0", flexible="0+")
class ConsumerGroupCurrentMemberAssignmentValue:
    member_epoch: int = int32()
    previous_member_epoch: int = int32()
    state: int = int8()
    assigned_partitions: list[TopicPartitions] = array(TopicPartitions)
    partitions_pending_revocation: list[TopicPartitions] = array(TopicPartitions)


@message("coordinator-key", 16, "0")
class ConsumerGroupRegularExpressionKey:
    group_id: str = string()
    regular_expression: str = string()


@message("coordinator-value", 16, "0", flexible="0+")
class ConsumerGroupRegularExpressionValue:
    """The topics that a regular expression matched at one version of the metadata."""

    topics: list[str] = array(string())
    version: int = int64()
    timestamp: int = int64()
