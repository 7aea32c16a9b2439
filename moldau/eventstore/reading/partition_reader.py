"""Reads one partition page by page, hides deleted streams, and detects lost records."""

from __future__ import annotations

import asyncio
import logging

from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.eventstore.errors import EventsLost
from moldau.eventstore.logs.log import EventLog, EventPage
from moldau.eventstore.logs.outages import is_outage
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.positions import Anchor, newer
from moldau.eventstore.reading.loss_check import Pages, anchor_before, fetch_past, has_history

WAIT_S = 10.0

# These errors mean that the broker cannot read a file or a remote object. The reader keeps retrying, but reports the
# error so that it does not look idle.
_UNREADABLE = (ErrorCode.CORRUPT_MESSAGE, ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.REQUEST_TIMED_OUT)

logger = logging.getLogger("moldau.eventstore")


async def require_history(topic: str, log: Pages, partition: int, offset: int, anchor: Anchor | None) -> None:
    """Raise EventsLost if the log no longer has the records that a reader has read before `offset`."""
    if (offset or anchor) and not await has_history(log, partition, offset, anchor):
        raise EventsLost(
            f"{topic}-{partition} no longer has the events that were read up to offset {offset}: the "
            "brokers were restored from an older backup, or have lost records. Rebuild all derived data"
        )


def describe_gap(topic: str, partition: int, offset: int, page: EventPage) -> str:
    """Return the message for records from `offset` that were deleted before they were read."""
    return f"{topic}-{partition}: offsets {offset} to {page.start_offset - 1} were deleted before they were read"


class PartitionReader:
    """Reads one partition in order. Raises EventsLost if records disappear after they were used.

    `offset` is the next offset to read. A failed read does not change it.

    `anchor` is a fingerprint of the newest record that the results so far depend on. It is used to check that this
    record still exists. `basis` is the corresponding fingerprint for the start of the last page.

    The anchor can lie after `offset`. That happens if the reader has hidden a stream's events because the stream is
    deleted later in the log. Hiding them is correct only while that deletion exists.
    """

    def __init__(self, parts: StoreParts, log: EventLog, partition: int, offset: int, anchor: Anchor | None) -> None:
        self.partition = partition
        self.offset = offset
        self.anchor = self.basis = anchor
        self._topic = parts.topic
        self._unreadable = parts.unreadable
        self._log = log
        # `verify` must run again after each broken connection or leader change. This is the value of
        # `log.interruptions` when `verify` last ran.
        self._verified: int | None = None
        # The events of these streams are hidden, because the streams are deleted later in the log.
        self._deleted: dict[str, Anchor] = {}
        self._deleted_until = 0

    async def verify(self) -> None:
        """Raise EventsLost if the records read so far are gone.

        If `anchor` is not set yet, set it to a fingerprint of the last record read, for use by later checks.
        """
        log = self._log
        partition = self.partition
        interruptions = self._log.interruptions
        await require_history(self._topic, log, partition, self.offset, self.anchor)
        self.anchor = self.anchor or await anchor_before(log, partition, self.offset)
        self._verified = interruptions
        self._deleted = {}
        self._deleted_until = 0

    async def read(self, wait_s: float = 0, *, advances: bool = False) -> EventPage:
        """Return the next page.

        With `advances`, wait until open transactions no longer block the reader. Set `advances` only if the reader is
        not at the end of the log.
        """
        log = self._log
        partition = self.partition
        while True:
            if self._verified != log.interruptions:
                await self.verify()
            if advances:
                page = await fetch_past(log, partition, self.offset)
            else:
                page = await log.fetch(partition, self.offset, wait_s)
            await self._look_ahead(page)
            if self._verified == log.interruptions:
                return self._advance(page)

    async def wait(self) -> EventPage:
        """Return the next page, retrying for as long as the broker is unavailable."""
        try:
            return await self._read_with_retries()
        finally:
            self._unreadable.pop(self, None)

    async def _read_with_retries(self) -> EventPage:
        while True:
            try:
                return await self.read(WAIT_S)
            except MoldauError as error:
                if not is_outage(error):
                    raise
                if isinstance(error, KafkaError) and error.code in _UNREADABLE:
                    logger.warning("The next events cannot be read yet (%s): %s", error.code.name, error)
                    self._unreadable[self] = f"the next events cannot be read yet ({error.code.name}): {error}"
                await asyncio.sleep(1)

    async def _look_ahead(self, page: EventPage) -> None:
        """Find out which streams are deleted later in the log. Their events in `page` must be hidden."""
        known = max(page.next_offset, self._deleted_until)
        if self.offset < page.next_offset and known < page.end_offset:
            deletions = await self._log.deleted_since(self.partition, known)
            self._deleted |= {stream: Anchor.of(listed) for stream, listed in deletions.streams.items()}
            self._deleted_until = deletions.end_offset

    def _advance(self, page: EventPage) -> EventPage:
        """Move the reader past a page, and return the page without the events of deleted streams."""
        events = page.events
        deleted = self._deleted
        markers = {event.stream: Anchor.of(event) for event in events if event.version == DELETED_VERSION}
        deleted |= markers
        self.basis = self.anchor
        if deleted:
            hidden = {event.stream for event in events if event.version != DELETED_VERSION} & deleted.keys()
            may_be_cleaned = self._log.removes_deleted and len(events) < page.next_offset - self.offset
            for stream in deleted if may_be_cleaned else hidden:
                self.basis = newer(self.basis, deleted[stream])
            shown = [event for event in events if event.stream not in hidden or event.version == DELETED_VERSION]
            page = page._replace(events=shown)
            for stream in markers:
                del deleted[stream]
        self.offset = page.next_offset
        self.anchor = newer(self.basis, Anchor.of(events[-1])) if events else self.basis
        return page
