"""Appends batches from another cluster's partition to the mirrored partition. This runs on the local leader.

The leader fetches like a consumer, so it gets only records that the source has committed. It stores each batch
unchanged, with the source's leader epoch. Unlike a follower, it never truncates its log and never skips records. If it
cannot continue, it stops. The stopped state is not persisted, because a new leader would run into the same problem and
stop too.

Leader epochs reveal most divergences, but a source that was restored from a disk snapshot can write different records
in an epoch that it has used before. So after each interruption, the last copied record is fetched again and compared
before anything is appended.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress

from moldau.core.base.clock import Clock
from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.base.files import Buffer
from moldau.core.log.follower_append import append_replicated, lacks_offsets
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.protocol.batch import MAGIC, Record, RecordBatch, build_batch, read_batches
from moldau.core.protocol.messages.fetch import FetchPartition, PartitionData
from moldau.core.protocol.mirror_problems import ProblemCode
from moldau.core.protocol.mirrors import (
    COPYING,
    ORPHANED,
    SEALED,
    STOPPED,
    WAITING,
    MirrorConfig,
    PartitionReport,
    is_excluded,
)
from moldau.core.replication.delayed_operations import CallbackWaiter
from moldau.core.replication.fetcher.truncation import truncation_offset
from moldau.core.replication.partition import Partition
from moldau.core.replication.replica_manager import ReplicaManager

log = logging.getLogger("moldau.mirror")

COMMIT_WAIT_MS = 1000  # how long a partition's slow followers may delay the fetches of other partitions
PAUSE_MIN_MS = 30_000  # a shorter time without contact to the source does not count as an interruption
_RETRY = Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER)  # the fetcher retries this error without logging it
_EPOCH_AHEAD = _RETRY._replace(message="waiting for the controller to follow the source's leader epoch")
_OLD_FORMAT = Refusal(
    ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT,
    "the source has records in a format from before Kafka 0.11; delete them there, or exclude the topic",
)
_MAGIC_AT = 16  # the position of the format's version, which is the same in all formats


class MirroredPartition:
    """Copies one partition from a mirror's source, as a `FetchTarget`, and tracks how far behind the copy is."""

    def __init__(self, partition: Partition, replicas: ReplicaManager, clock: Clock, config: MirrorConfig) -> None:
        self.partition = partition
        self.config = config
        self.topic = partition.topic
        self.topic_id = partition.topic_id
        self.index = partition.index
        self._replicas = replicas
        self._clock = clock
        self.leader_epoch = -1  # the current epoch at the source
        self.is_transient = False  # see the mirror's setting topics.transient
        self.checks_epochs = True  # whether the source reports diverging epochs, which Fetch 11 cannot
        self.state = WAITING
        self.problem = ""
        self._problem_code = ""  # it applies only while the partition waits
        self.check: str | None = None
        self.source_offset = -1
        self.on_settled: Callable[[MirroredPartition], None] | None = None
        self.on_log_start_moved: Callable[[MirroredPartition], None] | None = None
        self.settled = True
        self.failed = False
        self.backoff_ms = self.retry_at_ms = 0
        # Until copying has begun, the copy may skip ahead to the source's oldest record.
        self._has_begun = self.log.end_offset > 0
        # Whether the last copied record was compared with the source's record since the last interruption.
        self._is_compared = False
        self._is_comparing = False  # whether the last record is being fetched for that purpose
        self._start_offset = 0  # the log start offset to adopt once it is committed
        self._contact_ms = _last_contact_ms(partition.log, config.created_ms)
        self._may_lack_tombstones = False
        self._goal: tuple[int, int] | None = None  # a high watermark of the source, and when it was seen
        self._complete_ms = -1  # the copy has everything that the source had at this time

    # -- FetchTarget

    @property
    def log(self) -> PartitionLog:
        return self.partition.log

    @property
    def paused(self) -> bool:
        """Whether fetching must wait, because the partition has stopped or its followers are behind."""
        is_uncommitted = self.settled and self.partition.high_watermark < self.log.end_offset
        return is_uncommitted or self.state == STOPPED or self.partition.closed or self.log.file_pending

    @property
    def position(self) -> tuple[int, ...]:
        return self._fetch_offset, self.leader_epoch

    @property
    def _fetch_offset(self) -> int:
        return self.log.end_offset - 1 if self._is_comparing else self.log.end_offset

    def ask(self, bytes_max: int) -> FetchPartition:
        """Return this partition's entry for the next Fetch request."""
        last_epoch = self.log.leader_epochs.latest if self.checks_epochs else -1
        return FetchPartition(self.index, self.leader_epoch, self._fetch_offset, last_epoch, -1, bytes_max)

    def take(self, answer: PartitionData) -> Refusal | None:
        """Append the records of the source's response, or stop the partition if they do not continue its log."""
        if self.partition.closed or self.state == STOPPED:
            return _RETRY
        end_offset = self.log.end_offset
        now_ms = self._clock.wall_ms()
        records = memoryview(answer.records or b"")
        diverging = answer.diverging_epoch
        if diverging.epoch >= 0:
            offset = truncation_offset(self.log.leader_epochs, end_offset, diverging.epoch, diverging.end_offset)
            return self.stop(f"the logs have diverged: the source lacks the records from offset {offset} on")
        if len(records) > _MAGIC_AT and records[_MAGIC_AT] < MAGIC:
            return _OLD_FORMAT
        first = next(read_batches(records, cut_tail=True, verify=False), None)
        if first is not None and self._is_comparing:
            if self._has_other_last_record(first):
                return self.stop(f"the logs have diverged: the source has another record at offset {end_offset - 1}")
            self._is_compared = True
            self._is_comparing = False
            if end_offset < answer.high_watermark:
                return None
            first = None  # an idle partition gets no further response, so this one must confirm it
        both_have_last = max(answer.log_start_offset, self.log.start_offset) < end_offset
        # Without the check of epochs, a log of the same length must be compared too.
        must_compare = end_offset < answer.high_watermark or not (self.checks_epochs or self._is_comparing)
        if not self._is_compared and both_have_last and must_compare:
            self._is_comparing = True
            return None
        if self._misses_tombstones(answer, now_ms):
            return self.stop("copying paused for longer than delete.retention.ms, so deletions may be missing")
        self._has_begun = True
        self._contact_ms = now_ms
        if self.is_transient:
            self._start_offset = answer.log_start_offset
        if first is not None and (refusal := self._append(records, first)):
            return refusal
        self.state = COPYING
        self.problem = ""
        self.backoff_ms = 0
        # A new leader at the source can report a lower high watermark than its predecessor did.
        self.note_source_offset(max(self.source_offset, answer.high_watermark))
        return None

    def _has_other_last_record(self, theirs: RecordBatch) -> bool:
        """Return whether the source's batch has a different record at the local log's last offset.

        Return False if compaction has removed that record from either log.
        """
        offset = self.log.end_offset - 1
        ours = next(map(RecordBatch, self.log.batches(offset, self.log.written_offset)), theirs)
        if (ours.base_offset, ours.crc) == (theirs.base_offset, theirs.crc):
            return False
        versions = [record for batch in (ours, theirs) for record in batch.records() if record.offset == offset]
        return any(record != versions[0] for record in versions)

    def _append(self, records: Buffer, first: RecordBatch) -> Refusal | None:
        """Append the source's batches, which begin with `first`, and start waiting for their commit."""
        if first.epoch > self.partition.leader_epoch:
            return _EPOCH_AHEAD
        if first.base_offset < self.log.end_offset == self.log.start_offset:
            # The source's log starts inside this batch. Store the whole batch, and then hide its first records.
            self._start_offset = self.log.end_offset
            self._restart_at(first.base_offset)
        refusal = append_replicated(self.log, records, self.partition.leader_epoch)
        if refusal is None:
            self.settled = False
            self._is_compared = True
            waiter = CallbackWaiter(self._committed, self._replicas.now_ms + COMMIT_WAIT_MS)
            self.partition.wait_committed(self.log.end_offset, waiter, None)
        return refusal

    def out_of_range(self, leader_start: int, leader_end: int) -> bool:
        """Handle a fetch offset outside the source's log. Return whether the local log was restarted.

        A new copy, or the copy of a topic in `topics.transient`, may restart at the source's oldest record. Otherwise,
        copying stops if the source no longer has the needed records.
        """
        end_offset = self.log.end_offset
        if self.partition.closed:
            return False
        if self._is_comparing:
            self._is_comparing = False  # the ordinary fetch shows whether the copy can continue
        elif leader_start > end_offset:
            if self.is_transient or not self._has_begun:
                log.info("%s-%d is mirrored from the source's oldest offset, %d", self.topic, self.index, leader_start)
                self._restart_at(leader_start)
                return True
            self.stop(f"offsets {end_offset} to {leader_start - 1} were deleted at the source before they were copied")
        elif leader_end < end_offset:
            self.stop(f"the logs have diverged: the source ends at offset {leader_end}, and the copy at {end_offset}")
        return False

    def note_error(self, why: str, code: str = "") -> None:
        """Record why the partition cannot be copied at the moment."""
        self._is_compared = self._is_comparing = False
        if self.state != STOPPED:
            self.state = WAITING
            self.problem = why
            self._problem_code = code

    def _restart_at(self, offset: int) -> None:
        """Replace the log by an empty log that starts at `offset`. That replaces the leader replica too."""
        self._replicas.restart_log(self.partition, offset, PartitionLog.make_file)
        self.partition = self._replicas.get(self.topic, self.index) or self.partition

    def _committed(self, code: ErrorCode) -> None:
        """Let the fetcher continue, because the last records are committed or the wait for them has failed."""
        self.settled, self.failed = True, bool(code)
        if self.on_settled is not None:
            self.on_settled(self)
        self.maintain()

    def _misses_tombstones(self, answer: PartitionData, now_ms: int) -> bool:
        """Return whether the mirror may have missed tombstones or transaction markers, because the source removed them.

        This is assumed if two conditions hold. Copying was interrupted for longer than tombstones and markers are kept.
        In addition, the records that are fetched afterwards have offset gaps.
        """
        config = self.log.config
        if config.compacted and self.log.size:
            self._may_lack_tombstones |= now_ms - self._contact_ms > max(config.delete_retention_ms, PAUSE_MIN_MS)
        self._may_lack_tombstones &= self.log.end_offset < answer.high_watermark
        return self._may_lack_tombstones and lacks_offsets(answer.records or b"", self.log.end_offset)

    # -- progress

    def stop(self, why: str) -> Refusal:
        """Stop copying for good, and return the error for the fetcher."""
        if self.state != STOPPED:
            self.state = STOPPED
            self.problem = why
            log.error("%s-%d is no longer mirrored: %s; see `moldau mirror status`", self.topic, self.index, why)
        return _RETRY

    def orphan(self, check: str) -> None:
        """Record that nothing more is to be copied, as of this value of the mirror's `check` setting."""
        self.state = ORPHANED
        self.problem = ""
        self.check = check

    def note_source_offset(self, offset: int) -> None:
        """Record the source's current high watermark."""
        self.source_offset = offset
        if self.state == COPYING:
            # A selection of schemas lowers its offset if it ends without a write. The old goal is then out of reach.
            if self._goal is None or offset < self._goal[0]:
                self._goal = (offset, self._clock.wall_ms())
            self.maintain()

    def maintain(self) -> None:
        """Update the lag and the log start offset after the high watermark has moved."""
        committed = self.partition.high_watermark
        if self._goal is not None and committed >= self._goal[0]:
            self._complete_ms = self._goal[1]
            self._goal = None
            self._contact_ms = max(self._contact_ms, self._complete_ms)
        if self.log.earliest_offset < self._start_offset <= committed and not self.partition.closed:
            self.partition.delete_records(self._start_offset)

    def append_own(self, key: bytes, value: bytes | None) -> Refusal | None:
        """Append a record in the local leader epoch, to a partition that does not keep the source's offsets."""
        if self.partition.closed:
            return _RETRY
        epoch = self.partition.leader_epoch
        record = Record(self.log.end_offset, self._clock.wall_ms(), key, value)
        return append_replicated(self.log, build_batch([record], base_offset=record.offset, leader_epoch=epoch), epoch)

    def abort_transactions(self) -> None:
        """Abort the transactions whose end has not been copied."""
        for producer_id, transaction in list(self.log.producers.transactions.items()):
            if transaction.first_offset >= 0:
                producer = producer_id, transaction.epoch
                marker = build_marker(producer, transaction.coordinator_epoch, self._clock.wall_ms(), commit=False)
                self.log.append_marker(marker, self.partition.leader_epoch)

    def seal(self) -> None:
        """Abort the open transactions, and set the state to SEALED once the log is final. Call this repeatedly."""
        partition = self.partition
        if partition.closed:
            return
        self.abort_transactions()
        # Wait until all in-sync followers report the same end offset. A follower that has not fetched in this epoch may
        # have a longer log, with transactions that are still open.
        ends = {partition.high_watermark, partition.last_stable_offset}
        in_sync = partition.in_sync
        if in_sync is not None:
            ends |= {progress.end_offset for id, progress in in_sync.followers.items() if id in in_sync.isr}
        # Also wait while the ISR is too small, because a follower outside the ISR could then become the leader.
        is_final = ends == {self.log.end_offset} and not partition.under_min_isr
        self.state = SEALED if is_final else WAITING
        self.problem = ""

    def _reported_code(self, *, is_under_min_isr: bool) -> str:
        """Return the ProblemCode for the partition's report, or "" if it has no problem."""
        if self.problem:
            return ProblemCode.NEEDS_REPAIR if self.state == STOPPED else self._problem_code
        return ProblemCode.LOCAL_BROKER_DOWN if is_under_min_isr else ""

    def _last_timestamp_ms(self, copied_offset: int, stop_epoch: int) -> int:
        """Return the timestamp of the newest copied records, or -1.

        The abort markers that this broker wrote while the mirror was being promoted do not count.
        """
        if not stop_epoch or copied_offset == self.log.end_offset:
            return next((segment.max_timestamp for segment in reversed(self.log.segments) if segment.size), -1)
        with suppress(OSError, CorruptData):
            for batch in self.log.batches(copied_offset - 1, copied_offset):
                return RecordBatch(batch).max_timestamp
        return -1

    def report(self, stop_epoch: int) -> PartitionReport:
        """Return the partition's status. `stop_epoch` is 0, or the first epoch after the mirror stopped."""
        partition = self.partition
        own_starts = (start for epoch, start in self.log.leader_epochs.entries if 0 < stop_epoch <= epoch)
        copied_offset = min(next(own_starts, partition.high_watermark), partition.high_watermark)
        timestamp_ms = self._last_timestamp_ms(copied_offset, stop_epoch)
        complete_ms = self._complete_ms if self._complete_ms >= 0 else timestamp_ms
        lag_ms = -1 if complete_ms < 0 else max(0, self._clock.wall_ms() - complete_ms)
        # The source's end offset is requested once per interval, so distrust it after two intervals. A broken
        # connection causes no error until a request times out.
        is_recent = self.state == COPYING and lag_ms <= 2 * self.config.interval_ms
        is_current = self.state == ORPHANED or (is_recent and copied_offset >= self.source_offset)
        return PartitionReport(
            topic=self.topic,
            partition=self.index,
            state=self.state,
            problem=self.problem or ("too few replicas are in sync here" if partition.under_min_isr else ""),
            problem_code=self._reported_code(is_under_min_isr=partition.under_min_isr),
            copied_offset=copied_offset,
            source_offset=self.source_offset,
            lag_ms=0 if is_current else lag_ms,
            last_timestamp_ms=timestamp_ms,
            is_excluded=is_excluded(self.config, self.topic),
            open_transactions=sum(state.first_offset >= 0 for state in self.log.producers.transactions.values()),
            aborted_transactions=partition.high_watermark - copied_offset,  # only markers follow the copied records
            check=self.check,
        )


def _last_contact_ms(partition_log: PartitionLog, created_ms: int) -> int:
    """Return a time up to which a compacted, mirrored log has all of the source's tombstones, or 0 if unknown.

    The result is based on the modification time of the last segment file. That time can be too late, because a restart,
    a reassignment or a partial catch-up also writes the file. So the time is capped at the newest record's timestamp.
    The cap is at least `created_ms`, because no tombstone can have been missed before the mirror was created.
    """
    for segment in reversed(partition_log.segments) if partition_log.config.compacted else ():
        if segment.size:
            with suppress(OSError):
                return min(partition_log.files.modified_ms(segment.path()), max(segment.max_timestamp, created_ms))
    return 0
