"""Whenever a reader connects again, it checks that the last record that it used still exists.

If the record is gone, `read_all`, `subscribe` and `batches` raise `EventsLost`. Discard what you have built, and read
from the start. An open store loads its states again, and decides running commands and transactions again. Restart it
only if the backup is older than the topic `TOPIC-keys` or `TOPIC-snapshots`.

These cannot be checked:

- A version that you have kept, as in a web form, may now belong to another event. `append(expected=...)` raises
  `Conflict` for a loss only if the store notices the loss during that call.
- The position of a write has no anchors. Neither has a position that was built from offsets or stored before 0.4.
  Reading after it fails only if the log is shorter. Later positions of that reader are checked.
- Retention or `moldau topic trim` may have deleted the record. If the record was removed with a deleted stream, it can
  be checked only if it was among that stream's last 10,000 events.

Implementation:
Finds out whether a partition still has the history that a reader has seen.

Topic ids survive a restore, and offsets and leader epochs repeat after one. Only a record identifies a history.
"""

from __future__ import annotations

import asyncio
import time
from typing import Protocol

from moldau.client.errors import ReadStalled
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
    """Return whether the log reaches `offset`, and has the anchor's record, with no other one between the two."""
    await log.end(partition)  # it fails until a new leader's high watermark is current
    first, stop = (offset, offset) if anchor is None else (anchor.offset, max(offset, anchor.offset + 1))
    try:
        page = await log.fetch(partition, first)
    except EventsLost:
        return False
    if page.end_offset < stop:
        return False
    if anchor is None:
        return True
    while not page.events and page.next_offset < stop:
        page = await fetch_past(log, partition, page.next_offset)
    found = [event for event in page.events[:2] if event.offset < stop]
    if found:
        is_same = len(found) == 1 and Anchor.of(found[0]) == anchor
        return is_same and await _last_between(log, partition, page.next_offset, stop) is None
    if page.start_offset > anchor.offset:
        return True  # trimmed, which readers report if they needed those records
    return any(had_record(listed, anchor) for listed in (await log.deleted_since(partition, first)).streams.values())


async def anchor_before(log: Pages, partition: int, offset: int) -> Anchor | None:
    """Return the anchor of the last record before an offset, if the log has one."""
    stop, window = offset, 2
    while stop > 0:
        first = max(0, stop - window)
        if (last := await _last_between(log, partition, first, stop)) is not None:
            return Anchor.of(last)
        stop, window = first, window * _WINDOW_GROWTH
    return None


async def _last_between(log: Pages, partition: int, offset: int, stop: int) -> StoredEvent | None:
    last = None
    while offset < stop:
        page = await fetch_past(log, partition, offset)
        last = next((event for event in reversed(page.events) if event.offset < stop), last)
        offset = page.next_offset
    return last


async def fetch_past(log: Pages, partition: int, offset: int) -> EventPage:
    """Return a page that advances past `offset`, which is before the end. Waits while a transaction blocks it."""
    deadline_s, pause_s = time.monotonic() + OPEN_TRANSACTION_WAIT_S, 0.001
    while (page := await log.fetch(partition, offset)).next_offset <= offset:
        if time.monotonic() > deadline_s:
            raise ReadStalled(
                f"partition {partition} has been blocked at offset {offset} for {OPEN_TRANSACTION_WAIT_S:g} s by an "
                "open transaction: end or abort it"
            )
        await asyncio.sleep(pause_s := min(2 * pause_s, 0.1))
    return page
