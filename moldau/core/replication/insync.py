"""Which replicas of a partition are in sync, as its leader sees them, and what that means for the high watermark.

Lives here: followers' positions, the in-sync rule, and the one change of the in-sync replicas that may be on its way to
the controller. Pure: times and offsets are arguments. What never lives here: requests, logs.

A change counts as made where that is the safer reading: who is about to be added holds the high watermark back at once,
who is about to be removed does so until the controller has agreed (KIP-497).
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image import PartitionImage

UNKNOWN = -1

# Kafka's DirectoryId.LOST. A replica is assigned to it while it is being repaired: see `repairs.py`.
LOST_DIRECTORY = bytes(15) + b"\x02"

# Whether a broker may join the in-sync replicas: (its id, the epoch that its fetches name).
Eligible = Callable[[int, int], bool]


class Progress:
    """How far one follower is."""

    __slots__ = ("broker_epoch", "caught_up_ms", "end_offset", "fetched_ms", "repeats", "seen_end", "start_offset")

    def __init__(self, caught_up_ms: int) -> None:
        self.end_offset = UNKNOWN  # it has everything below; unknown until it fetches in this leader's time
        self.start_offset = UNKNOWN
        self.caught_up_ms = caught_up_ms  # when it last had everything that the leader had
        self.fetched_ms = 0
        self.repeats = 0  # fetches in a row at the same offset although there were records
        self.seen_end = UNKNOWN  # where the leader's log ended at that fetch
        self.broker_epoch = UNKNOWN

    def fetched(self, offset: int, leader_end: int, now_ms: int) -> None:
        """It asks for what begins at `offset`."""
        if offset >= leader_end:
            self.caught_up_ms = max(self.caught_up_ms, now_ms)
        elif self.seen_end != UNKNOWN and offset >= self.seen_end:
            self.caught_up_ms = max(self.caught_up_ms, self.fetched_ms)
        self.repeats = self.repeats + 1 if offset == self.end_offset < self.seen_end else 0
        self.end_offset = offset
        self.seen_end = leader_end
        self.fetched_ms = now_ms

    def silent(self, now_ms: int, silence_max_ms: int) -> bool:
        """Whether it has not asked for what it lacks for that time."""
        return now_ms - max(self.fetched_ms, self.caught_up_ms) > silence_max_ms

    def caught_up(self, leader_end: int, now_ms: int, lag_max_ms: int) -> bool:
        """Whether it has everything, or had so not long ago."""
        return self.end_offset == leader_end or now_ms - self.caught_up_ms <= lag_max_ms


class Patience(NamedTuple):
    """How long followers are waited for, in milliseconds."""

    lag_max_ms: int  # who is slow
    silence_max_ms: int  # who does not fetch, while somebody waits


class Change(NamedTuple):
    """In-sync replicas that the controller is asked for."""

    isr: tuple[int, ...]
    leader_epoch: int
    partition_epoch: int


class Verdict(Enum):
    """What follows from the controller's answer to a `Change`."""

    DONE = "nothing more is to be done"
    AGAIN = "ask again"


# The controller knows newer metadata than we do, which will reach us and settle the matter.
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
# The controller says that the change was not made, and that we know the newest state.
_REJECTED = frozenset({ErrorCode.OPERATION_NOT_ATTEMPTED, ErrorCode.INELIGIBLE_REPLICA})


