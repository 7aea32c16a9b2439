"""Reads the stores that feed a projection, and merges their batches.

Each store has its own checkpoint, and there is no order between stores. A store that is added later is read from its
first event.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing

from sqlalchemy import Table

from moldau.core.protocol.event_records import DELETED_TYPE
from moldau.eventstore.errors import UnknownEvent
from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.events.personal import FORGOTTEN_TYPE, Forgotten
from moldau.eventstore.feed import EventFeed
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.chunks import Chunk, transactions
from moldau.eventstore.projections.edits import ViewCode
from moldau.eventstore.projections.handlers import Handlers
from moldau.eventstore.reading.partition_reader import PartitionReader
from moldau.eventstore.records import Batch, Recorded
from moldau.eventstore.store import Store


class Input:
    """One store that a projection reads.

    `start` is the view's position when reading last began, and `end` is the topic's end at that time.
    """

    def __init__(self, store: Store, tables: Sequence[Table], handlers: Handlers, *, skip_deleted: bool) -> None:
        self.store = store
        self.codec = store.parts.codec
        self._handlers = handlers
        self.takes_records = handlers.takes_records
        self._skip_deleted = skip_deleted
        self._names = {**self.codec.names, Forgotten: FORGOTTEN_TYPE, Deleted: DELETED_TYPE}
        self.code = ViewCode(tables, handlers, self.codec, self._names)
        self.start = self.end = Position(())

    def handles(self, kind: type | None) -> bool:
        return kind is not None and self._handlers.of(kind) is not None

    def may_handle(self, name: str) -> bool:
        """Return whether an event that is stored under this name could reach a handler."""
        return not name or name in self.codec.upcast or self.handles(self.codec.class_of(name))

    def name_of(self, kind: type) -> str:
        return self._names.get(kind) or kind.__name__

    def batches(self, after: Position) -> AsyncGenerator[Batch]:
        return self.store.batches(after=after, needed=self._needed(), skip_deleted=self._skip_deleted)

    async def chunks(self, position: Position, least: Position) -> list[Chunk]:
        """Read the records from `position` on, until the position in the argument `least` is reached or passed.

        If the topic ends before that position, it has lost records, and the read stops at its end.
        """
        chunks: list[Chunk] = []
        if position.has_reached(least):
            return chunks
        least = Position(tuple(map(min, least.offsets, (await EventFeed(self.store.parts).end()).offsets)))
        async with aclosing(self.batches(position)) as batches:
            while not position.has_reached(least):
                chunks.append(Chunk.of(await anext(batches)))
                position = chunks[-1].position
        return chunks

    async def is_trimmed(self) -> bool:
        """Return whether the oldest events of a partition were deleted."""
        log = self.store.parts.log
        return any([(await log.fetch(partition, 0)).start_offset for partition in range(log.partitions)])

    def reader(self, partition: int, offset: int) -> PartitionReader:
        return PartitionReader(self.store.parts, self.store.parts.log, partition, offset, None)

    async def decode(self, stored: StoredEvent) -> list[Recorded] | None:
        """Decrypt and decode one record. Return None if it is undecodable and no handler could need it."""
        parts = self.store.parts
        (revealed,) = await parts.reveal([stored])
        try:
            return parts.recorded(revealed, parts.begin(None).behind(stored.partition, stored.offset + 1))
        except UnknownEvent:
            if self.codec.may_be(revealed, self._needed()):
                raise
            return None

    async def decoded_again(self, chunk: Chunk) -> Chunk:
        """Return the chunk with freshly decoded events, because handlers may have changed them before a retry."""
        parts = self.store.parts
        records = list(chunk.records)
        for index, (stored, events) in enumerate(records):
            if events:
                (revealed,) = await parts.reveal([stored])
                records[index] = stored, parts.recorded(revealed, events[-1].position)
        return chunk._replace(records=records)

    def _needed(self) -> set[type]:
        """Return the event types that must be decodable: all handled types, and `Deleted`."""
        return {*self._handlers.by_type, *filter(self.handles, self._names), Deleted}


async def merged(inputs: Mapping[str, Input], size: int, idle_s: float) -> AsyncGenerator[list[Chunk] | None]:
    """Yield the chunks of each transaction as they arrive, and None after each `idle_s` without any.

    A transaction has up to `size` records of one store. If a read fails, its store's earlier chunks were processed.
    The position at which the read began is therefore the store's saved checkpoint.
    """
    feeds = [transactions(input.batches(input.start), size) for input in inputs.values()]
    reads = {asyncio.ensure_future(anext(feed)): feed for feed in feeds}
    try:
        while True:
            done, _ = await asyncio.wait(reads, timeout=idle_s, return_when=asyncio.FIRST_COMPLETED)
            if not done:
                yield None
            for task in done:
                yield task.result()
                feed = reads.pop(task)
                reads[asyncio.ensure_future(anext(feed))] = feed
    finally:
        for task in reads:
            task.cancel()
        await asyncio.gather(*reads, return_exceptions=True)
        for feed in feeds:
            await feed.aclose()
