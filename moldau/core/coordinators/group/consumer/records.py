"""Encodes and decodes the records of KIP-848 groups in `__consumer_offsets`, as Kafka 4.3 writes them.

A decoded record is a `ConsumerGroupChange`. It has a record type, a name and the new value. The name is a member id, a
regular expression, or empty. A value of None is a tombstone.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Any, NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.consumer.member import (
    NO_EPOCH,
    ClassicMemberInfo,
    CurrentAssignment,
    MemberState,
    MemberSubscription,
    PartitionEpochs,
)
from moldau.core.coordinators.shard import CoordinatorRecord, decode_value, encode_record
from moldau.core.protocol import codec
from moldau.core.protocol.schema import declared_in
from moldau.core.protocol.stored import consumer_groups as stored

_INT16 = struct.Struct(">h")
_VERSION = _INT16.pack(0)


class ConsumerGroupRecordType(IntEnum):
    """Kafka's record type numbers."""

    GROUP = 3
    TOPICS = 4
    MEMBER = 5
    TARGET = 6
    TARGET_OF_MEMBER = 7
    ASSIGNMENT = 8
    REGEX = 16


class GroupEpoch(NamedTuple):
    """The group epoch, and the hash of the subscribed topics at that epoch."""

    epoch: int
    topics_hash: int = 0


class TargetEpoch(NamedTuple):
    """The group epoch for which the target assignment was computed, and when (wall clock)."""

    epoch: int
    made_ms: int = 0


class ResolvedRegex(NamedTuple):
    """The topics that a regular expression matched, at metadata offset `version`."""

    topics: frozenset[str]
    version: int = 0
    resolved_ms: int = 0


class ConsumerGroupChange(NamedTuple):
    group_id: str
    kind: ConsumerGroupRecordType
    name: str
    value: Any


_KEYS = declared_in([stored], "coordinator-key")
_VALUES = declared_in([stored], "coordinator-value")
# The keys of these types hold only the group id.
_OF_GROUPS = frozenset({ConsumerGroupRecordType.GROUP, ConsumerGroupRecordType.TOPICS, ConsumerGroupRecordType.TARGET})


def encode(change: ConsumerGroupChange) -> CoordinatorRecord:
    group_id, kind, name, value = change
    key = _KEYS[kind](group_id) if kind in _OF_GROUPS else _KEYS[kind](group_id, name)
    return encode_record(key, None if value is None else _WRITERS[kind](value))


def parse(record: CoordinatorRecord) -> ConsumerGroupChange | None:
    """Decode a record of a KIP-848 group. Return None for other record types.

    Raise CorruptData if the record is damaged.
    """
    number = _INT16.unpack_from(record.key)[0] if len(record.key) >= _INT16.size else 0
    if number not in _KEYS:
        return None
    kind = ConsumerGroupRecordType(number)
    key, _ = codec.decoder(_KEYS[kind], 0)(record.key, 2, len(record.key))
    if kind in _OF_GROUPS:
        name = ""
    elif kind is ConsumerGroupRecordType.REGEX:
        name = key.regular_expression
    else:
        name = key.member_id
    if record.value is None:
        return ConsumerGroupChange(key.group_id, kind, name, None)
    if record.value[:2] != _VERSION:
        raise CorruptData(f"a record of type {number} has an unknown version: {record.value[:2].hex()}")
    value = _READERS[kind](decode_value(_VALUES[kind], record.value, 0))
    return ConsumerGroupChange(key.group_id, kind, name, value)


def _write_subscription(value: MemberSubscription) -> stored.ConsumerGroupMemberMetadataValue:
    classic = None
    if value.classic is not None:
        protocols = [stored.ClassicProtocol(name, metadata) for name, metadata in value.classic.protocols]
        classic = stored.ClassicMemberMetadata(value.classic.session_timeout_ms, protocols)
    return stored.ConsumerGroupMemberMetadataValue(
        instance_id=value.instance_id,
        rack_id=value.rack_id,
        client_id=value.client_id,
        client_host=value.client_host,
        subscribed_topic_names=sorted(value.topics),
        subscribed_topic_regex=value.regex,
        rebalance_timeout_ms=value.rebalance_timeout_ms,
        server_assignor=value.assignor,
        classic_member_metadata=classic,
    )


