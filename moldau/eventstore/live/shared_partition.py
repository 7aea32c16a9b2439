"""Reads one partition for all subscribers, with one task at the end of the log and one for those that lag.

Each cursor is in one of three states:

lagging   It waits for the catch-up task, whose every fetch serves all cursors within the fetched page.
live      It is part of the `Tail`, and gets the pages of the long poll.
paused    Its subscriber's buffer is full. Nothing is read for it until the subscriber adds it again.

A cursor gets a page only if both belong to the same history of the log. Either the cursor has the same offset and
anchor as the page's reader, or its anchor was checked and no connection has broken since.
"""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Iterable
from itertools import cycle
from operator import attrgetter

from moldau.client.errors import NotFound
from moldau.eventstore.errors import EventsLost
from moldau.eventstore.live.cached_pages import CachedPages
from moldau.eventstore.live.pages import Place, SharedPage, read_page
from moldau.eventstore.live.subscriber import Cursor
from moldau.eventstore.live.tail import Tail
from moldau.eventstore.logs.log import EventLog
from moldau.eventstore.logs.outages import is_outage
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.reading.partition_reader import WAIT_S, PartitionReader, require_history

RETRY_PAUSE_S = 1.0
STALE_TAIL_PAUSE_S = 0.02
RECENT_PAGES = 4

logger = logging.getLogger("moldau.eventstore")

_offset = attrgetter("place.offset")

# These rules take turns in choosing the cursor at which the next catch-up fetch starts.
_TURNS: list[Callable[[Collection[Cursor]], Cursor]] = [
    lambda cursors: min(cursors, key=_offset),  # The last one collects the others on its way, which saves fetches.
    lambda cursors: max(cursors, key=_offset),  # A nearly live one does not wait for the backlogs of others.
    lambda cursors: next(iter(cursors)),  # The one that has waited longest does not starve.
]


