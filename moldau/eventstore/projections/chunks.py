"""Divides batches of records into chunks, and groups the chunks that are applied in one database transaction.

The events that an upcaster makes from one record always stay in the same chunk.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from contextlib import aclosing
from types import MappingProxyType
from typing import NamedTuple

from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.events.personal import Forgotten
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.positions import Position
from moldau.eventstore.records import Batch, Recorded

# A stored record and its decoded events. The events are None if the record's type is unknown.
Record = tuple[StoredEvent, Sequence[Recorded] | None]


class Chunk(NamedTuple):
    """Consecutive records of one partition, and the position in the event store that follows them."""

    records: Sequence[Record]
    position: Position
    traces: Mapping[int, str] = MappingProxyType({})  # by offset
    fetched: Sequence[StoredEvent] = ()  # the whole fetched batch, including stored command results (receipts)

    @classmethod
    def of(cls, batch: Batch) -> Chunk:
        """Convert a batch to a chunk, pairing each record with the events that it was decoded to."""
        if len(batch.events) == len(batch.stored) and all(recorded.is_last_part for recorded in batch.events):
            records: list[Record] = list(zip(batch.stored, zip(batch.events), strict=True))
            return cls(records, batch.position, batch.record_traces, batch.fetched)
        decoded: dict[int, list[Recorded] | None] = dict.fromkeys(stored.offset for stored in batch.skipped)
        parts = []
        for recorded in batch.events:
            parts.append(recorded)
            if recorded.is_last_part:
                decoded[recorded.position.offsets[batch.stored[0].partition] - 1] = parts
                parts = []
        records = [(stored, decoded.get(stored.offset, ())) for stored in batch.stored]
        return cls(records, batch.position, batch.record_traces, batch.fetched)

    def decoded(self) -> list[Sequence[Recorded]]:
        """Return the events grouped by record, omitting records without events."""
        return [events for _, events in self.records if events]

    def split(self, size: int) -> Iterator[Chunk]:
        """Yield smaller chunks of at most `size` records. Records without events do not count."""
        start = 0
        for index in [index for index, (_, events) in enumerate(self.records) if events][size - 1 : -1 : size]:
            _, events = self.records[index]
            assert events
            yield Chunk(self.records[start : index + 1], events[-1].position, self.traces, self.fetched)
            start = index + 1
        yield self._replace(records=self.records[start:])


def as_events(records: Sequence[Record]) -> list[Recorded]:
    """Wrap each record in one `Recorded`, whose `event` is the `Record`. `Deleted` and `Forgotten` stay as they are.

    A handler thus sees every version of a stream, even if its type is unknown or an upcaster has dropped it.
    """
    wrapped: list[Recorded] = []
    for record in records:
        stored, events = record
        if events and isinstance(events[0].event, Deleted | Forgotten):
            wrapped += events
        else:
            position = events[-1].position if events else Position(())
            wrapped.append(Recorded(record, stored.stream, stored.version, stored.time_ms, stored.id, position))
    return wrapped


async def transactions(batches: AsyncGenerator[Batch], size: int) -> AsyncGenerator[list[Chunk]]:
    """Yield the chunks of each transaction, with at most `size` records that have events.

    Batches of several partitions share a transaction if they are already fetched. Nothing waits for further batches. If
    a read fails, the chunks before it are yielded first.
    """
    chunks: list[Chunk] = []
    room = size
    async with aclosing(batches):
        try:
            async for batch in batches:
                for chunk in Chunk.of(batch).split(size):
                    records = len(chunk.decoded())
                    if records > room:
                        yield chunks
                        chunks = []
                        room = size
                    chunks.append(chunk)
                    room -= records
                if not batch.has_more:
                    yield chunks
                    chunks = []
                    room = size
        except Exception:
            if chunks:
                yield chunks
            raise
