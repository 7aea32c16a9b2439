"""Each part of a split event is delivered, retried, parked and discarded on its own.

Parts are identified by their index, so keep their number and order. If the number has changed, a replay leaves the part
parked. A changed order is not detected.

Implementation:
Turns a partition's records into deliveries, and finds those that waited for a parked event.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Sequence

from moldau.core.protocol.event_records import DELETED_VERSION, RECEIPT_PREFIX
from moldau.eventstore.errors import EventsDeleted, KeyMissing
from moldau.eventstore.logs.log import StoredEvent, StreamQuery
from moldau.eventstore.logs.outages import is_outage
from moldau.eventstore.reading.partition_reader import PartitionReader
from moldau.eventstore.records import Recorded
from moldau.eventstore.subscriptions.backlog import Backlog
from moldau.eventstore.subscriptions.context import RunContext
from moldau.eventstore.subscriptions.delivery import Delivery, changed_split
from moldau.eventstore.subscriptions.parking import Parked

logger = logging.getLogger("moldau.eventstore")

_COLLECTED_MIN = 16  # for each parked event


class Deliveries:
    def __init__(self, run: RunContext, partition: int, backlog: Backlog) -> None:
        self._run = run
        self._partition = partition
        self._backlog = backlog

    def is_wanted(self, stored: StoredEvent) -> bool:
        run = self._run
        return not stored.stream.startswith(RECEIPT_PREFIX) and run.parts.codec.may_be(stored, run.types)

    def is_unknown(self, unwanted: StoredEvent) -> bool:
        codec = self._run.parts.codec
        return not unwanted.stream.startswith(RECEIPT_PREFIX) and not codec.class_of(codec.type_of(unwanted))

    async def of(self, stored: StoredEvent) -> list[Delivery]:
        """Return the deliveries of a wanted record. What fails here fails again when it is delivered, and is parked."""
        run = self._run
        if run.process_id is None and run.parts.codec.type_of(stored) not in run.parts.codec.upcast:
            return [Delivery(stored, stored.stream)]
        if (events := await self._try_decode(stored)) is None:
            return [Delivery(stored, stored.stream, is_routed=run.process_id is None)]
        routed = (
            self._route(stored, recorded, len(events)) for recorded in events if type(recorded.event) in run.types
        )
        return [delivery for delivery in routed if delivery is not None]

    async def _try_decode(self, stored: StoredEvent) -> list[Recorded] | None:
        try:
            return await self._run.parts.decode(stored, set())
        except Exception as error:
            if isinstance(error, KeyMissing) or is_outage(error):
                raise
            return None

    def _route(self, stored: StoredEvent, recorded: Recorded, count: int) -> Delivery | None:
        part, parts = (recorded.part, count) if count > 1 else (None, 0)
        try:
            lane = stored.stream if self._run.process_id is None else self._run.process_id(recorded)
        except Exception:  # noqa: BLE001 - `correlate` may raise anything
            return Delivery(stored, stored.stream, part, is_routed=False, parts=parts)
        return None if lane is None else Delivery(stored, lane, part, parts=parts)

    async def replay_problem(self, entry: Parked, *, has_begun: bool) -> str:
        """Describe why this release cannot replay a parked event that still exists, or return ""."""
        (page,) = await self._run.parts.log.read_streams([StreamQuery(entry.stream, entry.version - 1, entry.version)])
        if not page.events or (stored := page.events[0]).offset != entry.offset:
            return ""
        unhandled = "the release that replayed it has no handler for it: replay it with one that has, or discard it"
        if not self.is_wanted(stored):
            return unhandled
        if (events := await self._try_decode(stored)) is None:
            return ""
        types = [type(recorded.event) for recorded in events if entry.part in (None, recorded.part)]
        is_unhandled = types and not any(cls in self._run.types for cls in types)
        if problem := changed_split(entry.parts, len(events)) or (unhandled if is_unhandled else ""):
            return problem
        if has_begun and not any(
            now.lane == entry.process and is_parked_as(now, entry) for now in await self.of(stored)
        ):
            return (
                f"process {entry.process!r} has begun to send its commands, and another process would repeat them. "
                "Let `correlate` return that id for it and replay it, or discard it"
            )
        return ""

    def report_trimmed(self, what: str) -> None:
        """Raises EventsDeleted, unless the run may skip them."""
        run = self._run
        text = f"subscription {run.name}: {what} were deleted from {run.parts.topic} before they were handled"
        if not run.skip_deleted:
            raise EventsDeleted(
                f"{text}. Restore a backup that has them, or continue without them: skip_deleted=True, or "
                "--skip-deleted"
            )
        logger.warning("%s", text)

    async def in_stream(self, entry: Parked, end: int) -> AsyncIterator[Delivery]:
        """Yield the deliveries of a parked record, and of its stream's records that it holds, up to `end`."""
        after, upto = entry.version - 1, None if entry.holds_stream else entry.version
        while after != upto:
            (page,) = await self._run.parts.log.read_streams([StreamQuery(entry.stream, after, upto)])
            if page.version == DELETED_VERSION or page.start_offset > entry.offset:  # versions no longer find them
                stop = end if entry.holds_stream else entry.offset + 1
                async for delivery in self._scan(entry.offset, stop, entry.stream):
                    yield delivery
                return
            for stored in page.events:
                if stored.offset >= end:
                    return
                for delivery in await self._of_held(stored):
                    yield delivery
            if not page.events:
                return
            after = page.events[-1].version

    async def collect(self, entries: Sequence[Parked], end: int) -> dict[str, list[Delivery]]:
        """Return the first deliveries for `in_process`, by key. One pass over the log serves all parked events."""
        found: dict[str, list[Delivery]] = {entry.key: [] for entry in entries}
        candidates: dict[str | int, list[Parked]] = {}
        for entry in entries:
            candidates.setdefault(entry.process, []).append(entry)
            candidates.setdefault(entry.offset, []).append(entry)
        limit = self._limit(len(found))
        async for delivery in self._scan(min((entry.offset for entry in entries), default=end), end):
            for entry in {*candidates.get(delivery.lane, ()), *candidates.get(delivery.stored.offset, ())}:
                if _waits_for(delivery, entry) and len(found[entry.key]) < limit:
                    found[entry.key].append(delivery)
        return found

    async def in_process(
        self, entry: Parked, end: int, collecting: Awaitable[dict[str, list[Delivery]]]
    ) -> AsyncIterator[Delivery]:
        """Like `in_stream`, for the events that are held in a process, which may be of any stream."""
        collected = await collecting
        first = collected[entry.key]
        for delivery in first:
            yield delivery
        if len(first) == self._limit(len(collected)):
            async for delivery in self._scan(first[-1].stored.offset, end):
                if delivery.order > first[-1].order and _waits_for(delivery, entry):
                    yield delivery

    def _limit(self, entries: int) -> int:
        return max(_COLLECTED_MIN, self._run.options.buffer // max(1, entries))

    async def _scan(self, offset: int, end: int, stream: str | None = None) -> AsyncIterator[Delivery]:
        parts = self._run.parts
        reader = PartitionReader(parts, parts.log, self._partition, offset, None)
        while (offset := reader.offset) < end:
            page = await reader.read(advances=True)
            if page.start_offset > offset:
                self.report_trimmed(f"parked events of partition {self._partition}")
            for stored in page.events:
                if stored.offset < end and stream in (None, stored.stream):
                    for delivery in await self._of_held(stored):
                        yield delivery
            await asyncio.sleep(0)  # a log in memory never suspends

    async def _of_held(self, stored: StoredEvent) -> list[Delivery]:
        if self.is_wanted(stored):
            return [self._backlog.as_held(delivery) for delivery in await self.of(stored)]
        if self.is_unknown(stored):
            await self._backlog.skip_held(stored)
        return []


def is_parked_as(delivery: Delivery, entry: Parked) -> bool:
    is_same_part = entry.part is None or delivery.part is None or delivery.part == entry.part
    return delivery.stored.offset == entry.offset and is_same_part


def _waits_for(delivery: Delivery, entry: Parked) -> bool:
    return is_parked_as(delivery, entry) or (delivery.lane == entry.process and delivery.order > entry.order)
