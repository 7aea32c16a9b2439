"""Converts groups between the classic and the KIP-848 protocol while they have members.

A classic group is upgraded when a KIP-848 member joins, and downgraded when the last such member leaves.

In both directions every member keeps its id and partitions. Classic members are told to rejoin, which is how they learn
their new assignment.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.coordinators.group import records
from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.classic.group import ClassicGroup
from moldau.core.coordinators.group.classic.member import ClassicGroupMember
from moldau.core.coordinators.group.classic.subscription import CONSUMER
from moldau.core.coordinators.group.config import GroupConfig
from moldau.core.coordinators.group.consumer import consumer_protocol
from moldau.core.coordinators.group.consumer.group import NO_PARTITIONS, ConsumerGroup, ConsumerGroupDraft
from moldau.core.coordinators.group.consumer.member import (
    ClassicMemberInfo,
    CurrentAssignment,
    MemberState,
    MemberSubscription,
    PartitionEpochs,
    owned_partitions,
)
from moldau.core.coordinators.group.consumer.records import ConsumerGroupRecordType, GroupEpoch, TargetEpoch
from moldau.core.coordinators.group.consumer.target_assignment import topics_hash
from moldau.core.coordinators.group.requests import JoinResult
from moldau.core.coordinators.group.states import ClassicGroupState
from moldau.core.coordinators.group.tenant_topics import prefix_of, subscription_of
from moldau.core.coordinators.shard import CoordinatorRecord, CoordinatorResult
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.messages.consumer_protocol import ConsumerProtocolAssignment, ConsumerProtocolSubscription
from moldau.core.protocol.stored.groups import GroupMetadataValue, MemberMetadata
from moldau.security.tenants.tenant import owner_of

UPGRADING = frozenset({"upgrade", "bidirectional"})
DOWNGRADING = frozenset({"downgrade", "bidirectional"})

# The user data of these assignors holds only the previous partitions, so dropping it loses nothing.
_WITHOUT_STATE_OF_THEIR_OWN = frozenset({"sticky", "cooperative-sticky"})


def upgraded(classic: ClassicGroup, config: GroupConfig, image: MetadataImage) -> ConsumerGroupDraft | Refusal:
    """Convert a non-empty classic group into a draft of a KIP-848 group, or return an error.

    The generation becomes the group epoch.
    """
    problem = _why_not_upgraded(classic, config)
    if problem is not None:
        return _refused(classic, problem)
    group = ConsumerGroupDraft(ConsumerGroup(classic.group_id))
    generation = max(classic.generation, 1)
    prefix = prefix_of(image, classic.group_id)
    targets: dict[str, Partitions] = {}
    owned: dict[str, Partitions] = {}
    try:
        for member in classic.members:
            metadata = consumer_protocol.read(
                ConsumerProtocolSubscription, member.metadata(classic.protocol) or member.protocols[0][1]
            )
            owned[member.member_id] = consumer_protocol.owned_of(metadata, image, prefix)
            group.put(ConsumerGroupRecordType.MEMBER, _subscription(member, metadata, prefix), member.member_id)
            targets[member.member_id] = _assigned(member, classic.protocol, image, prefix)
    except CorruptData:
        return _refused(classic, "the embedded consumer protocol is malformed")
    except _CustomAssignorData:
        return _refused(
            classic,
            "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default "
            "assignor before re-attempting the upgrade",
        )
    # During a rebalance, members may have no assignment yet. In that case, store 0 as the hash of the group's topics,
    # which forces a new target assignment.
    is_stable = classic.state is ClassicGroupState.STABLE
    group.put(
        ConsumerGroupRecordType.GROUP, GroupEpoch(generation, topics_hash(group.topics(), image) if is_stable else 0)
    )
    for member_id, partitions in targets.items():
        group.put(ConsumerGroupRecordType.TARGET_OF_MEMBER, partitions, member_id)
    group.put(ConsumerGroupRecordType.TARGET, TargetEpoch(generation))
    for member_id, partitions in targets.items():
        assigned = _free_for_member(group, member_id, partitions, generation)
        group.put(
            ConsumerGroupRecordType.ASSIGNMENT,
            CurrentAssignment(epoch=generation, previous_epoch=generation, assigned=assigned),
            member_id,
        )
    for member_id, partitions in owned.items():
        # A member with a cooperative assignor keeps consuming its old partitions during a rebalance. Mark any that are
        # not in its assignment as being revoked, so that no other member gets them yet.
        current = group.current_assignment(member_id)
        others = {
            topic_id: indexes.difference(current.assigned.get(topic_id, ())) for topic_id, indexes in partitions.items()
        }
        revoking = _free_for_member(group, member_id, others, generation)
        if revoking:
            state = MemberState.UNREVOKED_PARTITIONS
            group.put(ConsumerGroupRecordType.ASSIGNMENT, replace(current, state=state, revoking=revoking), member_id)
    return group


def _free_for_member(group: ConsumerGroup, member_id: str, partitions: Partitions, epoch: int) -> PartitionEpochs:
    """Return the given partitions that no other member owns, each marked as assigned at `epoch`."""
    free = {
        topic_id: {index: epoch for index in indexes if group.is_free_for(member_id, topic_id, index)}
        for topic_id, indexes in partitions.items()
    }
    return {topic_id: epochs for topic_id, epochs in free.items() if epochs}


def _why_not_upgraded(classic: ClassicGroup, config: GroupConfig) -> str | None:
    if config.consumer_migration_policy.lower() not in UPGRADING:
        return "online upgrade is disabled"
    if classic.protocol_type != CONSUMER:
        return "the group does not use the consumer embedded protocol"
    if len(classic.members) > config.consumer_max_size:
        return "the group size exceeds the consumer group maximum size"
    return None


def _refused(classic: ClassicGroup, why: str) -> Refusal:
    message = f"Cannot upgrade classic group {classic.group_id} to consumer group because {why}."
    return Refusal(ErrorCode.GROUP_ID_NOT_FOUND, message)


def ask_waiters_to_rejoin(classic: ClassicGroup, out: CoordinatorResult) -> None:
    """Tell the waiting members of an upgraded group to rejoin."""
    again = ErrorCode.REBALANCE_IN_PROGRESS
    for member in classic.members:
        classic.members.complete_join(member, JoinResult(error=again, member_id=member.member_id), out)
        classic.members.complete_sync(member, again, out)


class _CustomAssignorData(Exception):
    """An assignment has user data, which an upgrade would lose."""


def _subscription(member: ClassicGroupMember, wanted: ConsumerProtocolSubscription, prefix: str) -> MemberSubscription:
    """Convert a classic group member's subscription for use in a KIP-848 consumer group."""
    return MemberSubscription(
        instance_id=member.instance_id,
        rack_id=wanted.rack_id,
        client_id=member.client_id,
        client_host=member.client_host,
        rebalance_timeout_ms=member.rebalance_timeout_ms,
        topics=subscription_of(wanted.topics, prefix),
        classic=ClassicMemberInfo(member.session_timeout_ms, member.protocols),
    )


