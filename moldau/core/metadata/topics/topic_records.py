"""Handles DeleteTopics, and replays the records of topics and partitions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.base.ids import ZERO_UUID
from moldau.core.metadata.configs import remote_topics
from moldau.core.metadata.decision import Decision, MetadataRecord, MutationQuotaCheck, unlimited
from moldau.core.metadata.image.metadata_delta import MetadataDelta, TopicDelta
from moldau.core.metadata.image.metadata_image import (
    MIGRATING_DIRECTORY,
    LastMove,
    MetadataImage,
    MoveState,
    PartitionImage,
    ResourceType,
)
from moldau.core.metadata.topics.deleted_topics import delay_records, deleted_topics, purge_records
from moldau.core.metadata.topics.topic_names import collision_key
from moldau.core.protocol.stored.metadata import (
    ClearElrRecord,
    MoveDetails,
    PartitionChangeRecord,
    PartitionRecord,
    RemoveTopicRecord,
    ReplicaDeparture,
    TopicRecord,
)

# Kafka's limit on the records of one atomic operation.
OPERATIONS_MAX = 10_000
TOO_MANY_OPERATIONS = Refusal(ErrorCode.POLICY_VIOLATION, "Unable to perform excessively large batch operation.")
UNKNOWN_PARTITION = Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic-partition.")

_NO_LEADER_CHANGE = -2
_NO_RECOVERY_STATE_CHANGE = -1


class TopicToDelete(NamedTuple):
    """Which topic to delete: by name, or by id where the name is None."""

    name: str | None
    id: bytes = ZERO_UUID


class TopicDeletionResult(NamedTuple):
    """The result for one topic: its name and id as far as known, and the error, if any."""

    name: str | None
    id: bytes
    refusal: Refusal | None


def decide_deletion(
    image: MetadataImage,
    doomed: Sequence[TopicToDelete],
    admit: MutationQuotaCheck = unlimited,
    *,
    kept_until_ms: int = 0,
    purge: bool = False,
) -> Decision[list[TopicDeletionResult]]:
    """Delete topics, with one result per requested name or id.

    Their remote objects stay until `kept_until_ms`, unless that is 0. With `purge`, the objects are deleted now,
    together with the objects of earlier topics that had one of the requested names.
    """
    answers, wanted = _distinct(doomed)
    topics = [image.topics_by_id.get(id) if name is None else image.topics_by_name.get(name) for name, id in wanted]
    by_id = Counter(topic.id for topic in topics if topic is not None)
    records: list[MetadataRecord] = []
    for entry, topic in zip(wanted, topics, strict=True):
        purges = purge_records(image, deleted_topics(image, f"{entry.name}/")) if purge and entry.name else []
        if topic is None:
            records += purges
            answers.append(TopicDeletionResult(entry.name, entry.id, None if purges else _unknown(entry)))
        elif by_id[topic.id] == 1:
            refused = admit(len(topic.partitions))
            if refused is None:
                records.append(RemoveTopicRecord(topic_id=topic.id))
                records += delay_records(image, topic, kept_until_ms) if kept_until_ms and not purge else purges
            answers.append(TopicDeletionResult(topic.name, topic.id, refused))
        elif by_id[topic.id] > 1:
            by_id[topic.id] = 0
            text = "The provided topic name maps to an ID that was already supplied."
            answers.append(TopicDeletionResult(topic.name, topic.id, Refusal(ErrorCode.INVALID_REQUEST, text)))
    return Decision(records, answers)


def _distinct(doomed: Sequence[TopicToDelete]) -> tuple[list[TopicDeletionResult], list[TopicToDelete]]:
    """Return an error result for each invalid or duplicate topic in a request, and the list of the other topics."""
    refused: dict[TopicToDelete, str] = {}
    seen: dict[TopicToDelete, None] = {}
    for entry in doomed:
        if entry.name is not None and entry.id != ZERO_UUID:
            refused[entry] = "You may not specify both topic name and topic id."
        elif entry.name is None and entry.id == ZERO_UUID:
            refused[entry] = "Neither topic name nor id were specified."
        elif entry in seen:
            refused[entry] = "Duplicate topic name." if entry.name is not None else "Duplicate topic id."
        else:
            seen[entry] = None
    answers = [
        TopicDeletionResult(entry.name, entry.id, Refusal(ErrorCode.INVALID_REQUEST, text))
        for entry, text in refused.items()
    ]
    return answers, [entry for entry in seen if entry not in refused]


def _unknown(entry: TopicToDelete) -> Refusal:
    if entry.name is None:
        return Refusal(ErrorCode.UNKNOWN_TOPIC_ID, "This server does not host this topic ID.")
    return UNKNOWN_PARTITION


def _replay_topic(draft: MetadataDelta, record: TopicRecord) -> None:
    draft.add_topic(record.name, record.topic_id)
    form = collision_key(record.name)
    if form is not None:
        draft.similar_names[form] = (draft.similar_names.get(form) or frozenset()) | {record.name}


def _replay_partition(draft: MetadataDelta, record: PartitionRecord) -> None:
    """Add the partition that a PartitionRecord describes to its topic."""
    partitions = draft.topic(record.topic_id).partitions
    index = record.partition_id
    if not 0 <= index < OPERATIONS_MAX + len(partitions):
        raise CorruptData(f"metadata creates partition {index} of a topic with only {len(partitions)} partitions")
    if index >= len(partitions):
        partitions.extend([None] * (index + 1 - len(partitions)))
    directories = record.directories or [MIGRATING_DIRECTORY] * len(record.replicas)
    partitions[index] = PartitionImage(
        record.leader,
        record.leader_epoch,
        record.partition_epoch,
        replicas=_shared(tuple(record.replicas)),
        isr=_shared(tuple(record.isr)),
        directories=_shared(tuple(directories)),
        adding=tuple(record.adding_replicas),
        removing=tuple(record.removing_replicas),
        eligible=tuple(record.eligible_leader_replicas or ()),
        last_known_eligible=tuple(record.last_known_elr or ()),
        recovery_state=record.leader_recovery_state,
        original=tuple(record.original_replicas),
        last_move=_last_move(record.move[0]) if record.move else None,
    )


@lru_cache(maxsize=256)
def _shared(assignment: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return an equal tuple that is already in use, if there is one. Many partitions have the same replicas."""
    return assignment


