"""Holds one subscriber's filter, its bounded buffer, and its cursor in each partition. There is no I/O here."""

from __future__ import annotations

import asyncio
import weakref
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import NamedTuple

from moldau.eventstore.live.pages import Place, SharedPage
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.positions import Anchor, newer

BUFFER_BYTES = 256 << 10
EVENT_OVERHEAD_BYTES = 400  # roughly what the Python objects of a stored event take, without its JSON


class Chunk(NamedTuple):
    """The events that a subscriber has taken from one page, with the anchor that they depend on."""

    partition: int
    events: Sequence[StoredEvent]
    basis: Anchor | None
    end: Place
    size_bytes: int


class Subscriber:
    """The state of one call of `subscribe`. The buffer exceeds its limit by at most one event."""

    def __init__(self, streams: frozenset[str] | None, buffer_bytes: int, *, retry: bool) -> None:
        self.streams = streams
        self.retry = retry
        self.free_bytes = buffer_bytes
        self.chunks: deque[Chunk] = deque()
        self.cursors: list[Cursor] = []
        self.paused: deque[Cursor] = deque()  # the cursors that wait for room in the buffer
        self._failure: tuple[Exception, TracebackType | None] | None = None
        self._changed = asyncio.Event()

    @property
    def has_room(self) -> bool:
        """Whether the buffer takes more events. After a failure it takes none, so that the error is not put off."""
        return self.free_bytes > 0 and self._failure is None

    def put(self, chunk: Chunk) -> None:
        self.chunks.append(chunk)
        self.free_bytes -= chunk.size_bytes
        self._changed.set()

    def fail(self, error: Exception) -> None:
        """Make `get` raise an error, after the events that are already in the buffer."""
        self._failure = self._failure or (error, error.__traceback__)
        self._changed.set()

    async def get(self) -> Chunk:
        """Wait for the next chunk. It counts against the buffer's limit until it is passed to `release`."""
        while not self.chunks:
            if self._failure is not None:
                error, traceback = self._failure
                # Many subscribers raise the same error. Its traceback must not collect the frames of them all.
                raise error.with_traceback(traceback)
            self._changed.clear()
            await self._changed.wait()
        return self.chunks.popleft()

    def release(self, chunk: Chunk) -> None:
        self.free_bytes += chunk.size_bytes


@dataclass(eq=False, slots=True)
class Cursor:
    """The place up to which a partition's events were put into a subscriber's buffer."""

    subscriber: Subscriber
    partition: int
    place: Place
    # The page that did not fit. The reference is weak, so that a stalled subscriber keeps no page in memory.
    unfinished: weakref.ref[SharedPage] | None = None

    def take(self, page: SharedPage) -> bool:
        """Buffer the selected events of a page that starts at or before the cursor, and return whether all fitted.

        If they did not, the cursor is paused.
        """
        subscriber = self.subscriber
        events = page.select(self.place.offset, subscriber.streams)
        count, size_bytes = _fitting(events, subscriber.free_bytes if subscriber.has_room else 0)
        basis = self.place.anchor if page.basis is None else newer(self.place.anchor, page.basis)
        is_complete = count == len(events)
        if is_complete:
            self.place = self.place.advanced_to(page.end)
        else:
            self.unfinished = weakref.ref(page)
            subscriber.paused.append(self)
            if count:
                last = events[count - 1]
                self.place = Place(last.offset + 1, newer(basis, Anchor.of(last)))
        if count:
            subscriber.put(Chunk(self.partition, events[:count], basis, self.place, size_bytes))
        return is_complete


def _fitting(events: Sequence[StoredEvent], free_bytes: int) -> tuple[int, int]:
    """Return the number and the size of the first events that fill `free_bytes`."""
    size_bytes = 0
    for count, event in enumerate(events):
        if size_bytes >= free_bytes:
            return count, size_bytes
        size_bytes += len(event.data) + len(event.metadata) + EVENT_OVERHEAD_BYTES
    return len(events), size_bytes
