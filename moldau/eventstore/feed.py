"""Reads the events of all streams, in the order of the log."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Collection

from moldau.client.errors import suppress_codes
from moldau.client.pipeline.model import RecordPosition
from moldau.client.trace_headers import traceparent_of
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.event_records import RECEIPT_PREFIX
from moldau.eventstore.errors import EventsDeleted, UnknownEvent
from moldau.eventstore.logs.log import EventLog, EventPage
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.positions import Position
from moldau.eventstore.reading.loss_check import anchor_before
from moldau.eventstore.reading.partition_reader import PartitionReader, describe_gap
from moldau.eventstore.records import Batch, Recorded
from moldau.worker.failures import caused_by

logger = logging.getLogger("moldau.eventstore")


class EventFeed:
    """Implements the methods of `Store` that read the whole topic."""

    def __init__(self, parts: StoreParts) -> None:
        self._parts = parts

    async def end(self) -> Position:
        return Position(await end_offsets(self._parts.log), self._parts.log.identity)

    async def anchored_end(self) -> Position:
        """Return the end position of the log, with anchors for the partitions that have records.

        An anchor identifies the partition's last record. The anchor is left out if an open transaction keeps that
        record from being read, or if the client lacks read permission.
        """
        log = self._parts.log
        end = await self.end()
        for partition, offset in enumerate(end.offsets):
            with suppress_codes(KafkaError, ErrorCode.TOPIC_AUTHORIZATION_FAILED):
                if offset and await log.end(partition) >= offset:
                    end = end.behind(partition, offset, await anchor_before(log, partition, offset))
        return end

    async def require_reachable(self, position: Position, end: Position) -> None:
        """Raise EventsLost if the log no longer has the events that lead up to `position`.

        `end` is a recent end position of the log. Without this check, a reader that stops at `end` would not notice the
        loss.
        """
        for reader in self._readers(self._parts.log, position):
            if reader.anchor is not None or reader.offset > end.offsets[reader.partition]:
                await reader.verify()

    def _readers(self, log: EventLog, position: Position) -> list[PartitionReader]:
        """Return a reader for each partition, starting at `position`."""
        places = enumerate(zip(position.offsets, position.anchors, strict=True))
        return [PartitionReader(self._parts, log, partition, *place) for partition, place in places]

    async def read_all(self, after: Position | None) -> AsyncGenerator[Recorded]:
        """Yield the events between `after` and the current end, one partition at a time."""
        position = self._parts.begin(after)
        end = await self.end()
        await self.require_reachable(position, end)
        for reader in self._readers(self._parts.log, position):
            while reader.offset < end.offsets[reader.partition]:
                batch = await self._decode(reader, await reader.read(advances=True), position)
                for recorded in batch.events:
                    yield recorded
                position = batch.position

    async def batches(
        self, after: Position | None, needed: Collection[type] | None, *, skip_deleted: bool
    ) -> AsyncGenerator[Batch]:
        """Follow all partitions from `after`, and yield a batch whenever the position advances.

        `needed` lists the event types that the caller needs. With `needed`, undecodable events of other types are
        skipped.

        Raise EventsDeleted if records were deleted before they could be read. A warning replaces that error if
        `skip_deleted` is set, or if the partition is read from offset 0.
        """
        position = self._parts.begin(after)
        log = self._parts.log.fork()
        polls = {asyncio.create_task(reader.wait()): reader for reader in self._readers(log, position)}
        try:
            while True:
                done, _ = await asyncio.wait(polls, return_when=asyncio.FIRST_COMPLETED)
                # Pages that do not advance are not yielded. They come first, so that `has_more` does not count them.
                advances = {task: polls[task].offset != position.offsets[polls[task].partition] for task in done}
                ready = sorted(done, key=advances.__getitem__)
                for task in ready:
                    reader, page = polls.pop(task), task.result()
                    offset = position.offsets[reader.partition]
                    if not skip_deleted and 0 < offset < page.start_offset:
                        raise EventsDeleted(describe_gap(self._parts.topic, reader.partition, offset, page))
                    batch = await self._decode(reader, page, position, needed)
                    batch.has_more = task is not ready[-1]
                    position = batch.position
                    polls[asyncio.create_task(reader.wait())] = reader
                    if advances[task]:
                        yield batch
        finally:
            for task in polls:
                task.cancel()
            try:
                await asyncio.gather(*polls, return_exceptions=True)
            finally:  # Close the log even if this task is cancelled again while it waits.
                await log.close()

    async def _decode(
        self, reader: PartitionReader, page: EventPage, start: Position, needed: Collection[type] | None = None
    ) -> Batch:
        """Decode the reader's latest page, which begins at `start`, into a batch. Omit internal records.

        An event that cannot be decoded is skipped if it is certainly not of a `needed` type. Otherwise raise
        UnknownEvent.
        """
        parts = self._parts
        partition = reader.partition
        if page.start_offset > start.offsets[partition]:
            gap = describe_gap(parts.topic, partition, start.offsets[partition], page)
            logger.warning("%s; their events are missing", gap)
        events = list[Recorded]()
        skipped = []
        before = start.offsets[:partition]
        after = start.offsets[partition + 1 :]
        topic_id = start.topic_id
        anchors = start.behind(partition, 0, reader.basis).anchors
        records = [stored for stored in page.events if not stored.stream.startswith(RECEIPT_PREFIX)]
        for stored in await parts.reveal(records):
            # This inlines `Position.behind`, whose Python calls cost more than decoding the event.
            position = tuple.__new__(Position, ((*before, stored.offset + 1, *after),))
            position.topic_id = topic_id
            position._anchors = anchors
            try:
                events += parts.recorded(stored, position)
            except Exception as error:
                if isinstance(error, UnknownEvent) and needed is not None and not parts.codec.may_be(stored, needed):
                    skipped.append(stored)
                    continue
                caused_by(error, RecordPosition(parts.topic, partition, stored.offset))
                raise
        traceparents = dict.fromkeys(map(traceparent_of, page.traces.values()))
        batch = Batch(events, start.behind(partition, reader.offset, reader.anchor), traceparents)
        batch.record_traces = page.traces
        batch.skipped = skipped
        batch.stored = records
        batch.fetched = page.events
        return batch


async def end_offsets(log: EventLog) -> tuple[int, ...]:
    """Return an offset after all acknowledged events, for each partition."""
    return tuple([await _acknowledged_end(log, partition) for partition in range(log.partitions)])


async def _acknowledged_end(log: EventLog, partition: int) -> int:
    """Return an offset after all acknowledged events of a partition.

    The last stable offset is not enough, because an open transaction or a late commit marker holds it back.
    """
    stable = await log.end(partition)
    with suppress_codes(KafkaError, ErrorCode.TOPIC_AUTHORIZATION_FAILED):
        return max(stable, (await log.fetch(partition, stable)).end_offset)
    return stable  # Without read permission, only the last stable offset is available.
