"""One partition that another broker leads: its batches are taken over as they are.

Lives here: what becomes of a leader's answer for one partition. Which partitions are asked for when is `stream.py`'s,
where a log is cut `cutting.py`'s.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.config import LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.replicated import append_replicated, first_offsets
from moldau.core.protocol.messages.fetch import FetchPartition, PartitionData
from moldau.core.replication.cutting import where_to_cut
from moldau.core.replication.hosted import Replica

log = logging.getLogger("moldau.replication")

FIRST_BACKOFF_MS = 50

_HELD = Refusal(ErrorCode.REQUEST_TIMED_OUT, "Its files change their place, and cannot be cut meanwhile")


class Follower(Replica):
    """See the module. The listener of its log."""

    __slots__ = (
        "_committed",
        "_heard",
        "_leader_start",
        "_renew",
        "backoff_ms",
        "directory_id",
        "failed",
        "leader",
        "on_begins_later",
        "on_settled",
        "retry_at_ms",
    )

    def __init__(
        self,
        partition_log: PartitionLog,
        leader: int,
        leader_epoch: int,
        *,
        internal: bool,
        committed: int,
        renew: Callable[[Follower, int], PartitionLog],
    ) -> None:
        """`committed`: up to where the log is known to be committed. `renew` replaces the log by an empty one."""
        super().__init__(partition_log, leader_epoch, internal=internal)
        self.leader = leader
        self._committed = committed
        self._leader_start = 0  # where the leader's log begins, as it said last
        self._heard = False  # the leader has told its high watermark
        self._renew = renew
        self.on_settled: Callable[[Follower], None] | None = None
        self.on_begins_later: Callable[[Follower], None] | None = None  # the leader does not know yet
        self.failed = False  # a write has failed since its stream looked last
        self.backoff_ms = 0
        self.retry_at_ms = 0
        self.directory_id = bytes(16)
        partition_log.listener = self
        partition_log.replicated_offset = self.high_watermark
        self._follow_watermark()

    # -- asking

    @property
    def settled(self) -> bool:
        """Everything that came is where it counts: on the disk, or for page-cache topics written."""
        return self.own_end == self.log.end_offset and not self.log.unmade

    @property
    def cutting(self) -> bool:
        """The end of the log is still being cut off: there is nothing to ask for yet."""
        return self.log.long_cut is not None

    @property
    def caught_up(self) -> bool:
        """Whether it has all that is committed, as far as the leader has said."""
        return self.log.end_offset >= self._committed

    @property
    def has_committed(self) -> bool:
        """Whether everything below the leader's high watermark is stored here."""
        return self._heard and self.own_end >= self._committed

    def ask(self, bytes_max: int) -> FetchPartition:
        """What to ask the leader for."""
        partition_log = self.log
        return FetchPartition(
            self.index,
            current_leader_epoch=self.leader_epoch,
            fetch_offset=partition_log.end_offset,
            last_fetched_epoch=partition_log.leader_epochs.latest,
            log_start_offset=partition_log.start_offset,
            partition_max_bytes=bytes_max,
            replica_directory_id=self.directory_id,
        )

    def delay(self, now_ms: int, backoff_max_ms: int) -> None:
        """Ask again later; each failure in a row doubles the wait."""
        self.backoff_ms = min(max(2 * self.backoff_ms, FIRST_BACKOFF_MS), backoff_max_ms)
        self.retry_at_ms = now_ms + self.backoff_ms

    # -- taking over

    def take(self, answer: PartitionData) -> Refusal | None:
        """Take over what the leader answered without an error."""
        if answer.diverging_epoch.epoch >= 0:
            if self.log.in_flight is not None:
                return _HELD
            diverging = answer.diverging_epoch
            partition_log = self.log
            ends = where_to_cut(
                partition_log.leader_epochs, partition_log.end_offset, diverging.epoch, diverging.end_offset
            )
            self.cut(ends, answer.log_start_offset)
            return None
        refusal = self._append(answer) if answer.records else None
        if refusal is None and not answer.records:
            self.backoff_ms = 0
        self._committed = max(self._committed, answer.high_watermark)
        self._heard = True
        self._leader_start = answer.log_start_offset
        self._follow_watermark()
        self._follow_start()
        return refusal

    def _append(self, answer: PartitionData) -> Refusal | None:
        records, own = answer.records, self.log
        found = first_offsets(records)
        if found is not None and found[0] < own.end_offset <= found[1] and own.start_offset == own.end_offset:
            # The leader's log begins within this batch. What this one still has on the disk was deleted.
            self.begin_anew(found[0])
        return append_replicated(self.log, records, self.leader_epoch)

    def cut(self, offset: int, leader_start: int = 0) -> None:
        """End the log at `offset`: the leader has nothing behind it, or something else.

        One that begins behind `offset` has nothing in common with the leader's, and begins anew where that one does.
        """
        partition_log = self.log
        if offset >= partition_log.end_offset:
            return
        level = logging.WARNING if offset < self.high_watermark else logging.INFO
        log.log(
            level,
            "%s-%d: cut from offset %d to %d, as its leader (broker %d, epoch %d) has it",
            self.topic,
            self.index,
            partition_log.end_offset,
            offset,
            self.leader,
            self.leader_epoch,
        )
        if offset < partition_log.start_offset:
            self.begin_anew(leader_start)
            return
        self._committed = min(self._committed, offset)
        self.high_watermark = partition_log.replicated_offset = min(self.high_watermark, offset)
        partition_log.cut_to(offset)
        self.notify_fetchers()

    def begin_anew(self, offset: int) -> None:
        """Empty the log, and let it begin at `offset`."""
        self.log.listener = None
        self.log = self._renew(self, offset)
        self.log.listener = self
        self._heard = False
        self.high_watermark = self._committed = self.log.replicated_offset = offset
        self.notify_fetchers()

    def _follow_watermark(self) -> None:
        partition_log = self.log
        committed = min(self._committed, partition_log.written_offset)
        if committed > self.high_watermark:
            self.high_watermark = partition_log.replicated_offset = committed
            if self.fetch_waiters:
                self.notify_fetchers()

    def _follow_start(self) -> None:
        """Begin where the leader's log does, as far as that is committed here."""
        start_offset = min(self._leader_start, self.high_watermark)
        if start_offset > self.log.start_offset:
            self.log.advance_start_offset(start_offset)

    def reconfigure(self, config: LogConfig) -> None:
        """Go by other settings from the next append on."""
        self.log.reconfigure(config)
        self.synced_only = self.log.durable
        self._tell()

    def close(self) -> None:
        """It goes away, or this broker is to lead it."""
        self.closed = True
        self.log.finish_cut()
        self.log.last_watermark = self.high_watermark
        self.on_settled = self.on_begins_later = None
        if self.log.listener is self:
            self.log.listener = None
        self.notify_fetchers()

    # -- the log's calls (`core.log.listener`)

    def on_written(self) -> None:
        self.backoff_ms = 0
        self._follow_watermark()
        self._follow_start()
        self._tell()

    def on_synced(self) -> None:
        self._tell()

    def on_start_moved(self) -> None:
        self.notify_fetchers()
        if self.on_begins_later is not None:
            self.on_begins_later(self)

    def on_failed(self, error: ErrorCode) -> None:  # noqa: ARG002 - what was cut off is asked for again
        self.failed = True
        self.notify_fetchers()
        self._tell()

    def _tell(self) -> None:
        if self.on_settled is not None and (self.settled or self.log.offline):
            self.on_settled(self)
