"""Expires committed offsets and empty groups, in small steps.

An offset expires at the end of its retention period. For a classic group, the period normally starts when the group
becomes empty. If no member ever joined, or if a stable group no longer subscribes to the topic, the period starts at
the offset's commit. For a KIP-848 group, the period always starts at the commit, but the offsets of subscribed topics
are kept. An expiry time in the commit (OffsetCommit up to v4) replaces the retention period. Offsets of deleted topics
expire at once. This covers topics that were deleted while the group had no coordinator. An offset that a mirror has
copied does not expire until the mirror is promoted.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from moldau.core.base.ids import ZERO_UUID
from moldau.core.coordinators.group import records
from moldau.core.coordinators.group.classic.group import ClassicGroup
from moldau.core.coordinators.group.config import GroupConfig
from moldau.core.coordinators.group.consumer.manager import ConsumerGroupManager
from moldau.core.coordinators.group.consumer.migration import tombstones
from moldau.core.coordinators.group.offsets import OffsetStore
from moldau.core.coordinators.group.records import OffsetAndMetadata, OffsetKey
from moldau.core.coordinators.group.states import ClassicGroupState
from moldau.core.coordinators.shard import CoordinatorRecord, CoordinatorResult
from moldau.core.metadata.mirrors.mirrored_topics import mirror_of

# Offsets per step, and the pause between steps, so that a large check does not block the event loop.
STEP_OFFSETS = 2000
STEP_PAUSE_MS = 5
# How many times per retention period the commit time of a mirrored offset is renewed. When the mirror is promoted, the
# offset then still has most of its retention period left.
RENEWALS = 10


@dataclass(slots=True, eq=False)
class OffsetExpiry:
    """Periodically checks the groups of a shard for expired offsets."""

    groups: Mapping[str, ClassicGroup]
    consumers: ConsumerGroupManager
    offsets: OffsetStore
    config: GroupConfig
    left: list[str] = field(default_factory=list)  # groups still to look at in this round

    def step(self, wall_ms: int, out: CoordinatorResult) -> int:
        """Check the next groups, and add tombstones for expired offsets and groups to `out`.

        Return the milliseconds until the next step.
        """
        if not self.left:
            self.left = [*self.groups, *self.consumers.by_id]
        budget = STEP_OFFSETS
        while self.left:
            if budget <= 0:
                return STEP_PAUSE_MS
            group_id = self.left.pop()
            group = self.groups.get(group_id)
            consumers = self.consumers.by_id.get(group_id)
            if group is not None:
                budget -= 1 + self._expire_classic(group, wall_ms, out)
            elif consumers is not None:
                topics = self.consumers.topics_in_use(consumers) or frozenset()
                looked_at, kept = self._expire_offsets(group_id, topics, -1, wall_ms, out)
                if not consumers.subscriptions and not kept and not self.offsets.has_pending(group_id):
                    out.records += tombstones(consumers)
                budget -= 1 + looked_at
        return self.config.offsets_retention_check_interval_ms

    def _expire_classic(self, group: ClassicGroup, wall_ms: int, out: CoordinatorResult) -> int:
        """Expire a classic group's offsets, and return how many were checked.

        The group itself is deleted if it has no members and no offsets left.
        """
        group_id = group.group_id
        is_empty = group.state is ClassicGroupState.EMPTY
        # Without a protocol type no member ever joined: the group only holds offsets.
        topics: frozenset[str] = frozenset()
        if group.protocol_type is not None and not is_empty:
            subscribed = self.consumers.topics_in_use(group) if group.state is ClassicGroupState.STABLE else None
            if subscribed is None:
                return 0  # keep all offsets: the group is rebalancing, or its subscriptions are unknown
            topics = subscribed
        since_ms = group.state_since_ms if group.protocol_type is not None and is_empty else -1
        looked_at, kept = self._expire_offsets(group_id, topics, since_ms, wall_ms, out)
        is_unused = is_empty and not kept and not group.members.pending
        if is_unused and not self.offsets.has_pending(group_id):
            out.records.append(records.group_tombstone(group_id))
        return looked_at

    def _expire_offsets(
        self, group_id: str, topics: frozenset[str], since_ms: int, wall_ms: int, out: CoordinatorResult
    ) -> tuple[int, bool]:
        """Expire a group's offsets, and return (offsets checked, whether any remain).

        `topics` holds the subscribed topics. `since_ms` is the start of the retention period. If it is -1, the period
        starts at each offset's commit.
        """
        looked_at = 0
        kept = False
        for topic, partition, offset in self.offsets.of_group(group_id):
            looked_at += 1
            key = OffsetKey(group_id, topic, partition)
            if self._needs_renewal(key, offset, wall_ms):
                renewed = records.offset_value(offset._replace(committed_ms=wall_ms))
                out.records.append(CoordinatorRecord(records.offset_key(key), renewed))
                kept = True
                continue
            is_used = topic in topics or not self._is_expired(offset, since_ms, wall_ms)
            if (is_used and not self._is_gone(offset.topic_id)) or self.offsets.is_pending(key):
                kept = True
            else:
                out.records.append(CoordinatorRecord(records.offset_key(key), None))
        return looked_at, kept

    def _needs_renewal(self, key: OffsetKey, offset: OffsetAndMetadata, wall_ms: int) -> bool:
        """Return whether an offset was copied by an active mirror, and is old enough to get a new commit time."""
        if not offset.is_copied or self.offsets.is_pending(key) or not mirror_of(self.consumers.image, key.topic):
            return False
        return (wall_ms - offset.committed_ms) * RENEWALS >= self.config.offsets_retention_ms

    def _is_gone(self, topic_id: bytes) -> bool:
        """Return whether the topic with this id was deleted. ZERO_UUID stands for an unknown id."""
        return topic_id != ZERO_UUID and topic_id not in self.consumers.image.topics_by_id

    def _is_expired(self, offset: OffsetAndMetadata, since_ms: int, wall_ms: int) -> bool:
        if offset.expires_ms != records.NO_EXPIRY:
            return wall_ms >= offset.expires_ms
        base_ms = max(since_ms, offset.committed_ms) if since_ms < 0 or offset.is_copied else since_ms
        return wall_ms - base_ms >= self.config.offsets_retention_ms