def _last_move(move: MoveDetails) -> LastMove:
    replicas = (tuple(move.before), tuple(move.after))
    return LastMove(
        move.goal,
        move.reason,
        move.started_ms,
        *replicas,
        move.size,
        move.traffic,
        move.is_pinned,
        MoveState(move.state),
        tuple((left.broker_id, left.at_ms) for left in move.departures),
    )


def _move_details(move: LastMove) -> MoveDetails:
    replicas = (list(move.before), list(move.after))
    return MoveDetails(
        move.goal,
        move.reason,
        move.started_ms,
        *replicas,
        move.size,
        move.traffic,
        move.is_pinned,
        move.state,
        [ReplicaDeparture(*left) for left in move.departures],
    )


def _with_move(partition: PartitionImage, record: PartitionChangeRecord) -> PartitionImage:
    """Update the state of a partition's latest reassignment after a change record, and return the partition.

    A record with move details starts a new reassignment. A running reassignment is cancelled if the partition now has
    different target replicas. Otherwise it is done once no replicas are being added or removed.
    """
    move = _last_move(record.move[0]) if record.move else partition.last_move
    if move is None or move.state is not MoveState.RUNNING:
        return partition
    if tuple(id for id in partition.replicas if id not in partition.removing) != move.after:
        move = move._replace(state=MoveState.CANCELLED)
    elif not partition.adding and not partition.removing:
        move = move._replace(state=MoveState.DONE)
    return partition._replace(last_move=move)


def _open_partition(topic: TopicDelta, index: int) -> PartitionImage:
    partition = topic.partitions[index] if 0 <= index < len(topic.partitions) else None
    if partition is None:
        raise CorruptData(f"metadata changes partition {index} of topic {topic.name}, which does not exist")
    return partition


