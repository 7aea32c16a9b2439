"""Handles members of a KIP-848 group that still use the classic protocol (online migration).

These members get a target assignment like all others, but they reach it by rejoining. First, a heartbeat returns
REBALANCE_IN_PROGRESS. The member's JoinGroup then moves it one step towards its target, and its SyncGroup returns its
partitions.
"""

from __future__ import annotations

from collections.abc import Iterable

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.coordinators.group.classic.subscription import CONSUMER
from moldau.core.coordinators.group.consumer import consumer_protocol
from moldau.core.coordinators.group.consumer.group import NO_PARTITIONS, ConsumerGroup, ConsumerGroupDraft
from moldau.core.coordinators.group.consumer.heartbeats import (
    HeartbeatContext,
    advance,
    may_assign,
    replace_static_member,
)
from moldau.core.coordinators.group.consumer.member import (
    ClassicMemberInfo,
    MemberState,
    MemberSubscription,
    only_partitions,
)
from moldau.core.coordinators.group.consumer.target_assignment import topics_hash
from moldau.core.coordinators.group.requests import (
    NO_MEMBER,
    JoinParams,
    JoinResult,
    LeavingMember,
    SyncParams,
    SyncResult,
)
from moldau.core.coordinators.group.tenant_topics import prefix_of, subscription_of
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.messages.consumer_protocol import ConsumerProtocolSubscription
from moldau.security.tenants.tenant import owner_of


def supports(group: ConsumerGroup, request: JoinParams) -> bool:
    """Return whether a joining member offers a protocol that all classic members offer."""
    if request.protocol_type != CONSUMER or not request.protocols:
        return False
    offers = [
        {name for name, _ in member.classic.protocols} for member in group.subscriptions.values() if member.classic
    ]
    return any(all(name in offered for offered in offers) for name, _ in request.protocols)


def check_instance(group: ConsumerGroup, member_id: str, instance_id: str | None) -> ErrorCode:
    """Check that the sender is a member and the current owner of its instance id."""
    if instance_id is not None and group.instances.get(instance_id) != member_id:
        return ErrorCode.FENCED_INSTANCE_ID if instance_id in group.instances else ErrorCode.UNKNOWN_MEMBER_ID
    return ErrorCode.NONE if member_id in group.subscriptions else ErrorCode.UNKNOWN_MEMBER_ID


def join(
    group: ConsumerGroup, request: JoinParams, member_id: str, rules: HeartbeatContext
) -> ConsumerGroupDraft | ErrorCode:
    """Apply a classic member's JoinGroup to a working copy of the group. Return that copy or an error.

    The caller has checked that the group supports the member's protocols.
    """
    if request.instance_id is not None and request.member_id != NO_MEMBER:
        error = check_instance(group, request.member_id, request.instance_id)
        if error is not ErrorCode.NONE:
            return error
    try:
        wanted = consumer_protocol.read(ConsumerProtocolSubscription, request.protocols[0][1])
    except CorruptData:
        return ErrorCode.UNKNOWN_SERVER_ERROR
    prefix = prefix_of(rules.image, group.group_id)
    owned = consumer_protocol.owned_of(wanted, rules.image, prefix)
    if owned and member_id not in group.subscriptions and request.instance_id is None:
        # The member's session expired, and its partitions may have a new owner. This error makes it give them up.
        return ErrorCode.UNKNOWN_MEMBER_ID
    draft = ConsumerGroupDraft(group)
    before = replace_static_member(draft, member_id, request.instance_id)
    after = MemberSubscription(
        instance_id=request.instance_id or before.instance_id,
        rack_id=wanted.rack_id or before.rack_id,
        client_id=request.client_id,
        client_host=request.client_host,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        topics=subscription_of(wanted.topics, prefix),
        classic=ClassicMemberInfo(request.session_timeout_ms, request.protocols),
    )
    refusal = advance(draft, member_id, (before, after), owned, rules)
    return refusal.code if isinstance(refusal, Refusal) else draft


def joined(group: ConsumerGroup, member_id: str) -> JoinResult:
    """Return a JoinGroup result that has the member's epoch as its generation, and no leader."""
    return JoinResult(
        member_id=member_id,
        generation=group.current_assignment(member_id).epoch,
        protocol_type=CONSUMER,
        protocol=_protocol(group.subscriptions[member_id]),
    )


def check_member(group: ConsumerGroup, member_id: str, instance_id: str | None, generation: int) -> ErrorCode:
    """Check that a request comes from a classic member. The request's generation must equal the member's epoch."""
    error = check_instance(group, member_id, instance_id)
    if error is ErrorCode.NONE and group.subscriptions[member_id].classic is None:
        error = ErrorCode.UNKNOWN_MEMBER_ID
    if error is ErrorCode.NONE and group.current_assignment(member_id).epoch != generation:
        error = ErrorCode.ILLEGAL_GENERATION
    return error


def sync(group: ConsumerGroup, request: SyncParams, image: MetadataImage) -> SyncResult | ErrorCode:
    """Return a classic member's assignment in the format of the consumer protocol, or an error."""
    error = check_member(group, request.member_id, request.instance_id, request.generation)
    if error is not ErrorCode.NONE:
        return error
    subscription = group.subscriptions[request.member_id]
    protocol = _protocol(subscription)
    if request.protocol_type not in (None, CONSUMER) or request.protocol not in (None, protocol):
        return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    current = group.current_assignment(request.member_id)
    if current.epoch < group.target_epoch.epoch and not current.is_revoking:
        return ErrorCode.REBALANCE_IN_PROGRESS
    assert subscription.classic is not None
    version = consumer_protocol.version_of(subscription.classic.protocols[0][1])
    tenant = owner_of(image.tenants, group.group_id)
    assignment = consumer_protocol.write_assignment(only_partitions(current.assigned), image, version, tenant)
    return SyncResult(CONSUMER, protocol, assignment)


def must_join(group: ConsumerGroup, member_id: str, rules: HeartbeatContext) -> bool:
    """Return whether a classic member must rejoin, to reconcile or to trigger a new assignment."""
    current = group.current_assignment(member_id)
    if current.is_revoking or current.epoch < group.target_epoch.epoch:
        return True
    if may_assign(group, rules) or _has_other_topics(group, rules.image):
        return True
    target = group.target.get(member_id, NO_PARTITIONS)
    return current.state is MemberState.UNRELEASED_PARTITIONS and any(
        partition not in current.assigned.get(topic_id, ()) and group.is_free_for(member_id, topic_id, partition)
        for topic_id, partitions in target.items()
        for partition in partitions
    )


def _has_other_topics(group: ConsumerGroup, image: MetadataImage) -> bool:
    """Return whether the subscribed topics' ids or partition counts changed in this group epoch."""
    if group.seen_topics is image.topics_by_name:
        return False
    return topics_hash(group.topics(), image) != group.topics_hash


def leaving(group: ConsumerGroup, leavers: Iterable[LeavingMember]) -> list[tuple[str, ErrorCode]]:
    """Look up the leaving members, and return the member id and error code of each."""
    results = []
    for member_id, instance_id in leavers:
        if member_id == NO_MEMBER and instance_id is not None:
            member_id = group.instances.get(instance_id, NO_MEMBER)
        results.append((member_id, check_instance(group, member_id, instance_id)))
    return results


def _protocol(subscription: MemberSubscription) -> str | None:
    """Return the name of a classic member's preferred protocol, or None for a KIP-848 member."""
    return subscription.classic.protocols[0][0] if subscription.classic is not None else None
