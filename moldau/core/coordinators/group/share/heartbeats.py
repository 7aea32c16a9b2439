"""Applies heartbeats to a working copy (draft) of a share group.

Share groups have no revocation phase: a member gets its target assignment at once.
"""

from __future__ import annotations

from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.consumer.member import JOINING_EPOCH, LEAVING_EPOCH
from moldau.core.coordinators.group.consumer.target_assignment import topic_ids, topics_hash
from moldau.core.coordinators.group.share.assignor import assign
from moldau.core.coordinators.group.share.group import ShareGroup, partitions_of
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.stored import share_groups as stored


class ShareHeartbeat(NamedTuple):
    """A ShareGroupHeartbeat request. Fields that have not changed are None."""

    group_id: str
    member_id: str
    epoch: int
    topics: list[str] | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""


def check_member(group: ShareGroup, request: ShareHeartbeat, max_size: int) -> Refusal | None:
    """Check the group's size and a heartbeat's member id and epoch. Return Kafka's error, if any."""
    member_id = request.member_id
    epoch = request.epoch
    if member_id not in group.members:
        if epoch != LEAVING_EPOCH and len(group.members) >= max_size:
            text = f"The share group has reached its maximum capacity of {max_size} members."
            return Refusal(ErrorCode.GROUP_MAX_SIZE_REACHED, text)
        if epoch != JOINING_EPOCH:
            text = f"Member {member_id} is not a member of group {group.group_id}."
            return Refusal(ErrorCode.UNKNOWN_MEMBER_ID, text)
    current = group.assignment_of(member_id)
    known = current.member_epoch
    previous = current.previous_member_epoch
    if epoch in (JOINING_EPOCH, LEAVING_EPOCH, known, previous):
        return None
    detail = "" if epoch > known else f", and it does not match the previous member epoch ({previous})"
    return Refusal(
        ErrorCode.FENCED_MEMBER_EPOCH,
        f"The share group member has a {'greater' if epoch > known else 'smaller'} member epoch ({epoch}) than the one "
        f"known by the group coordinator ({known}){detail}. The member must abandon all its partitions and rejoin.",
    )


def bump_epoch(draft: ShareGroup, image: MetadataImage) -> None:
    draft.put(stored.ShareGroupMetadataValue(draft.metadata.epoch + 1, topics_hash(draft.subscribed_names(), image)))


def update_member(draft: ShareGroup, request: ShareHeartbeat, image: MetadataImage) -> None:
    """Store the member, and bump the group epoch if the group needs a new assignment."""
    before = draft.members.get(request.member_id) or stored.ShareGroupMemberMetadataValue(rack_id=None)
    old_names = sorted(before.subscribed_topic_names)
    names = old_names if request.topics is None else sorted(set(request.topics))
    rack_id = request.rack_id or before.rack_id
    member = stored.ShareGroupMemberMetadataValue(rack_id, request.client_id, request.client_host, names)
    if member != before:
        draft.put(member, request.member_id)
    if (
        names != old_names
        or topics_hash(draft.subscribed_names(), image) != draft.metadata.metadata_hash
        or (draft.target.assignment_epoch >= draft.metadata.epoch and _assigned(draft) != _assignable(draft, image))
    ):
        bump_epoch(draft, image)


def update_target(draft: ShareGroup, image: MetadataImage, interval_ms: int, wall_ms: int) -> None:
    """Compute a new target assignment if the current one is outdated and at least `interval_ms` old."""
    is_recent = 0 <= wall_ms - draft.target.assignment_timestamp < interval_ms
    if draft.target.assignment_epoch >= draft.metadata.epoch or (draft.target.assignment_timestamp and is_recent):
        return
    subscriptions = {name: topic_ids(member.subscribed_topic_names, image) for name, member in draft.members.items()}
    for member_id, partitions in assign(subscriptions, _assignable(draft, image)).items():
        topics = [stored.TopicPartition(topic_id, sorted(indexes)) for topic_id, indexes in partitions.items()]
        target = stored.ShareGroupTargetAssignmentMemberValue(topics)
        if target != draft.targets.get(member_id):
            draft.put(target, member_id)
    draft.put(stored.ShareGroupTargetAssignmentMetadataValue(draft.metadata.epoch, wall_ms))


def reconcile(draft: ShareGroup, member_id: str, image: MetadataImage) -> bool:
    """Give a member its target assignment, and return whether its partitions changed."""
    current = draft.assignment_of(member_id)
    target = draft.targets.get(member_id)
    subscribed = topic_ids(draft.members[member_id].subscribed_topic_names, image)
    topics = [
        stored.TopicPartitions(topic.topic_id, topic.partitions)
        for topic in (target.topic_partitions if target else ())
        if topic.topic_id in subscribed
    ]
    epoch = draft.target.assignment_epoch
    is_changed = partitions_of(topics) != partitions_of(current.assigned_partitions)
    if is_changed or epoch != current.member_epoch:
        previous = current.previous_member_epoch if epoch == current.member_epoch else current.member_epoch
        draft.put(stored.ShareGroupCurrentMemberAssignmentValue(epoch, previous, assigned_partitions=topics), member_id)
    return is_changed


def _assigned(group: ShareGroup) -> Partitions:
    """Return all partitions in the group's target assignment."""
    return partitions_of(topic for target in group.targets.values() for topic in target.topic_partitions)


def _assignable(group: ShareGroup, image: MetadataImage) -> Partitions:
    """Return the partitions of subscribed topics whose share state is initialized."""
    subscribed = topic_ids(group.subscribed_names(), image)
    return {topic_id: indexes for topic_id, indexes in group.initialized.items() if topic_id in subscribed}
