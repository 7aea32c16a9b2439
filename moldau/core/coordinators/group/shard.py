"""One shard of the group coordinator: all groups that map to one partition of `__consumer_offsets`.

A shard turns requests and timers into records and replies, and replays records into state. It does no I/O and reads no
clock.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from moldau.core.base.errors import CorruptData, ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.options import LONG_MAX
from moldau.core.coordinators.batches import ControlRecordType, read, read_plain, transaction_end
from moldau.core.coordinators.group import records
from moldau.core.coordinators.group.classic.description import describe_classic_group, group_overview
from moldau.core.coordinators.group.classic.group import ClassicGroup, TimerKey, TimerKind
from moldau.core.coordinators.group.classic.member import Waiter
from moldau.core.coordinators.group.classic.subscription import CONSUMER
from moldau.core.coordinators.group.config import GroupConfig
from moldau.core.coordinators.group.consumer.manager import ConsumerGroupManager, GroupEnvironment
from moldau.core.coordinators.group.consumer.migration import tombstones
from moldau.core.coordinators.group.consumer.offset_validation import validate_offset_fetch
from moldau.core.coordinators.group.consumer.records import ConsumerGroupChange
from moldau.core.coordinators.group.consumer.records import parse as parse_change
from moldau.core.coordinators.group.consumer.requests import ConsumerHeartbeatParams, ConsumerHeartbeatResult
from moldau.core.coordinators.group.offset_expiry import OffsetExpiry
from moldau.core.coordinators.group.offsets import OffsetStore
from moldau.core.coordinators.group.records import GroupKey, OffsetAndMetadata, OffsetKey
from moldau.core.coordinators.group.requests import (
    NO_MEMBER,
    WRONG_GROUP_TYPE,
    FetchedOffset,
    FetchedTopic,
    JoinParams,
    JoinResult,
    LeaveResult,
    LeavingMember,
    OffsetCommitParams,
    OffsetFetchCaller,
    RequestedPartitions,
    SyncParams,
)
from moldau.core.coordinators.group.share.manager import ShareGroupManager
from moldau.core.coordinators.group.states import ClassicGroupState
from moldau.core.coordinators.shard import ClockReading, CoordinatorRecord, CoordinatorResult, read_result
from moldau.core.coordinators.timers import CoordinatorTimers

log = logging.getLogger("moldau.groups")

_OFFSETS_TIMER: TimerKey = (TimerKind.OFFSETS, "", "")


class GroupShard:
    """Holds the groups of one partition of `__consumer_offsets`, and their offsets."""

    __slots__ = ("_config", "_expiry", "_new_uuid", "_timers", "consumers", "groups", "offsets", "shares")

    def __init__(self, config: GroupConfig, new_uuid: Callable[[], str], world: GroupEnvironment | None = None) -> None:
        self.groups: dict[str, ClassicGroup] = {}
        self.offsets = OffsetStore()
        self._config = config
        self._new_uuid = new_uuid
        self._timers: CoordinatorTimers[TimerKey] = CoordinatorTimers()
        world = world or GroupEnvironment()
        self.shares = ShareGroupManager(world, self._timers, self.has)
        self.consumers = ConsumerGroupManager(config, world, self._timers, new_uuid)
        self._expiry = OffsetExpiry(self.groups, self.consumers, self.offsets, config)

    def has(self, group_id: str) -> bool:
        """Return whether a group of any type has this id."""
        return group_id in self.groups or group_id in self.consumers.by_id or group_id in self.shares.by_id

    # Members

    def create(self, group_id: str, now: ClockReading) -> CoordinatorResult:
        """Create a classic group if needed, so that it exists when the following join is handled."""
        consumers = self.consumers.by_id.get(group_id)
        if consumers.subscriptions if consumers is not None else self.has(group_id):
            return CoordinatorResult()
        # An empty KIP-848 group is replaced.
        return CoordinatorResult(
            [*(tombstones(consumers) if consumers else []), self._new_group(group_id).created(now)]
        )

    def join(self, request: JoinParams, waiter: Waiter, now: ClockReading) -> CoordinatorResult:
        out = CoordinatorResult()
        group = self.groups.get(request.group_id)
        if group is None and request.group_id in self.consumers.by_id:
            out.reply(waiter, self.consumers.join(request, now, out))
        elif request.group_id in self.shares.by_id:
            out.reply(waiter, JoinResult(error=ErrorCode.INCONSISTENT_GROUP_PROTOCOL, member_id=NO_MEMBER))
        elif group is None:
            # `create` has already run, and creates the group for any new member with valid protocols. The group does
            # not exist, so either this member is not new, or its protocols are invalid.
            is_new = request.member_id == NO_MEMBER
            error = ErrorCode.INCONSISTENT_GROUP_PROTOCOL if is_new else ErrorCode.UNKNOWN_MEMBER_ID
            out.reply(waiter, JoinResult(error=error, member_id=request.member_id))
        else:
            group.join(request, waiter, now, out)
        return out

    def sync(self, request: SyncParams, waiter: Waiter, now: ClockReading) -> CoordinatorResult:
        out = CoordinatorResult()
        group = self.groups.get(request.group_id)
        if group is None and request.group_id in self.consumers.by_id:
            self.consumers.sync(request, waiter, now, out)
        elif group is None:
            out.reply(waiter, ErrorCode.UNKNOWN_MEMBER_ID)
        else:
            group.sync(request, waiter, now, out)
        return out

    def heartbeat(
        self, group_id: str, member_id: str, instance_id: str | None, generation: int, waiter: Waiter, now: ClockReading
    ) -> CoordinatorResult:
        """Handle Heartbeat, and reply with an ErrorCode."""
        out = CoordinatorResult()
        group = self.groups.get(group_id)
        if group is None and group_id in self.consumers.by_id:
            out.reply(waiter, self.consumers.classic_heartbeat(group_id, member_id, instance_id, generation, now))
        elif group is None:
            out.reply(waiter, ErrorCode.UNKNOWN_MEMBER_ID)
        else:
            out.reply(waiter, group.heartbeat(member_id, instance_id, generation, now))
        return out

    def leave(
        self, group_id: str, leavers: list[LeavingMember], waiter: Waiter, now: ClockReading
    ) -> CoordinatorResult:
        """Handle LeaveGroup, and reply with one `LeaveResult` per member, in order."""
        out = CoordinatorResult()
        group = self.groups.get(group_id)
        if group is None and group_id in self.consumers.by_id:
            out.reply(waiter, self.consumers.leave(group_id, leavers, now, out))
        elif group is None:
            out.reply(waiter, [LeaveResult(*leaver, ErrorCode.UNKNOWN_MEMBER_ID) for leaver in leavers])
        else:
            out.reply(waiter, group.leave(leavers, now, out))
        return out

    def consumer_heartbeat(
        self, request: ConsumerHeartbeatParams, waiter: Waiter, now: ClockReading
    ) -> CoordinatorResult:
        """Handle ConsumerGroupHeartbeat, and reply with a `ConsumerHeartbeatResult`."""
        if request.group_id in self.shares.by_id:
            text = f"Group {request.group_id} is not a consumer group."
            return read_result(waiter, ConsumerHeartbeatResult(ErrorCode.GROUP_ID_NOT_FOUND, text))
        out = CoordinatorResult()
        out.reply(waiter, self.consumers.heartbeat(request, self.groups.get(request.group_id), now, out))
        return out

    # Offsets

    def commit(self, request: OffsetCommitParams, waiter: Waiter, now: ClockReading) -> CoordinatorResult:
        """Handle OffsetCommit, and reply with one ErrorCode per offset."""
        out = CoordinatorResult(only_records=True)
        error = self._check_commit(request, now)
        if error is not ErrorCode.NONE:
            out.reply(waiter, error)
            return out
        # A retention that would overflow the timestamp means forever.
        expires_ms = (
            min(now.wall_ms + request.retention_ms, LONG_MAX) if request.retention_ms >= 0 else records.NO_EXPIRY
        )
        errors = []
        for wanted in request.offsets:
            if _java_length(wanted.metadata) > self._config.offset_metadata_max_bytes:
                errors.append(ErrorCode.OFFSET_METADATA_TOO_LARGE)
                continue
            errors.append(ErrorCode.NONE)
            key = OffsetKey(request.group_id, wanted.topic, wanted.partition)
            offset = OffsetAndMetadata(
                wanted.offset, wanted.leader_epoch, wanted.metadata, now.wall_ms, expires_ms, wanted.topic_id
            )
            out.records.append(CoordinatorRecord(records.offset_key(key), records.offset_value(offset)))
        out.reply(waiter, errors)
        return out

    def _check_commit(self, request: OffsetCommitParams, now: ClockReading) -> ErrorCode:
        """Check that the sender may commit offsets for the group. A valid commit counts as a heartbeat."""
        if request.group_id in self.shares.by_id:
            return ErrorCode.GROUP_ID_NOT_FOUND
        names_nobody = request.generation == -1 and request.member_id == NO_MEMBER and request.instance_id is None
        if request.transactional and names_nobody:
            return ErrorCode.NONE  # allowed, because older clients send no member id with a transactional commit
        group = self.groups.get(request.group_id)
        if group is None and request.group_id in self.consumers.by_id:
            return self.consumers.check_commit(request, now)
        if group is None:
            # Without a generation anyone may commit: an admin client, or a consumer with manual assignment.
            if request.generation < 0:
                return ErrorCode.NONE
            return ErrorCode.GROUP_ID_NOT_FOUND if request.knows_group_id_not_found else ErrorCode.ILLEGAL_GENERATION
        error = group.check_commit(
            request.member_id, request.instance_id, request.generation, transactional=request.transactional
        )
        if error is ErrorCode.NONE:
            group.committed(request.member_id, now)
        return error

    def fetch(
        self, reader: OffsetFetchCaller, topics: list[RequestedPartitions] | None, require_stable: bool, waiter: Waiter
    ) -> CoordinatorResult:
        """Handle OffsetFetch, and reply with a list of `FetchedTopic`. None stands for all topics."""
        group_id = reader.group_id
        if group_id in self.consumers.by_id:
            error = validate_offset_fetch(self.consumers.by_id[group_id], reader.member_id, reader.epoch)
            if error is not ErrorCode.NONE:
                return read_result(waiter, error)
        if topics is None:
            wanted: dict[str, RequestedPartitions] = {}
            for topic, partition, _ in self.offsets.of_group(group_id):
                wanted.setdefault(topic, RequestedPartitions(topic, ZERO_UUID, [])).partitions.append(partition)
            topics = list(wanted.values())
        return read_result(waiter, [self._fetch_topic(group_id, topic, require_stable) for topic in topics])

    def _fetch_topic(self, group_id: str, wanted: RequestedPartitions, require_stable: bool) -> FetchedTopic:
        fetched = []
        for partition in wanted.partitions:
            if require_stable and self.offsets.is_pending(OffsetKey(group_id, wanted.topic, partition)):
                fetched.append(FetchedOffset(partition, error=ErrorCode.UNSTABLE_OFFSET_COMMIT))
                continue
            offset = self.offsets.get(group_id, wanted.topic, partition)
            if offset is None or _is_of_another_topic(offset.topic_id, wanted.topic_id):
                fetched.append(FetchedOffset(partition))
            else:
                fetched.append(FetchedOffset(partition, offset.offset, offset.leader_epoch, offset.metadata))
        return FetchedTopic(wanted.topic, wanted.topic_id, tuple(fetched))

    def forget_topics(self, topics: frozenset[str]) -> CoordinatorResult:
        return CoordinatorResult(self.offsets.tombstones_of_topics(topics))

    # Deleting

    def delete_group(self, group_id: str, waiter: Waiter) -> CoordinatorResult:
        """Delete an empty group and its offsets, and reply with an ErrorCode."""
        # Even an error reply waits for the commit, because it may result from a deletion that is not committed yet.
        group = self.groups.get(group_id)
        consumers = self.consumers.by_id.get(group_id)
        if group is None and consumers is None:
            return read_result(waiter, ErrorCode.GROUP_ID_NOT_FOUND)
        if consumers.subscriptions if consumers is not None else group and group.state is not ClassicGroupState.EMPTY:
            return read_result(waiter, ErrorCode.NON_EMPTY_GROUP)
        removals = self.offsets.tombstones_of_group(group_id)
        removals += [records.group_tombstone(group_id)] if consumers is None else tombstones(consumers)
        return CoordinatorResult(removals, [(waiter, ErrorCode.NONE)], after_commit=True)

    def delete_offsets(self, group_id: str, topics: list[tuple[str, list[int]]], waiter: Waiter) -> CoordinatorResult:
        """Delete offsets of topics that the group does not subscribe to. Reply with one code per topic."""
        out = CoordinatorResult(after_commit=True)
        group = self.groups.get(group_id)
        any_group = group if group is not None else self.consumers.by_id.get(group_id)
        if any_group is None:
            return read_result(waiter, ErrorCode.GROUP_ID_NOT_FOUND)
        consumes = group is None or group.protocol_type == CONSUMER
        if group is not None and group.state is not ClassicGroupState.EMPTY and not consumes:
            # The members are not consumers, so there is no way to tell which topics they use.
            return read_result(waiter, ErrorCode.NON_EMPTY_GROUP)
        subscribed = self.consumers.topics_in_use(any_group)
        errors: list[ErrorCode] = []
        keys: dict[OffsetKey, None] = {}
        for topic, partitions in topics:
            is_read = consumes if subscribed is None else topic in subscribed
            errors.append(ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC if is_read else ErrorCode.NONE)
            if not is_read:
                keys.update(dict.fromkeys(OffsetKey(group_id, topic, partition) for partition in partitions))
        out.records += [CoordinatorRecord(records.offset_key(key), None) for key in keys if self.offsets.has(key)]
        out.reply(waiter, errors)
        return out

    # Describing

    def describe(self, group_id: str, waiter: Waiter) -> CoordinatorResult:
        """Reply with a classic group's description, or with GROUP_ID_NOT_FOUND or WRONG_GROUP_TYPE."""
        group = self.groups.get(group_id)
        error = WRONG_GROUP_TYPE if self.has(group_id) else ErrorCode.GROUP_ID_NOT_FOUND
        return read_result(waiter, error if group is None else describe_classic_group(group))

    def describe_consumers(self, group_id: str, waiter: Waiter) -> CoordinatorResult:
        """Reply with a KIP-848 group's description, or with GROUP_ID_NOT_FOUND or WRONG_GROUP_TYPE."""
        error = WRONG_GROUP_TYPE if self.has(group_id) else ErrorCode.GROUP_ID_NOT_FOUND
        return read_result(waiter, self.consumers.describe(group_id) or error)

    def list_groups(self, waiter: Waiter) -> CoordinatorResult:
        """Reply with a `GroupOverview` for each group of this shard."""
        return read_result(
            waiter, [*map(group_overview, self.groups.values()), *self.consumers.listed(), *self.shares.listed()]
        )

    # Time

    def next_deadline_ms(self) -> int | None:
        """Return the monotonic time at which the next timer is due, or None if no timer is set."""
        return self._timers.next_deadline_ms()

    def expire(self, now: ClockReading) -> CoordinatorResult | None:
        """Run one due timer and return its result, or None if no timer is due."""
        key = self._timers.pop_due(now.monotonic_ms)
        if key is None:
            return None
        out = CoordinatorResult()
        kind, group_id, member_id = key
        if kind is TimerKind.OFFSETS:
            self._timers.set(_OFFSETS_TIMER, now.monotonic_ms + self._expiry.step(now.wall_ms, out))
            return out
        group = self.groups.get(group_id)
        if group_id in self.shares.by_id:
            self.shares.expire(group_id, member_id, out)
        elif group is None:
            self.consumers.expire(kind, group_id, member_id, now, out)
        elif kind is TimerKind.SESSION:
            group.on_session_timeout(member_id, now, out)
        elif kind is TimerKind.JOIN:
            group.on_join_timeout(now, out)
        else:
            group.on_sync_timeout(now, out)
        return out

    # The log

    def load(self, batch: bytes) -> int:
        """Replay one stored batch and return its record count. Unreadable data is logged and skipped."""
        pairs = read_plain(batch)
        if pairs is None:
            return self._load_special(batch)
        overwrite = self.offsets.overwrite
        for key, value in pairs:
            if value is None or not overwrite(key, value):
                self._replay_or_report(CoordinatorRecord(key, value))
        return len(pairs)

    def _load_special(self, batch: bytes) -> int:
        """Replay a compressed, transactional or control batch, and return its record count."""
        try:
            contents = read(batch)
        except CorruptData as error:
            log.error("skipping an unreadable batch of __consumer_offsets: %s", error)
            return 0
        if contents.is_control:
            self._end_transaction(contents.producer_id, transaction_end(contents))
        for key, value in () if contents.is_control else contents.pairs:
            if contents.is_transactional:
                self._hold(contents.producer_id, key, value)
            else:
                self._replay_or_report(CoordinatorRecord(key, value))
        return len(contents.pairs)

    def replay(self, record: CoordinatorRecord) -> None:
        """Apply one record to the shard. Raise CorruptData if the record is damaged."""
        if record.value is not None and self.offsets.overwrite(record.key, record.value):
            return
        key = records.parse_key(record.key)
        if isinstance(key, OffsetKey):
            self._replay_offset(key, record.value)
        elif isinstance(key, GroupKey):
            self._replay_group(key.group_id, record.value)
        elif (change := parse_change(record)) is not None:
            self._replay_consumers(change)
        else:
            self.shares.replay(record)

    def loaded(self, now: ClockReading) -> CoordinatorResult:
        """Start the session timers and the offset expiry timer after loading."""
        out = CoordinatorResult()
        for group in self.groups.values():
            group.loaded(now, out)
        # Drop share groups whose id also belongs to another group. This can happen after running an older release,
        # which ignores the records of share groups.
        for group_id in self.shares.by_id.keys() & {*self.groups, *self.consumers.by_id}:
            del self.shares.by_id[group_id]
        self.consumers.loaded(now)
        self.shares.loaded(now)
        self._timers.set(_OFFSETS_TIMER, now.monotonic_ms + self._config.offsets_retention_check_interval_ms)
        return out

    def unload(self) -> list[Waiter]:
        """Shut down the shard's groups, and return the requests that are still waiting."""
        return [waiter for group in self.groups.values() for waiter in group.unload()]

    def _replay_or_report(self, record: CoordinatorRecord) -> None:
        try:
            self.replay(record)
        except CorruptData as error:
            log.error("skipping an unreadable record of __consumer_offsets: %s", error)

    def _replay_offset(self, key: OffsetKey, value: bytes | None) -> None:
        if value is None:
            self.offsets.remove(key)  # its group stays until the next expiry check
            return
        self.offsets.put(key, value)
        if key.group_id not in self.consumers.by_id:
            self._ensure_group(key.group_id)

    def _replay_group(self, group_id: str, value: bytes | None) -> None:
        if value is not None:
            self._ensure_group(group_id).restore(records.parse_group(value))
            return
        self.groups.pop(group_id, None)
        if self.offsets.has_group(group_id):
            self._ensure_group(group_id)  # keep an empty group, so that its offsets can still be fetched

    def _replay_consumers(self, change: ConsumerGroupChange) -> None:
        group_id = change.group_id
        self.consumers.replay(change)
        if group_id in self.consumers.by_id:
            self.groups.pop(group_id, None)  # the KIP-848 group replaces any classic group with this id
        elif self.offsets.has_group(group_id):
            self._ensure_group(group_id)

    def _hold(self, producer_id: int, key: bytes, value: bytes | None) -> None:
        """Keep an offset from a transactional batch pending until the transaction ends."""
        try:
            parsed = records.parse_key(key)
        except CorruptData as error:
            log.error("skipping an unreadable record of __consumer_offsets: %s", error)
            return
        if isinstance(parsed, OffsetKey):
            self.offsets.hold(producer_id, parsed, value)
            if parsed.group_id not in self.consumers.by_id:
                self._ensure_group(parsed.group_id)

    def _end_transaction(self, producer_id: int, end: ControlRecordType | None) -> None:
        """Apply a producer's pending offset commits if its transaction commits, or discard them if it aborts."""
        if end is None:
            return
        commits = end is ControlRecordType.COMMIT
        for key, value in self.offsets.release(producer_id, commits=commits).items():
            self._replay_offset(key, value)

    def _ensure_group(self, group_id: str) -> ClassicGroup:
        group = self.groups.get(group_id)
        if group is None:
            group = self.groups[group_id] = self._new_group(group_id)
        return group

    def _new_group(self, group_id: str) -> ClassicGroup:
        return ClassicGroup(group_id, self._config, self._timers, self._new_uuid)


def _java_length(text: str) -> int:
    """Return the length in UTF-16 units, which is what Kafka counts."""
    return len(text) if text.isascii() else len(text.encode("utf-16-le", "surrogatepass")) // 2


def _is_of_another_topic(committed: bytes, wanted: bytes) -> bool:
    """Return whether two known topic ids differ, which means that the topic was recreated."""
    return committed != wanted and ZERO_UUID not in (committed, wanted)
