"""Measures the lag of a read_committed consumer, so that it is 0 once the consumer has seen every record.

A consumer commits the offset after its last record. If transaction markers or aborted records follow, that offset never
reaches the end offset. So the lag is found by counting the remaining records, and not by subtracting offsets. Records
in an open transaction count as lag.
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
    """The start offsets and high watermarks of partitions, and the record counts after consumers' offsets."""

    starts: Mapping[PartitionKey, int] = {}
    ends: Mapping[PartitionKey, int] = {}
    scans: Mapping[ReadOffset, RangeScan] = {}
    is_read: bool = False  # False if the cluster could not be read

    def unread(self, key: PartitionKey, offset: int) -> RecordCount | None:
        """Return the number of records from an offset to the end, or None if the leader did not respond."""
        return self.scan(key, offset).count(self.ends[key]) if key in self.ends else None

    def scan(self, key: PartitionKey, offset: int) -> RangeScan:
        """Return the scan of the records from `offset` on, or from the log start offset if that is later."""
        offset = max(offset, self.starts.get(key, 0))
        return self.scans.get((key, offset)) or RangeScan(key, offset, offset)


class ExtentReader:
    """Reads log ends and counts unread records. It caches counts, so a stalled consumer costs few fetches."""

    def __init__(self) -> None:
        self._counter = RecordCounter()

    def read(self, brokers: BrokerPool, state: ClusterState, offsets: Collection[ReadOffset]) -> LogExtents:
        """Read the end offsets of all partitions, and count the records after each consumer offset in `offsets`.

        Raise KafkaError or LoginFailed if a broker rejects a request.
        """
        ends = partition_offsets(brokers, state.leaders, state.leaders, LATEST)
        behind = [(key, offset) for key, offset in offsets if offset < ends.get(key, 0)]
        starts = partition_offsets(brokers, state.leaders, {key for key, _ in behind}, EARLIEST)
        waiting = {(key, max(offset, starts.get(key, 0))) for key, offset in behind}
        return LogExtents(starts, ends, self._counter.scan(brokers, state.topics, waiting, ends), is_read=True)