def apply_partition_change(old: PartitionImage, record: PartitionChangeRecord) -> PartitionImage:
    """Return a partition with a change record applied.

    A record that names a leader bumps the leader epoch, even if the leader stays the same.
    """
    led = record.leader != _NO_LEADER_CHANGE
    adding = old.adding if record.adding_replicas is None else tuple(record.adding_replicas)
    removing = old.removing if record.removing_replicas is None else tuple(record.removing_replicas)
    original = old.original if old.adding or old.removing else old.replicas
    partition = PartitionImage(
        leader=record.leader if led else old.leader,
        leader_epoch=old.leader_epoch + led,
        partition_epoch=old.partition_epoch + 1,
        replicas=old.replicas if record.replicas is None else tuple(record.replicas),
        isr=old.isr if record.isr is None else tuple(record.isr),
        directories=old.directories if record.directories is None else tuple(record.directories),
        adding=adding,
        removing=removing,
        eligible=old.eligible if record.eligible_leader_replicas is None else tuple(record.eligible_leader_replicas),
        last_known_eligible=old.last_known_eligible if record.last_known_elr is None else tuple(record.last_known_elr),
        recovery_state=old.recovery_state
        if record.leader_recovery_state == _NO_RECOVERY_STATE_CHANGE
        else record.leader_recovery_state,
        original=original if adding or removing else (),
        last_move=old.last_move,
    )
    return _with_move(partition, record)


def _replay_change(draft: MetadataDelta, record: PartitionChangeRecord) -> None:
    topic = draft.topic(record.topic_id)
    topic.partitions[record.partition_id] = apply_partition_change(_open_partition(topic, record.partition_id), record)


def _replay_removal(draft: MetadataDelta, record: RemoveTopicRecord) -> None:
    name = draft.remove_topic(record.topic_id)
    settings = draft.configs.discard((ResourceType.TOPIC, name))
    remote_topics.note_deletion(draft, name, record.topic_id, settings or {})
    form = collision_key(name)
    if form is None:
        return
    left = (draft.similar_names.get(form) or frozenset()) - {name}
    draft.similar_names.set_or_discard(form, left)


def _replay_clear(draft: MetadataDelta, record: ClearElrRecord) -> None:
    """Clear the eligible leader replicas of a topic, or of all topics if the name is empty."""
    for id in draft.topic_ids():
        topic = draft.topic(id)
        if record.topic_name and topic.name != record.topic_name:
            continue
        for index, partition in enumerate(topic.partitions):
            if partition is not None and (partition.eligible or partition.last_known_eligible):
                topic.partitions[index] = partition._replace(
                    partition_epoch=partition.partition_epoch + 1, eligible=(), last_known_eligible=()
                )


REPLAY: dict[type, Callable[[MetadataDelta, Any], None]] = {
    TopicRecord: _replay_topic,
    PartitionRecord: _replay_partition,
    PartitionChangeRecord: _replay_change,
    RemoveTopicRecord: _replay_removal,
    ClearElrRecord: _replay_clear,
}


def dump(image: MetadataImage) -> Iterator[MetadataRecord]:
    """Yield the records that recreate all topics and partitions in a snapshot."""
    for topic in image.topics_by_id.values():
        yield TopicRecord(name=topic.name, topic_id=topic.id)
        for index, partition in enumerate(topic.partitions):
            yield partition_record(topic.id, index, partition)


def partition_record(topic_id: bytes, index: int, partition: PartitionImage) -> PartitionRecord:
    """Return the record that holds the whole state of a partition."""
    return PartitionRecord(
        partition_id=index,
        topic_id=topic_id,
        replicas=list(partition.replicas),
        isr=list(partition.isr),
        removing_replicas=list(partition.removing),
        adding_replicas=list(partition.adding),
        leader=partition.leader,
        leader_recovery_state=partition.recovery_state,
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        directories=list(partition.directories),
        eligible_leader_replicas=list(partition.eligible) or None,
        last_known_elr=list(partition.last_known_eligible) or None,
        original_replicas=list(partition.original),
        move=[] if partition.last_move is None else [_move_details(partition.last_move)],
    )
