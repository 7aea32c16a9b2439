"""Handles ElectLeaders, with which an operator requests preferred or unclean elections.

An unclean election can lose records. If all live replicas have lost their log directories, the partition starts empty
in another directory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.brokers.log_directories import directory_of
from moldau.core.metadata.decision import Decision, MetadataRecord
from moldau.core.metadata.image.metadata_image import (
    NO_LEADER,
    UNASSIGNED_DIRECTORY,
    MetadataImage,
    PartitionImage,
    TopicImage,
)
from moldau.core.metadata.partitions.partition_change import (
    ElectionStrategy,
    LeaderCandidates,
    LeaderRecoveryState,
    PartitionTarget,
    TopicConfigLookup,
    build_partition_change,
    default_settings,
    election_rules,
)
from moldau.core.metadata.topics.topic_creation import TOO_MANY_PARTITIONS
from moldau.core.metadata.topics.topic_records import OPERATIONS_MAX
from moldau.core.protocol.stored.metadata import PartitionChangeRecord

NOT_NEEDED = Refusal(ErrorCode.ELECTION_NOT_NEEDED, "Leader election not needed for topic partition.")
NO_PREFERRED = Refusal(ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, "The preferred leader was not available.")
NO_ELIGIBLE = Refusal(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, "Eligible topic partition leaders are not available.")


class ElectionType(IntEnum):
    """Kafka's ElectionType."""

    PREFERRED = 0
    UNCLEAN = 1


class PartitionElectionResult(NamedTuple):
    """The result for one partition; `refusal` is None if it has a new leader."""

    partition: int
    refusal: Refusal | None


# Partitions by topic; None means all.
ElectionPartitions = Sequence[tuple[str, Sequence[int]]] | None
ElectionResults = list[tuple[str, list[PartitionElectionResult]]]
# A function that chooses a leader for a partition (topic, index). It returns the replica that has reported the most
# complete log, or NO_LEADER.
BestLeader = Callable[[MetadataImage, TopicImage, int], int]


def _no_logs_known(_image: MetadataImage, _topic: TopicImage, _index: int) -> int:
    """Recommend no leader. This is the default when no replica has reported its log end offset."""
    return NO_LEADER


def decide_elections(
    image: MetadataImage,
    wanted: ElectionPartitions,
    kind: ElectionType,
    settings: TopicConfigLookup = default_settings,
    best_leader: BestLeader = _no_logs_known,
) -> Decision[ElectionResults]:
    """Elect leaders for the `wanted` partitions, with one result for each.

    If `wanted` is None, all partitions are checked, and only those that needed an election get a result.
    """
    records: list[MetadataRecord] = []
    outcome: ElectionResults = []
    everything = ((topic.name, range(len(topic.partitions))) for topic in image.topics_by_name.values())
    chosen: Iterable[tuple[str, Sequence[int]]] = everything if wanted is None else wanted
    for name, indexes in chosen:
        results: list[PartitionElectionResult] = []
        for index in indexes:
            elected = _elect(image, (name, index), kind, settings, best_leader)
            if isinstance(elected, PartitionChangeRecord):
                refusal = TOO_MANY_PARTITIONS if len(records) >= OPERATIONS_MAX else None
                records += [elected] if refusal is None else []
            else:
                refusal = elected
            if wanted is not None or refusal is not NOT_NEEDED:
                results.append(PartitionElectionResult(index, refusal))
        outcome.append((name, results))
    return Decision(records, outcome)


def count_unclean(image: MetadataImage, records: Iterable[MetadataRecord]) -> int:
    """Count the records that elect a leader which may lack committed records."""
    count = 0
    for record in records:
        if isinstance(record, PartitionChangeRecord) and record.leader >= 0:
            topic = image.topics_by_id.get(record.topic_id)
            if topic is not None:  # the topic is None if these records also create it
                before = topic.partitions[record.partition_id]
                # An unclean election is normally recognized because its record sets the state RECOVERING. The record
                # does not do so if the partition was already recovering, or restarts empty in a new directory. Only in
                # these two cases, check whether the leader is from outside the ISR and the ELR. In other cases, such a
                # leader may have been chosen safely, by comparing the replicas' logs.
                again = before.recovery_state == LeaderRecoveryState.RECOVERING or record.directories is not None
                marked = record.leader_recovery_state == LeaderRecoveryState.RECOVERING
                count += marked or (again and record.leader not in (*before.isr, *before.eligible))
    return count


def _elect(
    image: MetadataImage,
    place: tuple[str, int],
    kind: ElectionType,
    settings: TopicConfigLookup,
    best_leader: BestLeader,
) -> PartitionChangeRecord | Refusal:
    """Return the record that elects a leader for one partition (topic, index), or an error."""
    name, index = place
    topic = image.topics_by_name.get(name)
    if topic is None:
        return Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such topic as {name}")
    if not 0 <= index < len(topic.partitions):
        return Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such partition as {name}-{index}")
    partition = topic.partitions[index]
    rules = election_rules(image, topic, settings)
    if kind is ElectionType.PREFERRED:
        if partition.leader == partition.replicas[0]:
            return NOT_NEEDED
        record = build_partition_change(
            (topic, index), PartitionTarget(), LeaderCandidates(image), rules, ElectionStrategy.PREFERRED
        )
        return record if record is not None and record.leader == partition.replicas[0] else NO_PREFERRED
    if partition.leader != NO_LEADER:
        return NOT_NEEDED
    target = PartitionTarget(leader=best_leader(image, topic, index))
    record = build_partition_change((topic, index), target, LeaderCandidates(image), rules, ElectionStrategy.FORCED)
    return record if record is not None and record.leader >= 0 else _recreate_empty(image, topic.id, index, partition)


def _recreate_empty(
    image: MetadataImage, topic_id: bytes, index: int, partition: PartitionImage
) -> PartitionChangeRecord | Refusal:
    """Return the record that recreates a partition without any data.

    The partition is on a live broker that has lost the partition's directory. The broker then picks another directory.
    """
    leader = next((id for id in partition.replicas if id in image.brokers and image.brokers[id].live), None)
    if leader is None:
        return NO_ELIGIBLE
    directories = [
        UNASSIGNED_DIRECTORY if replica == leader else directory_of(partition, replica)
        for replica in partition.replicas
    ]
    return PartitionChangeRecord(
        partition_id=index,
        topic_id=topic_id,
        leader=leader,
        isr=[leader],
        eligible_leader_replicas=[],
        last_known_elr=[],
        directories=directories,
    )
