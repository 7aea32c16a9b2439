"""Counts the records between two offsets, as a read_committed consumer gets them.

A difference of offsets is only an upper bound, because transaction markers, aborted records and compacted records also
use offsets. Brokers keep no count, so this module fetches a limited number of batches and reads their headers. Each
offset that could not be fetched counts as one record. Examples are offsets in an open transaction, in a topic without
READ permission, or in remote storage.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from moldau.client.consumer.read_committed import committed_batches
from moldau.client.errors import Unreachable
from moldau.client.model import PartitionKey, TopicDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ConfigError, CorruptData
from moldau.core.protocol.batch import RecordBatch, read_batches
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData

ReadOffset = tuple[PartitionKey, int]
MeterKey = tuple[Hashable, PartitionKey]  # an owner, such as a group, and a partition

BYTES_VARIABLE = "MOLDAU_COUNT_BYTES_MAX"
BYTES_DEFAULT = 2 << 20  # the default number of bytes that one call may fetch from each broker

# These divisors keep one partition from using the whole byte limit. Counting its records may use 1/8 of the limit, and
# sampling its rate may use 1/64.
_PARTITION_SHARE = 8
_SAMPLE_SHARE = 64
_FETCHES_MAX = 16  # the most fetches that one call sends to a broker; the next call continues
_DOWNLOAD_WAIT_S = 1.0  # how long one call waits for a broker that reads from remote storage
# A lag of up to this many offsets is counted at once. Counting a larger lag can wait until the consumer's offset stops
# moving.
_FEW_OFFSETS = 1000
_RECOUNT_S = 60.0  # count again after this long, because compaction may have removed records
_BY_NAME = 12  # the last version of Fetch that identifies topics by name
_READ_COMMITTED = 1


class RecordCount(NamedTuple):
    """A number of records; an upper bound unless `is_exact`."""

    records: int
    is_exact: bool = True


def total_count(counts: Iterable[RecordCount]) -> RecordCount:
    """Add up record counts. The sum is exact only if all counts are exact."""
    parts = list(counts)
    return RecordCount(sum(part.records for part in parts), all(part.is_exact for part in parts))


def count_bytes_max() -> int:
    """Return the configured number of bytes to fetch from each broker when counting records.

    0 disables fetching. Raise ConfigError if the environment variable is invalid.
    """
    text = os.environ.get(BYTES_VARIABLE, "") or str(BYTES_DEFAULT)
    if not (text.isascii() and text.isdigit() and len(text) <= 9):
        raise ConfigError(f"{BYTES_VARIABLE} is {text[:40]!r}: set it to a number of bytes from 0 to 999999999")
    return int(text)


@dataclass(slots=True)
class RangeScan:
    """The progress of counting the records in one partition.

    The offsets from `start` to `reached` were fetched. They hold `records` committed records, the first at `first`.
    """

    key: PartitionKey
    start: int
    reached: int
    records: int = 0
    first: int | None = None
    size: int = 0  # the bytes of committed data that were fetched, without markers and aborted batches
    stable: int | None = None  # the last stable offset, as of the last fetch
    aborted: int = 0  # the records of aborted transactions, which `records` leaves out
    aborted_before_first: int = 0
    first_aborted: int | None = None

    def count(self, end: int, *, with_aborted: bool = False) -> RecordCount:
        """Return the number of records from `start` to `end`. Each unfetched offset counts as a record."""
        rest = max(0, end - self.reached)
        return RecordCount(self.records + rest + (self.aborted if with_aborted else 0), not rest)

    def take(self, data: PartitionData, end: int) -> None:
        """Count the fetched records between `reached` and `end`, and advance `reached`.

        Raise CorruptData if a batch is damaged.
        """
        fetched = read_batches(data.records or b"", cut_tail=True)
        batches = [batch for batch in fetched if batch.next_offset > self.reached]
        within = [batch for batch in batches if batch.base_offset < end]
        delivered = [
            (batch, _offsets_in(batch, self.reached, end))
            for batch in committed_batches(within, data.aborted_transactions or [])
        ]
        for batch, offsets in delivered:
            if offsets and self.first is None:
                self.first = offsets[0]
            self.records += len(offsets)
            self.size += batch.size if offsets else 0
        committed = {batch.base_offset for batch, _ in delivered}
        for batch in within:
            if not batch.is_control and batch.base_offset not in committed:
                offsets = _offsets_in(batch, self.reached, end)
                if offsets and self.first_aborted is None:
                    self.first_aborted = offsets[0]
                self.aborted += len(offsets)
                if self.first is None or batch.base_offset < self.first:
                    self.aborted_before_first += len(offsets)
        self.stable = data.last_stable_offset
        if batches:
            self.reached = min(end, batches[-1].next_offset)


def _offsets_in(batch: RecordBatch, start: int, end: int) -> range | list[int]:
    """Return the offsets of a batch's records between `start` and `end`.

    To save time, a compacted batch that lies completely in the range is not decoded. The result then has the correct
    number of offsets, but not necessarily the correct values.
    """
    if batch.count == batch.next_offset - batch.base_offset:
        return range(max(start, batch.base_offset), min(end, batch.next_offset))
    if start <= batch.base_offset and batch.next_offset <= end:
        return range(batch.base_offset, batch.base_offset + batch.count)
    return [record.offset for record in batch.records() if start <= record.offset < end]


class RecordCounter:
    """Counts the records from given offsets to the ends of their partitions. It is not thread-safe.

    Each call continues where the previous call stopped fetching. If `waits` is set, a large lag is counted only when
    the consumer is not advancing. That is the case when two consecutive calls ask for the same offset.

    The constructor raises ConfigError if the configured limit on fetched bytes is invalid.
    """

    def __init__(self, *, waits: bool = True, now: Callable[[], float] = time.monotonic) -> None:
        self._waits = waits
        self._now = now
        self._bytes_max = count_bytes_max()
        # Scans are kept so that the next call can continue them. This maps (topic id, read offset) to (start time,
        # scan).
        self._scans: dict[tuple[str, ReadOffset], tuple[float, RangeScan]] = {}

    def scan(
        self,
        brokers: BrokerPool,
        topics: Iterable[TopicDescription],
        offsets: Collection[ReadOffset],
        ends: Mapping[PartitionKey, int],
    ) -> dict[ReadOffset, RangeScan]:
        """Continue counting from each offset, and return the progress by offset.

        Partitions that are missing from `ends` are skipped. Raise KafkaError or LoginFailed if a broker rejects a
        fetch.
        """
        now_s = self._now()
        by_name = {topic.name: topic for topic in topics}
        former = self._scans
        self._scans = {}
        due = []
        for key, offset in offsets:
            if key not in ends:
                continue
            place = by_name[key[0]].id if key[0] in by_name else "", (key, offset)
            began_s, scan = former.get(place) or (now_s, RangeScan(key, offset, offset))
            if scan.reached > max(offset, ends[key]):  # the log was truncated
                began_s = now_s
                scan = RangeScan(key, offset, offset)
            elif scan.first is not None and now_s - began_s > _RECOUNT_S:
                began_s = now_s
                scan = _from_first_record(scan, scan.first)
            self._scans[place] = began_s, scan
            if not self._waits or place in former or ends[key] - offset <= _FEW_OFFSETS:
                due.append((scan, ends[key]))
        _advance(brokers, by_name, due, self._bytes_max, self._bytes_max // _PARTITION_SHARE)
        return {place[1]: replace(scan) for place, (_, scan) in self._scans.items()}


def _from_first_record(scan: RangeScan, first: int) -> RangeScan:
    """Return a copy of `scan` that counts again from its first committed record."""
    reached = max(scan.start, first)
    return replace(scan, reached=reached, records=0, first=None, size=0, stable=None, aborted=scan.aborted_before_first)


class RecordMeter:
    """Turns advancing offsets, such as log ends or committed offsets, into running counts of records. Not thread-safe.

    If an offset advances by more than can be fetched, the count is extrapolated from the fetched part.
    """

    def __init__(self) -> None:
        self._bytes_max = count_bytes_max()
        self._offsets: dict[MeterKey, int] = {}
        self._totals: dict[MeterKey, int] = {}
        # The keys for which the last call stopped counting at an open transaction. They show whether a transaction
        # stays open across calls.
        self._held: set[MeterKey] = set()

    def advance(
        self, brokers: BrokerPool, topics: Iterable[TopicDescription], offsets: Mapping[MeterKey, int]
    ) -> dict[MeterKey, int]:
        """Record the current offsets, and return a running total of records for each key.

        A key's total counts the records from the offset in its first call up to its current offset. A key that is
        missing from `offsets` is forgotten. Raise KafkaError or LoginFailed if a broker rejects a fetch.
        """
        scans = {
            name: RangeScan(name[1], before, before)
            for name, offset in offsets.items()
            if (before := self._offsets.get(name, offset)) < offset
        }
        due = [(scan, offsets[name]) for name, scan in scans.items()]
        by_name = {topic.name: topic for topic in topics}
        _advance(brokers, by_name, due, self._bytes_max, self._bytes_max // _SAMPLE_SHARE)
        self._totals = {name: self._totals.get(name, 0) for name in offsets}
        self._offsets, was_held, self._held = dict(offsets), self._held, set()
        for name, scan in scans.items():
            end = offsets[name]
            # Stop at an open transaction, so that its records are counted after it has ended. If the same transaction
            # is still open at the next call, estimate the number of records instead.
            if scan.stable is not None and scan.stable < end:
                self._held.add(name)
                if scan.stable > scan.start or name not in was_held:
                    end = max(scan.start, scan.stable)
            fetched = scan.reached - scan.start
            density = scan.records / fetched if fetched else 1.0
            self._totals[name] += scan.records + round(density * max(0, end - scan.reached))
            self._offsets[name] = max(end, scan.reached)
        return dict(self._totals)


def _advance(
    brokers: BrokerPool,
    topics: Mapping[str, TopicDescription],
    scans: Iterable[tuple[RangeScan, int]],
    broker_bytes: int,
    scan_bytes: int,
) -> None:
    """Fetch more batches for each (scan, end offset), shortest first. Skip topics that the user may not read."""
    by_leader: dict[int, list[tuple[RangeScan, int]]] = {}
    for scan, end in sorted(scans, key=lambda pair: pair[1] - pair[0].reached):
        topic = topics.get(scan.key[0])
        if topic is not None and "READ" in topic.may and scan.key[1] < len(topic.partitions):
            by_leader.setdefault(topic.partitions[scan.key[1]].leader, []).append((scan, end))
    by_leader.pop(-1, None)
    for leader, due in by_leader.items():
        try:
            _fetch(brokers, leader, due, broker_bytes, scan_bytes)
        except Unreachable:
            continue  # skip this leader; its counts remain upper bounds for now


def _fetch(brokers: BrokerPool, leader: int, due: list[tuple[RangeScan, int]], left: int, scan_bytes: int) -> None:
    """Fetch from one leader until the scans in `due` are complete or a limit is reached.

    `left` is the byte budget for this leader, and `scan_bytes` is the budget for each scan.
    """
    finished: set[int] = set()
    waited_s = 0.0
    for _ in range(_FETCHES_MAX):
        asked: dict[PartitionKey, tuple[RangeScan, int]] = {}  # a request may list each partition only once
        for scan, end in due:
            if scan.reached < end and scan.size < scan_bytes and id(scan) not in finished:
                asked.setdefault(scan.key, (scan, end))
        if not asked or left <= 0 or waited_s >= _DOWNLOAD_WAIT_S:
            return
        request = _request({key: scan.reached for key, (scan, _) in asked.items()}, left, scan_bytes)
        left_before = left
        sent_s = time.monotonic()
        for topic in brokers.node(leader).ask(request, FetchResponse, _BY_NAME).responses:
            for data in topic.partitions:
                scan, end = asked[topic.topic, data.partition_index]
                left -= len(data.records or b"")
                if data.error_code or not _took(scan, data, end) or scan.reached >= data.last_stable_offset:
                    finished.add(id(scan))
        if left == left_before:
            waited_s += time.monotonic() - sent_s


def _took(scan: RangeScan, data: PartitionData, end: int) -> bool:
    """Add fetched data to a scan. Return False if the data is corrupt, or if needed records were blanked."""
    try:
        scan.take(data, end)
    except CorruptData:
        return False
    return True


def _request(offsets: Mapping[PartitionKey, int], max_bytes: int, partition_bytes: int) -> FetchRequest:
    """Build a read_committed Fetch request that does not wait for new records."""
    topics: dict[str, FetchTopic] = {}
    for (topic, partition), offset in offsets.items():
        asked = FetchPartition(partition, -1, offset, partition_max_bytes=partition_bytes)
        topics.setdefault(topic, FetchTopic(topic, partitions=[])).partitions.append(asked)
    return FetchRequest(
        max_wait_ms=0,
        min_bytes=0,
        max_bytes=max_bytes,
        isolation_level=_READ_COMMITTED,
        topics=list(topics.values()),
        counts_only=True,
    )
