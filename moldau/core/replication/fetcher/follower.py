"""A follower replica: applies the leader's fetch responses to the local log, with the batches unchanged."""

from __future__ import annotations

import logging
from collections.abc import Callable

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.config import LogConfig
from moldau.core.log.follower_append import append_replicated, first_offsets, lacks_offsets
from moldau.core.log.partition_log import PartitionLog
from moldau.core.protocol.messages.fetch import FetchPartition, PartitionData
from moldau.core.replication.fetcher.truncation import OutOfRangeAction, after_out_of_range, truncation_offset
from moldau.core.replication.replica import LocalReplica

log = logging.getLogger("moldau.replication")


_LOG_IS_MOVING = Refusal(ErrorCode.REQUEST_TIMED_OUT, "The log is being moved, and cannot be truncated meanwhile")


class Follower(LocalReplica):
    """The follower of one partition, and the listener of its log."""

    __slots__ = (
        "_committed",
        "_heard",
        "_leader_start",
        "_renew",
        "backoff_ms",
        "directory_id",
        "failed",
        "is_moving",
        "is_resumed",
        "leader",
        "leader_lacks_remote",
        "on_log_start_moved",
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
        """Start following from the last known high watermark, `committed`.

        `renew` replaces the log with an empty log.
        """
        super().__init__(partition_log, leader_epoch, internal=internal)
        self.leader = leader
        self._committed = committed
        self._leader_start = 0  # the leader's last reported log start offset
        self._heard = False  # the leader has reported its high watermark
        self._renew = renew
        self.on_settled: Callable[[Follower], None] | None = None
        self.on_log_start_moved: Callable[[Follower], None] | None = None  # to report a new log start offset
        self.failed = False  # a write failed since the fetcher last checked
        self.backoff_ms = 0
        self.is_moving = False  # whether the balancer is adding this replica
        self.is_resumed = False  # whether the replica's initial copy began under another leader
        self.leader_lacks_remote = False  # the leader has no tiered storage, so it reports its local log start offset
        self.retry_at_ms = 0
        self.directory_id = bytes(16)
        partition_log.listen(self)
        partition_log.replica.mark_replicated(self.high_watermark)
        self._follow_watermark()

    # -- fetching

    @property
    def settled(self) -> bool:
        """Whether all fetched records are stored: synced on a durable topic, or written on a page-cache topic."""
        return self.own_end == self.log.end_offset and not self.log.file_pending

    @property
    def paused(self) -> bool:
        """Whether a truncation is still running, so that fetching must wait."""
        return self.log.truncation is not None

    @property
    def caught_up(self) -> bool:
        """Whether the log reaches the leader's last reported high watermark."""
        return self.log.end_offset >= self._committed

    @property
    def has_committed(self) -> bool:
        """Whether everything below the leader's high watermark is stored here."""
        return self._heard and self.own_end >= self._committed

    @property
    def position(self) -> tuple[int, ...]:
        return self.log.end_offset, self.log.earliest_offset, self.leader_epoch

    def ask(self, bytes_max: int) -> FetchPartition:
        """Return this partition's entry for the next Fetch request."""
        partition_log = self.log
        return FetchPartition(
            self.index,
            current_leader_epoch=self.leader_epoch,
            fetch_offset=partition_log.end_offset,
            last_fetched_epoch=partition_log.leader_epochs.latest,
            log_start_offset=partition_log.earliest_offset,
            partition_max_bytes=bytes_max,
            replica_directory_id=self.directory_id,
        )

    def note_error(self, why: str, code: str = "") -> None:
        """Ignore a failed fetch. The leader notices a lagging follower, and removes it from the ISR."""

    # -- applying responses

    def take(self, answer: PartitionData) -> Refusal | None:
        """Apply the leader's response: truncate, or append and update the offsets. Return a Refusal on failure."""
        if answer.diverging_epoch.epoch >= 0:
            if self.log.writes.in_flight is not None:
                return _LOG_IS_MOVING
            diverging = answer.diverging_epoch
            ends = truncation_offset(self.log.leader_epochs, self.log.end_offset, diverging.epoch, diverging.end_offset)
            if self.log.start_offset == self.log.end_offset == ends:
                self.reset(answer.log_start_offset)  # truncating an empty log would not remove its diverged epoch
            else:
                self.truncate_to(ends, answer.log_start_offset)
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
        """Append the fetched records, and return a Refusal on failure.

        In two cases, the local log is replaced by an empty log:

        - During the replica's initial copy, a new leader has compacted records that were not copied yet.
        - The log is empty, and its start offset is inside the first fetched batch.
        """
        records = answer.records
        local = self.log
        if self.is_resumed:
            if local.end_offset >= answer.high_watermark:
                self.is_resumed = False  # stop checking, because records above the high watermark are not compacted
            elif lacks_offsets(records, local.end_offset):
                # The new leader has compacted its log, and may lack tombstones for values that were already copied.
                log.info("%s-%d is copied again: its new leader has compacted it", self.topic, self.index)
                self.reset(answer.log_start_offset)
                return None
        span = first_offsets(records)
        if span is not None and span[0] < local.end_offset <= span[1] and local.start_offset == local.end_offset:
            # The local log is empty, and its start offset lies inside this batch. Restart it at the batch's first
            # offset.
            self.reset(span[0])
        return append_replicated(self.log, records, self.leader_epoch)

    def out_of_range(self, leader_start: int, leader_end: int) -> bool:
        """Truncate or restart the log so that it ends within the leader's log, and return True."""
        step = after_out_of_range(self.log.end_offset, leader_start, leader_end)
        if step.action is OutOfRangeAction.TRUNCATE:
            self.truncate_to(step.offset, leader_start)
        elif step.action is OutOfRangeAction.RESET:
            self.reset(step.offset)
        return True

    def truncate_to(self, offset: int, leader_start: int = 0) -> None:
        """Truncate the log to `offset`. If the log starts after `offset`, empty it and restart it at `leader_start`."""
        partition_log = self.log
        if offset >= partition_log.end_offset:
            return
        level = logging.WARNING if offset < self.high_watermark else logging.INFO
        log.log(
            level,
            "%s-%d: truncating from offset %d to %d to match its leader (broker %d, epoch %d)",
            self.topic,
            self.index,
            partition_log.end_offset,
            offset,
            self.leader,
            self.leader_epoch,
        )
        if offset < partition_log.start_offset:
            self.reset(leader_start)
            return
        self._committed = min(self._committed, offset)
        self.high_watermark = min(self.high_watermark, offset)
        partition_log.replica.mark_replicated(self.high_watermark)
        partition_log.truncate_async(offset)
        self.notify_fetchers()

    def reset(self, offset: int) -> None:
        """Replace the log with an empty one that starts at `offset`."""
        self.log.listen(None)
        self.log = self._renew(self, offset)
        self.log.listen(self)
        self._heard = self.is_resumed = False
        self.high_watermark = self._committed = offset
        self.log.replica.mark_replicated(self.high_watermark)
        self.notify_fetchers()

    def _follow_watermark(self) -> None:
        """Adopt the leader's high watermark, up to the end of what is written locally."""
        partition_log = self.log
        committed = min(self._committed, partition_log.written_offset)
        if committed > self.high_watermark:
            self.high_watermark = committed
            partition_log.replica.mark_replicated(self.high_watermark)
            if self.fetch_waiters:
                self.notify_fetchers()

    def _follow_start(self) -> None:
        """Adopt the leader's log start offset, up to the local high watermark."""
        if self.leader_lacks_remote and self.log.config.remote_storage_enable:
            return
        start_offset = min(self._leader_start, self.high_watermark)
        if start_offset > self.log.earliest_offset and self.log.can_trim(start_offset, self._retry_start):
            self.log.advance_start_offset(start_offset)

    def _retry_start(self) -> None:
        """Try again to adopt the leader's log start offset, if this replica is still following."""
        if not self.closed and not self.log.offline and self.log.truncation is None:
            self._follow_start()

    def reconfigure(self, config: LogConfig) -> None:
        """Use this config from the next append on."""
        self.log.reconfigure(config)
        self.synced_only = self.log.durable
        self._notify_fetcher()

    def close(self) -> None:
        """Stop following: the replica is removed, or becomes leader."""
        self.closed = True
        self.log.finish_truncation()
        self.log.replica.keep_watermark(self.high_watermark)
        self.on_settled = self.on_log_start_moved = None
        if self.log.listener is self:
            self.log.listen(None)
        self.notify_fetchers()

    # -- LogListener

    def on_written(self) -> None:
        """Update the follower's high watermark and log start offset after fetched records were written."""
        self.backoff_ms = 0
        self._follow_watermark()
        self._follow_start()
        self._notify_fetcher()

    def on_synced(self) -> None:
        self._notify_fetcher()

    def on_start_moved(self) -> None:
        """Notify waiting fetches and the registered callback that the follower's log start offset has moved."""
        self.notify_fetchers()
        if self.on_log_start_moved is not None:
            self.on_log_start_moved(self)

    def on_failed(self, error: ErrorCode) -> None:  # noqa: ARG002 - the lost records are fetched again
        """Mark the follower as failed after a write error, and notify its fetcher and waiting fetches."""
        self.failed = True
        self.notify_fetchers()
        self._notify_fetcher()

    def _notify_fetcher(self) -> None:
        """Tell the fetcher once all fetched records are stored, or the log has gone offline."""
        if self.on_settled is not None and (self.settled or self.log.offline):
            self.on_settled(self)
