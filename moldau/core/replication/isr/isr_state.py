"""Tracks a leader's ISR: the followers' offsets, the high watermark and the pending ISR change.

While a change is pending, the high watermark uses the maximal ISR (KIP-497): a replica that is being added counts at
once, and one that is being removed counts until the controller confirms.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode
from moldau.core.base.peer_contact import LONG_AGO_MS, PeerContact
from moldau.core.metadata.image.metadata_image import PartitionImage

UNKNOWN = -1

# Kafka's DirectoryId.LOST. A replica is assigned to it while it is being repaired.
LOST_DIRECTORY = bytes(15) + b"\x02"

# Whether a broker may join the ISR, given its id and the broker epoch of its fetches.
IsrEligibility = Callable[[int, int], bool]


@dataclass(slots=True, eq=False)
class FollowerState:
    caught_up_ms: int  # when it last had the leader's whole log
    end_offset: int = UNKNOWN  # unknown until its first fetch in this leader epoch
    start_offset: int = UNKNOWN
    fetched_ms: int = 0
    contact: PeerContact = field(default_factory=PeerContact)
    repeats: int = 0  # consecutive fetches from the same offset, although newer records existed
    seen_end: int = UNKNOWN  # the leader's log end offset at the last fetch
    broker_epoch: int = UNKNOWN

    def fetched(self, offset: int, leader_end: int, now_ms: int) -> None:
        """Record a fetch from `offset`, and update the time at which the follower was last caught up."""
        if offset >= leader_end:
            self.caught_up_ms = max(self.caught_up_ms, now_ms)
        elif self.seen_end != UNKNOWN and offset >= self.seen_end:
            self.caught_up_ms = max(self.caught_up_ms, self.fetched_ms)
        self.repeats = self.repeats + 1 if offset == self.end_offset < self.seen_end else 0
        self.end_offset = offset
        self.seen_end = leader_end
        self.fetched_ms = now_ms
        self.contact.record_request(now_ms)

    def silent(self, now_ms: int, silence_max_ms: int) -> bool:
        """Return whether the follower has neither fetched nor been caught up for `silence_max_ms`."""
        return now_ms - max(self.fetched_ms, self.caught_up_ms) > silence_max_ms

    def caught_up(self, leader_end: int, now_ms: int, lag_max_ms: int) -> bool:
        """Return whether the follower is at the leader's log end, or has been there in the last `lag_max_ms`."""
        return self.end_offset == leader_end or now_ms - self.caught_up_ms <= lag_max_ms


class IsrTimeouts(NamedTuple):
    """The times after which a follower is removed from the ISR."""

    lag_max_ms: int  # how long a follower may lag before it leaves the ISR
    silence_max_ms: int  # how long a follower may stop fetching while producers wait for acks


class IsrChange(NamedTuple):
    """A proposed ISR."""

    isr: tuple[int, ...]
    leader_epoch: int
    partition_epoch: int


class IsrChangeRetry(Enum):
    """What to do after a failed AlterPartition."""

    DONE = "nothing more is to be done"
    AGAIN = "ask again"


# These errors mean that the controller has newer metadata. The change stays pending until that metadata arrives.
_AWAIT_METADATA = frozenset(
    {
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.INVALID_UPDATE_VERSION,
        ErrorCode.INVALID_REQUEST,
        ErrorCode.NEW_LEADER_ELECTED,
    }
)
# These errors mean that the change was definitely not made, and that the leader's metadata is current.
_REJECTED = frozenset({ErrorCode.OPERATION_NOT_ATTEMPTED, ErrorCode.INELIGIBLE_REPLICA})


