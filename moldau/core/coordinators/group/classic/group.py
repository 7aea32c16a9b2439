"""The state machine of one classic group: joins, rebalances, syncs and sessions.

It holds two kinds of state. Persistent state is the last generation's members and assignments. It changes only in
`restore`, which applies a group metadata record, either just written or read during recovery. Transient state (waiting
requests, pending member ids, a rebalance in progress) changes when requests and timers are handled. It is lost when the
coordinator unloads the group.

    join ... join -> (all joined, or timeout) -> new generation -> sync by the leader -> record -> Stable
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import IntEnum

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group import records
from moldau.core.coordinators.group.classic import metadata_record
from moldau.core.coordinators.group.classic.member import ClassicGroupMember, Waiter
from moldau.core.coordinators.group.classic.membership import ClassicMembership
from moldau.core.coordinators.group.config import NEW_MEMBER_JOIN_TIMEOUT_MS, GroupConfig
from moldau.core.coordinators.group.requests import (
    NO_MEMBER,
    JoinedMember,
    JoinParams,
    JoinResult,
    LeaveResult,
    LeavingMember,
    SyncParams,
    SyncResult,
)
from moldau.core.coordinators.group.states import RECORDED, ClassicGroupState, check_transition
from moldau.core.coordinators.shard import ClockReading, CoordinatorRecord, CoordinatorResult
from moldau.core.coordinators.timers import CoordinatorTimers
from moldau.core.protocol.stored.groups import GroupMetadataValue

_EMPTY = ClassicGroupState.EMPTY
_PREPARING = ClassicGroupState.PREPARING_REBALANCE
_COMPLETING = ClassicGroupState.COMPLETING_REBALANCE
_STABLE = ClassicGroupState.STABLE
_NONE = ErrorCode.NONE


class TimerKind(IntEnum):
    """The timers of a group, and the shard's timer for offset expiry."""

    SESSION = 0
    JOIN = 1
    SYNC = 2
    OFFSETS = 3
    REVOKE = 4  # deadline for a KIP-848 member to revoke partitions


# Kind, group id, member id (empty for a timer of the whole group).
TimerKey = tuple[TimerKind, str, str]


