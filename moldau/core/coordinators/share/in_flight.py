"""Tracks the delivery state of a share-partition's records, from its start offset to the last one read.

    AVAILABLE -> ACQUIRED -> ACKNOWLEDGED                  accepted
        ^           |  +---> (ARCHIVING ->) ARCHIVED       rejected, or out of deliveries
        +-(DELAYED)-+                                      released, or its lock expired

The records are kept as runs: ranges of offsets in the same state, without holes between them. A change takes effect at
once, and is queued to be stored at the share coordinator. Changes are never rolled back. If the partition's leader
cannot store a change, it reloads the state from the share coordinator.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, takewhile
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.options import LONG_MAX
from moldau.core.coordinators.share.state import (
    ACKNOWLEDGED,
    ACQUIRED,
    ARCHIVED,
    ARCHIVING,
    AVAILABLE,
    COMPLETE,
    DELAYED,
    OffsetRange,
    merge,
)
from moldau.core.metadata.configs.resource_configs import GroupSettings
from moldau.core.protocol.messages.share_fetch import AcquiredRecords

# The values of Kafka's AcknowledgeType. GAP means that the offset has no record.
GAP: Final = 0
ACCEPT: Final = 1
RELEASE: Final = 2
REJECT: Final = 3
RENEW: Final = 4
TYPE_NAMES: Final = ("Gap", "Accept", "Release", "Reject", "Renew")

_ONLY_ACCEPT: Final = [ACCEPT]

_last = attrgetter("last")
_unit = attrgetter("unit")


class Acknowledgement(Protocol):
    """An AcknowledgementBatch: one type for all its offsets, or one for each."""

    first_offset: int
    last_offset: int
    acknowledge_types: list[int]


class LogBatch(NamedTuple):
    """The offsets of a record batch, and its position in the bytes that were read from the log."""

    first: int
    last: int
    position: int = 0
    end_position: int = 0
    is_aborted: bool = False  # only set for a read_committed group
    is_empty: bool = False  # a transaction marker, or emptied by compaction


class Demand(NamedTuple):
    """A member's request for records.

    Without `is_strict`, the member gets whole batches, even if they exceed `max_records`.
    """

    member_id: str
    max_records: int
    batch_size: int
    is_strict: bool


class FailedRecords(NamedTuple):
    """A range of failed records that must still be written to the dead-letter topic."""

    first: int
    last: int
    delivery_count: int
    is_rejected: bool


@dataclass(slots=True, eq=False)
class _Unit:
    """Records that were first acquired together, and are delivered together again."""

    size: int
    is_split: bool = False


@dataclass(slots=True)
class _Run:
    """A range of consecutive offsets that have the same delivery state."""

    first: int
    last: int
    state: int
    deliveries: int
    unit: _Unit
    member_id: str = ""
    deadline_ms: int = 0  # when the lock or the backoff ends
    is_rejected: bool = False


class InFlightRecords:
    """Tracks the delivery state of the offsets from `start_offset` up to, but excluding, `end_offset`.

    `counts` holds the number of offsets in each state.
    """

    def __init__(self, settings: GroupSettings, start_offset: int, stored: Iterable[OffsetRange] = ()) -> None:
        """Rebuild the delivery state of a share-partition's records from the stored offset ranges."""
        self.settings = settings
        self.start_offset = self.end_offset = start_offset
        self.counts = [0] * (DELAYED + 1)
        self.changes: list[OffsetRange] = []
        self.next_expiry_ms = LONG_MAX  # no lock or backoff ends earlier
        self.exhausted = 0  # how many records have run out of deliveries
        self.totals: Counter[str] = Counter()  # records that were accepted, redelivered, expired and rejected
        self._runs: list[_Run] = []
        self._can_join = False  # Whether `_join_finished` may find ranges to merge. It is set when a delivery ends.
        self._available_from = start_offset  # no earlier offset is AVAILABLE
        for first, last, state, deliveries in stored:
            self._extend(first - 1, AVAILABLE)
            if state not in COMPLETE:
                is_failed = settings.dead_letter_topic and deliveries >= settings.share_delivery_count_limit
                state = ARCHIVING if is_failed else AVAILABLE
            self._extend(last, state, deliveries)
        self._advance()

    def take_changes(self) -> list[OffsetRange]:
        """Return and clear the state changes that the share coordinator has yet to store.

        Changes below the start offset are left out, so the current start offset must be stored with the result.
        """
        ranges: list[OffsetRange] = []
        merge(ranges, self.changes, self.start_offset)
        self.changes = []
        return ranges

    # Acquiring

    def next_offset(self) -> int | None:
        """Return the first offset that can be acquired, or None while too many records are in flight."""
        if self._can_join and len(self._runs) >= self.settings.share_partition_max_record_locks:
            self._join_finished()
        for run in self._available() if self.counts[AVAILABLE] else ():
            self._available_from = run.first
            return run.first
        return self.end_offset if self._room() > 0 else None

    def last_wanted(self, max_records: int) -> int:
        """Return the last offset that must be read from the log to acquire `max_records` records."""
        if not self.counts[AVAILABLE]:
            return self.end_offset + max(0, min(max_records, self._room())) - 1
        left = self._budget(max_records)
        last = self.end_offset - 1
        unit = None
        for run in self._available():
            if left <= 0 and run.unit is not unit:
                break
            left = left - (run.last - run.first + 1)
            last = run.last
            unit = run.unit
        if left > 0 and self._room() > 0:
            last = self.end_offset + left - 1
        # Limit the size of the read, because with retry backoffs the available records can be very far apart.
        if self.settings.share_retry_backoff_ms:
            return min(last, self._available_from + self.settings.share_partition_max_record_locks)
        return last

    def acquire(self, demand: Demand, batches: Sequence[LogBatch], now_ms: int) -> list[AcquiredRecords]:
        """Lock available records for a member, and return their offset ranges.

        `batches` must have been read from the log starting at `next_offset()`.
        """
        if not self.counts[AVAILABLE] and (new := self._acquire_new(demand, batches, now_ms)):
            return [new]
        left = self._budget(demand.max_records)
        has_room = self._room() > 0
        # Archive the offsets before the first batch, because compaction has removed their records.
        self._archive_below(batches[0].first, (AVAILABLE,))
        chosen, left = self._choose_available(batches[-1].last, left, demand.is_strict)
        if left > 0 and has_room and self.end_offset <= batches[-1].last:
            chosen += self._choose_new(demand, batches, left)
        for batch in batches:
            if batch.is_aborted:
                self._archive_available(self._isolate(batch.first, batch.last))
        if chosen and not _has_records(chosen, batches):
            # The chosen offsets contain no records, so archive them instead of locking them. librdkafka does not
            # acknowledge a response without records, and the locks would hold up the partition.
            self._archive_available([run for first, last in chosen for run in self._isolate(first, last)])
        acquired = self._lock_chosen(chosen, demand.member_id, now_ms)
        self._advance()
        return acquired

    def _archive_available(self, runs: Iterable[_Run]) -> None:
        """Archive the ranges in `runs` that are available for delivery."""
        for run in runs:
            if run.state == AVAILABLE:
                self._finish(run, ARCHIVED)

    def _lock_chosen(self, chosen: Sequence[tuple[int, int]], member_id: str, now_ms: int) -> list[AcquiredRecords]:
        """Lock the available records in the chosen offset ranges, and return them with their delivery counts."""
        acquired: list[AcquiredRecords] = []
        previous = None
        for first, last in chosen:
            for run in self._isolate(first, last):
                if run.state != AVAILABLE:
                    continue
                self._set_state(run, ACQUIRED)
                if run.deliveries:
                    self.totals["redelivered"] += run.last - run.first + 1
                run.deliveries += 1
                self._lock(run, member_id, now_ms)
                if previous == (run.unit, run.first - 1, run.deliveries):
                    acquired[-1].last_offset = run.last
                else:
                    acquired.append(AcquiredRecords(run.first, run.last, run.deliveries))
                previous = (run.unit, run.last, run.deliveries)
        return acquired

    def _acquire_new(self, demand: Demand, batches: Sequence[LogBatch], now_ms: int) -> AcquiredRecords | None:
        """Lock all new records in `batches` as one range. This is the fast path of `acquire`.

        Return None if the batches exceed a limit, leave a gap, or include an aborted or empty batch.
        """
        member_id, max_records, batch_size, is_strict = demand
        first, last = self.end_offset, batches[-1].last
        room = min(max_records, self._room())
        if room <= 0 or batches[0].first > first or last < first or (is_strict and last - first >= room):
            return None
        if batches[-1].first - first >= min(room, batch_size):
            return None
        for batch in batches:
            if batch.is_aborted or batch.is_empty:
                return None
        run = _Run(first, last, ACQUIRED, 1, _Unit(last - first + 1))
        self._lock(run, member_id, now_ms)
        self._runs.append(run)
        self.counts[ACQUIRED] += last - first + 1
        self.end_offset = last + 1
        return AcquiredRecords(first, last, 1)

    def _choose_available(self, last_read: int, left: int, is_strict: bool) -> tuple[list[tuple[int, int]], int]:
        """Choose available in-flight records for delivery.

        Return their offset ranges, and how many more records may be added. A record that has failed repeatedly is not
        mixed with unrelated records. Its delivery can include only records that were first acquired together with it.
        """
        chosen: list[tuple[int, int]] = []
        suspect_from = max(2, (self.settings.share_delivery_count_limit + 1) // 2)
        for _, grouped in groupby(self._available(last_read), _unit):
            runs = list(grouped)
            is_suspect = any(run.deliveries >= suspect_from for run in runs)
            if is_suspect and chosen:
                return chosen, 0
            most = self._suspects_at_once(runs, suspect_from) if is_suspect else LONG_MAX
            most = min(most, left) if is_strict else most
            for run in runs:
                size = min(most, min(run.last, last_read) - run.first + 1)
                if size > 0:
                    chosen.append((run.first, run.first + size - 1))
                    most = most - size
                    left = left - size
            if is_suspect or left <= 0:
                return chosen, 0
        return chosen, left

    def _suspects_at_once(self, runs: list[_Run], suspect_from: int) -> int:
        """Return how many records to deliver at once from offset ranges that have failed repeatedly.

        The number halves with each delivery, and on its last attempt a record is delivered alone. A record that crashes
        its worker therefore does not use up the delivery attempts of its neighbours.
        """
        limit = self.settings.share_delivery_count_limit
        deliveries = next(run.deliveries for run in runs if run.deliveries >= suspect_from)
        portion = max(1, runs[0].unit.size >> (deliveries - suspect_from + 1))
        before_last = _size(takewhile(lambda run: limit <= 2 or run.deliveries != limit - 1, runs))
        if _size(takewhile(lambda run: run.deliveries < suspect_from, runs)) >= portion:
            # Small portions serve to isolate records that have failed repeatedly. This portion would contain no such
            # record, so ignore its size limit, as Kafka does.
            return before_last
        return max(1, min(before_last, portion))

    def _choose_new(self, demand: Demand, batches: Sequence[LogBatch], left: int) -> list[tuple[int, int]]:
        """Start tracking records that were never read before, and return the offset range to deliver."""
        first = self.end_offset
        wanted = last = min(first + left - 1, batches[-1].last)
        for batch in batches:
            if batch.first > wanted:
                break
            last = max(last, batch.last)
            if not demand.is_strict and batch.first - self.end_offset >= demand.batch_size:
                self._extend(batch.first - 1, AVAILABLE)
        self._extend(last, AVAILABLE)
        return [(first, wanted if demand.is_strict else last)]

    # Acknowledging

    def acknowledge(self, member_id: str, batches: Sequence[Acknowledgement], now_ms: int) -> Refusal | None:
        """Apply all of a member's acknowledgements, or none. Offsets below the start offset are ignored."""
        if len(batches) == 1 and self._accept_run(member_id, batches[0]):
            return None
        previous = -1
        for batch in batches:
            if batch.last_offset >= self.start_offset:
                if refusal := self._check(member_id, batch, repeats=batch.first_offset <= previous):
                    return refusal
                previous = batch.last_offset
        for batch in batches:
            for first, last, kind in by_type(batch):
                for run in self._isolate(first, last):
                    if kind == ACCEPT:
                        self._finish(run, ACKNOWLEDGED)
                    elif kind == RENEW:
                        self._lock(run, member_id, now_ms)
                    elif kind == RELEASE:
                        self._release(run, now_ms)
                    elif kind == REJECT:
                        run.is_rejected = True
                        self._fail(run)
                    else:
                        self._finish(run, ARCHIVED)
        self._advance()
        return None

    def _accept_run(self, member_id: str, batch: Acknowledgement) -> bool:
        """Handle the common acknowledgement, in which a member accepts exactly one of its acquired ranges.

        Return False, without changing anything, for any other acknowledgement.
        """
        runs = self._runs
        index = bisect_left(runs, batch.first_offset, key=_last)
        if index == len(runs) or batch.acknowledge_types != _ONLY_ACCEPT:
            return False
        run = runs[index]
        if run.first != batch.first_offset or run.last != batch.last_offset:
            return False
        if run.state != ACQUIRED or run.member_id != member_id:
            return False
        self._finish(run, ACKNOWLEDGED)
        if not index:
            self._advance()
        return True

    def _check(self, member_id: str, batch: Acknowledgement, *, repeats: bool) -> Refusal | None:
        """Return Kafka's error if the member may not acknowledge the offsets in `batch`."""
        if not self._runs:
            return _invalid("Batch record not found. The request batch offsets are not found in the cache.")
        if batch.last_offset >= self.end_offset:
            end = "first" if batch.first_offset >= self.end_offset else "last"
            text = f"Batch record not found. The {end} offset in request is past acquired records."
            return Refusal(ErrorCode.INVALID_REQUEST, text)
        for run in self._between(batch.first_offset, batch.last_offset):
            if repeats or (run.state != ACQUIRED and run.unit.is_split):
                return _invalid("The offset cannot be acknowledged. The offset is not acquired.")
            if run.state != ACQUIRED:
                return _invalid("The batch cannot be acknowledged. The batch is not in the acquired state.")
            if run.member_id != member_id:
                return _invalid(f"Member is not the owner of {'offset' if run.unit.is_split else 'batch record'}")
        if not self.settings.share_renew_acknowledge_enable and RENEW in batch.acknowledge_types:
            return _invalid("Renewing acquisition locks is not enabled for the group.")
        return None

    def holds_locks(self, member_id: str) -> bool:
        return any(run.state == ACQUIRED and run.member_id == member_id for run in self._runs)

    def release_all(self, member_id: str, now_ms: int) -> None:
        """Release all records that a member has locked, because its session has ended."""
        for run in self._runs:
            if run.state == ACQUIRED and run.member_id == member_id:
                self._release(run, now_ms)
        self._advance()

    def expire(self, now_ms: int) -> int:
        """End the expired locks and backoffs. Return the number of records whose lock has expired."""
        locked = self.counts[ACQUIRED]
        self.next_expiry_ms = LONG_MAX
        for run in self._runs:
            if run.state == ACQUIRED and run.deadline_ms <= now_ms:
                self._release(run, now_ms)
            elif run.state == DELAYED and run.deadline_ms <= now_ms:
                self._available_from = min(self._available_from, run.first)
                self._set_state(run, AVAILABLE)
            elif run.state in (ACQUIRED, DELAYED):
                self.next_expiry_ms = min(self.next_expiry_ms, run.deadline_ms)
        self._advance()
        expired = locked - self.counts[ACQUIRED]
        self.totals["expired"] += expired
        return expired

    # Records that are not delivered again

    def skip_to(self, offset: int, *, unlock: bool) -> int:
        """Archive the available records below `offset`, which the log no longer has.

        `unlock` archives locked records too. Return the number of skipped offsets.
        """
        before = self.counts[ARCHIVED]
        self._archive_below(offset, (AVAILABLE, ACQUIRED) if unlock else (AVAILABLE,))
        skipped = self.counts[ARCHIVED] - before
        self._advance()
        return skipped

    def failed(self) -> list[FailedRecords]:
        """Return the records that must still be written to the dead-letter topic, in order."""
        runs = (run for run in self._runs if run.state == ARCHIVING)
        return [FailedRecords(run.first, run.last, run.deliveries, run.is_rejected) for run in runs]

    def archive(self, written: Iterable[FailedRecords]) -> None:
        """Archive failed records that have been written to the dead-letter topic."""
        for records in written:
            for run in self._isolate(records.first, records.last):
                self._finish(run, ARCHIVED)
        self._advance()

    def _archive_below(self, offset: int, states: tuple[int, ...]) -> None:
        """Archive the records below `offset` that are in one of `states`."""
        first = self.start_offset if ACQUIRED in states else self._available_from
        if not self.counts[AVAILABLE] and ACQUIRED not in states:
            first = self.end_offset
        if first < offset:
            self._extend(offset - 1, AVAILABLE)
            for run in self._isolate(first, offset - 1):
                if run.state in states:
                    self._finish(run, ARCHIVED)

    # Transitions

    def _lock(self, run: _Run, member_id: str, now_ms: int) -> None:
        run.member_id = member_id
        run.deadline_ms = now_ms + self.settings.share_record_lock_duration_ms
        self.next_expiry_ms = min(self.next_expiry_ms, run.deadline_ms)

    def _release(self, run: _Run, now_ms: int) -> None:
        """Make records available again, after the retry backoff. Fail them at the delivery limit."""
        if run.deliveries >= self.settings.share_delivery_count_limit:
            self.exhausted += run.last - run.first + 1
            self._fail(run)
        elif backoff_ms := self.settings.share_retry_backoff_ms:
            doubled_ms = backoff_ms << (max(1, run.deliveries) - 1)
            run.deadline_ms = now_ms + min(doubled_ms, self.settings.share_retry_backoff_max_ms)
            self.next_expiry_ms = min(self.next_expiry_ms, run.deadline_ms)
            self._finish(run, DELAYED)
        else:
            self._available_from = min(self._available_from, run.first)
            self._finish(run, AVAILABLE)

    def _fail(self, run: _Run) -> None:
        """Stop delivering records, and queue them for the dead-letter topic. Without such a topic, archive them."""
        self.totals["rejected"] += run.last - run.first + 1
        self._finish(run, ARCHIVING if self.settings.dead_letter_topic else ARCHIVED)

    def _finish(self, run: _Run, state: int) -> None:
        """Move records to `state`, and collect the change for the share coordinator."""
        self._set_state(run, state)
        if state == ACKNOWLEDGED:
            self.totals["accepted"] += run.last - run.first + 1
        self._can_join = True
        stored = state if state in COMPLETE else AVAILABLE
        self.changes.append(OffsetRange(run.first, run.last, stored, run.deliveries))

    def _set_state(self, run: _Run, state: int) -> None:
        """Change the delivery state of a range of offsets, and update the count of offsets in each state."""
        size = run.last - run.first + 1
        self.counts[run.state] -= size
        self.counts[state] += size
        run.state = state

    # The runs

    def _room(self) -> int:
        """Return how many new records may be read.

        Kafka counts all offsets after the oldest unfinished record against the lock limit. With a retry backoff, one
        delayed record would then soon block the partition. So if a backoff is configured, only unfinished records
        count. The number of tracked offset ranges is limited too, which bounds the size of the stored state.
        """
        limit = self.settings.share_partition_max_record_locks
        span = self.end_offset - self.start_offset
        if self.settings.share_retry_backoff_ms and len(self._runs) < limit:
            return limit - span + self.counts[ACKNOWLEDGED] + self.counts[ARCHIVED]
        return limit - span

    def _join_finished(self) -> None:
        """Merge adjacent ranges of finished records that have the same state and delivery count."""
        joined = self._runs[:1]
        for run in self._runs[1:]:
            if run.state in COMPLETE and (run.state, run.deliveries) == (joined[-1].state, joined[-1].deliveries):
                joined[-1].last = run.last
            else:
                joined.append(run)
        self._runs = joined
        self._can_join = False

    def _budget(self, max_records: int) -> int:
        """Return how many records one fetch may acquire.

        Even if the limit on in-flight records is reached, records that are already tracked can be delivered again.
        """
        room = self._room()
        return min(max_records, room) if room > 0 else max_records

    def _available(self, last: int = LONG_MAX) -> list[_Run]:
        """Return the ranges of records that are available for delivery, up to offset `last`."""
        if not self.counts[AVAILABLE]:
            return []
        return [run for run in self._between(self._available_from, last) if run.state == AVAILABLE]

    def _between(self, first: int, last: int) -> list[_Run]:
        """Return the tracked ranges that overlap the offsets from `first` to `last`."""
        runs = self._runs
        if last < self.start_offset:
            return []
        return runs[bisect_left(runs, first, key=_last) : bisect_left(runs, last, key=_last) + 1]

    def _isolate(self, first: int, last: int) -> list[_Run]:
        """Split the tracked ranges before `first` and after `last`, and return the ranges in between."""
        low = self._split_before(first)
        return self._runs[low : self._split_before(last + 1)]

    def _split_before(self, offset: int) -> int:
        """Split a tracked range, if needed, so that a range starts at `offset`. Return that range's index."""
        runs = self._runs
        index = bisect_left(runs, offset, key=_last)
        if index == len(runs) or (run := runs[index]).first >= offset:
            return index
        rest = _Run(
            offset, run.last, run.state, run.deliveries, run.unit, run.member_id, run.deadline_ms, run.is_rejected
        )
        run.last = offset - 1
        run.unit.is_split = True
        runs.insert(index + 1, rest)
        return index + 1

    def _extend(self, last: int, state: int, deliveries: int = 0) -> None:
        """Start tracking the new offsets up to `last`, as one range."""
        if (size := last - self.end_offset + 1) > 0:
            self._runs.append(_Run(self.end_offset, last, state, deliveries, _Unit(size)))
            self.counts[state] += size
            self.end_offset = last + 1

    def _advance(self) -> None:
        """Move the start offset past the finished records at the front, and stop tracking them."""
        finished = 0
        for run in self._runs:
            if run.state not in COMPLETE:
                break
            self.counts[run.state] -= run.last - run.first + 1
            self.start_offset = run.last + 1
            finished += 1
        del self._runs[:finished]


def by_type(batch: Acknowledgement) -> Iterator[tuple[int, int, int]]:
    """Yield (first offset, last offset, type) for each range with the same acknowledgement type."""
    first = batch.first_offset
    types = batch.acknowledge_types
    if len(types) == 1:
        yield first, batch.last_offset, types[0]
        return
    for kind, same in groupby(types):
        size = len(list(same))
        yield first, first + size - 1, kind
        first += size


def _has_records(ranges: Sequence[tuple[int, int]], batches: Sequence[LogBatch]) -> bool:
    """Return whether any of the offset ranges overlaps a batch that is neither empty nor aborted."""
    for batch in batches:
        if not (batch.is_empty or batch.is_aborted):
            for first, last in ranges:
                if first <= batch.last and batch.first <= last:
                    return True
    return False


def _size(runs: Iterable[_Run]) -> int:
    return sum(run.last - run.first + 1 for run in runs)


def _invalid(message: str) -> Refusal:
    return Refusal(ErrorCode.INVALID_RECORD_STATE, message)
