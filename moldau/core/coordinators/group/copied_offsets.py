"""Decides how a consumer group's offsets are updated from a mirror's source cluster.

Offsets that the mirror has copied are flagged in their records. The mirror may lower or delete these offsets. If a
client has committed an offset in this cluster since the mirror was created, its group has moved here. The mirror never
lowers such an offset.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.records import OffsetAndMetadata, OffsetKey, offset_key, offset_value
from moldau.core.coordinators.group.requests import WRONG_GROUP_TYPE, OffsetToCommit
from moldau.core.coordinators.group.shard import GroupShard
from moldau.core.coordinators.group.states import ClassicGroupState
from moldau.core.coordinators.shard import ClockReading, CoordinatorRecord, CoordinatorResult, read_result

IN_USE = ErrorCode.NON_EMPTY_GROUP
OUTDATED = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC  # the source's offsets cannot be copied while the group is active here


class SourceOffsets(NamedTuple):
    """All offsets that a group has in `topics` at a mirror's source. The names are those of this cluster."""

    group_id: str
    topics: Container[str]
    offsets: Sequence[OffsetToCommit]
    mirror_created_ms: int


def copied_keys(shard: GroupShard, group_id: str, topics: Container[str]) -> list[OffsetKey]:
    """Return the keys of a group's copied offsets in these topics."""
    keys = (OffsetKey(group_id, topic, index) for topic, index in shard.offsets.partitions_of(group_id))
    return [key for key in keys if key.topic in topics and (stored := shard.offsets.get(*key)) and stored.is_copied]


def copy(shard: GroupShard, source: SourceOffsets, waiter: Pending[Any], now: ClockReading) -> CoordinatorResult:
    """Copy a group's changed offsets from a mirror's source cluster to this cluster.

    Nothing is copied while the group has members or an open transaction here. If that leaves the group at a different
    position than at the source, the reply is OUTDATED. In other cases where a local offset is kept, the reply is
    IN_USE.
    """
    group_id = source.group_id
    reply = ErrorCode.NONE
    must_move = False
    if source.offsets and group_id in shard.shares.by_id:
        return read_result(waiter, WRONG_GROUP_TYPE)
    changes: dict[OffsetKey, bytes | None] = dict.fromkeys(copied_keys(shard, group_id, source.topics))
    for topic, topic_id, index, offset, epoch, metadata in source.offsets:
        key = OffsetKey(group_id, topic, index)
        changes.pop(key, None)
        stored = shard.offsets.get(*key)
        if stored and stored.is_copied:
            if stored[:3] == (offset, epoch, metadata):
                continue
        elif stored and stored.committed_ms >= source.mirror_created_ms and stored.offset >= offset:
            reply = IN_USE
            continue
        must_move |= stored is None or stored.offset != offset
        copied = OffsetAndMetadata(offset, epoch, metadata, now.wall_ms, topic_id=topic_id, is_copied=True)
        changes[key] = offset_value(copied)
    if changes and _is_consuming(shard, group_id):
        return read_result(waiter, OUTDATED if must_move else IN_USE)
    records = [CoordinatorRecord(offset_key(key), value) for key, value in changes.items()]
    return CoordinatorResult(records, [(waiter, reply)], after_commit=True, only_records=True)


def _is_consuming(shard: GroupShard, group_id: str) -> bool:
    """Return whether a group has members, or has offsets in an open transaction."""
    if shard.offsets.has_pending(group_id):
        return True
    if group_id in shard.consumers.by_id:
        return bool(shard.consumers.by_id[group_id].subscriptions)
    return group_id in shard.groups and shard.groups[group_id].state is not ClassicGroupState.EMPTY