def _read_subscription(value: stored.ConsumerGroupMemberMetadataValue) -> MemberSubscription:
    classic = None
    if value.classic_member_metadata is not None:
        offered = value.classic_member_metadata.supported_protocols
        protocols = tuple((protocol.name, protocol.metadata) for protocol in offered)
        classic = ClassicMemberInfo(value.classic_member_metadata.session_timeout_ms, protocols)
    return MemberSubscription(
        instance_id=value.instance_id,
        rack_id=value.rack_id,
        client_id=value.client_id,
        client_host=value.client_host,
        rebalance_timeout_ms=value.rebalance_timeout_ms,
        topics=frozenset(value.subscribed_topic_names),
        regex=value.subscribed_topic_regex or "",
        assignor=value.server_assignor,
        classic=classic,
    )


def _write_target(value: Partitions) -> stored.ConsumerGroupTargetAssignmentMemberValue:
    return stored.ConsumerGroupTargetAssignmentMemberValue(
        [stored.TopicPartition(topic_id, sorted(value[topic_id])) for topic_id in sorted(value)]
    )


def _read_target(value: stored.ConsumerGroupTargetAssignmentMemberValue) -> Partitions:
    return {topic.topic_id: frozenset(topic.partitions) for topic in value.topic_partitions if topic.partitions}


def _write_assignment(value: CurrentAssignment) -> stored.ConsumerGroupCurrentMemberAssignmentValue:
    return stored.ConsumerGroupCurrentMemberAssignmentValue(
        member_epoch=value.epoch,
        previous_member_epoch=value.previous_epoch,
        state=value.state,
        assigned_partitions=_write_epochs(value.assigned),
        partitions_pending_revocation=_write_epochs(value.revoking),
    )


def _write_epochs(epochs: PartitionEpochs) -> list[stored.TopicPartitions]:
    written = []
    for topic_id in sorted(epochs):
        partitions = sorted(epochs[topic_id].items())
        indexes = [partition for partition, _ in partitions]
        since = [epoch for _, epoch in partitions]
        written.append(stored.TopicPartitions(topic_id, indexes, since))
    return written


def _read_assignment(value: stored.ConsumerGroupCurrentMemberAssignmentValue) -> CurrentAssignment:
    state = MemberState(value.state) if value.state in _STATES else MemberState.UNKNOWN
    return CurrentAssignment(
        epoch=value.member_epoch,
        previous_epoch=value.previous_member_epoch,
        state=state,
        assigned=_read_epochs(value.assigned_partitions, value.member_epoch),
        revoking=_read_epochs(value.partitions_pending_revocation, value.member_epoch),
    )


def _read_epochs(topics: list[stored.TopicPartitions], member_epoch: int) -> PartitionEpochs:
    """Convert stored partitions into a mapping from each partition to its assignment epoch."""
    epochs: dict[bytes, dict[int, int]] = {}
    for topic in topics:
        # Kafka 4.2 and older store no assignment epochs, so use the member epoch instead. This is safe: at worst, a
        # commit with an older epoch is rejected.
        since = topic.assignment_epochs
        if since is None or len(since) != len(topic.partitions):
            since = [max(member_epoch, NO_EPOCH)] * len(topic.partitions)
        if topic.partitions:
            epochs[topic.topic_id] = dict(zip(topic.partitions, since, strict=True))
    return epochs


_STATES = frozenset(MemberState)

_WRITERS: Mapping[ConsumerGroupRecordType, Callable[[Any], Any]] = {
    ConsumerGroupRecordType.GROUP: lambda value: stored.ConsumerGroupMetadataValue(*value),
    ConsumerGroupRecordType.MEMBER: _write_subscription,
    ConsumerGroupRecordType.TARGET: lambda value: stored.ConsumerGroupTargetAssignmentMetadataValue(*value),
    ConsumerGroupRecordType.TARGET_OF_MEMBER: _write_target,
    ConsumerGroupRecordType.ASSIGNMENT: _write_assignment,
    ConsumerGroupRecordType.REGEX: lambda value: stored.ConsumerGroupRegularExpressionValue(
        sorted(value.topics), value.version, value.resolved_ms
    ),
}
_READERS: Mapping[ConsumerGroupRecordType, Callable[[Any], Any]] = {
    ConsumerGroupRecordType.GROUP: lambda value: GroupEpoch(value.epoch, value.metadata_hash),
    ConsumerGroupRecordType.TOPICS: lambda value: value,
    ConsumerGroupRecordType.MEMBER: _read_subscription,
    ConsumerGroupRecordType.TARGET: lambda value: TargetEpoch(value.assignment_epoch, value.assignment_timestamp),
    ConsumerGroupRecordType.TARGET_OF_MEMBER: _read_target,
    ConsumerGroupRecordType.ASSIGNMENT: _read_assignment,
    ConsumerGroupRecordType.REGEX: lambda value: ResolvedRegex(frozenset(value.topics), value.version, value.timestamp),
}
