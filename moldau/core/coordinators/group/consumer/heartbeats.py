"""The heartbeat logic of KIP-848 groups.

A heartbeat first validates the member and updates its subscription. If needed, it then bumps the group epoch and
computes a new target assignment. Finally, it moves the member one step towards its target.

A heartbeat is applied to a working copy (draft) of the group. The real group changes only when the draft's records are
replayed. `ConsumerGroupManager` runs the timers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.coordinators.group.assignors import PartitionAssignor, Partitions
from moldau.core.coordinators.group.consumer.group import NO_PARTITIONS, ConsumerGroup, ConsumerGroupDraft
from moldau.core.coordinators.group.consumer.member import (
    JOINING_EPOCH,
    STATIC_LEAVING_EPOCH,
    CurrentAssignment,
    MemberState,
    MemberSubscription,
    holds,
)
from moldau.core.coordinators.group.consumer.reconciliation import MemberTarget, is_reconciled, reconcile
from moldau.core.coordinators.group.consumer.records import ConsumerGroupRecordType, GroupEpoch, ResolvedRegex
from moldau.core.coordinators.group.consumer.requests import ConsumerHeartbeatParams
from moldau.core.coordinators.group.consumer.target_assignment import assign, preferred_assignor, topic_ids, topics_hash
from moldau.core.coordinators.group.regex.matcher import InvalidPattern, matching_names
from moldau.core.coordinators.group.tenant_topics import prefix_of
from moldau.core.metadata.image.metadata_image import MetadataImage

NO_SUBSCRIPTION = MemberSubscription()
# The limit on distinct regular expressions per group. It bounds the cost of a heartbeat, which matches all expressions
# again when topics change.
PATTERNS_MAX = 50


class HeartbeatContext(NamedTuple):
    """A heartbeat's inputs besides the group: the committed metadata, the settings and the time."""

    image: MetadataImage
    assignors: Sequence[PartitionAssignor]
    assignment_interval_ms: int
    wall_ms: int
    # Regular expressions match only topics for which this returns True. If it is None, all topics can match.
    may_describe: Callable[[str], bool] | None = None


def check_member(group: ConsumerGroup, request: ConsumerHeartbeatParams) -> Refusal | None:
    """Validate a heartbeat's member id, instance id and epoch. Return the error, if any."""
    member_id = request.member_id
    if request.instance_id is not None:
        known_as = group.instances.get(request.instance_id)
        if request.epoch == JOINING_EPOCH:
            return None if known_as is None else _check_instance_released(group, request, known_as)
        if known_as is None:
            return Refusal(ErrorCode.UNKNOWN_MEMBER_ID, f"Instance id {request.instance_id} is unknown.")
        if known_as != member_id:
            return Refusal(
                ErrorCode.FENCED_INSTANCE_ID,
                f"Static member {member_id} with instance id {request.instance_id} was fenced by member {known_as}.",
            )
    if request.epoch == JOINING_EPOCH:
        return None
    if member_id not in group.subscriptions:
        message = f"Member {member_id} is not a member of group {group.group_id}."
        return Refusal(ErrorCode.UNKNOWN_MEMBER_ID, message)
    return None if request.epoch < 0 else _check_member_epoch(group.current_assignment(member_id), request)


def _check_instance_released(group: ConsumerGroup, request: ConsumerHeartbeatParams, known_as: str) -> Refusal | None:
    """Return an error if the joining member's instance id is still in use by member `known_as`."""
    is_classic = group.subscriptions[known_as].classic is not None  # a classic member may switch protocols
    if is_classic or group.current_assignment(known_as).epoch == STATIC_LEAVING_EPOCH:
        return None
    return Refusal(
        ErrorCode.UNRELEASED_INSTANCE_ID,
        f"Static member {request.member_id} with instance id {request.instance_id} cannot join the group because the "
        f"instance id is owned by {known_as} member.",
    )


