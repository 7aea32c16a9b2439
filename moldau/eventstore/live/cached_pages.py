"""Lets the loss checks of many nearby positions share their requests."""

from __future__ import annotations

from bisect import bisect_left

from moldau.eventstore.live.pages import offset_of
from moldau.eventstore.logs.log import Deletions, EventLog, EventPage

_PAGES_MAX = 4
_EVENTS_PER_FETCH = 16  # A check usually needs one record, and its cost grows with the length of the page.


class CachedPages:
    """Serves `has_history` for one partition, from the pages that earlier checks have fetched.

    Use it only for positions that existed before its creation. A cached page has an old end offset, so a newer position
    would look lost.
    """

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._end: int | None = None
        self._pages: list[tuple[int, EventPage]] = []  # each with its first offset, the most recently used first

    async def end(self, partition: int) -> int:
        if self._end is None:
            self._end = await self._log.end(partition)
        return self._end

    async def fetch(self, partition: int, offset: int) -> EventPage:
        """Return a short page from `offset`."""
        page = await self._page_with(partition, offset)
        first = bisect_left(page.events, offset, key=offset_of)
        stop = first + _EVENTS_PER_FETCH
        next_offset = page.events[stop].offset if stop < len(page.events) else page.next_offset
        return page._replace(events=page.events[first:stop], next_offset=next_offset)

    async def deleted_since(self, partition: int, offset: int) -> Deletions:
        return await self._log.deleted_since(partition, offset)

    async def _page_with(self, partition: int, offset: int) -> EventPage:
        """Return a cached page that includes `offset`, or fetch one."""
        for index, (first, page) in enumerate(self._pages):
            if first <= offset < page.next_offset:
                self._pages.insert(0, self._pages.pop(index))
                return page
        page = await self._log.fetch(partition, offset)
        self._pages.insert(0, (offset, page))
        del self._pages[_PAGES_MAX:]
        return page