class SharedPartition:
    """Fills the subscribers' buffers from one partition. It never waits for a subscriber."""

    def __init__(self, parts: StoreParts, partition: int, live_log: EventLog, catch_up_log: EventLog) -> None:
        self.tasks: set[asyncio.Task[None]] = set()
        self._parts = parts
        self._partition = partition
        self._live_log = live_log
        self._catch_up_log = catch_up_log
        self._tail: Tail | None = None
        self._lagging: dict[Cursor, None] = {}  # in the order of arrival
        self._has_lagging = asyncio.Event()
        self._reader = PartitionReader(parts, catch_up_log, partition, offset=0, anchor=None)
        # Keeps pages alive for `Cursor.unfinished`. Otherwise a page would be fetched again for each full buffer.
        self._recent: deque[SharedPage] = deque(maxlen=RECENT_PAGES)
        self._start(self._catch_up())

    def add(self, cursor: Cursor) -> None:
        """Start to read for a new or paused cursor."""
        page = None if cursor.unfinished is None else cursor.unfinished()
        cursor.unfinished = None
        if page is not None and not cursor.take(page):
            return
        if self._tail is not None and cursor.place == self._tail.place:
            self._tail.add(cursor)
        else:
            self._lagging[cursor] = None
            self._has_lagging.set()

    def discard(self, cursor: Cursor) -> None:
        self._lagging.pop(cursor, None)
        if self._tail is not None:
            self._tail.discard(cursor)

    def place_of(self, cursor: Cursor) -> Place:
        if self._tail is not None:
            self._tail.update(cursor)
        return cursor.place

    def _start(self, work: Coroutine[None, None, None]) -> None:
        # The task outlives the subscriber that caused it, so it must not inherit that request's context variables.
        task = asyncio.create_task(work, context=contextvars.Context())
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    async def _follow(self, tail: Tail, interruptions: int) -> None:
        """Publish new pages until nobody follows them, or until the log may have lost records.

        The remaining cursors then go to the catch-up task, which checks each of them and starts a new tail.
        """
        reader = PartitionReader(self._parts, self._live_log, self._partition, *tail.place)
        try:
            while True:
                page = await read_page(self._parts.topic, reader, WAIT_S)
                if not tail.cursors or self._live_log.interruptions != interruptions:
                    break
                self._recent.append(page)
                tail.publish(page)
                await asyncio.sleep(0)
        except Exception as error:  # noqa: BLE001 - raised in the subscribers
            if not isinstance(error, EventsLost):  # A cursor that has joined after the loss is not affected.
                self._report(error, tail.cursors)
            if is_outage(error):
                await asyncio.sleep(RETRY_PAUSE_S)
        self._tail = None
        for cursor in list(tail.cursors):
            tail.discard(cursor)
            self.add(cursor)

    async def _catch_up(self) -> None:
        """Serve the lagging cursors, one page at a time."""
        for choose in cycle(_TURNS):
            while not self._lagging:
                self._has_lagging.clear()
                await self._has_lagging.wait()
            start = choose(self._lagging).place
            try:
                await self._serve(start)
            except Exception as error:  # noqa: BLE001 - raised in the subscribers
                # Other errors may be caused by this one position, which can come from a browser.
                affects_all = is_outage(error) or isinstance(error, NotFound)
                at_start = [cursor for cursor in self._lagging if cursor.place == start]
                for cursor in at_start:  # They have had their turn.
                    self._lagging[cursor] = self._lagging.pop(cursor)
                self._report(error, self._lagging if affects_all else at_start)
                if is_outage(error):
                    await asyncio.sleep(RETRY_PAUSE_S)
            await asyncio.sleep(0)

    async def _serve(self, start: Place) -> None:
        """Read the page at `start`, and offer it to the lagging cursors within it."""
        # A cursor that arrives during the fetch must wait: the page may show a stream that it knows to be deleted.
        waiting = list(self._lagging)
        if (self._reader.offset, self._reader.anchor) != start:
            self._reader = PartitionReader(self._parts, self._catch_up_log, self._partition, *start)
        page = await read_page(self._parts.topic, self._reader)
        within = [cursor for cursor in waiting if start.offset <= cursor.place.offset <= page.end.offset]
        interruptions = self._interruptions()
        await self._verify(cursor for cursor in within if cursor.place != start)
        if interruptions != self._interruptions():
            return
        self._recent.append(page)
        if self._tail is None and page.is_last:
            self._tail = Tail(page.end)
            self._start(self._follow(self._tail, self._live_log.interruptions))
        tail = self._tail if self._tail is not None and self._tail.place.offset <= page.end.offset else None
        for cursor in within:
            if cursor not in self._lagging:  # It has failed or left in the meantime.
                continue
            del self._lagging[cursor]
            if not cursor.take(page):
                continue
            if tail is None:
                self._lagging[cursor] = None
            else:
                tail.add(cursor)
        if tail is None and page.end.offset == start.offset:
            # The tail is past the end that this fetch saw. If it has yet to notice a restore, this loop would spin.
            await asyncio.sleep(STALE_TAIL_PAUSE_S)

    async def _verify(self, cursors: Iterable[Cursor]) -> None:
        """Fail the cursors that depend on records which the log has lost."""
        by_place: dict[Place, list[Cursor]] = {}
        for cursor in sorted(cursors, key=_offset):
            if cursor.place.anchor is not None:
                by_place.setdefault(cursor.place, []).append(cursor)
        pages = CachedPages(self._catch_up_log)
        for place, group in by_place.items():
            try:
                await require_history(self._parts.topic, pages, self._partition, *place)
            except Exception as error:
                if is_outage(error):
                    raise
                self._report(error, group)

    def _interruptions(self) -> int:
        return self._live_log.interruptions + self._catch_up_log.interruptions

    def _report(self, error: Exception, cursors: Collection[Cursor]) -> None:
        """Pass an error to the cursors' subscribers. Log an outage instead, for those that wait for its end."""
        failed = [cursor for cursor in cursors if not (cursor.subscriber.retry and is_outage(error))]
        if waiting := len(cursors) - len(failed):
            name = f"{self._parts.topic}-{self._partition}"
            logger.warning("%s cannot be read, and %d subscribers are waiting: %s", name, waiting, error)
        for cursor in failed:
            self.discard(cursor)
            cursor.subscriber.fail(error)
