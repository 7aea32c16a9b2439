"""Tracks the quorum leader's view of the replicas: end offsets, fetch times and the high watermark.

A replica has everything below its fetch offset on disk. The high watermark is the offset that a majority of the voters
has reached. It never moves back, and it advances only to offsets of the leader's own epoch. So records of earlier
epochs become committed only when the first batch of the current epoch does.
"""

from __future__ import annotations

from moldau.core.base.peer_contact import LONG_AGO_MS, PeerContact
from moldau.core.quorum.voters import ReplicaKey, VoterSet

# An observer that has not fetched for this long is dropped.
OBSERVER_SESSION_MS = 300_000

# The offset or time of a replica that has never fetched.
NEVER = -1


class QuorumReplicaState:
    """One replica, as its leader sees it. The times are monotonic."""

    __slots__ = ("_leader_end", "caught_up_ms", "contact", "end_offset", "fetched_ms", "key")

    def __init__(self, key: ReplicaKey) -> None:
        self.key = key
        self.end_offset = NEVER
        self.fetched_ms = NEVER
        self.contact = PeerContact()
        self.caught_up_ms = NEVER
        self._leader_end = NEVER

    def fetched(self, offset: int, leader_end: int, now_ms: int) -> None:
        """Record a fetch from `offset`, made while the leader's log ended at `leader_end`."""
        if offset >= leader_end:
            self.caught_up_ms = now_ms
        elif 0 < self._leader_end <= offset:
            self.caught_up_ms = max(self.caught_up_ms, self.fetched_ms)
        self._leader_end = leader_end
        self.fetched_ms = now_ms
        self.end_offset = offset


class LeaderState:
    """The replicas of one leader's epoch, which begins at `epoch_start`."""

    __slots__ = ("_others", "_quorum_heard", "epoch_start", "high_watermark", "me", "quorum_heard_ms")

    def __init__(self, me: ReplicaKey, epoch_start: int, now_ms: int) -> None:
        self.me = QuorumReplicaState(me)
        self.epoch_start = epoch_start
        self.high_watermark: int | None = None  # None until a record of this epoch is committed
        self.quorum_heard_ms = now_ms  # when a majority had last fetched
        self._quorum_heard: set[int] = set()
        self._others: dict[ReplicaKey, QuorumReplicaState] = {}

    def replica(self, key: ReplicaKey) -> QuorumReplicaState | None:
        return self.me if key == self.me.key else self._others.get(key)

    def voter(self, key: ReplicaKey) -> QuorumReplicaState:
        """Return the state of the voter `key`.

        If `key` has no directory id, several replicas may match it. The replica that fetched last is then used.
        """
        if key.matches(self.me.key):
            return self.me
        matches = [known for known in self._others.values() if key.matches(known.key)]
        return max(matches, key=lambda replica: replica.fetched_ms, default=None) or QuorumReplicaState(key)

    def observers(self, voters: VoterSet, now_ms: int) -> list[QuorumReplicaState]:
        """Return the observers: the replicas that fetch but do not vote.

        Observers with expired sessions are dropped first.
        """
        for key, replica in list(self._others.items()):
            if now_ms - replica.fetched_ms >= OBSERVER_SESSION_MS and not voters.includes(key):
                del self._others[key]
        observers = [replica for key, replica in self._others.items() if not voters.includes(key)]
        return observers if voters.includes(self.me.key) else [self.me, *observers]

    def fetched(self, key: ReplicaKey, offset: int, leader_end: int, now_ms: int) -> None:
        """Record a replica's fetch from `offset`."""
        replica = self._others.get(key)
        if replica is None:
            replica = self._others[key] = QuorumReplicaState(key)
        replica.fetched(offset, leader_end, now_ms)

    def record_contact(self, key: ReplicaKey, voters: VoterSet, now_ms: int) -> None:
        """Record contact for the check-quorum timer: a leader resigns unless a majority keeps fetching."""
        if not voters.includes(key):
            return
        self._quorum_heard.add(key.id)
        needed = voters.majority - voters.includes(self.me.key)
        if len(self._quorum_heard & set(voters.ids)) >= needed:
            self._quorum_heard.clear()
            self.quorum_heard_ms = now_ms

    def confirmed_ms(self, voters: VoterSet, now_ms: int) -> int:
        """Return the latest time at which a majority is known to have followed this leader."""
        if self.high_watermark is None:
            return LONG_AGO_MS
        replicas = [self.voter(voter.key) for voter in voters.voters]
        times = sorted(now_ms if replica is self.me else replica.contact.proven_ms for replica in replicas)
        return times[-voters.majority]

    def update_high_watermark(self, voters: VoterSet) -> bool:
        """Recompute the high watermark from the voters' end offsets, and return whether it has advanced."""
        ends = {voter.key.id: self.voter(voter.key).end_offset for voter in voters.voters}
        return self._commit(voters.majority_offset(ends))

    def update_high_watermark_alone(self) -> bool:
        """Advance a sole voter's high watermark to its own end offset, and return whether it has moved."""
        return self._commit(self.me.end_offset)

    def _commit(self, agreed: int) -> bool:
        """Advance the high watermark to `agreed` if that commits new records of this epoch. Return whether it did."""
        if agreed <= self.epoch_start or (self.high_watermark is not None and agreed <= self.high_watermark):
            return False
        self.high_watermark = agreed
        return True

    def successors_by_log_end(self, voters: VoterSet) -> list[ReplicaKey]:
        """Return the other voters, longest log first."""
        others = [voter.key for voter in voters.voters if not voter.key.matches(self.me.key)]
        return sorted(others, key=lambda key: (-self.voter(key).end_offset, key))
