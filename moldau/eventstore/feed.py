"""Reads the events of all streams, in the order of the log."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, AsyncIterator, Collection

from moldau.client.errors import Unreachable
from moldau.client.pipeline.model import RecordPosition
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.core.protocol.event_records import RECEIPT_PREFIX
from moldau.eventstore.errors import EventsDeleted, UnknownEvent
from moldau.eventstore.logs.log import EventLog, EventPage
from moldau.eventstore.logs.outages import is_outage
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.positions import Position
from moldau.eventstore.records import Batch, Recorded
from moldau.worker.failures import caused_by

WAIT_S = 10.0
OPEN_TRANSACTION_WAIT_S = 60.0

logger = logging.getLogger("moldau.eventstore")


class EventFeed:
    """The methods are those of `Store`."""

    def __init__(self, parts: StoreParts) -> None:
        self._parts = parts

    async def end(self) -> Position:
        return Position(await end_offsets(self._parts.log), self._parts.log.identity)

    async def require_reachable(self, position: Position, end: Position) -> None:
        """As `require_within_log`, for each partition."""
        for partition, offsets in enumerate(zip(position.offsets, end.offsets, strict=True)):
            await require_within_log(self._parts.log, partition, *offsets)

    async def read_all(self, after: Position | None) -> AsyncIterator[Recorded]:
        log = self._parts.log
        position, end = self._parts.begin(after), await self.end()
        await self.require_reachable(position, end)
        for partition in range(log.partitions):
            while position.offsets[partition] < end.offsets[partition]:
                page = await _fetch_acknowledged(log, partition, position.offsets[partition])
                for recorded in (await self.decode(partition, page, position)).events:
                    yield recorded
                position = position.behind(partition, page.next_offset)

    async def batches(
        self, after: Position | None, needed: Collection[type] | None, *, skip_deleted: bool
    ) -> AsyncGenerator[Batch]:
        position = self._parts.begin(after)
        log = self._parts.log.fork()

        def ask(partition: int) -> asyncio.Task[EventPage]:
            return asyncio.create_task(wait_for_more(log, partition, position.offsets[partition]))

        asked = {ask(partition): partition for partition in range(log.partitions)}
        try:
            while True:
                done, _ = await asyncio.wait(asked, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    partition, page = asked.pop(task), task.result()
                    offset = position.offsets[partition]
                    if not skip_deleted and 0 < offset < page.start_offset:
                        raise EventsDeleted(self._deleted(partition, offset, page))
                    batch = await self.decode(partition, page, position, needed)
                    moved, position = batch.position != position, batch.position
                    asked[ask(partition)] = partition
                    if moved:
                        yield batch
        finally:
            for task in asked:
                task.cancel()
            await asyncio.gather(*asked, return_exceptions=True)
            await log.close()

    async def decode(
        self, partition: int, page: EventPage, position: Position, needed: Collection[type] | None = None
    ) -> Batch:
        """The events of a page that was fetched at `position`, without receipts. Raises UnknownEvent."""
        parts = self._parts
        if page.start_offset > position.offsets[partition]:
            logger.warning("%s; their events are missing", self._deleted(partition, position.offsets[partition], page))
        events = []
        before, after, topic_id = position.offsets[:partition], position.offsets[partition + 1 :], position.topic_id
        for stored in await parts.reveal(page.events):
            if stored.stream.startswith(RECEIPT_PREFIX):
                continue
            # `Position.behind` without its two Python calls, which cost more than decoding the event.
            position = tuple.__new__(Position, ((*before, stored.offset + 1, *after),))
            position.topic_id = topic_id
            try:
                events.append(parts.recorded(stored, position))
            except Exception as error:
                if not isinstance(error, UnknownEvent) or needed is None or parts.codec.may_be(stored, needed):
                    caused_by(error, RecordPosition(parts.topic, partition, stored.offset))
                    raise
        return Batch(events, position.behind(partition, page.next_offset), dict.fromkeys(page.traces.values()))

    def _deleted(self, partition: int, offset: int, page: EventPage) -> str:
        offsets = f"offsets {offset} to {page.start_offset - 1}"
        return f"{self._parts.topic}-{partition}: {offsets} were deleted before they were read"


async def require_within_log(log: EventLog, partition: int, offset: int, end: int) -> None:
    """Raises StoreError if the log ends before `offset`, which a reader that stops at `end` would never notice.

    `end` may be outdated, so the broker decides.
    """
    if offset > end:
        await log.fetch(partition, offset)


async def end_offsets(log: EventLog) -> tuple[int, ...]:
    """For each partition, an offset after all acknowledged events."""
    return tuple([await _acknowledged_end(log, partition) for partition in range(log.partitions)])


async def _acknowledged_end(log: EventLog, partition: int) -> int:
    """The last stable offset is not enough: it stays before an open transaction, and before a late commit marker."""
    stable = await log.end(partition)
    try:
        return max(stable, (await log.fetch(partition, stable)).end_offset)
    except KafkaError as error:
        if error.code is not ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            raise
        return stable  # a program that may only append


async def _fetch_acknowledged(log: EventLog, partition: int, offset: int) -> EventPage:
    """A page that advances past `offset`, which is before the end. Waits while a transaction blocks it."""
    deadline_s, pause_s = time.monotonic() + OPEN_TRANSACTION_WAIT_S, 0.001
    while (page := await log.fetch(partition, offset)).next_offset <= offset:
        if time.monotonic() > deadline_s:
            raise Unreachable(
                f"partition {partition} has been blocked at offset {offset} for {OPEN_TRANSACTION_WAIT_S:g} s by an "
                "open transaction: end or abort it"
            )
        await asyncio.sleep(pause_s := min(2 * pause_s, 0.1))
    return page


async def wait_for_more(log: EventLog, partition: int, offset: int) -> EventPage:
    """The next page, retrying for as long as the broker is unavailable."""
    while True:
        try:
            return await log.fetch(partition, offset, WAIT_S)
        except MoldauError as error:
            if not is_outage(error):
                raise
            await asyncio.sleep(1)