class InSync:
    """See the module. One leader epoch of one partition with more than one replica."""

    __slots__ = (
        "_eligible",
        "_end_offset",
        "_me",
        "epoch_start",
        "followers",
        "isr",
        "leader_epoch",
        "lost",
        "maximal",
        "partition_epoch",
        "pending",
        "replicas",
        "successor",
    )

    def __init__(self, me: int, state: PartitionImage, epoch_start: int, now_ms: int, eligible: Eligible) -> None:
        """`epoch_start`: where the log ended when the epoch began."""
        self._me = me
        self._eligible = eligible
        self.epoch_start = self._end_offset = epoch_start
        self.leader_epoch = state.leader_epoch
        self.followers: dict[int, Progress] = {}
        self.pending: Change | None = None
        self.successor = UNKNOWN  # the follower that is to lead instead: see `handover.py`
        self._take(state, now_ms)

    def _take(self, state: PartitionImage, now_ms: int) -> None:
        self.replicas = state.replicas
        self.isr = state.isr
        self.maximal = frozenset(state.isr)
        self.partition_epoch = state.partition_epoch
        self.pending = None
        self.lost = tuple(id for id, at in zip(state.replicas, state.directories, strict=False) if at == LOST_DIRECTORY)
        followers = {id: progress for id, progress in self.followers.items() if id not in self.lost}
        self.followers = {
            id: followers.get(id) or Progress(now_ms if id in state.isr else -(1 << 62))
            for id in state.replicas
            if id != self._me
        }

    def update(self, state: PartitionImage, now_ms: int) -> None:
        """The metadata says something newer of the same leader epoch, or what is known already."""
        if state.partition_epoch > self.partition_epoch:
            self._take(state, now_ms)

    @property
    def complete(self) -> bool:
        """All replicas are in sync: each of them counts, whatever the time."""
        return len(self.isr) > len(self.followers)

    def least_end(self, own_end: int) -> int:
        """The smallest end of all replicas."""
        for progress in self.followers.values():
            if progress.end_offset < own_end:
                own_end = progress.end_offset
        return own_end

    def committed(self, own_end: int, now_ms: int, patience: Patience) -> int:
        """The smallest end of those that count.

        Who is not in sync but nearly there counts too: otherwise it might never reach a high watermark that follows
        the leader alone.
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

    def _may_join(self, id: int, progress: Progress) -> bool:
        return id not in self.lost and self._eligible(id, progress.broker_epoch)

    def wrote(self, end_offset: int, now_ms: int) -> None:
        """The leader's log ends at `end_offset` now. Who had everything until then had so until now."""
        for progress in self.followers.values():
            if progress.end_offset == self._end_offset:
                progress.caught_up_ms = now_ms
        self._end_offset = end_offset

    def expansion(self, high_watermark: int) -> Change | None:
        """The change that adds a follower which has caught up."""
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
        """Whether a successor is in the ISR, or may be."""
        return self.successor in self.maximal

    def with_successor(self, id: int, broker_epoch: int, now_ms: int) -> Change | None:
        """The change that adds a follower with a longer log. Its end stays unknown, so nothing more is committed."""
        if self.pending is not None or not self._eligible(id, broker_epoch):
            return None
        progress = self.followers[id] = Progress(now_ms)
        progress.broker_epoch, progress.fetched_ms = broker_epoch, now_ms
        self.successor = id
        self.maximal = frozenset((*self.isr, id))
        return self._propose((*self.isr, id))

    def without(self, id: int) -> Change | None:
        """The change that removes a follower which has lost what it had."""
        if self.pending is not None or id not in self.isr:
            return None
        return self._propose(tuple(each for each in self.isr if each != id))

    def shrinkage(self, leader_end: int, now_ms: int, lag_max_ms: int) -> Change | None:
        """The change that removes followers which have not caught up for too long."""
        if self.pending is not None:
            return None
        followers = self.followers
        left = tuple(
            id
            for id in self.isr
            if id == self._me or (id in followers and followers[id].caught_up(leader_end, now_ms, lag_max_ms))
        )
        return self._propose(left) if len(left) < len(self.isr) else None

    def without_silent(self, leader_end: int, now_ms: int, silence_max_ms: int, least: int) -> Change | None:
        """The change that removes followers which others wait for, and which do not fetch; at `least` so many stay."""
        if self.pending is not None or len(self.isr) <= least:
            return None
        followers = self.followers
        left = tuple(
            id
            for id in self.isr
            if id == self._me
            or (id in followers and followers[id].end_offset >= leader_end)
            or (id in followers and not followers[id].silent(now_ms, silence_max_ms))
        )
        return self._propose(left) if least <= len(left) < len(self.isr) else None

    def _propose(self, isr: tuple[int, ...]) -> Change:
        self.pending = Change(isr, self.leader_epoch, self.partition_epoch)
        return self.pending

    def agreed(self, change: Change, isr: tuple[int, ...], leader_epoch: int, partition_epoch: int) -> None:
        """The controller made a change; these are the in-sync replicas now."""
        if self.pending is change and leader_epoch == self.leader_epoch and partition_epoch >= self.partition_epoch:
            self.isr, self.maximal = isr, frozenset(isr)
            self.partition_epoch = partition_epoch
            self.pending = None

    def refused(self, change: Change, code: int) -> Verdict:
        """The controller did not make a change, or it is not known whether it did."""
        if self.pending is not change or code in _AWAIT_METADATA:
            return Verdict.DONE
        if code in _REJECTED:
            self.pending = None
            self.maximal = frozenset(self.isr)
            return Verdict.DONE
        return Verdict.AGAIN

    def low_watermark(self, own_start: int) -> int:
        """Where the log of every live replica begins, or behind that."""
        starts = [each.start_offset for id, each in self.followers.items() if self._eligible(id, UNKNOWN)]
        return min([own_start, *starts])

    def broker_epoch(self, id: int) -> int:
        """The epoch that a follower's fetches named, or -1."""
        progress = self.followers.get(id)
        return UNKNOWN if progress is None else progress.broker_epoch
