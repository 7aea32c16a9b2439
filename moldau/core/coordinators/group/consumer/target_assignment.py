"""Computes the target assignment of a KIP-848 group from its subscriptions and the cluster metadata."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Sequence

from moldau.core.coordinators.group.assignors import AssignorMember, PartitionAssignor, Partitions
from moldau.core.coordinators.group.consumer.group import NO_PARTITIONS, ConsumerGroup, ConsumerGroupDraft
from moldau.core.coordinators.group.consumer.records import ConsumerGroupRecordType, TargetEpoch
from moldau.core.metadata.image.metadata_image import MetadataImage


def topic_ids(names: Iterable[str], image: MetadataImage) -> frozenset[bytes]:
    """Return the ids of the named topics. Topics that do not exist are left out."""
    topics = image.topics_by_name
    return frozenset(topics[name].id for name in names if name in topics)


def topics_hash(names: Iterable[str], image: MetadataImage) -> int:
    """Return a signed 64-bit hash of the topics' ids and partition counts, or 0 if none exists.

    Kafka uses a different hash, so a group migrated from Kafka is reassigned once.
    """
    topics = [image.topics_by_name[name] for name in sorted(names) if name in image.topics_by_name]
    if not topics:
        return 0
    digest = hashlib.blake2b(digest_size=8)
    for topic in topics:
        digest.update(topic.id + len(topic.partitions).to_bytes(4, "big"))
    return int.from_bytes(digest.digest(), "big", signed=True)


def preferred_assignor(group: ConsumerGroup, assignors: Sequence[PartitionAssignor]) -> PartitionAssignor:
    """Return the assignor that most members request. The first configured one is the default."""
    votes = Counter(member.assignor for member in group.subscriptions.values() if member.assignor is not None)
    return max(assignors, key=lambda assignor: votes[assignor.name])


def assign(draft: ConsumerGroupDraft, image: MetadataImage, assignor: PartitionAssignor, wall_ms: int) -> None:
    """Compute the target assignment of the current epoch.

    No record is written for a member whose target is unchanged.
    """
    readable = {names: topic_ids(names, image) for names in {draft.topics_of(s) for s in draft.subscriptions.values()}}
    members = {
        member_id: AssignorMember(
            topics=readable[draft.topics_of(subscription)],
            owned=draft.target.get(member_id, NO_PARTITIONS),
            instance_id=subscription.instance_id,
            rack_id=subscription.rack_id,
        )
        for member_id, subscription in draft.subscriptions.items()
    }
    counts = {topic_id: len(image.topics_by_id[topic_id].partitions) for ids in readable.values() for topic_id in ids}
    target: dict[str, Partitions] = assignor.assign(members, counts)
    for member_id in members:
        partitions = target.get(member_id, NO_PARTITIONS)
        if draft.target.get(member_id) != partitions:
            draft.put(ConsumerGroupRecordType.TARGET_OF_MEMBER, partitions, member_id)
    draft.put(ConsumerGroupRecordType.TARGET, TargetEpoch(draft.epoch, wall_ms))
