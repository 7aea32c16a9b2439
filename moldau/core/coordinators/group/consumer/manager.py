"""Manages the KIP-848 groups of one shard: routes requests, runs timers and replays records."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.coordinators.group.assignors.builtin import ASSIGNORS
from moldau.core.coordinators.group.classic.group import ClassicGroup, TimerKey, TimerKind
from moldau.core.coordinators.group.classic.member import Waiter
from moldau.core.coordinators.group.classic.subscription import CONSUMER, subscribed_topics
from moldau.core.coordinators.group.config import GroupConfig
from moldau.core.coordinators.group.consumer import classic_members, migration
from moldau.core.coordinators.group.consumer.description import describe_consumer_group
from moldau.core.coordinators.group.consumer.group import ConsumerGroup, ConsumerGroupDraft
from moldau.core.coordinators.group.consumer.heartbeats import HeartbeatContext, check_member, heartbeat
from moldau.core.coordinators.group.consumer.member import JOINING_EPOCH, STATIC_LEAVING_EPOCH, only_partitions
from moldau.core.coordinators.group.consumer.offset_validation import validate_offset_commit
from moldau.core.coordinators.group.consumer.records import ConsumerGroupChange, ConsumerGroupRecordType, GroupEpoch
from moldau.core.coordinators.group.consumer.requests import (
    ConsumerGroupDescription,
    ConsumerHeartbeatParams,
    ConsumerHeartbeatResult,
)
from moldau.core.coordinators.group.consumer.target_assignment import preferred_assignor, topics_hash
from moldau.core.coordinators.group.records import group_tombstone
from moldau.core.coordinators.group.requests import (
    CONSUMER_TYPE,
    NO_MEMBER,
    GroupOverview,
    JoinParams,
    JoinResult,
    LeaveResult,
    LeavingMember,
    OffsetCommitParams,
    SyncParams,
)
from moldau.core.coordinators.group.tenant_topics import GroupImages, stored_classic_topics, stored_topics
from moldau.core.coordinators.shard import ClockReading, CoordinatorResult
from moldau.core.coordinators.share.config import ShareConfig
from moldau.core.coordinators.timers import CoordinatorTimers
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType

SESSION_TIMEOUT = "consumer.session.timeout.ms"
HEARTBEAT_INTERVAL = "consumer.heartbeat.interval.ms"
ASSIGNMENT_INTERVAL = "consumer.assignment.interval.ms"

# The kinds of timer that a member can have. JOIN and SYNC are the deadlines of classic members.
_MEMBER_TIMERS = (TimerKind.SESSION, TimerKind.REVOKE, TimerKind.JOIN, TimerKind.SYNC)


class GroupEnvironment:
    """The inputs of all groups that change at run time: the committed metadata and dynamic settings."""

    __slots__ = ("assignment_interval_ms", "group_images", "image", "share_config")

    def __init__(self, assignment_interval_ms: int = 0) -> None:
        self.image = MetadataImage()
        self.share_config = ShareConfig()
        self.group_images = GroupImages()
        self.assignment_interval_ms = assignment_interval_ms

    def image_of(self, group_id: str) -> MetadataImage:
        """Return the committed metadata in which a group's subscriptions are looked up."""
        return self.group_images.of(self.image, group_id)


