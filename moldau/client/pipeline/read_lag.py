"""The lag of a read_committed consumer, which is 0 once it has seen every record.

Consumers commit the offset after their last record. Transaction markers and aborted records that follow it keep the
committed offset below the end offset forever, so the records after it are counted. Those of an open transaction are
lag.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from moldau.client.admin.metadata import ClusterState
from moldau.client.admin.offsets import partition_offsets
from moldau.client.consumer.record_counts import RangeScan, ReadOffset, RecordCount, RecordCounter
from moldau.client.model import EARLIEST, LATEST, PartitionKey
from moldau.client.net.broker_pool import BrokerPool


class LogExtents(NamedTuple):
    """`ends` are high watermarks. `scans`: what is known of the records after an offset."""

    starts: Mapping[PartitionKey, int] = {}
    ends: Mapping[PartitionKey, int] = {}
    scans: Mapping[ReadOffset, RangeScan] = {}
    is_read: bool = False  # the cluster has responded

    def unread(self, key: PartitionKey, offset: int) -> RecordCount | None:
        """The records from an offset to the end; None if the partition's leader did not respond."""
        return self.scan(key, offset).count(self.ends[key]) if key in self.ends else None

    def scan(self, key: PartitionKey, offset: int) -> RangeScan:
        """What is known of the records from an offset, or from the log start offset if that is later."""
        offset = max(offset, self.starts.get(key, 0))
        return self.scans.get((key, offset)) or RangeScan(key, offset, offset)


class ExtentReader:
    """Remembers what it has fetched, so that a consumer that stands still costs few further fetches."""

    def __init__(self) -> None:
        self._counter = RecordCounter()

    def read(self, brokers: BrokerPool, state: ClusterState, offsets: Collection[ReadOffset]) -> LogExtents:
        """The extents of all partitions, for consumers at `offsets`. Raises KafkaError, LoginFailed."""
        ends = partition_offsets(brokers, state.leaders, state.leaders, LATEST)
        behind = [(key, offset) for key, offset in offsets if offset < ends.get(key, 0)]
        starts = partition_offsets(brokers, state.leaders, {key for key, _ in behind}, EARLIEST)
        waiting = {(key, max(offset, starts.get(key, 0))) for key, offset in behind}
        return LogExtents(starts, ends, self._counter.scan(brokers, state.topics, waiting, ends), is_read=True)
