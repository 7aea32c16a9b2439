"""The state of one share group: the latest value of each of its records in `__consumer_offsets`.

A request is handled on a draft: a copy of the group that collects a record for every change.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.consumer.group import FIRST_EPOCH
from moldau.core.coordinators.group.states import ConsumerGroupState
from moldau.core.coordinators.shard import CoordinatorRecord, decode_value, encode_record, leading_int16
from moldau.core.protocol import codec
from moldau.core.protocol.schema import declared_in
from moldau.core.protocol.stored import share_groups as stored

_KEYS = declared_in([stored], "coordinator-key")
_VALUES = declared_in([stored], "coordinator-value")
# These tables map each key type to its field in ShareGroup. Keep their order: tombstones are written in this order, and
# Kafka cannot replay them in any other.
_OF_MEMBER: dict[type[Any], str] = {
    stored.ShareGroupCurrentMemberAssignmentKey: "assignments",
    stored.ShareGroupTargetAssignmentMemberKey: "targets",
    stored.ShareGroupMemberMetadataKey: "members",
}
_OF_GROUP: dict[type[Any], str] = {
    stored.ShareGroupTargetAssignmentMetadataKey: "target",
    stored.ShareGroupStatePartitionMetadataKey: "topics",
    stored.ShareGroupMetadataKey: "metadata",
}
_KEY_OF_VALUE = {_VALUES[kind]: key for kind, key in _KEYS.items()}
_NO_ASSIGNMENT = stored.ShareGroupCurrentMemberAssignmentValue(previous_member_epoch=-1)


@dataclass(slots=True)
class ShareGroup:
    """The state of one share group.

    The stored values are replaced, never changed in place. Only a copy from `draft` collects `records`.
    """

    group_id: str
    metadata: stored.ShareGroupMetadataValue = field(
        default_factory=lambda: stored.ShareGroupMetadataValue(FIRST_EPOCH)
    )
    target: stored.ShareGroupTargetAssignmentMetadataValue = field(
        default_factory=lambda: stored.ShareGroupTargetAssignmentMetadataValue(FIRST_EPOCH)
    )
    topics: stored.ShareGroupStatePartitionMetadataValue = field(
        default_factory=stored.ShareGroupStatePartitionMetadataValue
    )
    members: dict[str, stored.ShareGroupMemberMetadataValue] = field(default_factory=dict)
    targets: dict[str, stored.ShareGroupTargetAssignmentMemberValue] = field(default_factory=dict)
    assignments: dict[str, stored.ShareGroupCurrentMemberAssignmentValue] = field(default_factory=dict)
    records: list[CoordinatorRecord] = field(default_factory=list)

    @property
    def state(self) -> ConsumerGroupState:
        return ConsumerGroupState.STABLE if self.members else ConsumerGroupState.EMPTY

    @property
    def initialized(self) -> Partitions:
        """The partitions that have state at their share coordinators, and so can be assigned."""
        return partitions_of(self.topics.initialized_topics)

    def subscribed_names(self) -> set[str]:
        return {name for member in self.members.values() for name in member.subscribed_topic_names}

    def assignment_of(self, member_id: str) -> stored.ShareGroupCurrentMemberAssignmentValue:
        return self.assignments.get(member_id, _NO_ASSIGNMENT)

    def apply(self, key: Any, value: Any) -> None:
        """Replay one record."""
        if name := _OF_GROUP.get(type(key)):
            setattr(self, name, getattr(ShareGroup(self.group_id), name) if value is None else value)
        elif value is None:
            getattr(self, _OF_MEMBER[type(key)]).pop(key.member_id, None)
        else:
            getattr(self, _OF_MEMBER[type(key)])[key.member_id] = value

    # Drafts

    def draft(self) -> ShareGroup:
        """Return an independent copy of the group, which collects a record for each change."""
        return replace(
            self, members=dict(self.members), targets=dict(self.targets), assignments=dict(self.assignments), records=[]
        )

    def put(self, value: object, *member_id: str) -> None:
        """Store a value for the group, or for a member if an id is given, and collect its record."""
        self._write(_KEY_OF_VALUE[type(value)](self.group_id, *member_id), value)

    def remove_member(self, member_id: str) -> None:
        for key in _OF_MEMBER:
            self._write(key(self.group_id, member_id), None)

    def delete(self) -> None:
        """Write the tombstones that delete the group, which must have no members."""
        for key in _OF_GROUP:
            self._write(key(self.group_id), None)

    def _write(self, key: object, value: object) -> None:
        self.apply(key, value)
        self.records.append(encode_record(key, value))


def parse(record: CoordinatorRecord) -> tuple[Any, Any] | None:
    """Decode the key and value of a share group's record. Return None for other record types.

    Raise CorruptData if the record is damaged.
    """
    kind = leading_int16(record.key)
    if kind not in _KEYS:
        return None
    key = codec.decoder(_KEYS[kind], 0)(record.key, 2, len(record.key))[0]
    return key, None if record.value is None else decode_value(_VALUES[kind], record.value, 0)


def partitions_of(topics: Iterable[Any]) -> Partitions:
    """Return the partitions by topic id, from structs that have `topic_id` and `partitions`."""
    combined: dict[bytes, set[int]] = {}
    for topic in topics:
        combined.setdefault(topic.topic_id, set()).update(topic.partitions)
    return {topic_id: frozenset(indexes) for topic_id, indexes in combined.items() if indexes}
