"""Tracks the members of one classic group: their ids, protocols and waiting requests."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.classic.member import ClassicGroupMember, Protocols, Waiter
from moldau.core.coordinators.group.requests import JoinParams, JoinResult, SyncResult
from moldau.core.coordinators.shard import CoordinatorResult


class ClassicMembership:
    """The members of a classic group, by id.

    All members have at least one protocol in common, because other joins are rejected.
    """

    __slots__ = ("_support", "by_id", "instances", "leader", "pending", "unsynced", "waiting_joins")

    def __init__(self) -> None:
        self.by_id: dict[str, ClassicGroupMember] = {}
        self.instances: dict[str, str] = {}  # instance id -> member id
        self.leader: str | None = None
        self.pending: set[str] = set()  # ids sent with MEMBER_ID_REQUIRED whose members have not joined yet
        self.unsynced: set[str] = set()  # members of this generation that have not asked for their assignment
        self.waiting_joins = 0
        self._support: Counter[str] = Counter()  # protocol name -> number of members that offer it

    def __len__(self) -> int:
        return len(self.by_id)

    def __iter__(self) -> Iterator[ClassicGroupMember]:
        return iter(self.by_id.values())

    def put(self, member: ClassicGroupMember) -> None:
        """Add a member. The first member becomes the leader."""
        self.by_id[member.member_id] = member
        self.pending.discard(member.member_id)
        if member.instance_id is not None:
            self.instances[member.instance_id] = member.member_id
        if member.waiting_join is not None:
            self.waiting_joins += 1
        if self.leader is None:
            self.leader = member.member_id
        self._add_support(member.protocols)

    def take(self, member_id: str) -> ClassicGroupMember | None:
        """Remove a member or a pending id. If it was the leader, the next member leads."""
        self.pending.discard(member_id)
        self.unsynced.discard(member_id)
        member = self.by_id.pop(member_id, None)
        if member is None:
            return None
        if member.instance_id is not None and self.instances.get(member.instance_id) == member_id:
            del self.instances[member.instance_id]
        if member.waiting_join is not None:
            self.waiting_joins -= 1
        if self.leader == member_id:
            self.leader = next(iter(self.by_id), None)
        self._drop_support(member.protocols)
        return member

    def rename(self, member: ClassicGroupMember, member_id: str) -> None:
        """Change a member's id, keeping its leadership and sync status."""
        old_id = member.member_id
        was_unsynced = old_id in self.unsynced
        was_leader = self.leader == old_id
        self.take(old_id)
        member.member_id = member_id
        self.put(member)
        if was_unsynced:
            self.unsynced.add(member_id)
        if was_leader:
            self.leader = member_id

    def update(self, member: ClassicGroupMember, request: JoinParams) -> None:
        """Update a member's protocols and timeouts from its join request."""
        self.offer(member, request.protocols)
        member.rebalance_timeout_ms = request.rebalance_timeout_ms
        member.session_timeout_ms = request.session_timeout_ms

    def offer(self, member: ClassicGroupMember, protocols: Protocols) -> None:
        """Replace a member's protocols."""
        self._drop_support(member.protocols)
        member.protocols = protocols
        self._add_support(protocols)

    def check(self, member_id: str, instance_id: str | None) -> ErrorCode:
        """Check that the sender is a member and the current owner of its instance id."""
        if instance_id is not None and self.instances.get(instance_id) != member_id:
            return ErrorCode.FENCED_INSTANCE_ID if instance_id in self.instances else ErrorCode.UNKNOWN_MEMBER_ID
        return ErrorCode.NONE if member_id in self.by_id else ErrorCode.UNKNOWN_MEMBER_ID

    def all_joined(self) -> bool:
        """Return whether all members have rejoined and no member id is pending."""
        return self.waiting_joins == len(self.by_id) and not self.pending

    def rebalance_timeout_ms(self) -> int:
        return max((member.rebalance_timeout_ms for member in self), default=0)

    def elect_leader(self) -> bool:
        """Choose a leader among the members that have rejoined, preferring the current leader.

        Return False if no member has rejoined.
        """
        leader = self.by_id.get(self.leader) if self.leader is not None else None
        if leader is not None and leader.waiting_join is not None:
            return True
        for member in self:
            if member.waiting_join is not None:
                self.leader = member.member_id
                return True
        return False

    def has_common_protocol(self, protocols: Protocols) -> bool:
        return any(self._support[name] == len(self.by_id) for name, _ in protocols)

    def choose_protocol(self) -> str | None:
        """Return the common protocol with the most votes. In a tie, the first one wins."""
        candidates = {name for name, members in self._support.items() if members == len(self.by_id)}
        votes = Counter(choice for member in self if (choice := member.vote(candidates)) is not None)
        return votes.most_common(1)[0][0] if votes else None

    def wait_join(self, member: ClassicGroupMember, waiter: Waiter, out: CoordinatorResult) -> None:
        """Park a join until the next generation starts."""
        # A client that joins again has abandoned its first request; complete it to unblock that connection.
        self.complete_join(member, JoinResult(error=ErrorCode.REBALANCE_IN_PROGRESS, member_id=member.member_id), out)
        member.waiting_join = waiter
        self.waiting_joins += 1

    def complete_join(self, member: ClassicGroupMember, answer: JoinResult, out: CoordinatorResult) -> None:
        """Complete the member's waiting join, if any."""
        if member.waiting_join is not None:
            out.reply(member.waiting_join, answer)
            member.waiting_join = None
            self.waiting_joins -= 1

    def wait_sync(self, member: ClassicGroupMember, waiter: Waiter, out: CoordinatorResult) -> None:
        """Park a sync until the leader sends the assignment."""
        self.complete_sync(member, ErrorCode.REBALANCE_IN_PROGRESS, out)
        member.waiting_sync = waiter

    def complete_sync(self, member: ClassicGroupMember, answer: SyncResult | ErrorCode, out: CoordinatorResult) -> bool:
        """Complete the member's waiting SyncGroup request, and return whether it had one."""
        if member.waiting_sync is None:
            return False
        out.reply(member.waiting_sync, answer)
        member.waiting_sync = None
        return True

    def waiters(self) -> list[Waiter]:
        return [
            waiter for member in self for waiter in (member.waiting_join, member.waiting_sync) if waiter is not None
        ]

    def _add_support(self, protocols: Protocols) -> None:
        """Count one more member as supporting each of the protocols."""
        self._support.update({name for name, _ in protocols})

    def _drop_support(self, protocols: Protocols) -> None:
        """Count one member fewer as supporting each of the protocols."""
        for name in {name for name, _ in protocols}:
            self._support[name] -= 1
            if not self._support[name]:
                del self._support[name]