class IsrState:
    """The ISR state for one leader epoch of a partition with several replicas."""

    __slots__ = (
        "_eligible",
        "_end_offset",
        "_me",
        "confirmed_ms",
        "epoch_start",
        "followers",
        "isr",
        "leader_epoch",
        "lost",
        "maximal",
        "min_isr_cap",
        "partition_epoch",
        "pending",
        "replicas",
        "successor",
    )

    def __init__(self, me: int, state: PartitionImage, epoch_start: int, now_ms: int, eligible: IsrEligibility) -> None:
        """Start tracking the followers in a leader epoch that begins at the offset `epoch_start`."""
        self._me = me
        self._eligible = eligible
        self.epoch_start = self._end_offset = epoch_start
        self.leader_epoch = state.leader_epoch
        self.followers: dict[int, FollowerState] = {}
        self.confirmed_ms = LONG_AGO_MS  # when all in-sync followers last confirmed this leader; see `LeaderLease`
        self.pending: IsrChange | None = None
        self.successor = UNKNOWN  # the follower that leadership is being handed over to
        self._take(state, now_ms)

    def _take(self, state: PartitionImage, now_ms: int) -> None:
        """Adopt the replicas and ISR from the metadata, and drop any pending change."""
        self.replicas = state.replicas
        self.min_isr_cap = state.min_isr_cap
        self.isr = state.isr
        self.maximal = frozenset(state.isr)
        self.partition_epoch = state.partition_epoch
        self.pending = None
        self.lost = tuple(id for id, at in zip(state.replicas, state.directories, strict=False) if at == LOST_DIRECTORY)
        followers = {id: progress for id, progress in self.followers.items() if id not in self.lost}
        self.followers = {
            id: followers.get(id) or FollowerState(now_ms if id in state.isr else -(1 << 62))
            for id in state.replicas
            if id != self._me
        }

    def update(self, state: PartitionImage, now_ms: int) -> None:
        """Adopt the metadata of the same leader epoch, if its partition epoch is newer."""
        if state.partition_epoch > self.partition_epoch:
            self._take(state, now_ms)
        else:  # the ISR is already known from AlterPartition, but that response lacks `min_isr_cap`
            self.min_isr_cap = state.min_isr_cap

    @property
    def complete(self) -> bool:
        """Whether all replicas are in the ISR."""
        return len(self.isr) > len(self.followers)

    def min_end_offset(self, own_end: int) -> int:
        """Return the lowest end offset of all replicas, including the leader's `own_end`."""
        for progress in self.followers.values():
            if progress.end_offset < own_end:
                own_end = progress.end_offset
        return own_end

    def committed(self, own_end: int, now_ms: int, patience: IsrTimeouts) -> int:
        """Return the high watermark: the lowest end offset in the ISR, including joining and leaving replicas.

        A follower outside the ISR counts too if it is nearly caught up. Otherwise the high watermark could stay ahead
        of that follower forever, and keep it from joining the ISR.
        """
        committed = own_end
        for id, progress in self.followers.items():
            end = progress.end_offset
            if end < committed and (
                id in self.maximal
                or (
                    progress.caught_up(own_end, now_ms, patience.lag_max_ms)
                    and not progress.silent(now_ms, patience.silence_max_ms)
                    and self._may_join(id, progress)
                )
            ):
                committed = end
        return committed

    def _may_join(self, id: int, progress: FollowerState) -> bool:
        return id not in self.lost and self._eligible(id, progress.broker_epoch)

    def on_leader_append(self, end_offset: int, now_ms: int) -> None:
        """Record that the leader's log grew to `end_offset`. Followers at the old end were caught up until now."""
        for progress in self.followers.values():
            if progress.end_offset == self._end_offset:
                progress.caught_up_ms = now_ms
        self._end_offset = end_offset

    def expansion(self, high_watermark: int) -> IsrChange | None:
        """Propose adding a caught-up follower to the ISR. Return the change, or None."""
        if self.pending is not None or self.handing_over:
            return None
        self.successor = UNKNOWN
        least = max(high_watermark, self.epoch_start)
        for id, progress in self.followers.items():
            if id not in self.isr and progress.end_offset >= least and self._may_join(id, progress):
                self.maximal = frozenset((*self.isr, id))
                return self._propose((*self.isr, id))
        return None

    @property
    def handing_over(self) -> bool:
        """Whether the designated next leader is in the ISR, or is being added to the ISR."""
        return self.successor in self.maximal

    def with_successor(self, id: int, broker_epoch: int, now_ms: int) -> IsrChange | None:
        """Propose an ISR of only this leader and follower `id`, so that the follower leads next.

        Return None if that is not possible now. The follower's end offset is treated as unknown, which stops the high
        watermark from advancing during the handover.
        """
        if self.pending is not None or not self._eligible(id, broker_epoch):
            return None
        progress = self.followers[id] = FollowerState(now_ms)
        progress.broker_epoch = broker_epoch
        progress.fetched_ms = now_ms
        self.successor = id
        self.maximal = frozenset((*self.isr, id))
        return self._propose((self._me, id))

    def without(self, id: int) -> IsrChange | None:
        """Propose removing follower `id` from the ISR. Return the change, or None if that is not possible now."""
        if self.pending is not None or id not in self.isr:
            return None
        return self._propose(tuple(member for member in self.isr if member != id))

    def shrink_lagging(self, leader_end: int, now_ms: int, lag_max_ms: int) -> IsrChange | None:
        """Propose removing the followers that have lagged for over `lag_max_ms`. Return the change, or None."""
        if self.pending is not None:
            return None
        followers = self.followers
        remaining = tuple(
            id
            for id in self.isr
            if id == self._me or (id in followers and followers[id].caught_up(leader_end, now_ms, lag_max_ms))
        )
        return self._propose(remaining) if len(remaining) < len(self.isr) else None

    def without_silent(self, leader_end: int, now_ms: int, silence_max_ms: int, least: int) -> IsrChange | None:
        """Propose removing lagging followers that have stopped fetching. Return the change, or None.

        `least` is the minimum number of replicas that must remain in the ISR.
        """
        if self.pending is not None or len(self.isr) <= least:
            return None
        followers = self.followers
        remaining = tuple(
            id
            for id in self.isr
            if id == self._me
            or (id in followers and followers[id].end_offset >= leader_end)
            or (id in followers and not followers[id].silent(now_ms, silence_max_ms))
        )
        return self._propose(remaining) if least <= len(remaining) < len(self.isr) else None

    def _propose(self, isr: tuple[int, ...]) -> IsrChange:
        self.pending = IsrChange(isr, self.leader_epoch, self.partition_epoch)
        return self.pending

    def on_change_accepted(
        self, change: IsrChange, isr: tuple[int, ...], leader_epoch: int, partition_epoch: int
    ) -> None:
        """Adopt the ISR from the controller's response to the pending change. An outdated response is ignored."""
        if self.pending is change and leader_epoch == self.leader_epoch and partition_epoch >= self.partition_epoch:
            self.isr, self.maximal = isr, frozenset(isr)
            self.partition_epoch = partition_epoch
            self.pending = None

    def on_change_failed(self, change: IsrChange, code: int) -> IsrChangeRetry:
        """Handle the error `code` for a proposed ISR change, and return whether to send the change again."""
        if self.pending is not change or code in _AWAIT_METADATA:
            return IsrChangeRetry.DONE
        if code in _REJECTED:
            self.pending = None
            self.maximal = frozenset(self.isr)
            return IsrChangeRetry.DONE
        return IsrChangeRetry.AGAIN

    def low_watermark(self, own_start: int) -> int:
        """Return the lowest log start offset of all live replicas."""
        starts = [follower.start_offset for id, follower in self.followers.items() if self._eligible(id, UNKNOWN)]
        return min([own_start, *starts])

    def broker_epoch(self, id: int) -> int:
        """Return the broker epoch of a follower's fetches, or -1."""
        progress = self.followers.get(id)
        return UNKNOWN if progress is None else progress.broker_epoch