def _assigned(member: ClassicGroupMember, protocol: str | None, image: MetadataImage, prefix: str) -> Partitions:
    """Decode a classic member's assignment. Raise _CustomAssignorData if user data would be lost."""
    if not member.assignment:
        return NO_PARTITIONS
    assignment = consumer_protocol.read(ConsumerProtocolAssignment, member.assignment)
    if assignment.user_data and protocol not in _WITHOUT_STATE_OF_THEIR_OWN:
        raise _CustomAssignorData
    return consumer_protocol.assigned_of(assignment, image, prefix)


def may_downgrade(group: ConsumerGroup, config: GroupConfig) -> bool:
    """Return whether only classic members are left and the settings allow a downgrade."""
    members = group.subscriptions.values()
    return (
        config.consumer_migration_policy.lower() in DOWNGRADING
        and 0 < len(members) <= config.max_size
        and all(member.classic is not None for member in members)
    )


def downgraded(group: ConsumerGroup, image: MetadataImage, wall_ms: int) -> list[CoordinatorRecord]:
    """Return the records that replace a KIP-848 group with a classic group.

    The classic group has no leader, which forces it to rebalance.
    """
    offers = Counter(name for member in group.subscriptions.values() for name in _offered(member))
    common = [name for name, count in offers.items() if count == len(group.subscriptions)]
    protocol = common[0] if common else None
    tenant = owner_of(image.tenants, group.group_id)
    members = []
    for member_id, subscription in group.subscriptions.items():
        classic = subscription.classic
        assert classic is not None
        metadata = _offered(subscription).get(protocol or "", classic.protocols[0][1])
        # Store the owned partitions instead of the target. The member consumes them until it rejoins, and the group may
        # be upgraded again before that.
        held = owned_partitions(group.current_assignment(member_id))
        members.append(
            MemberMetadata(
                member_id=member_id,
                group_instance_id=subscription.instance_id,
                client_id=subscription.client_id,
                client_host=subscription.client_host,
                rebalance_timeout=subscription.rebalance_timeout_ms,
                session_timeout=classic.session_timeout_ms,
                subscription=metadata,
                assignment=consumer_protocol.write_assignment(
                    held, image, consumer_protocol.version_of(metadata), tenant
                ),
            )
        )
    # Use the highest member epoch as the generation. Members with that epoch then get REBALANCE_IN_PROGRESS rather than
    # ILLEGAL_GENERATION.
    generation = max(group.current_assignment(member_id).epoch for member_id in group.subscriptions)
    value = GroupMetadataValue(CONSUMER, max(generation, 1), protocol, None, wall_ms, members)
    return [*tombstones(group), records.group_metadata(group.group_id, value)]


def _offered(subscription: MemberSubscription) -> dict[str, bytes]:
    """Return a classic member's metadata by protocol name. A KIP-848 member has none."""
    return dict(subscription.classic.protocols) if subscription.classic is not None else {}


def tombstones(group: ConsumerGroup) -> list[CoordinatorRecord]:
    """Return the tombstones that delete a group and its members. The group's tombstone comes last."""
    draft = ConsumerGroupDraft(group)
    for member_id in group.subscriptions:
        draft.remove_member(member_id)
    for pattern in group.regexes:
        draft.put(ConsumerGroupRecordType.REGEX, None, pattern)
    if group.has_topics_record:
        draft.put(ConsumerGroupRecordType.TOPICS, None)
    draft.put(ConsumerGroupRecordType.TARGET, None)
    draft.put(ConsumerGroupRecordType.GROUP, None)
    return draft.records
