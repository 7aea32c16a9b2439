"""Turns a subscriber's buffered records into events with positions.

Each subscriber decodes its own events, so none sees the changes that another makes to them.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing
from uuid import UUID

from moldau.client.pipeline.model import RecordPosition
from moldau.eventstore.live.shared_reader import SharedReader
from moldau.eventstore.live.subscriber import Chunk, Subscriber
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.positions import Position
from moldau.eventstore.records import Recorded
from moldau.eventstore.writing.arguments import text_of
from moldau.worker.failures import caused_by

EVENTS_PER_TURN = 32  # how many events a subscriber decodes before other tasks may run


def new_subscriber(streams: Collection[str | UUID] | None, buffer_bytes: int, *, retry: bool) -> Subscriber:
    """Check the arguments of `subscribe`, and return the subscriber that they describe."""
    if isinstance(streams, str | UUID):
        raise TypeError(f"`streams` must be a list of names: write streams=[{streams!r}]")
    names = None if streams is None else frozenset(text_of(stream, "stream") for stream in streams)
    if names is not None and not names:
        raise ValueError("`streams` is empty, so no event would ever arrive: leave it out to follow all streams")
    if not buffer_bytes >= 1:
        raise ValueError("buffer_bytes must be at least 1")
    return Subscriber(names, buffer_bytes, retry=retry)


class LiveFeed:
    """Serves a store's subscribers. The first one opens the shared reader, and the last one closes it."""

    def __init__(self, parts: StoreParts) -> None:
        self._parts = parts
        self._reader: SharedReader | None = None

    async def follow(
        self, subscriber: Subscriber, after: Position | None, size: int = EVENTS_PER_TURN
    ) -> AsyncGenerator[list[Recorded]]:
        """Yield a subscriber's events without end, in lists that cover at most `size` records."""
        position = self._parts.begin(after)
        offsets = list(position.offsets)
        anchors = list(position.anchors)
        reader = self._reader = self._reader or SharedReader(self._parts)
        try:
            reader.add(subscriber, position)
            while True:
                chunk = await subscriber.get()
                if not subscriber.chunks:  # Everything before the other partitions' cursors was delivered or skipped.
                    for cursor in subscriber.cursors:
                        offsets[cursor.partition], anchors[cursor.partition] = reader.place_of(cursor)
                anchors[chunk.partition] = chunk.basis
                position = Position(tuple(offsets), position.topic_id, tuple(anchors))
                async with aclosing(self._decode(reader, chunk, position, size)) as lists:
                    async for events in lists:
                        yield events
                offsets[chunk.partition], anchors[chunk.partition] = chunk.end
                subscriber.release(chunk)
                reader.resume(subscriber)
        finally:
            reader.remove(subscriber)
            if not reader.subscribers:
                self._reader = None
                await reader.close()

    async def _decode(
        self, reader: SharedReader, chunk: Chunk, base: Position, size: int
    ) -> AsyncGenerator[list[Recorded]]:
        """Yield the events of a chunk. Their positions are `base`, with their own offset in the chunk's partition.

        In a store with personal data, each list covers one record, because a key can be destroyed between any two.
        """
        parts = self._parts
        anchors = base.anchors
        before = base.offsets[: chunk.partition]
        after = base.offsets[chunk.partition + 1 :]
        done = 0
        while done < len(chunk.events):
            if len(chunk.events) > size:
                await reader.wait_for_turn()
            generation = parts.generation
            events: list[Recorded] = []
            for stored in await reader.reveal(chunk.events[done : done + size]):
                if parts.privacy is not None and await parts.forgot_since(generation):
                    break  # Decrypt the remaining events again, to mask the erased values.
                position = Position((*before, stored.offset + 1, *after), base.topic_id, anchors)
                try:
                    events += parts.recorded(stored, position)
                except Exception as error:
                    caused_by(error, RecordPosition(parts.topic, stored.partition, stored.offset))
                    yield events
                    raise
                done += 1
                if parts.privacy is not None:
                    yield events
                    events = []
            if events:
                yield events
