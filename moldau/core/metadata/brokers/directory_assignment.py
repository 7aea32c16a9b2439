"""Handles AssignReplicasToDirs, with which brokers report the log directories of their replicas."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.decision import Decision, MetadataRecord
from moldau.core.metadata.image.metadata_image import BrokerImage, MetadataImage, TopicImage
from moldau.core.metadata.partitions.partition_change import (
    LeaderCandidates,
    PartitionTarget,
    TopicConfigLookup,
    build_partition_change,
    election_rules,
)
from moldau.core.protocol.messages.assign_replicas_to_dirs import (
    AssignReplicasToDirsRequest,
    DirectoryData,
    PartitionData,
    TopicData,
)


def decide_directories(
    image: MetadataImage, request: AssignReplicasToDirsRequest, settings: TopicConfigLookup
) -> Decision[list[DirectoryData]]:
    """Record the log directories of a broker's replicas, with one result per replica.

    A replica in an offline directory leaves the ISR.
    """
    broker = image.brokers[request.broker_id]
    records: list[MetadataRecord] = []
    answers: list[DirectoryData] = []
    for directory in request.directories:
        topics: list[TopicData] = []
        for asked in directory.topics:
            topic = image.topics_by_id.get(asked.topic_id)
            parts = [
                PartitionData(partition.partition_index, _problem(topic, partition.partition_index, broker.id))
                for partition in asked.partitions
            ]
            topics.append(TopicData(asked.topic_id, parts))
            if topic is not None:
                indexes = [part.partition_index for part in parts if part.error_code == ErrorCode.NONE]
                records += _records(image, topic, indexes, broker, directory.id, settings)
        answers.append(DirectoryData(directory.id, topics))
    return Decision(records, answers)


def _problem(topic: TopicImage | None, index: int, broker_id: int) -> ErrorCode:
    """Return NONE if the partition exists and the broker has a replica of it, and an error code otherwise."""
    if topic is None:
        return ErrorCode.UNKNOWN_TOPIC_ID
    if not 0 <= index < len(topic.partitions):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return ErrorCode.NONE if broker_id in topic.partitions[index].replicas else ErrorCode.NOT_LEADER_OR_FOLLOWER


def _records(
    image: MetadataImage,
    topic: TopicImage,
    indexes: list[int],
    broker: BrokerImage,
    directory: bytes,
    settings: TopicConfigLookup,
) -> list[MetadataRecord]:
    """Return the records that assign a broker's replicas of one topic to a log directory."""
    rules = election_rules(image, topic, settings)
    lost = directory not in broker.directories
    candidates = LeaderCandidates(image, without=broker.id) if lost else LeaderCandidates(image)
    records: list[MetadataRecord] = []
    for index in dict.fromkeys(indexes):
        left = [replica for replica in topic.partitions[index].isr if replica != broker.id] if lost else None
        target = PartitionTarget(in_sync=left, directories={broker.id: directory})
        record = build_partition_change((topic, index), target, candidates, rules, rules.choice)
        if record is not None:
            records.append(record)
    return records
