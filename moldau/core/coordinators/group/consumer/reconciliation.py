"""Reconciliation: each heartbeat moves a member one step towards its target assignment.

- A member that owns partitions outside its target is in UNREVOKED_PARTITIONS until it confirms their revocation.
- A member that lacks partitions gets those that are free. It is in UNRELEASED_PARTITIONS while others own the rest.
- A member that owns exactly its target is STABLE, at the target epoch.

A partition belongs to a member until the member confirms the revocation or is removed. So no partition ever has two
owners.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import replace
from typing import NamedTuple

from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.consumer.member import CurrentAssignment, MemberState, PartitionEpochs, overlaps

_STABLE = MemberState.STABLE
_UNREVOKED = MemberState.UNREVOKED_PARTITIONS
_UNRELEASED = MemberState.UNRELEASED_PARTITIONS

_NOTHING: frozenset[int] = frozenset()


class MemberTarget(NamedTuple):
    """A member's target assignment.

    `readable` holds the ids of the subscribed topics. Partitions of other topics are not assigned.
    """

    epoch: int
    partitions: Partitions
    readable: Container[bytes]


def is_reconciled(current: CurrentAssignment, epoch: int) -> bool:
    """Return whether a member has reached the target assignment of `epoch`."""
    return current.state is _STABLE and current.epoch == epoch


def reconcile(
    current: CurrentAssignment,
    goal: MemberTarget,
    owned: Partitions | None,
    is_free: Callable[[bytes, int], bool],
    *,
    changed: bool,
) -> CurrentAssignment:
    """Move a member one step towards its target, and return its new current assignment.

    `owned` holds the partitions reported by the member, or None if it sent no report. The callback `is_free` returns
    True for a partition with no other owner. `changed` is true if the member's subscription has just changed.
    """
    if is_reconciled(current, goal.epoch) or (current.is_revoking and _still_owns(current.revoking, owned)):
        return _without_unsubscribed(current, goal, owned) if changed else current
    return _next_assignment(current, goal, owned, is_free)


def _still_owns(revoking: PartitionEpochs, owned: Partitions | None) -> bool:
    """Return whether a member may still own a partition that it was told to revoke."""
    return owned is None or overlaps(revoking, owned)


def _next_assignment(
    current: CurrentAssignment, goal: MemberTarget, owned: Partitions | None, is_free: Callable[[bytes, int], bool]
) -> CurrentAssignment:
    """Return a member's next assignment on the way to its target.

    The member must first revoke the partitions that are not in its target. Then it gets the target's free partitions.
    """
    kept: dict[bytes, dict[int, int]] = {}
    revoking: dict[bytes, dict[int, int]] = {}
    for topic_id, epochs in current.assigned.items():
        wanted = goal.partitions.get(topic_id, _NOTHING) if topic_id in goal.readable else _NOTHING
        for partition, since in epochs.items():
            (kept if partition in wanted else revoking).setdefault(topic_id, {})[partition] = since
    if revoking and _still_owns(revoking, owned):
        # Raise the member's epoch if it has just confirmed an earlier revocation. Never exceed the target epoch, which
        # may be unchanged if the member only unsubscribed from a topic.
        epoch = min(current.epoch + 1, goal.epoch) if current.is_revoking else current.epoch
        return _moved(current, epoch, _UNREVOKED, kept, revoking)
    state = _STABLE
    for topic_id, partitions in goal.partitions.items():
        if topic_id not in goal.readable:
            continue
        for partition in partitions.difference(kept.get(topic_id, ())):
            if is_free(topic_id, partition):
                kept.setdefault(topic_id, {})[partition] = goal.epoch
            else:
                state = _UNRELEASED
    return _moved(current, goal.epoch, state, kept, {})


def _without_unsubscribed(
    current: CurrentAssignment, goal: MemberTarget, owned: Partitions | None
) -> CurrentAssignment:
    """Revoke the partitions of unsubscribed topics without waiting for a new target assignment."""
    unsubscribed = {topic_id: epochs for topic_id, epochs in current.assigned.items() if topic_id not in goal.readable}
    if not unsubscribed:
        return current
    kept = {topic_id: epochs for topic_id, epochs in current.assigned.items() if topic_id not in unsubscribed}
    revoking = dict(current.revoking)
    for topic_id, epochs in unsubscribed.items():
        revoking[topic_id] = {**revoking.get(topic_id, {}), **epochs}
    if _still_owns(revoking, owned):
        return replace(current, state=_UNREVOKED, assigned=kept, revoking=revoking)
    return replace(current, assigned=kept)


def _moved(
    current: CurrentAssignment, epoch: int, state: MemberState, assigned: PartitionEpochs, revoking: PartitionEpochs
) -> CurrentAssignment:
    """Return a new assignment that remembers the current epoch as its previous epoch."""
    # If the response with a new epoch is lost, the member sends its previous epoch again. The previous epoch is
    # accepted until the next reconciliation step, even if that step does not change the epoch.
    return CurrentAssignment(
        epoch=epoch, previous_epoch=current.epoch, state=state, assigned=assigned, revoking=revoking
    )
