"""Lists the most recently written streams by reading the end of each partition backwards, within a bound."""

from __future__ import annotations

from typing import NamedTuple

from moldau.core.protocol.event_records import DELETED_VERSION, RECEIPT_PREFIX
from moldau.eventstore.logs.log import EventLog

SCAN_OFFSETS = 20_000
SCAN_BYTES = 64 << 20

# The sizes of the scan windows, in offsets. A log can only be fetched forwards, so a backward scan reads a series of
# windows, each earlier and larger than the last.
_FIRST_WINDOW = 64
_LARGEST_WINDOW = 4096
_GROWTH = 4


class StreamSummary(NamedTuple):
    """A stream and its latest event."""

    stream: str
    version: int
    time_ms: int
    type: str
    partition: int
    offset: int


class RecentStreams(NamedTuple):
    """The most recently written streams, newest first.

    `has_more` means that further streams exist. `scan_limited` means that a limit ended the search early.
    """

    streams: list[StreamSummary]
    has_more: bool
    scan_limited: bool


async def recent_streams(
    log: EventLog,
    limit: int = 50,
    *,
    prefix: str = "",
    receipts: bool = False,
    scan_offsets: int = SCAN_OFFSETS,
    scan_bytes: int = SCAN_BYTES,
) -> RecentStreams:
    """Return up to `limit` of the most recently written streams whose names start with `prefix`.

    `scan_offsets` and `scan_bytes` limit how much is read, and are divided equally among the partitions. Events after
    an open transaction are not seen.
    """
    streams: list[StreamSummary] = []
    scan_limited = False
    for partition in range(log.partitions):
        scan = _PartitionScan(log, partition, prefix, receipts, scan_bytes // log.partitions)
        scan_limited |= not await scan.run(limit + 1, max(1, scan_offsets // log.partitions))
        # Within a partition, sort by offset instead of time, because the writers' clocks differ.
        streams += sorted(scan.found.values(), key=lambda summary: -summary.offset)[: limit + 1]
    if log.partitions > 1:
        streams.sort(key=lambda summary: -summary.time_ms)
    return RecentStreams(streams[:limit], len(streams) > limit, scan_limited)


class _PartitionScan:
    """Reads one partition backwards, and collects the latest event of each stream."""

    def __init__(self, log: EventLog, partition: int, prefix: str, receipts: bool, bytes_max: int) -> None:
        self.found: dict[str, StreamSummary] = {}
        self._deleted: set[str] = set()
        self._log = log
        self._partition = partition
        self._prefix = prefix
        self._receipts = receipts
        self._bytes_left = bytes_max
        self._start_offset = 0

    async def run(self, wanted: int, offsets_max: int) -> bool:
        """Scan backwards until `wanted` streams are found or the log's start is reached.

        Return False if a limit ends the scan earlier.
        """
        high = await self._log.end(self._partition)
        lowest = high - offsets_max
        window = _FIRST_WINDOW
        while high > self._start_offset and len(self.found) < wanted:
            low = max(high - window, lowest, self._start_offset)
            if low >= high or not await self._read_window(low, high):
                return False
            high = low
            window = min(window * _GROWTH, _LARGEST_WINDOW)
        return True

    async def _read_window(self, offset: int, high: int) -> bool:
        """Collect the streams between two offsets. Return False if the byte limit is reached first.

        In that case, nothing from this range is kept, because its unread part may hold newer events of the same
        streams.
        """
        latest: dict[str, StreamSummary] = {}
        while offset < high:
            if self._bytes_left < 0:
                return False
            page = await self._log.fetch(self._partition, offset)
            self._start_offset = page.start_offset
            for event in page.events:
                self._bytes_left -= len(event.data) + len(event.metadata)
                if event.offset < high and self._is_wanted(event.stream):
                    latest[event.stream] = StreamSummary(
                        event.stream, event.version, event.time_ms, event.type, event.partition, event.offset
                    )
            if page.next_offset <= offset and page.next_offset >= page.start_offset:
                break
            offset = max(page.next_offset, page.start_offset)
        self._deleted.update(name for name, summary in latest.items() if summary.version == DELETED_VERSION)
        self.found = {name: summary for name, summary in latest.items() if name not in self._deleted} | self.found
        return True

    def _is_wanted(self, stream: str) -> bool:
        return stream.startswith(self._prefix) and (self._receipts or not stream.startswith(RECEIPT_PREFIX))