class ConsumerGroupManager:
    __slots__ = ("_assignors", "_config", "_new_uuid", "_timers", "_world", "by_id")

    def __init__(
        self,
        config: GroupConfig,
        world: GroupEnvironment,
        timers: CoordinatorTimers[TimerKey],
        new_uuid: Callable[[], str],
    ) -> None:
        self.by_id: dict[str, ConsumerGroup] = {}
        self._config = config
        self._world = world
        self._timers = timers
        self._new_uuid = new_uuid
        self._assignors = [ASSIGNORS[name] for name in config.consumer_assignors]

    @property
    def image(self) -> MetadataImage:
        """The committed metadata."""
        return self._world.image

    def topics_in_use(self, group: ClassicGroup | ConsumerGroup) -> frozenset[str] | None:
        """Return the full names of the topics that a group subscribes to, or None if they are unknown."""
        image = self._world.image_of(group.group_id)
        if isinstance(group, ConsumerGroup):
            return stored_topics(group.topics(), image)
        names = subscribed_topics(group)
        return None if names is None else stored_classic_topics(names, image, group.group_id)

    # Members

    def heartbeat(
        self, request: ConsumerHeartbeatParams, classic: ClassicGroup | None, now: ClockReading, out: CoordinatorResult
    ) -> ConsumerHeartbeatResult:
        """Handle a heartbeat. A join upgrades the `classic` group of the same id, if there is one."""
        group = self.by_id.get(request.group_id)
        if group is not None:
            return self._decide(group, request, now, out)
        if request.epoch != JOINING_EPOCH:
            why = "not found" if classic is None else "is not a consumer group"
            what = "Consumer group" if classic is None and request.epoch > 0 else "Group"  # as in Kafka's message
            return ConsumerHeartbeatResult(ErrorCode.GROUP_ID_NOT_FOUND, f"{what} {request.group_id} {why}.")
        if classic is None:
            return self._decide(ConsumerGroup(request.group_id), request, now, out)
        draft = ConsumerGroupDraft(ConsumerGroup(request.group_id))
        if classic.members:
            upgraded = migration.upgraded(classic, self._config, self._world.image_of(request.group_id))
            if isinstance(upgraded, Refusal):
                return ConsumerHeartbeatResult(upgraded.code, upgraded.message)
            draft = upgraded
        answer = self._decide(draft, request, now, out)
        if answer.error is ErrorCode.NONE:
            out.records[:0] = [group_tombstone(request.group_id), *draft.records]
            migration.ask_waiters_to_rejoin(classic, out)
            for kind in (TimerKind.JOIN, TimerKind.SYNC):
                self._timers.cancel((kind, request.group_id, ""))
            # Start a session timer for every member. In the classic group, a member that was waiting for a response may
            # have had no timer.
            for member_id in draft.subscriptions:
                self._reset_session(draft, member_id, now)
        return answer

    def _decide(
        self, group: ConsumerGroup, request: ConsumerHeartbeatParams, now: ClockReading, out: CoordinatorResult
    ) -> ConsumerHeartbeatResult:
        """Validate a heartbeat, and handle it as a join, a regular heartbeat or a leave."""
        refusal = check_member(group, request)
        if refusal is None and request.epoch == JOINING_EPOCH:
            refusal = self._check_capacity(group, request.member_id, request.instance_id)
        if refusal is not None:
            return ConsumerHeartbeatResult(refusal.code, refusal.message)
        if request.epoch >= JOINING_EPOCH:
            return self._join_or_heartbeat(group, request, now, out)
        if request.epoch == STATIC_LEAVING_EPOCH:
            draft = ConsumerGroupDraft(group)
            left = group.current_assignment(request.member_id).left_temporarily()
            draft.put(ConsumerGroupRecordType.ASSIGNMENT, left, request.member_id)
            out.records += draft.records
        else:
            self._remove(group, [request.member_id], now, out)
        return ConsumerHeartbeatResult(member_id=request.member_id, epoch=request.epoch)

    def _check_capacity(self, group: ConsumerGroup, member_id: str, instance_id: str | None) -> Refusal | None:
        """Return an error if the group is full. A returning static member keeps its place."""
        size = self._config.consumer_max_size
        if len(group.subscriptions) < size or member_id in group.subscriptions or instance_id in group.instances:
            return None
        message = f"The consumer group has reached its maximum capacity of {size} members."
        return Refusal(ErrorCode.GROUP_MAX_SIZE_REACHED, message)

    def _join_or_heartbeat(
        self, group: ConsumerGroup, request: ConsumerHeartbeatParams, now: ClockReading, out: CoordinatorResult
    ) -> ConsumerHeartbeatResult:
        """Apply the heartbeat of a member that joins or stays, reset its timers and build the response."""
        member_id = request.member_id
        before = group.current_assignment(member_id)
        after = heartbeat(group, request, self._rules(group.group_id, now)._replace(may_describe=request.may_describe))
        if isinstance(after, Refusal):
            return ConsumerHeartbeatResult(after.code, after.message)
        if after is not None:
            out.records += after.records
        current = (after or group).current_assignment(member_id)
        if current.state is not before.state or current.epoch != before.epoch:
            self._watch_revocation(after or group, member_id, now)
        self._reset_session(after or group, member_id, now)
        assignment = None
        if request.epoch == JOINING_EPOCH or request.is_full or current.assigned != before.assigned:
            assignment = only_partitions(current.assigned)
            # Reply only after the commit. Otherwise, a restart could assign the same partitions to another member.
            out.after_commit = True
        interval_ms = self._setting(group.group_id, HEARTBEAT_INTERVAL, self._config.consumer_heartbeat_interval_ms)
        return ConsumerHeartbeatResult(
            member_id=member_id, epoch=current.epoch, interval_ms=interval_ms, assignment=assignment
        )

    def _remove(
        self, group: ConsumerGroup, member_ids: Iterable[str], now: ClockReading, out: CoordinatorResult
    ) -> None:
        """Remove members. The next heartbeat computes the target assignment that redistributes their partitions."""
        draft = ConsumerGroupDraft(group)
        for member_id in member_ids:
            draft.remove_member(member_id)
            self._forget_timers(group.group_id, member_id)
        if migration.may_downgrade(draft, self._config):
            out.records += draft.records
            self._downgrade(draft, now, out)
            return
        used = {member.regex for member in draft.subscriptions.values()}
        for regex in draft.regexes.keys() - used:
            draft.put(ConsumerGroupRecordType.REGEX, None, regex)
        new_hash = topics_hash(draft.topics(), self._world.image_of(group.group_id))
        draft.put(ConsumerGroupRecordType.GROUP, GroupEpoch(draft.epoch + 1, new_hash))
        out.records += draft.records

    def _downgrade(self, group: ConsumerGroup, now: ClockReading, out: CoordinatorResult) -> None:
        """Convert a KIP-848 group with only classic members into a classic group. The new group then rebalances."""
        out.records += migration.downgraded(group, self.image, now.wall_ms)
        for member_id in group.subscriptions:
            self._forget_timers(group.group_id, member_id)
            self._reset_session(group, member_id, now)
        longest_ms = max(member.rebalance_timeout_ms for member in group.subscriptions.values())
        self._timers.set((TimerKind.JOIN, group.group_id, ""), now.monotonic_ms + longest_ms)

    # Members of the classic protocol

    def join(self, request: JoinParams, now: ClockReading, out: CoordinatorResult) -> JoinResult:
        """Handle a classic member's JoinGroup in a KIP-848 group.

        The request adds the member, or moves it one step towards its target assignment.
        """
        group = self.by_id[request.group_id]
        member_id = request.member_id or self._new_uuid()
        error = ErrorCode.NONE
        if not group.subscriptions:
            # The group is empty, so the member id must be stale. A new member's join does not get here: it replaces an
            # empty KIP-848 group with a classic group.
            error = ErrorCode.UNKNOWN_MEMBER_ID
        elif self._check_capacity(group, request.member_id, request.instance_id) is not None:
            error = ErrorCode.GROUP_MAX_SIZE_REACHED
        elif not classic_members.supports(group, request):
            error = ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        elif request.member_id == NO_MEMBER and request.instance_id is None and request.needs_member_id:
            return JoinResult(error=ErrorCode.MEMBER_ID_REQUIRED, member_id=member_id)
        if error is not ErrorCode.NONE:
            return JoinResult(error=error, member_id=request.member_id)
        after = classic_members.join(group, request, member_id, self._rules(request.group_id, now))
        if isinstance(after, ErrorCode):
            return JoinResult(error=after, member_id=request.member_id)
        out.records += after.records
        self._timers.cancel((TimerKind.JOIN, request.group_id, member_id))
        self._timers.set((TimerKind.SYNC, request.group_id, member_id), now.monotonic_ms + request.rebalance_timeout_ms)
        self._reset_session(after, member_id, now)
        if migration.may_downgrade(after, self._config):
            self._downgrade(after, now, out)  # the last KIP-848 member rejoined as a classic one
        return classic_members.joined(after, member_id)

    def sync(self, request: SyncParams, waiter: Waiter, now: ClockReading, out: CoordinatorResult) -> None:
        """Handle a classic member's SyncGroup, and reply with its assignment or an error."""
        group = self.by_id[request.group_id]
        answer = classic_members.sync(group, request, self.image)
        if not isinstance(answer, ErrorCode):
            self._timers.cancel((TimerKind.SYNC, request.group_id, request.member_id))
            self._reset_session(group, request.member_id, now)
            out.after_commit = True
        out.reply(waiter, answer)

    def classic_heartbeat(
        self, group_id: str, member_id: str, instance_id: str | None, generation: int, now: ClockReading
    ) -> ErrorCode:
        """Handle a classic member's Heartbeat, and tell the member to rejoin if its assignment must be updated."""
        group = self.by_id[group_id]
        error = classic_members.check_member(group, member_id, instance_id, generation)
        if error is not ErrorCode.NONE:
            return error
        self._reset_session(group, member_id, now)
        if not classic_members.must_join(group, member_id, self._rules(group_id, now)):
            return ErrorCode.NONE
        key = (TimerKind.JOIN, group_id, member_id)
        if key not in self._timers:
            self._timers.set(key, now.monotonic_ms + group.subscriptions[member_id].rebalance_timeout_ms)
        return ErrorCode.REBALANCE_IN_PROGRESS

    def leave(
        self, group_id: str, leavers: Sequence[LeavingMember], now: ClockReading, out: CoordinatorResult
    ) -> list[LeaveResult]:
        """Remove members from the group, at their own request or an admin client's. They may use either protocol."""
        group = self.by_id[group_id]
        results = classic_members.leaving(group, leavers)
        gone = dict.fromkeys(member_id for member_id, error in results if error is ErrorCode.NONE)
        if gone:
            self._remove(group, gone, now, out)
        return [LeaveResult(*leaver, error) for leaver, (_, error) in zip(leavers, results, strict=True)]

    # Offsets

    def check_commit(self, request: OffsetCommitParams, now: ClockReading) -> ErrorCode:
        """Validate an offset commit. A valid commit restarts the member's session timer."""
        group = self.by_id[request.group_id]
        error = validate_offset_commit(group, request)
        if error is ErrorCode.NONE and request.member_id in group.subscriptions:
            self._reset_session(group, request.member_id, now)
        return error

    # Describing

    def describe(self, group_id: str) -> ConsumerGroupDescription | None:
        group = self.by_id.get(group_id)
        return (
            None if group is None else describe_consumer_group(group, preferred_assignor(group, self._assignors).name)
        )

    def listed(self) -> list[GroupOverview]:
        return [GroupOverview(group_id, CONSUMER, group.state, CONSUMER_TYPE) for group_id, group in self.by_id.items()]

    # Time

    def expire(self, kind: TimerKind, group_id: str, member_id: str, now: ClockReading, out: CoordinatorResult) -> None:
        """Remove a member that missed its session, revocation, join or sync deadline."""
        group = self.by_id.get(group_id)
        if group is None or member_id not in group.subscriptions:
            return
        if kind is not TimerKind.REVOKE or group.current_assignment(member_id).is_revoking:
            self._remove(group, [member_id], now, out)

    def _watch_revocation(self, group: ConsumerGroup, member_id: str, now: ClockReading) -> None:
        """Start the revocation timer of a KIP-848 member that must give up partitions. Otherwise cancel the timer."""
        key = (TimerKind.REVOKE, group.group_id, member_id)
        subscription = group.subscriptions[member_id]
        if group.current_assignment(member_id).is_revoking and subscription.classic is None:
            self._timers.set(key, now.monotonic_ms + subscription.rebalance_timeout_ms)
        else:
            self._timers.cancel(key)

    def _reset_session(self, group: ConsumerGroup, member_id: str, now: ClockReading) -> None:
        classic = group.subscriptions[member_id].classic
        timeout_ms = (
            self._setting(group.group_id, SESSION_TIMEOUT, self._config.consumer_session_timeout_ms)
            if classic is None
            else classic.session_timeout_ms
        )
        self._timers.set((TimerKind.SESSION, group.group_id, member_id), now.monotonic_ms + timeout_ms)

    def _forget_timers(self, group_id: str, member_id: str) -> None:
        for kind in _MEMBER_TIMERS:
            self._timers.cancel((kind, group_id, member_id))

    # The log

    def replay(self, change: ConsumerGroupChange) -> None:
        group = self.by_id.get(change.group_id)
        if group is None:
            if change.value is None:
                return
            group = self.by_id[change.group_id] = ConsumerGroup(change.group_id)
        if change.kind is ConsumerGroupRecordType.GROUP and change.value is None:
            del self.by_id[change.group_id]
        else:
            group.apply(change)

    def loaded(self, now: ClockReading) -> None:
        """Start each member's session and revocation timers after loading."""
        for group in self.by_id.values():
            for member_id in group.subscriptions:
                self._reset_session(group, member_id, now)
                self._watch_revocation(group, member_id, now)

    # Helpers

    def _rules(self, group_id: str, now: ClockReading) -> HeartbeatContext:
        """Return the metadata, settings and time for handling a heartbeat of this group."""
        interval_ms = self._setting(group_id, ASSIGNMENT_INTERVAL, self._world.assignment_interval_ms)
        return HeartbeatContext(self._world.image_of(group_id), self._assignors, interval_ms, now.wall_ms)

    def _setting(self, group_id: str, key: str, default: int) -> int:
        """Return the group's own value of an integer setting, or `default` if it has none."""
        value = self.image.config(ResourceType.GROUP, group_id).get(key)
        return default if value is None else int(value)
