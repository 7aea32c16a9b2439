"""Turns a partition's records into deliveries (events on their way to a handler), also for replays.

An event whose handler fails may be parked: set aside until it is replayed or discarded. Later events of the same stream
or process manager instance may have to wait for it.

An upcaster can split a record into several events, called parts. Each part is delivered, retried and parked separately,
and is identified by its index. If the upcaster later returns a different number of parts, a parked part cannot be
replayed. A different order of the parts is not detected.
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

# A replay buffers the events that wait behind each failed event. Each failed event gets room for at least this many.
_COLLECTED_MIN = 16


class Deliveries:
    def __init__(self, run: RunContext, partition: int, backlog: Backlog) -> None:
        self._run = run
        self._partition = partition
        self._backlog = backlog

    def is_wanted(self, stored: StoredEvent) -> bool:
        """Return whether a record may be an event that has a handler."""
        run = self._run
        return not stored.stream.startswith(RECEIPT_PREFIX) and run.parts.codec.may_be(stored, run.types)

    def is_unknown(self, unwanted: StoredEvent) -> bool:
        """Return whether a record without a handler is an event of a type that the store does not know."""
        codec = self._run.parts.codec
        return not unwanted.stream.startswith(RECEIPT_PREFIX) and not codec.class_of(codec.type_of(unwanted))

    async def of(self, stored: StoredEvent) -> list[Delivery]:
        """Decode a record, and return a delivery for each of its events that has a handler.

        A delivery is also returned if decoding or the `correlate` function fails. That delivery fails when it is
        handled, and its event is then parked (set aside).
        """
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
        """Decode a record, or return None if it is undecodable. Raise for outages and missing keys."""
        try:
            return await self._run.parts.decode(stored, set())
        except Exception as error:
            if isinstance(error, KeyMissing) or is_outage(error):
                raise
            return None

    def _route(self, stored: StoredEvent, recorded: Recorded, count: int) -> Delivery | None:
        """Assign an event to its stream or process manager instance, and return the delivery.

        Return None if `correlate` skips the event.
        """
        part, parts = (recorded.part, count) if count > 1 else (None, 0)
        try:
            lane = stored.stream if self._run.process_id is None else self._run.process_id(recorded)
        except Exception:  # noqa: BLE001 - `correlate` may raise anything
            return Delivery(stored, stored.stream, part, is_routed=False, parts=parts)
        return None if lane is None else Delivery(stored, lane, part, parts=parts)

    async def replay_problem(self, entry: Parked, *, has_begun: bool) -> str:
        """Return why the running code cannot replay a parked (failed) event.

        Return "" if there is no obstacle, or if the event no longer exists.
        """
        (page,) = await self._run.parts.log.read_streams([StreamQuery(entry.stream, entry.version - 1, entry.version)])
        if not page.events or (stored := page.events[0]).offset != entry.offset:
            return ""
        unhandled = "the running release has no handler for this event: add one and replay it, or discard it"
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
                f"process {entry.process!r} has begun to send its commands for this event, but `correlate` no longer "
                "returns that id. Make `correlate` return that id and replay the event, or discard the event"
            )
        return ""

    def report_trimmed(self, what: str) -> None:
        """Raise EventsDeleted for events that were deleted before being handled. With `skip_deleted`, only warn."""
        run = self._run
        text = f"subscription {run.name}: {what} were deleted from {run.parts.topic} before they were handled"
        if not run.skip_deleted:
            raise EventsDeleted(
                f"{text}. Restore a backup that has them, or continue without them: skip_deleted=True, or "
                "--skip-deleted"
            )
        logger.warning("%s", text)

    async def in_stream(self, entry: Parked, end: int) -> AsyncIterator[Delivery]:
        """Yield the deliveries of a parked (set-aside) record, and of the records that wait behind it.

        The waiting records are from the same stream, and precede the offset `end`.
        """
        after = entry.version - 1
        upto = None if entry.holds_stream else entry.version
        while after != upto:
            (page,) = await self._run.parts.log.read_streams([StreamQuery(entry.stream, after, upto)])
            # If the stream or the parked record was deleted, a stream query does not work. Scan the partition instead.
            if page.version == DELETED_VERSION or page.start_offset > entry.offset:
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
        """Scan the log once, and collect the first few events to replay for each parked (failed) event.

        These are the parked event and the events that wait behind it. The result is keyed by `entry.key`.
        """
        waiting: dict[str, list[Delivery]] = {entry.key: [] for entry in entries}
        candidates: dict[str | int, list[Parked]] = {}
        for entry in entries:
            candidates.setdefault(entry.process, []).append(entry)
            candidates.setdefault(entry.offset, []).append(entry)
        limit = self._limit(len(waiting))
        async for delivery in self._scan(min((entry.offset for entry in entries), default=end), end):
            for entry in {*candidates.get(delivery.lane, ()), *candidates.get(delivery.stored.offset, ())}:
                if _waits_for(delivery, entry) and len(waiting[entry.key]) < limit:
                    waiting[entry.key].append(delivery)
        return waiting

    async def in_process(
        self, entry: Parked, end: int, collecting: Awaitable[dict[str, list[Delivery]]]
    ) -> AsyncIterator[Delivery]:
        """Yield a parked (set-aside) event, then the later events for the same process manager instance.

        The events may be from any stream. `collecting` is the pending result of `collect`, which holds a limited number
        of events. If that limit was reached, the log is scanned for the rest.
        """
        collected = await collecting
        first = collected[entry.key]
        for delivery in first:
            yield delivery
        if len(first) == self._limit(len(collected)):
            async for delivery in self._scan(first[-1].stored.offset, end):
                if delivery.order > first[-1].order and _waits_for(delivery, entry):
                    yield delivery

    def _limit(self, entries: int) -> int:
        """Return how many events `collect` may buffer for each parked (failed) event.

        `entries` is the number of parked events that share the buffer.
        """
        return max(_COLLECTED_MIN, self._run.options.buffer // max(1, entries))

    async def _scan(self, offset: int, end: int, stream: str | None = None) -> AsyncIterator[Delivery]:
        """Yield the deliveries between two offsets, optionally of only one stream."""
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
            await asyncio.sleep(0)  # Let other tasks run, because reading a MemoryLog may never yield.

    async def _of_held(self, stored: StoredEvent) -> list[Delivery]:
        """Return a record's deliveries during a replay. Note a record of an unknown type as skipped."""
        if self.is_wanted(stored):
            return [self._backlog.as_held(delivery) for delivery in await self.of(stored)]
        if self.is_unknown(stored):
            await self._backlog.skip_held(stored)
        return []


def is_parked_as(delivery: Delivery, entry: Parked) -> bool:
    """Return whether a delivery is the failed (parked) event that `entry` refers to."""
    is_same_part = entry.part is None or delivery.part is None or delivery.part == entry.part
    return delivery.stored.offset == entry.offset and is_same_part


def _waits_for(delivery: Delivery, entry: Parked) -> bool:
    """Return whether a delivery is the failed event in `entry`, or a later event of the same workflow instance."""
    return is_parked_as(delivery, entry) or (delivery.lane == entry.process and delivery.order > entry.order)
