"""Holds the state of one KIP-848 group.

    group epoch     rises when subscriptions, members or topics change
    target epoch    the group epoch for which the target assignment was computed
    member epochs   the target epoch that each member has reached

Only `apply` changes the persistent state, both while serving requests and while loading the log. One request may make
several changes that build on each other. It is therefore handled on a draft: a copy of the group that collects a record
for every change.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.consumer.member import (
    CurrentAssignment,
    MemberState,
    MemberSubscription,
    PartitionEpochs,
)
from moldau.core.coordinators.group.consumer.records import (
    ConsumerGroupChange,
    ConsumerGroupRecordType,
    GroupEpoch,
    ResolvedRegex,
    TargetEpoch,
    encode,
)
from moldau.core.coordinators.group.states import ConsumerGroupState
from moldau.core.coordinators.shard import CoordinatorRecord

FIRST_EPOCH = 1
FIRST_TARGET = TargetEpoch(FIRST_EPOCH)
NO_ASSIGNMENT = CurrentAssignment()
NO_PARTITIONS: Partitions = {}


@dataclass(slots=True, eq=False)
class ConsumerGroup:
    """The state of one KIP-848 group.

    Each member has a subscription, a current assignment and a target assignment.
    """

    group_id: str
    epoch: int = FIRST_EPOCH
    topics_hash: int = 0
    subscriptions: dict[str, MemberSubscription] = field(default_factory=dict)
    assignments: dict[str, CurrentAssignment] = field(default_factory=dict)
    target: dict[str, Partitions] = field(default_factory=dict)
    target_epoch: TargetEpoch = FIRST_TARGET
    regexes: dict[str, ResolvedRegex] = field(default_factory=dict)
    instances: dict[str, str] = field(default_factory=dict)  # instance id -> member id
    # The member id by partition. A member owns a partition until it has revoked it.
    owners: dict[tuple[bytes, int], str] = field(default_factory=dict)
    # Whether the log has a TOPICS record, which only Kafka up to 4.0 writes. It is deleted at the next group epoch.
    has_topics_record: bool = False
    # The cluster's topics when `topics_hash` was last checked. While they are unchanged, the hash is not computed
    # again. This field is not persisted.
    seen_topics: Mapping[str, Any] | None = None

    @property
    def state(self) -> ConsumerGroupState:
        if not self.subscriptions:
            return ConsumerGroupState.EMPTY
        epoch = self.target_epoch.epoch
        if self.epoch > epoch:
            return ConsumerGroupState.ASSIGNING
        for member_id in self.subscriptions:
            current = self.current_assignment(member_id)
            if current.state is not MemberState.STABLE or current.epoch != epoch:
                return ConsumerGroupState.RECONCILING
        return ConsumerGroupState.STABLE

    def current_assignment(self, member_id: str) -> CurrentAssignment:
        return self.assignments.get(member_id, NO_ASSIGNMENT)

    def is_free_for(self, member_id: str, topic_id: bytes, partition: int) -> bool:
        """Return whether no other member owns the partition."""
        return self.owners.get((topic_id, partition), member_id) == member_id

    def topics_of(self, subscription: MemberSubscription) -> frozenset[str]:
        """Return the names of the topics that a member subscribes to, whether they exist or not."""
        resolved = self.regexes.get(subscription.regex) if subscription.regex else None
        return subscription.topics if resolved is None else subscription.topics | resolved.topics

    def topics(self) -> frozenset[str]:
        """Return the names of the topics that any member subscribes to."""
        named = {member.topics for member in self.subscriptions.values()}
        patterns = {member.regex for member in self.subscriptions.values()} & self.regexes.keys()
        return frozenset().union(*named, *(self.regexes[pattern].topics for pattern in patterns))

    def apply(self, change: ConsumerGroupChange) -> None:
        """Apply one decoded record to the group's state."""
        kind = change.kind
        name = change.name
        value = change.value
        if kind is ConsumerGroupRecordType.ASSIGNMENT:
            self._set_assignment(name, value)
        elif kind is ConsumerGroupRecordType.MEMBER:
            self._subscribe(name, value)
        elif kind is ConsumerGroupRecordType.TARGET_OF_MEMBER:
            _put(self.target, name, value)
        elif kind is ConsumerGroupRecordType.REGEX:
            _put(self.regexes, name, value)
        elif kind is ConsumerGroupRecordType.TARGET:
            self.target_epoch = value or FIRST_TARGET
        elif kind is ConsumerGroupRecordType.GROUP:
            self.epoch, self.topics_hash = value or GroupEpoch(FIRST_EPOCH)
        else:
            self.has_topics_record = value is not None

    def _subscribe(self, member_id: str, subscription: MemberSubscription | None) -> None:
        """Set or delete a member's subscription, and update the index of instance ids."""
        before = self.subscriptions.get(member_id)
        if before is not None and before.instance_id and self.instances.get(before.instance_id) == member_id:
            del self.instances[before.instance_id]
        _put(self.subscriptions, member_id, subscription)
        if subscription is not None and subscription.instance_id:
            self.instances[subscription.instance_id] = member_id

    def _set_assignment(self, member_id: str, current: CurrentAssignment | None) -> None:
        """Set or delete a member's current assignment, and update the index of partition owners."""
        before = self.assignments.get(member_id)
        if before is not None:
            for partition in _partition_keys(before.assigned, before.revoking):
                if self.owners.get(partition) == member_id:
                    del self.owners[partition]
        _put(self.assignments, member_id, current)
        if current is not None:
            self.owners.update(dict.fromkeys(_partition_keys(current.assigned, current.revoking), member_id))


class ConsumerGroupDraft(ConsumerGroup):
    """A copy of a group that collects, in `records`, a record for every change made to it."""

    __slots__ = ("records",)

    def __init__(self, group: ConsumerGroup) -> None:
        """Copy a consumer group into a draft, which collects a log record for each change."""
        super().__init__(group.group_id)
        self.epoch = group.epoch
        self.topics_hash = group.topics_hash
        self.subscriptions = dict(group.subscriptions)
        self.assignments = dict(group.assignments)
        self.target = dict(group.target)
        self.target_epoch = group.target_epoch
        self.regexes = dict(group.regexes)
        self.instances = dict(group.instances)
        self.owners = dict(group.owners)
        self.has_topics_record = group.has_topics_record
        self.seen_topics = group.seen_topics
        self.records: list[CoordinatorRecord] = []

    def put(self, kind: ConsumerGroupRecordType, value: object, name: str = "") -> None:
        """Apply a change and collect its record."""
        change = ConsumerGroupChange(self.group_id, kind, name, value)
        self.apply(change)
        self.records.append(encode(change))

    def remove_member(self, member_id: str) -> None:
        """Delete a member's records. The assignment goes first, so that no partition ever has an unknown owner."""
        for kind in (
            ConsumerGroupRecordType.ASSIGNMENT,
            ConsumerGroupRecordType.TARGET_OF_MEMBER,
            ConsumerGroupRecordType.MEMBER,
        ):
            self.put(kind, None, member_id)


def _put(place: dict[str, Any], name: str, value: Any) -> None:
    """Set an entry of a dictionary, or delete the entry if `value` is None."""
    if value is None:
        place.pop(name, None)
    else:
        place[name] = value


def _partition_keys(*held: PartitionEpochs) -> Iterable[tuple[bytes, int]]:
    return [(topic_id, partition) for epochs in held for topic_id, indexes in epochs.items() for partition in indexes]
