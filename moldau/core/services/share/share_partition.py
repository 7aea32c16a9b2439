"""Connects a share group's in-flight records on one partition to the log and the share coordinator.

At most one request to the coordinator is outstanding, and the next request carries all changes made meanwhile. An
acknowledgement is confirmed once it and all earlier changes are stored. If storing fails, the share-partition is
closed, and the next fetch loads it again.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

from moldau.core.base.clock import Clock
from moldau.core.base.durations import reset_duration_ms
from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError, Refusal
from moldau.core.base.executors import Executor
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.base.options import INT_MAX
from moldau.core.base.pending import Pending, completed
from moldau.core.coordinators.runtime import UNAVAILABLE
from moldau.core.coordinators.share.in_flight import TYPE_NAMES, Acknowledgement, Demand, InFlightRecords, by_type
from moldau.core.coordinators.share.operations import INITIALIZE, READ, WRITE, StateOperation
from moldau.core.coordinators.share.state import (
    ACKNOWLEDGED,
    ARCHIVED,
    ARCHIVING,
    COMPLETE,
    DELAYED,
    UNSET,
    LogEpoch,
    SharePartitionKey,
    ranges_of,
)
from moldau.core.log.remote.download_cache import NotCached
from moldau.core.metadata.configs.resource_configs import GroupSettings
from moldau.core.protocol.messages import initialize_share_group_state as initialize
from moldau.core.protocol.messages import read_share_group_state as read
from moldau.core.protocol.messages import write_share_group_state as write
from moldau.core.protocol.messages.share_fetch import AcquiredRecords
from moldau.core.protocol.share_texts import EXPIRED_LOCKS_HINT
from moldau.core.replication.partition import Partition
from moldau.core.services.share.batch_reader import BatchReader
from moldau.core.services.share.dead_letter_topics import DeadLetterTopics
from moldau.core.services.share.dead_letters import DeadLetterQueue
from moldau.core.services.share.persister import StatePersister

log = logging.getLogger("moldau.groups")

CONFIRMED = Refusal(ErrorCode.NONE)
NOT_LEADER = Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER)
TOO_LATE = Refusal(ErrorCode.INVALID_RECORD_STATE, "The lock has ended, and a record was finished without this member.")
REVALIDATE_MS = 30_000
EXPIRY_WARNING_INTERVAL_MS = 60_000
# The coordinator's errors as consumers see them. Others become UNKNOWN_SERVER_ERROR.
_CLIENT_ERRORS = {
    **dict.fromkeys(UNAVAILABLE, ErrorCode.COORDINATOR_NOT_AVAILABLE),
    **dict.fromkeys((ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.FENCED_STATE_EPOCH), NOT_LEADER.code),
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
}


class ShareFetchWaiter(Protocol):
    def retry(self) -> None:
        """Try the fetch again, because records may be available or a share-partition has failed."""


@dataclass(frozen=True, slots=True)
class ShareEnvironment:
    """The services and counters that all share-partitions of a broker use.

    `counters` has broker-wide record counts for metrics, and `totals` has the counts of each share-partition. The
    totals are kept after a share session ends. Otherwise the counts of a consumer that keeps crashing would vanish from
    the metrics.
    """

    clock: Clock
    call_soon: Callable[[Callable[[], None]], object]
    cold_reads: Executor
    persister: StatePersister
    dead_letter_topics: DeadLetterTopics
    counters: Counter[str]
    totals: dict[SharePartitionKey, Counter[str]] = field(default_factory=dict)


class SharePartition:
    """Delivers one partition's records to one share group, on the partition's leader.

    `error` is set once it is closed. The fetches in `waiters` are served in order.
    """

    def __init__(
        self, key: SharePartitionKey, partition: Partition, settings: GroupSettings, env: ShareEnvironment
    ) -> None:
        """Prepare to deliver one partition's records to one share group."""
        self.key = key
        self.partition = partition
        self.records = InFlightRecords(settings, UNSET)
        self.error: Refusal | None = None
        self.waiters: dict[ShareFetchWaiter, None] = {}
        self.dead_letters = DeadLetterQueue(key, partition, env.dead_letter_topics, env.cold_reads, self._schedule)
        self._env = env
        self._reader = BatchReader(partition, env.cold_reads, self._schedule)
        self._state_epoch: int | None = None  # None until it is loaded
        self._leader_epoch = partition.leader_epoch
        self._stored_start = UNSET
        self._is_current = False  # nothing is acquired until the stored state has been read
        # Applying the stored state may need a download from remote storage. The state is kept here in the meantime.
        self._deferred_state: read.PartitionResult | None = None
        # The reference time for a `by_duration` offset reset. It is fixed now, so that slow downloads do not shift it.
        self._opened_ms = env.clock.wall_ms()
        self._request: Pending[Any] | None = None
        self._contacted_ms = env.clock.monotonic_ms()
        self._is_scheduled = False
        self._warnings = LogLimiter(log)
        self._reminders = LogLimiter(log, EXPIRY_WARNING_INTERVAL_MS)
        # Three lists of unconfirmed acknowledgements. `_archiving` waits for dead letters to be written, `_unwritten`
        # for the next state write, and `_writing` for the state write in progress.
        self._archiving: list[tuple[int, int, Pending[Refusal]]] = []
        self._unwritten: list[Pending[Refusal]] = []
        self._writing: list[Pending[Refusal]] = []
        partition.fetch_waiters[self] = None
        self._schedule()

    @property
    def is_idle(self) -> bool:
        """Whether this share-partition can be dropped without losing a change or a retry backoff."""
        return not (
            self._is_scheduled or self._request or self.records.counts[ARCHIVING] or self.records.counts[DELAYED]
        )

    @property
    def blocked_dead_letters(self) -> int:
        """The number of records that are stuck because their dead letters cannot be written."""
        return self.records.counts[ARCHIVING] if self.dead_letters.lasting_problem else 0

    def revalidate(self) -> None:
        """Read the stored state again: while the group was empty, its offsets may have been reset or deleted."""
        self._is_current = False
        self._deferred_state = None
        self._schedule()

    def close(self, error: Refusal) -> None:
        """Close the share-partition, and fail its unconfirmed acknowledgements with `error`."""
        if self.error is not None:
            return
        self.error = error
        self._is_current = False
        self.partition.fetch_waiters.pop(self, None)
        if self._request is not None:
            self._request.abandon()
        for result in (*self._writing, *self._unwritten, *(result for _, _, result in self._archiving)):
            result.complete(error)
        self._schedule()

    # Members

    def next_offset(self) -> int | None:
        """Return the first offset that a member could acquire now, or None if there is none."""
        offset = self.records.next_offset() if self._is_current and not self._reader.is_warming else None
        return offset if offset is not None and offset < self._readable_end() else None

    def available_bytes(self, max_bytes: int) -> int:
        offset = self.next_offset()
        return 0 if offset is None else self._reader.size_from(offset, max_bytes, self._readable_end())

    def acquire(self, demand: Demand, max_bytes: int) -> tuple[bytes, list[AcquiredRecords]] | None:
        """Lock records for a member, and return their batches and offsets, or None if none are available.

        Raise KafkaError if the log cannot be read.
        """
        offset = self.next_offset()
        records = self.records
        partition = self.partition
        if offset is None:
            return None
        if partition.would_skip_damage(offset):
            raise KafkaError(NOT_LEADER.code)
        if offset < partition.log.earliest_offset:
            self._skip_deleted()
            return self.acquire(demand, max_bytes)
        # Acquire whole batches on a compacted topic. A smaller range of offsets may have no records left after
        # compaction, and librdkafka never acknowledges an empty range.
        if records.settings.share_acquire_mode == "record_limit" and not partition.log.config.compacted:
            demand = demand._replace(is_strict=True)
        last = records.last_wanted(demand.max_records)
        if partition.log.damage is not None:
            last = offset  # read one batch at a time, so that lost records are not mistaken for a compaction gap
        fetched = self._reader.read(offset, last, max_bytes, committed=self._reads_committed)
        if fetched is None:
            return None
        acquired = records.acquire(demand, fetched.batches, self._env.clock.monotonic_ms()) if fetched.batches else []
        if not fetched.batches:
            records.skip_to(self._readable_end(), unlock=False)
        if records.changes:
            self._schedule()
        if not acquired:
            return None
        return fetched.covering(acquired[0].first_offset, acquired[-1].last_offset), acquired

    def acknowledge(self, member_id: str, batches: Sequence[Acknowledgement]) -> Pending[Refusal]:
        """Apply a member's acknowledgements. The result is CONFIRMED once they are stored, or an error."""
        records = self.records
        start_offset = records.start_offset
        archiving = records.counts[ARCHIVING]
        if refusal := self.error or records.acknowledge(member_id, batches, self._env.clock.monotonic_ms()):
            return completed(refusal)
        for batch in batches:
            for first, last, kind in by_type(batch):
                if last >= start_offset:
                    self._env.counters[TYPE_NAMES[kind]] += last - (first if first > start_offset else start_offset) + 1
        result: Pending[Refusal] = Pending()
        first_offset = batches[0].first_offset
        if records.settings.dead_letter_topic and max(first_offset, self.partition.log.earliest_offset) < start_offset:
            # Kafka reports success for a late acknowledgement, but that would be misleading here. For example, the
            # member may accept a record that is already in the dead letter topic.
            result.complete(TOO_LATE)
        elif records.counts[ARCHIVING] > archiving:
            self._archiving.append((batches[0].first_offset, batches[-1].last_offset, result))
        else:
            self._unwritten.append(result)
        self._schedule()
        return result

    def release_all(self, member_id: str) -> None:
        self.records.release_all(member_id, self._env.clock.monotonic_ms())
        self._schedule()

    # Events

    def tick(self, now_ms: int) -> None:
        """Expire locks, schedule pending writes, and periodically recheck the stored state."""
        self._reader.tick()
        self.dead_letters.reader.tick()
        if now_ms >= self.records.next_expiry_ms:
            self._expire(now_ms)
        if self.records.changes or self.records.counts[ARCHIVING]:
            self._schedule()
        if now_ms >= self._contacted_ms + REVALIDATE_MS and self._request is None:
            self.revalidate()

    def _expire(self, now_ms: int) -> None:
        """End the locks and backoffs that have expired, and warn about expired locks once a minute."""
        count = self.records.expire(now_ms)
        self._env.counters["expired"] += count
        self._schedule()  # Do this even if no lock expired: fetches may be waiting for a backoff that has ended.
        if count and self._reminders.allow("expired", now_ms):
            lock_ms = self.records.settings.share_record_lock_duration_ms
            self._warn(f"the locks of {count} records expired after {lock_ms} ms. {EXPIRED_LOCKS_HINT}")

    def advanced(self, partition: Partition) -> None:
        """Wake waiting fetches when the partition changes. Close if its log is offline or its leadership was lost."""
        # If the leader epoch rose by more than one, another broker may have led the partition in between. It may have
        # stored acknowledgements that this broker does not know.
        has_missed_an_epoch = partition.leader_epoch > self._leader_epoch + 1
        self._leader_epoch = partition.leader_epoch
        if partition.log.offline:
            self.close(Refusal(ErrorCode.KAFKA_STORAGE_ERROR))
        elif partition.closed or has_missed_an_epoch:
            self.close(NOT_LEADER)
        elif self.waiters:
            self._schedule()

    def committed(self) -> None:
        """Do nothing: this notification concerns only the fetches of followers."""

    def _schedule(self) -> None:
        """Schedule `_work` for the next loop iteration, so that one run covers all current requests."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._env.call_soon(self._work)

    def _work(self) -> None:
        """Write dead letters, store changed state, and retry the waiting fetches."""
        self._is_scheduled = False
        if self.error is None:
            if self._archiving or self.records.counts[ARCHIVING]:
                self._write_dead_letters()
            if self.records.exhausted:
                self._report_exhausted()
            if self._request is None:
                self._contact_coordinator()
        for waiter in list(self.waiters):
            if self.error is None and self.next_offset() is None:
                break
            waiter.retry()

    # The coordinator

    def _contact_coordinator(self) -> None:
        """Read the stored state if it is not known to be current, and otherwise write the pending changes."""
        records = self.records
        index = self.key.partition
        leader_epoch = self.partition.leader_epoch
        if (state := self._deferred_state) is not None:
            self._deferred_state = None
            self._load(state)
            if not self._is_current:
                return
            records = self.records
        if self._state_epoch is None or not self._is_current:
            self._send(READ, read.PartitionData(index, leader_epoch), self._load)
            return
        self._writing = self._unwritten
        self._unwritten = []
        if not records.changes and records.start_offset == self._stored_start:
            self._confirm()
            return
        self._stored_start = records.start_offset
        complete = min(records.counts[ACKNOWLEDGED] + records.counts[ARCHIVED], INT_MAX)
        batches = [write.StateBatch(*offsets) for offsets in records.take_changes()]
        progress = (records.start_offset, complete, batches, *self._log_epoch(records.end_offset))
        self._send(WRITE, write.PartitionData(index, self._state_epoch, leader_epoch, *progress), self._confirm)

    def _send(self, operation: StateOperation, request: object, then: Callable[[Any], None] | None) -> None:
        """Send a request to the share coordinator, and call `then` with its result if it succeeds."""
        self._contacted_ms = self._env.clock.monotonic_ms()
        self._request = self._env.persister.run(operation, self.key, request)
        self._request.then(partial(self._responded, then))

    def _responded(self, then: Callable[[Any], None] | None, result: Any) -> None:
        """Pass the share coordinator's result to `then`, or close the share-partition after an error."""
        self._request = None
        if result.error_code:
            code = ErrorCode(result.error_code)
            # INVALID_REQUEST is not logged, because any client can cause it by fetching without joining the group.
            if code is not ErrorCode.INVALID_REQUEST:
                self._warn(f"the share coordinator returned {code.name} {result.error_message or ''}".strip())
            self.close(Refusal(_CLIENT_ERRORS.get(code, ErrorCode.UNKNOWN_SERVER_ERROR), result.error_message))
            return
        if self._unwritten or self.records.changes or not self._is_current:
            self._schedule()
        if then is not None:
            then(result)

    def _confirm(self, _result: object = None) -> None:
        """Confirm the acknowledgements that waited for the current write."""
        stored = self._writing
        self._writing = []
        for result in stored:
            result.complete(CONFIRMED)

    def _load(self, state: read.PartitionResult) -> None:
        """Apply the state that was read from the share coordinator.

        After the first read, this restores the in-flight records, except those that the log has lost. After a later
        read, it only checks that nobody else has changed the state.
        """
        if self._state_epoch is not None:
            if (state.state_epoch, state.start_offset) != (self._state_epoch, self._stored_start):
                self.close(NOT_LEADER)
            self._is_current = self.error is None
            return
        try:
            if (remote := self.partition.log.remote) is not None and remote.is_searching:
                remote.wait(self._schedule)
                raise NotCached
            if state.start_offset < 0:
                start_offset = self._initial_offset(state.log_epoch)
                known_end = self.partition.end_offset
            else:
                start_offset, known_end = state.start_offset, self._known_end(LogEpoch.of(state))
        except NotCached:
            self._deferred_state = state
            return
        except (CorruptData, OSError, KafkaError) as error:
            self._warn(f"the log cannot be searched: {error}")
            self.close(Refusal(error.code if isinstance(error, KafkaError) else ErrorCode.KAFKA_STORAGE_ERROR))
            return
        records = InFlightRecords(self.records.settings, start_offset, ranges_of(state.state_batches))
        if records.end_offset <= known_end:
            records.totals = self._env.totals.setdefault(self.key, records.totals)
            self.records = records
            self._is_current = True
            self._state_epoch = state.state_epoch
            self._stored_start = state.start_offset
        elif self.partition.would_skip_damage(known_end):
            self.close(NOT_LEADER)
        else:  # discard the state of the lost offsets, or new records there would count as finished
            change = "ends at" if known_end == self.partition.end_offset else "has other records from"
            self._warn(
                f"the group was at offset {records.end_offset}, but the log {change} {known_end}; continuing there"
            )
            self._forget_from(known_end, min(start_offset, known_end), state)

    def _forget_from(self, end: int, start: int, state: read.PartitionResult) -> None:
        """Discard the stored delivery state from offset `end` on, and set the start offset to `start`.

        A normal write cannot move the state backwards. So the whole state is reset, and the state of the offsets below
        `end` is written again.
        """
        index = self.key.partition
        epoch = state.state_epoch
        kept = [
            write.StateBatch(first, min(last, end - 1), *delivery)
            for first, last, *delivery in ranges_of(state.state_batches)
            if first < end
        ]
        complete = sum(part.last_offset - part.first_offset + 1 for part in kept if part.delivery_state in COMPLETE)

        def restore(_result: object) -> None:
            progress = (start, min(complete, INT_MAX), kept, *self._log_epoch(kept[-1].last_offset + 1))
            self._send(WRITE, write.PartitionData(index, epoch, self.partition.leader_epoch, *progress), None)

        request = initialize.PartitionData(index, epoch, start, *self._log_epoch(start))
        self._send(INITIALIZE, request, restore if kept else None)

    def _log_epoch(self, end_offset: int) -> tuple[int, int]:
        """Return the leader epoch of the record before `end_offset`, and the start offset of that epoch."""
        return self.partition.log.leader_epochs.entry_at(end_offset - 1) or (self.partition.leader_epoch, end_offset)

    def _known_end(self, stored: LogEpoch) -> int:
        """Return the offset up to which the log is unchanged since the share state was stored.

        Reading the log can raise OSError or CorruptData.
        """
        partition = self.partition
        if stored.leader_epoch == UNSET:  # the state comes from Apache Kafka, or is still at offset 0
            return partition.end_offset
        epoch, end_offset = partition.log.end_offset_for(stored.leader_epoch, partition.leader_epoch)
        if epoch == stored.leader_epoch:
            return end_offset
        if epoch == UNSET:
            return min(stored.start_offset, partition.end_offset)
        if max(stored.start_offset, partition.log.earliest_offset) < min(end_offset, partition.log.start_offset):
            return stored.start_offset  # in remote storage, these offsets belong to another epoch
        # The records of the stored epoch are no longer in the log. If their offsets are empty, compaction removed the
        # records, which is harmless. If other records now have those offsets, the original records were lost.
        others = partition.log.batches(stored.start_offset, min(end_offset, partition.log.written_offset))
        return end_offset if next(others, None) is None else stored.start_offset

    def _initial_offset(self, joined_epoch: int) -> int:
        """Return the offset at which a new group starts, according to `share.auto.offset.reset`.

        `joined_epoch` is the leader epoch in which the first member joined. Records of later epochs were written after
        that join, so even `latest` does not skip them.
        """
        strategy = self.records.settings.share_auto_offset_reset
        partition = self.partition
        if strategy == "latest":
            _, end_offset = partition.log.end_offset_for(joined_epoch, partition.leader_epoch)
            return self._readable_end() if end_offset == UNSET else min(end_offset, self._readable_end())
        duration_ms = reset_duration_ms(strategy)
        if duration_ms is None:
            return partition.log.earliest_offset
        since_ms = max(0, self._opened_ms - duration_ms)
        if (offset := self._remote_offset_since(since_ms)) is not None:
            return offset
        match = partition.log.offset_for_timestamp(since_ms, partition.high_watermark)
        return self._readable_end() if match is None else match[0]

    def _remote_offset_since(self, since_ms: int) -> int | None:
        """Return the offset of the first remote record at or after `since_ms`, or None if there is none.

        Raise NotCached while a download is pending, and KafkaError if remote storage cannot be read.
        """
        partition_log = self.partition.log
        if partition_log.earliest_offset >= partition_log.start_offset:
            return None
        if partition_log.remote is None:  # tiered storage has not started for this replica yet
            raise KafkaError(NOT_LEADER.code)
        try:
            match = partition_log.remote.offset_for_timestamp(since_ms)
        except NotCached:
            partition_log.remote.wait(self._schedule)
            raise
        return None if match is None else match.offset

    # Records that are not delivered again

    def _write_dead_letters(self) -> None:
        """Write the next dead letters. An acknowledgement can be stored only after all its dead letters are written."""
        self.dead_letters.write(self.records, self._env.clock.monotonic_ms())
        failed = self.records.failed()
        waiting = self._archiving
        self._archiving = []
        for first, last, result in waiting:
            if not any(records.first <= last and records.last >= first for records in failed):
                self._unwritten.append(result)
            elif problem := self.dead_letters.lasting_problem:
                result.complete(Refusal(ErrorCode.UNKNOWN_SERVER_ERROR, problem))
            else:
                self._archiving.append((first, last, result))

    def _report_exhausted(self) -> None:
        """Count the records that reached the delivery limit. Warn once if there is no dead letter topic for them."""
        count = self.records.exhausted
        self.records.exhausted = 0
        self._env.counters["exhausted"] += count
        if self.records.settings.dead_letter_topic:
            return
        self._env.counters["dropped"] += count
        if self._warnings.allow("exhausted"):
            self._warn(
                "records that reach the delivery limit are skipped; set errors.deadletterqueue.topic.name to keep them"
            )

    def _skip_deleted(self) -> None:
        """Skip the unacknowledged records that were deleted from the log, with a warning."""
        start_offset = self.partition.log.earliest_offset
        count = self.records.skip_to(start_offset, unlock=True)
        self._env.counters["deleted"] += count
        self._warn(f"up to {count} records below offset {start_offset} were deleted before they were acknowledged")
        self._schedule()

    @property
    def _reads_committed(self) -> bool:
        return self.records.settings.share_isolation_level == "read_committed"

    def _readable_end(self) -> int:
        return self.partition.last_stable_offset if self._reads_committed else self.partition.high_watermark

    def _warn(self, text: str) -> None:
        log.warning("share group %r, %s-%d: %s", self.key.group_id, self.partition.topic, self.key.partition, text)
