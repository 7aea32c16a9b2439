"""Handles AlterPartition, with which partition leaders request ISR changes.

A request must come from the leader, with the current epochs. Every proposed ISR member must be live, and must still
have the broker epoch that the request gives for it. The checks, their order and the errors are Kafka's.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.decision import Decision, MetadataRecord
from moldau.core.metadata.image.metadata_image import MetadataImage, PartitionImage, TopicImage
from moldau.core.metadata.partitions.partition_change import (
    LeaderCandidates,
    LeaderRecoveryState,
    PartitionTarget,
    TopicConfigLookup,
    build_partition_change,
    election_rules,
)
from moldau.core.metadata.topics.topic_records import apply_partition_change
from moldau.core.protocol.messages.alter_partition import (
    AlteredPartition,
    AlterPartitionRequest,
    BrokerState,
    PartitionData,
    TopicData,
)

EPOCHS_SINCE = 3  # the first version of AlterPartition that includes each replica's broker epoch
ANY_EPOCH = -1


def decide_alter_partition(
    image: MetadataImage, request: AlterPartitionRequest, version: int, settings: TopicConfigLookup
) -> Decision[list[TopicData]]:
    """Change the ISRs of partitions that the requesting broker leads, with one result each."""
    records: list[MetadataRecord] = []
    answers: list[TopicData] = []
    seen: set[tuple[bytes, int]] = set()
    for asked in request.topics:
        topic = image.topics_by_id.get(asked.topic_id)
        answer = TopicData(asked.topic_id)
        answers.append(answer)
        for partition in asked.partitions:
            index = partition.partition_index
            if topic is None:
                answer.partitions.append(PartitionData(index, ErrorCode.UNKNOWN_TOPIC_ID))
            elif (asked.topic_id, index) in seen:
                answer.partitions.append(PartitionData(index, ErrorCode.INVALID_REQUEST))
            else:
                seen.add((asked.topic_id, index))
                wanted = _with_epochs(partition, version)
                answer.partitions.append(_alter(image, topic, partition, wanted, request.broker_id, settings, records))
    return Decision(records, answers)


def _with_epochs(asked: AlteredPartition, version: int) -> Sequence[BrokerState]:
    """Return the requested ISR with broker epochs. Older request versions get ANY_EPOCH."""
    if version >= EPOCHS_SINCE:
        return asked.new_isr_with_epochs
    return [BrokerState(broker_id, ANY_EPOCH) for broker_id in asked.new_isr]


def _alter(
    image: MetadataImage,
    topic: TopicImage,
    asked: AlteredPartition,
    wanted: Sequence[BrokerState],
    broker_id: int,
    settings: TopicConfigLookup,
    records: list[MetadataRecord],
) -> PartitionData:
    """Validate one partition's ISR change, add its record to `records`, and return its result."""
    index = asked.partition_index
    if not 0 <= index < len(topic.partitions):
        return PartitionData(index, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    state = topic.partitions[index]
    refused = _problem(image, state, asked, wanted, broker_id)
    if refused is not None:
        return PartitionData(index, refused)
    rules = election_rules(image, topic, settings)
    target = PartitionTarget(
        in_sync=[replica.broker_id for replica in wanted], recovery_state=asked.leader_recovery_state
    )
    record = build_partition_change((topic, index), target, LeaderCandidates(image), rules, rules.choice)
    if record is not None:
        records.append(record)
        state = apply_partition_change(state, record)
        if state.leader != broker_id:  # the change completed a reassignment that removed the old leader
            return PartitionData(index, ErrorCode.NEW_LEADER_ELECTED)
    return PartitionData(
        index,
        ErrorCode.NONE,
        state.leader,
        state.leader_epoch,
        list(state.isr),
        state.recovery_state,
        state.partition_epoch,
    )


def _problem(
    image: MetadataImage, state: PartitionImage, asked: AlteredPartition, wanted: Sequence[BrokerState], broker_id: int
) -> ErrorCode | None:
    """Return the error code for an invalid or outdated ISR change, or None."""
    # If the leader knows newer epochs, this controller is out of date.
    if asked.leader_epoch > state.leader_epoch or asked.partition_epoch > state.partition_epoch:
        return ErrorCode.NOT_CONTROLLER
    if asked.leader_epoch < state.leader_epoch:
        return ErrorCode.FENCED_LEADER_EPOCH
    if broker_id != state.leader:
        return ErrorCode.INVALID_REQUEST
    if asked.partition_epoch < state.partition_epoch:
        return ErrorCode.INVALID_UPDATE_VERSION
    ids = [replica.broker_id for replica in wanted]
    if len(set(ids)) < len(ids) or not set(ids) <= set(state.replicas) or state.leader not in ids:
        return ErrorCode.INVALID_REQUEST
    recovering = asked.leader_recovery_state == LeaderRecoveryState.RECOVERING
    if recovering and (len(ids) > 1 or state.recovery_state == LeaderRecoveryState.RECOVERED):
        return ErrorCode.INVALID_REQUEST
    return None if all(_may_be_in_sync(image, replica) for replica in wanted) else ErrorCode.INELIGIBLE_REPLICA


def _may_be_in_sync(image: MetadataImage, replica: BrokerState) -> bool:
    broker = image.brokers.get(replica.broker_id)
    return broker is not None and broker.live and replica.broker_epoch in (ANY_EPOCH, broker.epoch)
