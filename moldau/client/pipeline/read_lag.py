"""The lag of a read_committed consumer, which is 0 once it has seen every record.

Consumers commit the offset after their last record. Transaction markers and aborted records that follow it keep the
committed offset below the end offset forever. So the batches after a committed offset are fetched, up to the first
one with records to deliver. The records of an open transaction count as lag.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from moldau.client.admin.metadata import ClusterState
from moldau.client.admin.offsets import list_offsets
from moldau.client.consumer.read_committed import committed_batches
from moldau.client.errors import Unreachable
from moldau.client.model import EARLIEST, LATEST, PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import CorruptData
from moldau.core.protocol.batch import read_batches
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData

ReadOffset = tuple[PartitionKey, int]

_SMALL_LAG = 16  # a larger lag is examined only once its offset stands still
_FETCHES_MAX = 8  # to each leader in one sample; the next sample continues
_PARTITION_BYTES, _FETCH_BYTES = 16 << 10, 1 << 20
_BY_NAME = 12  # the last version of Fetch that names topics
_READ_COMMITTED = 1


class LogExtents(NamedTuple):
    """`ends` are high watermarks. `skips`: the offset after the markers and aborted records that follow an offset."""

    starts: Mapping[PartitionKey, int] = {}
    ends: Mapping[PartitionKey, int] = {}
    skips: Mapping[ReadOffset, int] = {}
    is_read: bool = False  # the cluster has responded

    def lag(self, key: PartitionKey, offset: int) -> int | None:
        """The offsets from the next readable record to the end; None if the partition's leader did not respond."""
        if key not in self.ends:
            return None
        offset = max(offset, self.starts.get(key, 0))
        return max(0, self.ends[key] - self.skips.get((key, offset), offset))


class _Scan(NamedTuple):
    reached: int
    is_at_record: bool = False


class ExtentReader:
    """Remembers what it has fetched, so that a consumer that stands still costs no further fetch."""

    def __init__(self) -> None:
        self._scans: dict[ReadOffset, _Scan] = {}
        self._topic_ids: dict[str, str] = {}

    def read(self, brokers: BrokerPool, state: ClusterState, offsets: Collection[ReadOffset]) -> LogExtents:
        """The extents of all partitions, for consumers at `offsets`. Raises KafkaError, LoginFailed."""
        ends = _offsets(brokers, state, state.leaders, LATEST)
        behind = [(key, offset) for key, offset in offsets if offset < ends.get(key, 0)]
        starts = _offsets(brokers, state, {key for key, _ in behind}, EARLIEST)
        ids = {topic.name: topic.id for topic in state.topics if "READ" in topic.may}
        known = {at: scan for at, scan in self._scans.items() if ids.get(at[0][0]) == self._topic_ids[at[0][0]]}
        waiting = {(key, max(offset, starts.get(key, 0))) for key, offset in behind if key[0] in ids}
        self._topic_ids, self._scans = ids, {at: known.get(at, _Scan(at[1])) for at in waiting}
        due = [at for at in sorted(waiting) if at in known or ends[at[0]] - at[1] <= _SMALL_LAG]
        for leader in {state.leaders[key] for key, _ in due}:
            try:
                self._scan(brokers, leader, [at for at in due if state.leaders[at[0]] == leader], ends)
            except (Unreachable, CorruptData):
                continue  # the lag includes the markers until a later sample succeeds
        return LogExtents(starts, ends, {at: scan.reached for at, scan in self._scans.items()}, is_read=True)

    def _scan(self, brokers: BrokerPool, leader: int, due: list[ReadOffset], ends: Mapping[PartitionKey, int]) -> None:
        for _ in range(_FETCHES_MAX):
            due = [at for at in due if not self._scans[at].is_at_record and self._scans[at].reached < ends[at[0]]]
            if not due:
                return
            asked = {at[0]: at for at in due}  # a request names a partition once
            response = brokers.node(leader).ask(
                _request({key: self._scans[at].reached for key, at in asked.items()}), FetchResponse, _BY_NAME
            )
            for topic in response.responses:
                for data in topic.partitions:
                    at = asked[topic.topic, data.partition_index]
                    scan = self._scans[at] = _scanned(data, self._scans[at].reached)
                    if data.error_code or scan.reached >= data.last_stable_offset:
                        due.remove(at)


def _offsets(
    brokers: BrokerPool, state: ClusterState, keys: Iterable[PartitionKey], time_ms: int
) -> dict[PartitionKey, int]:
    found = list_offsets(brokers, state.leaders, dict.fromkeys(keys, time_ms))
    return {key: each.offset for key, each in found.items()}


def _request(offsets: Mapping[PartitionKey, int]) -> FetchRequest:
    topics: dict[str, FetchTopic] = {}
    for (topic, partition), offset in offsets.items():
        asked = FetchPartition(partition, -1, offset, partition_max_bytes=_PARTITION_BYTES)
        topics.setdefault(topic, FetchTopic(topic, partitions=[])).partitions.append(asked)
    return FetchRequest(
        max_wait_ms=0,
        min_bytes=0,
        max_bytes=_FETCH_BYTES,
        isolation_level=_READ_COMMITTED,
        topics=list(topics.values()),
    )


def _scanned(data: PartitionData, offset: int) -> _Scan:
    batches = [each for each in read_batches(data.records or b"", cut_tail=True) if each.next_offset > offset]
    for batch in committed_batches(batches, data.aborted_transactions or []):
        if batch.count:  # compaction leaves empty batches
            return _Scan(max(offset, batch.base_offset), is_at_record=True)
    return _Scan(batches[-1].next_offset if batches else offset)