def _check_member_epoch(current: CurrentAssignment, request: ConsumerHeartbeatParams) -> Refusal | None:
    """Return FENCED_MEMBER_EPOCH if the epoch in a heartbeat is not valid for the member."""
    if current.state is MemberState.UNKNOWN and request.owned != NO_PARTITIONS:
        message = (
            "The consumer group member is in a unknown state. The member must abandon all its partitions and rejoin."
        )
        return Refusal(ErrorCode.FENCED_MEMBER_EPOCH, message)
    if request.epoch == current.epoch:
        return None
    # The response with the new epoch may have been lost. Accepting the previous epoch is safe if the member owns only
    # partitions that are assigned to it.
    is_late = (
        request.epoch == current.previous_epoch and request.owned is not None and holds(current.assigned, request.owned)
    )
    if request.epoch < current.epoch and is_late:
        return None
    size = "greater" if request.epoch > current.epoch else "smaller"
    return Refusal(
        ErrorCode.FENCED_MEMBER_EPOCH,
        f"The consumer group member has a {size} member epoch ({request.epoch}) than the one known by the group "
        f"coordinator ({current.epoch}). The member must abandon all its partitions and rejoin.",
    )


def subscription_after(before: MemberSubscription, request: ConsumerHeartbeatParams) -> MemberSubscription:
    """Return the member's subscription, updated with the fields that the heartbeat sets."""
    after = MemberSubscription(
        instance_id=before.instance_id if request.instance_id is None else request.instance_id,
        rack_id=before.rack_id if request.rack_id is None else request.rack_id,
        client_id=request.client_id,
        client_host=request.client_host,
        rebalance_timeout_ms=before.rebalance_timeout_ms
        if request.rebalance_timeout_ms < 0
        else request.rebalance_timeout_ms,
        topics=before.topics if request.topics is None else request.topics,
        regex=before.regex if request.regex is None else request.regex,
        assignor=before.assignor if request.assignor is None else request.assignor,
    )
    return before if after == before else after


def heartbeat(
    group: ConsumerGroup, request: ConsumerHeartbeatParams, rules: HeartbeatContext
) -> ConsumerGroupDraft | Refusal | None:
    """Apply a validated heartbeat to a draft of the group.

    Return the draft, an error, or None if nothing changes.
    """
    before = group.subscriptions.get(request.member_id)
    after = subscription_after(before or NO_SUBSCRIPTION, request)
    if (
        after is before
        and group.seen_topics is rules.image.topics_by_name
        and group.epoch == group.target_epoch.epoch
        and is_reconciled(group.current_assignment(request.member_id), group.epoch)
    ):
        return None
    draft = ConsumerGroupDraft(group)
    if before is None:
        before = replace_static_member(draft, request.member_id, request.instance_id)
        after = subscription_after(before, request)
    refusal = advance(draft, request.member_id, (before, after), request.owned, rules)
    if refusal is not None:
        return refusal
    group.seen_topics = rules.image.topics_by_name
    return draft if draft.records else None


def replace_static_member(draft: ConsumerGroupDraft, member_id: str, instance_id: str | None) -> MemberSubscription:
    """Move a returning static member's state to its new member id, and return its subscription."""
    old_id = draft.instances.get(instance_id) if instance_id is not None else None
    if old_id is None or old_id == member_id:
        return draft.subscriptions.get(member_id, NO_SUBSCRIPTION)
    subscription = draft.subscriptions[old_id]
    current = draft.current_assignment(old_id)
    target = draft.target.get(old_id, NO_PARTITIONS)
    draft.remove_member(old_id)
    draft.put(ConsumerGroupRecordType.MEMBER, subscription, member_id)
    draft.put(ConsumerGroupRecordType.TARGET_OF_MEMBER, target, member_id)
    draft.put(
        ConsumerGroupRecordType.ASSIGNMENT,
        replace(current, epoch=JOINING_EPOCH, previous_epoch=JOINING_EPOCH),
        member_id,
    )
    return subscription


