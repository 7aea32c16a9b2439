"""Defines the pages that subscribers share. They hold stored records, which are immutable and still encrypted."""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from operator import attrgetter
from typing import NamedTuple

from moldau.core.protocol.event_records import RECEIPT_PREFIX
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.positions import Anchor, newer
from moldau.eventstore.reading.partition_reader import PartitionReader, describe_gap

logger = logging.getLogger("moldau.eventstore")

offset_of = attrgetter("offset")


class Place(NamedTuple):
    """One partition's part of a position: the next offset, and the anchor that identifies the history before it."""

    offset: int
    anchor: Anchor | None

    def advanced_to(self, other: Place) -> Place:
        """Return the later of two places in the same history, with the newer of their anchors."""
        if other.offset < self.offset:
            return self
        return Place(other.offset, self.anchor if other.anchor is None else newer(self.anchor, other.anchor))


@dataclass(eq=False)
class SharedPage:
    """The events of one fetch, without receipts and without the events of deleted streams.

    `basis` is the anchor that the events depend on; see `PartitionReader`. `is_last` says whether the fetch has reached
    the end of the readable records.
    """

    events: Sequence[StoredEvent]
    basis: Anchor | None
    end: Place
    is_last: bool

    @cached_property
    def by_stream(self) -> dict[str, list[StoredEvent]]:
        streams: dict[str, list[StoredEvent]] = {}
        for event in self.events:
            streams.setdefault(event.stream, []).append(event)
        return streams

    def select(self, offset: int, streams: frozenset[str] | None) -> Sequence[StoredEvent]:
        """Return the events from `offset` that belong to `streams`. None selects all streams."""
        events = self.events
        if streams is not None:
            events = sorted((event for name in streams for event in self.by_stream.get(name, ())), key=offset_of)
        return events[bisect_left(events, offset, key=offset_of) :]


async def read_page(topic: str, reader: PartitionReader, wait_s: float = 0) -> SharedPage:
    """Read the next page. Log a warning if retention has deleted records before they were read."""
    offset = reader.offset
    page = await reader.read(wait_s)
    if page.start_offset > offset:
        logger.warning("%s; their events are missing", describe_gap(topic, reader.partition, offset, page))
    events = [event for event in page.events if not event.stream.startswith(RECEIPT_PREFIX)]
    # A fetch that does not advance is blocked by an open transaction.
    is_last = page.next_offset >= page.end_offset or page.next_offset == offset
    return SharedPage(events, reader.basis, Place(reader.offset, reader.anchor), is_last)
