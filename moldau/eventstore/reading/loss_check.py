"""Checks that a partition still has the records that a reader has seen.

A reader keeps an anchor: the checksum of the last record that it used. After each reconnect, the reader fetches that
record again, and `compare_position` compares it with the anchor. Leader epochs are not used, because positions must
stay readable for earlier releases of Moldau.

Without an anchor, a loss is detected only if the log ends before the reader's offset. A record that retention has
deleted cannot be checked. A record of a deleted stream can be checked only if it was among the stream's last 10,000
events.
"""

from __future__ import annotations

import asyncio
import time
from typing import Protocol

from moldau.client.consumer.fingerprints import RecordIdentity
from moldau.client.consumer.position_check import NO_EPOCH, LogFacts, ReaderPosition, compare_position
from moldau.client.errors import ReadStalled
from moldau.core.base.backoff import doubling_pauses
from moldau.eventstore.errors import EventsLost
from moldau.eventstore.logs.deletions import had_record
from moldau.eventstore.logs.log import Deletions, EventPage, StoredEvent
from moldau.eventstore.positions import Anchor

OPEN_TRANSACTION_WAIT_S = 60.0

_WINDOW_GROWTH = 8


class Pages(Protocol):
    """The part of `EventLog` that is needed here."""

    async def fetch(self, partition: int, offset: int) -> EventPage: ...

    async def end(self, partition: int) -> int: ...

    async def deleted_since(self, partition: int, offset: int) -> Deletions: ...


async def has_history(log: Pages, partition: int, offset: int, anchor: Anchor | None) -> bool:
    """Return whether the log still has the records that a reader has read before `offset`.

    `anchor` identifies the newest record that the reader depends on, by its offset and checksum. That record must be
    unchanged, and no other record may lie between it and `offset`. The log must not end before `offset`.
    """
    # A new leader's high watermark may be too low at first, which would look like a loss. `log.end` fails until the
    # high watermark is up to date.
    await log.end(partition)
    first, stop = (offset, offset) if anchor is None else (anchor.offset, max(offset, anchor.offset + 1))
    try:
        page = await log.fetch(partition, first)
    except EventsLost:
        return False
    facts = LogFacts(page.end_offset)
    if anchor is not None and stop <= page.end_offset:
        facts = facts._replace(record=await _record_in_place_of(anchor, log, partition, page, stop))
    return compare_position(ReaderPosition(stop, fingerprint=str(anchor or "")), facts).is_same


async def _record_in_place_of(
    anchor: Anchor, log: Pages, partition: int, page: EventPage, stop: int
) -> RecordIdentity | None:
    """Identify the last record from `anchor.offset` up to `stop`, to compare it with what a reader saw.

    `anchor` identifies the record that the reader saw, and `page` starts at its offset. Return None if retention or the
    deletion of a stream has removed that record, which is not a loss.
    """
    while not page.events and page.next_offset < stop:
        page = await fetch_past(log, partition, page.next_offset)
    last = await _last_between(log, partition, page.next_offset, stop)
    last = last or next((event for event in reversed(page.events) if event.offset < stop), None)
    if last is not None:
        return RecordIdentity(NO_EPOCH, str(Anchor.of(last)))
    if page.start_offset > anchor.offset:
        return None
    deletions = (await log.deleted_since(partition, anchor.offset)).streams.values()
    return None if any(had_record(listed, anchor) for listed in deletions) else RecordIdentity(NO_EPOCH, "no record")


async def anchor_before(log: Pages, partition: int, offset: int) -> Anchor | None:
    """Return the anchor (offset and checksum) of the last record before `offset`, if the log has one."""
    stop = offset
    window = 2
    while stop > 0:
        first = max(0, stop - window)
        if (last := await _last_between(log, partition, first, stop)) is not None:
            return Anchor.of(last)
        stop = first
        window = window * _WINDOW_GROWTH
    return None


async def _last_between(log: Pages, partition: int, offset: int, stop: int) -> StoredEvent | None:
    """Return the last record from `offset` up to, but not including, `stop`. Return None if there is none."""
    last = None
    while offset < stop:
        page = await fetch_past(log, partition, offset)
        last = next((event for event in reversed(page.events) if event.offset < stop), last)
        offset = page.next_offset
    return last


async def fetch_past(log: Pages, partition: int, offset: int) -> EventPage:
    """Fetch a page that advances past `offset`, waiting while an open transaction blocks it.

    `offset` must be before the end of the log. Raise ReadStalled if the wait times out.
    """
    deadline_s = time.monotonic() + OPEN_TRANSACTION_WAIT_S
    pauses = doubling_pauses(first_s=0.002, longest_s=0.1)
    while (page := await log.fetch(partition, offset)).next_offset <= offset:
        if time.monotonic() > deadline_s:
            raise ReadStalled(
                f"partition {partition} has been blocked at offset {offset} for {OPEN_TRANSACTION_WAIT_S:g} s by an "
                "open transaction: end or abort it"
            )
        await asyncio.sleep(next(pauses))
    return page