def advance(
    draft: ConsumerGroupDraft,
    member_id: str,
    subscriptions: tuple[MemberSubscription, MemberSubscription],
    owned: Partitions | None,
    rules: HeartbeatContext,
) -> Refusal | None:
    """Update a member's subscription, and move the member one step towards its target assignment.

    `subscriptions` is the pair (old, new). The group epoch and the target assignment are updated if needed.
    """
    before, after = subscriptions
    if draft.subscriptions.get(member_id) != after:
        draft.put(ConsumerGroupRecordType.MEMBER, after, member_id)
    problem = _resolve(draft, before.regex, rules)
    if problem is not None:
        return problem
    changed = (after.topics, after.regex) != (before.topics, before.regex)
    _bump_group_epoch(draft, rules.image, changed=changed)
    if may_assign(draft, rules):
        assign(draft, rules.image, preferred_assignor(draft, rules.assignors), rules.wall_ms)
    current = draft.current_assignment(member_id)
    readable = topic_ids(draft.topics_of(after), rules.image)
    goal = MemberTarget(draft.target_epoch.epoch, draft.target.get(member_id, NO_PARTITIONS), readable)
    moved = reconcile(current, goal, owned, partial(draft.is_free_for, member_id), changed=changed)
    if moved != current:
        draft.put(ConsumerGroupRecordType.ASSIGNMENT, moved, member_id)
    return None


def may_assign(group: ConsumerGroup, rules: HeartbeatContext) -> bool:
    """Return whether a new target assignment is due.

    It is due if the target is outdated and the assignment interval has passed. The interval lets many joins share one
    assignment.
    """
    age_ms = rules.wall_ms - group.target_epoch.made_ms
    return group.epoch > group.target_epoch.epoch and not 0 <= age_ms < rules.assignment_interval_ms


def _resolve(draft: ConsumerGroupDraft, regex_before: str, rules: HeartbeatContext) -> Refusal | None:
    """Match the group's regular expressions against the topic names, and drop an unused expression.

    Known expressions are matched again only if the cluster's topics have changed.
    """
    used = {member.regex for member in draft.subscriptions.values() if member.regex}
    if len(used) > PATTERNS_MAX and used - draft.regexes.keys():
        text = f"Group {draft.group_id} already has the maximum of {PATTERNS_MAX} regular expressions."
        return Refusal(ErrorCode.INVALID_REGULAR_EXPRESSION, text)
    if regex_before in draft.regexes and regex_before not in used:
        draft.put(ConsumerGroupRecordType.REGEX, None, regex_before)
    is_stale = draft.seen_topics is not rules.image.topics_by_name
    wanted = sorted(used if is_stale else used - draft.regexes.keys())
    if not wanted:
        return None
    prefix = prefix_of(rules.image, draft.group_id)
    may_describe = rules.may_describe
    names = [
        name[len(prefix) :]
        for name in rules.image.topics_by_name
        if name.startswith(prefix) and (may_describe is None or may_describe(name))
    ]
    for pattern in wanted:
        try:
            topics = frozenset(prefix + name for name in matching_names(pattern, names))
        except InvalidPattern as error:
            return Refusal(error.code, error.message)
        known = draft.regexes.get(pattern)
        if known is None or known.topics != topics:
            draft.put(ConsumerGroupRecordType.REGEX, ResolvedRegex(topics, rules.image.offset, rules.wall_ms), pattern)
    return None


def _bump_group_epoch(draft: ConsumerGroupDraft, image: MetadataImage, *, changed: bool) -> None:
    """Bump the group epoch if subscriptions or topics have changed."""
    if not changed and draft.seen_topics is image.topics_by_name:
        return
    new_hash = topics_hash(draft.topics(), image)
    if changed or new_hash != draft.topics_hash:
        draft.put(ConsumerGroupRecordType.GROUP, GroupEpoch(draft.epoch + 1, new_hash))
        if draft.has_topics_record:
            draft.put(ConsumerGroupRecordType.TOPICS, None)