@dataclass(slots=True, eq=False)
class ClassicGroup:
    """The state machine of one classic group.

    Its methods add their records and replies to the `CoordinatorResult` that is passed as `out`.
    """

    group_id: str
    config: GroupConfig
    timers: CoordinatorTimers[TimerKey]
    new_uuid: Callable[[], str]
    state: ClassicGroupState = _EMPTY
    state_since_ms: int = -1  # wall-clock time of the last record; -1 if unknown
    generation: int = 0
    protocol_type: str | None = None
    protocol: str | None = None
    members: ClassicMembership = field(default_factory=ClassicMembership)
    # The metadata that the last generation's members sent for the chosen protocol. None before the first generation.
    generation_metadata: tuple[bytes, ...] | None = None
    # The first rebalance of an empty group waits for more members, and extends the wait if some joined.
    _is_first_rebalance: bool = False
    _joined_during_delay: bool = False
    _delay_ms: int = 0
    _delay_left_ms: int = 0

    # Joining

    def join(self, request: JoinParams, waiter: Waiter, now: ClockReading, out: CoordinatorResult) -> None:
        """Handle a join. The group id and session timeout are already validated."""
        if not self._has_room(request.member_id):
            self._remove(request.member_id, out)
            out.reply(waiter, JoinResult(error=ErrorCode.GROUP_MAX_SIZE_REACHED))
            self._maybe_complete_join(now, out)
        elif not self._supports(request):
            out.reply(waiter, JoinResult(error=ErrorCode.INCONSISTENT_GROUP_PROTOCOL, member_id=request.member_id))
        elif request.member_id == NO_MEMBER:
            self._join_new(request, waiter, now, out)
        else:
            self._join_known(request, waiter, now, out)

    def _join_new(self, request: JoinParams, waiter: Waiter, now: ClockReading, out: CoordinatorResult) -> None:
        """Handle a join without a member id, and generate an id for the member.

        Newer clients without an instance id get MEMBER_ID_REQUIRED, and must join again with the new id.
        """
        if request.instance_id is not None:
            member_id = f"{request.instance_id}-{self.new_uuid()}"
            known_as = self.members.instances.get(request.instance_id)
            if known_as is None:
                self._add(member_id, request, waiter, now, out)
            else:
                self._replace_static(self.members.by_id[known_as], member_id, request, waiter, now, out)
            return
        member_id = f"{request.client_id}-{self.new_uuid()}"
        if not request.needs_member_id:
            self._add(member_id, request, waiter, now, out)
            return
        self.members.pending.add(member_id)
        self.timers.set(self._session(member_id), now.monotonic_ms + request.session_timeout_ms)
        out.reply(waiter, JoinResult(error=ErrorCode.MEMBER_ID_REQUIRED, member_id=member_id))

    def _join_known(self, request: JoinParams, waiter: Waiter, now: ClockReading, out: CoordinatorResult) -> None:
        """Handle a join from a client that already has a member id."""
        if request.member_id in self.members.pending:
            if request.instance_id is None:
                self._add(request.member_id, request, waiter, now, out)
            else:
                # Reject a client that mixes static and dynamic membership. It sent an instance id, but only dynamic
                # members get a pending member id.
                out.reply(waiter, ErrorCode.UNKNOWN_SERVER_ERROR)
            return
        error = self.members.check(request.member_id, request.instance_id)
        if error is not _NONE:
            out.reply(waiter, JoinResult(error=error, member_id=request.member_id))
            return
        member = self.members.by_id[request.member_id]
        # A member that rejoins with unchanged protocols may have lost the first response, so it gets the current
        # generation again. The exception is the leader of a stable group, whose join always starts a rebalance. The
        # leader rejoins when it sees a change, such as new partitions.
        is_leader = request.member_id == self.members.leader
        unchanged = member.protocols == request.protocols
        if unchanged and (self.state is _COMPLETING or (self.state is _STABLE and not is_leader)):
            out.reply(waiter, self.joined(member.member_id, with_members=is_leader))
            return
        self.members.update(member, request)
        self.members.wait_join(member, waiter, out)
        self._rebalance(now, out)

    def _add(
        self, member_id: str, request: JoinParams, waiter: Waiter, now: ClockReading, out: CoordinatorResult
    ) -> None:
        """Add a new member and start a rebalance. The member's JoinGroup response waits for that rebalance."""
        if not self.members:
            self.protocol_type = request.protocol_type
        member = ClassicGroupMember(
            member_id=member_id,
            instance_id=request.instance_id,
            client_id=request.client_id,
            client_host=request.client_host,
            rebalance_timeout_ms=request.rebalance_timeout_ms,
            session_timeout_ms=request.session_timeout_ms,
            protocols=request.protocols,
            is_new=True,
        )
        self.members.put(member)
        self.members.wait_join(member, waiter, out)
        self.timers.set(self._session(member_id), now.monotonic_ms + NEW_MEMBER_JOIN_TIMEOUT_MS)
        if self._is_first_rebalance:
            self._joined_during_delay = True
        self._rebalance(now, out)

    def _replace_static(
        self,
        member: ClassicGroupMember,
        new_id: str,
        request: JoinParams,
        waiter: Waiter,
        now: ClockReading,
        out: CoordinatorResult,
    ) -> None:
        """Give a new id to a static member that rejoined without its member id, and fence the old id."""
        old_id = member.member_id
        leader_before = self.members.leader
        self.members.complete_join(member, JoinResult(error=ErrorCode.FENCED_INSTANCE_ID, member_id=old_id), out)
        self.members.complete_sync(member, ErrorCode.FENCED_INSTANCE_ID, out)
        self.timers.cancel(self._session(old_id))
        self.members.rename(member, new_id)
        self.members.update(member, request)
        member.is_new = False
        self._reset_session(member, now)
        if self.state is not _STABLE or self.members.choose_protocol() != self.protocol:
            self.members.wait_join(member, waiter, out)
            # In CompletingRebalance the leader may already be assigning to the old id, so another rebalance is needed.
            self._rebalance(now, out)
            return
        # The new id takes over the old one's assignment, without a rebalance.
        assignments = {peer.member_id: peer.assignment for peer in self.members}
        out.records.append(self._stable_record(assignments, now))
        is_leader = member.member_id == self.members.leader
        if request.knows_skip_assignment:
            answer = self.joined(member.member_id, with_members=is_leader, skip_assignment=is_leader)
        else:
            # An older client cannot be told to skip the assignment step. Report the previous leader id, so that the
            # client does not act as the leader.
            answer = self.joined(member.member_id, with_members=False, leader=leader_before)
        out.reply(waiter, answer)

    def _has_room(self, member_id: str) -> bool:
        """Return whether the group's size limit allows this member to join."""
        if self.state is _EMPTY:
            return True
        if self.state is _PREPARING:
            # Count only the members that have already rejoined. An oversized group then shrinks, because the last
            # members to rejoin are rejected.
            member = self.members.by_id.get(member_id)
            is_counted = member is not None and member.waiting_join is not None
            return is_counted or self.members.waiting_joins < self.config.max_size
        return member_id in self.members.by_id or len(self.members) < self.config.max_size

    def _supports(self, request: JoinParams) -> bool:
        """Return whether a joining member's protocols are compatible with the group."""
        if self.state is _EMPTY:
            return bool(request.protocol_type) and bool(request.protocols)
        return request.protocol_type == self.protocol_type and self.members.has_common_protocol(request.protocols)

    # Rebalancing

    def _rebalance(self, now: ClockReading, out: CoordinatorResult) -> None:
        """Start a rebalance, or complete the current join phase if all members have joined."""
        if self.state is _PREPARING:
            self._maybe_complete_join(now, out)
        else:
            self._prepare_rebalance(now, out)

    def _prepare_rebalance(self, now: ClockReading, out: CoordinatorResult) -> None:
        """Move the group to PreparingRebalance, and wait for its members to join."""
        if self.state is _COMPLETING:
            for member in self.members:
                member.assignment = b""
                if self.members.complete_sync(member, ErrorCode.REBALANCE_IN_PROGRESS, out):
                    self._reset_session(member, now)
        self.members.unsynced.clear()
        self.timers.cancel(self._timer(TimerKind.SYNC))
        self._is_first_rebalance = self.state is _EMPTY
        self._move(_PREPARING)
        if self._is_first_rebalance:
            self._joined_during_delay = False
            self._delay_ms = self.config.initial_rebalance_delay_ms
            self._delay_left_ms = max(self.members.rebalance_timeout_ms() - self._delay_ms, 0)
            if self._delay_ms == 0:
                self._complete_join(now, out)
            else:
                self.timers.set(self._timer(TimerKind.JOIN), now.monotonic_ms + self._delay_ms)
        elif self.members.all_joined() or not self.members:
            self._complete_join(now, out)  # an empty group does not wait for pending member ids
        else:
            self._wait_for_members(now)

    def _wait_for_members(self, now: ClockReading) -> None:
        self.timers.set(self._timer(TimerKind.JOIN), now.monotonic_ms + self.members.rebalance_timeout_ms())

    def _maybe_complete_join(self, now: ClockReading, out: CoordinatorResult) -> None:
        if self.state is _PREPARING and not self._is_first_rebalance and self.members.all_joined():
            self._complete_join(now, out)

    def on_join_timeout(self, now: ClockReading, out: CoordinatorResult) -> None:
        """Start the next generation with the members that joined before the timeout.

        If members joined during the initial delay of a new group, extend that delay instead, up to the rebalance
        timeout.
        """
        if self.state is not _PREPARING:
            return
        if self._is_first_rebalance and self._joined_during_delay and self._delay_left_ms > 0:
            self._joined_during_delay = False
            delay_ms = min(self.config.initial_rebalance_delay_ms, self._delay_left_ms)
            self._delay_left_ms = max(self._delay_left_ms - self._delay_ms, 0)
            self._delay_ms = delay_ms
            self.timers.set(self._timer(TimerKind.JOIN), now.monotonic_ms + delay_ms)
        else:
            self._complete_join(now, out)

    def _complete_join(self, now: ClockReading, out: CoordinatorResult) -> None:
        """Start the next generation with all waiting members. Absent static members stay until their session ends."""
        self.timers.cancel(self._timer(TimerKind.JOIN))
        for member in [member for member in self.members if member.waiting_join is None and not member.is_static]:
            self._remove(member.member_id, out)
        if not self.members:
            check_transition(self.group_id, self.state, _EMPTY)
            out.records.append(self._empty_record(now))
            return
        self._is_first_rebalance = False
        if not self.members.elect_leader():
            self._wait_for_members(now)  # Only static members are left, and none has rejoined.
            return
        self.generation += 1
        self.protocol = self.members.choose_protocol()
        self._note_metadata()
        self._move(_COMPLETING)
        self.members.unsynced = set(self.members.by_id)
        for member in self.members:
            answer = self.joined(member.member_id, with_members=member.member_id == self.members.leader)
            self.members.complete_join(member, answer, out)
            member.is_new = False
            self._reset_session(member, now)
        self.timers.set(self._timer(TimerKind.SYNC), now.monotonic_ms + self.members.rebalance_timeout_ms())

    # Syncing

    def sync(self, request: SyncParams, waiter: Waiter, now: ClockReading, out: CoordinatorResult) -> None:
        """Handle a sync. The leader's request contains all assignments."""
        error = self._check_sync(request)
        if error is not _NONE:
            out.reply(waiter, error)
            return
        self.members.unsynced.discard(request.member_id)
        if not self.members.unsynced:
            self.timers.cancel(self._timer(TimerKind.SYNC))
        member = self.members.by_id[request.member_id]
        if self.state is _STABLE:
            out.after_commit = True  # delay the reply, because the assignment's record may not be committed yet
            out.reply(waiter, self._synced(member.assignment))
            return
        self.members.wait_sync(member, waiter, out)
        if request.member_id != self.members.leader:
            return
        check_transition(self.group_id, self.state, _STABLE)
        assignments = {member_id: request.assignments.get(member_id, b"") for member_id in self.members.by_id}
        out.records.append(self._stable_record(assignments, now))
        for peer in self.members:
            if self.members.complete_sync(peer, self._synced(assignments[peer.member_id]), out):
                self._reset_session(peer, now)

    def _check_sync(self, request: SyncParams) -> ErrorCode:
        error = self.members.check(request.member_id, request.instance_id)
        if error is not _NONE:
            return error
        if request.generation != self.generation:
            return ErrorCode.ILLEGAL_GENERATION
        if _differs(request.protocol_type, self.protocol_type) or _differs(request.protocol, self.protocol):
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        return ErrorCode.REBALANCE_IN_PROGRESS if self.state is _PREPARING else _NONE

    def on_sync_timeout(self, now: ClockReading, out: CoordinatorResult) -> None:
        """Remove the members that did not send SyncGroup in time, and start a rebalance."""
        if self.state not in (_COMPLETING, _STABLE) or not self.members.unsynced:
            return
        for member_id in sorted(self.members.unsynced):
            self._remove(member_id, out)
        self._prepare_rebalance(now, out)

    # Heartbeats and leaving

    def heartbeat(self, member_id: str, instance_id: str | None, generation: int, now: ClockReading) -> ErrorCode:
        error = self.members.check(member_id, instance_id)
        if error is not _NONE:
            return error
        if generation != self.generation:
            return ErrorCode.ILLEGAL_GENERATION
        self._reset_session(self.members.by_id[member_id], now)
        return ErrorCode.REBALANCE_IN_PROGRESS if self.state is _PREPARING else _NONE

    def leave(self, leavers: Iterable[LeavingMember], now: ClockReading, out: CoordinatorResult) -> list[LeaveResult]:
        """Remove members that leave the group, or that an admin client evicts."""
        results = [
            LeaveResult(leaver.member_id, leaver.instance_id, self._leave_one(leaver, out)) for leaver in leavers
        ]
        if any(answer.error is _NONE for answer in results) and self.state is not _EMPTY:
            self._rebalance(now, out)
        return results

    def _leave_one(self, who: LeavingMember, out: CoordinatorResult) -> ErrorCode:
        """Remove the member with the given member id or instance id, and return its error code."""
        member_id = who.member_id
        if member_id == NO_MEMBER:
            known_as = self.members.instances.get(who.instance_id) if who.instance_id is not None else None
            if known_as is None:
                return ErrorCode.UNKNOWN_MEMBER_ID
            member_id = known_as
        elif member_id not in self.members.pending:
            error = self.members.check(member_id, who.instance_id)
            if error is not _NONE:
                return error
        self._remove(member_id, out)
        return _NONE

    def on_session_timeout(self, member_id: str, now: ClockReading, out: CoordinatorResult) -> None:
        member = self.members.by_id.get(member_id)
        if member is None:
            self.members.pending.discard(member_id)
            self._maybe_complete_join(now, out)
        elif not member.keeps_session:
            self._remove(member_id, out)
            self._rebalance(now, out)

    def _remove(self, member_id: str, out: CoordinatorResult) -> None:
        """Remove a member or pending member id. Its waiting requests fail, which makes the client rejoin."""
        self.timers.cancel(self._session(member_id))
        member = self.members.by_id.get(member_id)
        if member is not None:
            self.members.complete_join(member, JoinResult(error=ErrorCode.UNKNOWN_MEMBER_ID), out)
            self.members.complete_sync(member, ErrorCode.UNKNOWN_MEMBER_ID, out)
        self.members.take(member_id)

    # Offsets

    def check_commit(
        self, member_id: str, instance_id: str | None, generation: int, *, transactional: bool = False
    ) -> ErrorCode:
        """Validate an offset commit: allowed for members of this generation, or for anyone if the group is empty.

        A transactional commit is also allowed during a rebalance.
        """
        if generation < 0 and self.state is _EMPTY:
            return _NONE
        if generation < 0 and member_id == NO_MEMBER and instance_id is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        error = self.members.check(member_id, instance_id)
        if error is not _NONE:
            return error
        if generation != self.generation:
            return ErrorCode.ILLEGAL_GENERATION
        return ErrorCode.REBALANCE_IN_PROGRESS if self.state is _COMPLETING and not transactional else _NONE

    def committed(self, member_id: str, now: ClockReading) -> None:
        """Restart a member's session timer, because an offset commit counts as a heartbeat."""
        member = self.members.by_id.get(member_id)
        if member is not None:
            self._reset_session(member, now)

    # The log

    def created(self, now: ClockReading) -> CoordinatorRecord:
        """Return the record that creates this group without members."""
        return records.group_metadata(self.group_id, metadata_record.empty(self.protocol_type, 0, now.wall_ms))

    def _empty_record(self, now: ClockReading) -> CoordinatorRecord:
        value = metadata_record.empty(self.protocol_type, self.generation + 1, now.wall_ms)
        return records.group_metadata(self.group_id, value)

    def _stable_record(self, assignments: dict[str, bytes], now: ClockReading) -> CoordinatorRecord:
        """Return the `__consumer_offsets` record that stores the group's members and their assignments."""
        value = metadata_record.stable(
            self.members, assignments, self.protocol_type, self.protocol, self.generation, now.wall_ms
        )
        return records.group_metadata(self.group_id, value)

    def restore(self, value: GroupMetadataValue) -> None:
        """Replay a group metadata record."""
        for member_id in metadata_record.restore(self.members, value):
            self.timers.cancel(self._session(member_id))
        self.generation = value.generation
        self.protocol_type = value.protocol_type or None
        self.protocol = value.protocol
        self._note_metadata()
        self.state_since_ms = value.current_state_timestamp
        self._is_first_rebalance = False
        # Skip the check of the state transition, because the log omits the intermediate states of a rebalance.
        self.state = _STABLE if value.members else _EMPTY
        assert self.state in RECORDED
        if value.members and value.leader is None:
            # The group was downgraded from KIP-848, so its members have to rejoin with the classic protocol.
            self.state = _PREPARING

    def loaded(self, now: ClockReading, out: CoordinatorResult) -> None:
        """Start the group's timers after loading. Each member gets a full session timeout."""
        for member in self.members:
            self._reset_session(member, now)
        if self.state is _PREPARING:
            self._wait_for_members(now)
        elif len(self.members) > self.config.max_size:
            # The size limit was lowered. The rebalance shrinks the group by rejecting the last members to rejoin.
            self._prepare_rebalance(now, out)

    def unload(self) -> list[Waiter]:
        """Mark the group as dead because this broker no longer coordinates it. Return the waiting requests."""
        self._move(ClassicGroupState.DEAD)
        return self.members.waiters()

    # Helpers

    def joined(
        self, member_id: str, *, with_members: bool, skip_assignment: bool = False, leader: str | None = None
    ) -> JoinResult:
        """Return a member's JoinGroup result for the current generation.

        `leader`, if given, is reported in place of the real leader.
        """
        members: tuple[JoinedMember, ...] = ()
        if with_members:
            members = tuple(
                JoinedMember(member.member_id, member.instance_id, member.metadata(self.protocol))
                for member in self.members
            )
        return JoinResult(
            member_id=member_id,
            generation=self.generation,
            protocol_type=self.protocol_type,
            protocol=self.protocol,
            leader=leader or self.members.leader or "",
            skip_assignment=skip_assignment,
            members=members,
        )

    def _note_metadata(self) -> None:
        """Remember the metadata that this generation's members sent for the chosen protocol."""
        if self.protocol_type:
            self.generation_metadata = tuple(member.metadata(self.protocol) for member in self.members)

    def _synced(self, assignment: bytes) -> SyncResult:
        return SyncResult(self.protocol_type, self.protocol, assignment)

    def _move(self, target: ClassicGroupState) -> None:
        check_transition(self.group_id, self.state, target)
        self.state = target

    def _reset_session(self, member: ClassicGroupMember, now: ClockReading) -> None:
        self.timers.set(self._session(member.member_id), now.monotonic_ms + member.session_timeout_ms)

    def _session(self, member_id: str) -> TimerKey:
        """Return the key of a member's session timer."""
        return (TimerKind.SESSION, self.group_id, member_id)

    def _timer(self, kind: TimerKind) -> TimerKey:
        """Return the key of a timer for the whole group."""
        return (kind, self.group_id, "")


def _differs(asked: str | None, actual: str | None) -> bool:
    """Return whether both values are set and differ."""
    return asked is not None and actual is not None and asked != actual
