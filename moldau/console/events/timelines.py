"""Reads a page of one stream, or the events with one correlation id. It parses a bounded number of records."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.eventstore.logs.log import EventLog, StoredEvent, StreamQuery

PAGE = 50
SCAN_OFFSETS = 50_000
SCAN_BYTES = 64 << 20

# A log can only be fetched forwards, so it is searched backwards in windows of offsets. The windows grow until one
# holds about _WINDOW_BYTES.
_FIRST_WINDOW = 64
_GROWTH = 4
_WINDOW_BYTES = 8 << 20


class Timeline(NamedTuple):
    """One page of a stream's events, newest first. `version` is the stream's version, or None if unknown.

    If a scan did not reach the start of the stream, the next scan continues before the offset `resume`.
    """

    events: list[StoredEvent]
    version: int | None
    has_older: bool
    resume: int | None = None
    is_deleted: bool = False


_DELETED = Timeline([], None, has_older=False, is_deleted=True)


async def indexed_page(log: EventLog, stream: str, upto: int | None) -> Timeline:
    """Read a page of a stream's newest events up to the version `upto`, using the broker's stream index.

    Large events make the page shorter.
    """
    (page,) = await log.read_streams([StreamQuery(stream, upto=upto, limit=PAGE, backwards=True)])
    if page.version == DELETED_VERSION:
        return _DELETED
    events = list(page.events)
    return Timeline(events, page.version, bool(events) and events[-1].version > 1)


async def scanned_page(log: EventLog, stream: str, upto: int | None, before: int | None) -> Timeline:
    """Read a page of a stream's newest events up to the version `upto`, without a stream index.

    The stream's partition is searched backwards, from the offset `before` or from its end.
    """
    partition = log.partition_of(stream)
    end = await log.end(partition)
    high = end if before is None else min(before, end)
    scan = _Scan(log, lambda event: event.stream == stream and (upto is None or event.version <= upto))
    events: list[StoredEvent] = []
    lowest = high - SCAN_OFFSETS
    window = _FIRST_WINDOW
    while high > max(lowest, scan.start_offset) and len(events) < PAGE and scan.bytes_read < SCAN_BYTES:
        low = max(high - window, lowest, scan.start_offset)
        events += reversed(await scan.between(partition, low, high, keep=PAGE))
        high = low
        window = scan.window_after(window)
        if events and events[-1].version <= 1:
            break
    if events and (
        events[0].version == DELETED_VERSION or stream in (await log.deleted_since(partition, events[0].offset)).streams
    ):
        return _DELETED
    if len(events) >= PAGE:
        del events[PAGE:]
        high = events[-1].offset
    version = events[0].version if events and upto is None and before is None else None
    has_older = high > scan.start_offset and not (events and events[-1].version <= 1)
    return Timeline(events, version, has_older, high if has_older else None)


class Related(NamedTuple):
    """The events that a search found, oldest first. `is_complete` means that the topic has no other matches."""

    events: list[StoredEvent]
    is_complete: bool


async def events_around(
    log: EventLog, offsets: Mapping[int, int], is_wanted: Callable[[StoredEvent], bool], limit: int
) -> Related:
    """Return up to `limit` events that satisfy `is_wanted` and lie near the given offsets.

    Each partition is searched outwards from its entry in `offsets`, or backwards from its end, within a fixed budget.
    """
    reach = max(1, SCAN_OFFSETS // log.partitions // 2)
    events: list[StoredEvent] = []
    is_complete = True
    for partition in range(log.partitions):
        end = await log.end(partition)
        middle = min(offsets.get(partition, end), end)
        scan = _Scan(log, is_wanted)
        low = high = middle
        window = _FIRST_WINDOW
        matches = 0
        while low > scan.start_offset or high < end:
            if (
                max(middle - low, high - middle) >= reach
                or scan.bytes_read * log.partitions > SCAN_BYTES
                or matches > limit
            ):
                is_complete = False
                break
            lower = max(low - window, middle - reach, 0)
            higher = min(high + window, middle + reach, end)
            for first, stop in ((lower, low), (high, higher)):
                more = await scan.between(partition, first, stop, keep=limit + 1)
                events += more
                matches += len(more)
            low = lower
            high = higher
            window = scan.window_after(window)
        if matches:
            deleted = (await log.deleted_since(partition, low)).streams
            events = [event for event in events if event.stream not in deleted]
    # With one partition, sort by offset only, because the writers' clocks may differ. With several, sort by time.
    events.sort(key=lambda event: (event.time_ms if log.partitions > 1 else 0, event.partition, event.offset))
    return Related(events[:limit], is_complete and len(events) <= limit)


class _Scan:
    """Searches offset ranges of an event log for wanted events, and counts the bytes that it reads."""

    def __init__(self, log: EventLog, is_wanted: Callable[[StoredEvent], bool]) -> None:
        self.bytes_read = 0
        self.start_offset = 0
        self._events_read = 0
        self._log = log
        self._is_wanted = is_wanted

    def window_after(self, window: int) -> int:
        """Return the next window size in offsets. It grows, but is limited by the average event size so far."""
        fitting = _WINDOW_BYTES * (self._events_read + 1) // (self.bytes_read + 1)
        return max(1, min(window * _GROWTH, fitting))

    async def between(self, partition: int, offset: int, stop: int, *, keep: int) -> list[StoredEvent]:
        """Return the last `keep` wanted events from `offset` up to `stop`, oldest first."""
        matches: list[StoredEvent] = []
        while offset < stop:
            page = await self._log.fetch(partition, offset)
            self.start_offset = page.start_offset
            self._events_read += len(page.events)
            self.bytes_read += sum(len(event.data) + len(event.metadata) for event in page.events)
            matches += [event for event in page.events if event.offset < stop and self._is_wanted(event)]
            del matches[:-keep]
            if max(page.next_offset, page.start_offset) <= offset:
                break
            offset = max(page.next_offset, page.start_offset)
        return matches
