"""An LRU cache of stored events, which lets a load fetch only a stream's new events.

It is used for streams whose state is mutable or large, and so cannot be cached itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from moldau.eventstore.logs.log import StoredEvent

_EVENT_OVERHEAD = 400  # bytes of Python objects per event


def size_of(events: Sequence[StoredEvent]) -> int:
    """Estimate the memory that the events use, in bytes."""
    return sum([len(event.data) + len(event.metadata) for event in events]) + len(events) * _EVENT_OVERHEAD


class CachedEvents(NamedTuple):
    """The cached first events of a stream.

    `basis` is a token from the read that fetched the events. Later reads return a different token if the log may have
    lost records, and the cached events are then invalid.

    `joined` holds the same events as one JSON array, or is empty. It does not count towards `size`.
    """

    events: Sequence[StoredEvent]
    basis: object
    size: int
    joined: bytes


class EventCache:
    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._kept: dict[str, CachedEvents] = {}  # most recently used last

    def get(self, stream: str) -> CachedEvents | None:
        return self._kept.get(stream)

    def put(self, stream: str, events: Sequence[StoredEvent], basis: object, joined: bytes = b"") -> None:
        """Cache all events of a stream, and evict the least recently used streams if the cache is full."""
        size = 0
        counted = 0
        if (known := self._kept.pop(stream, None)) is not None:
            self._bytes -= known.size + len(known.joined)
            if known.basis == basis and len(known.events) <= len(events):
                size = known.size
                counted = len(known.events)
        size += size_of(events[counted:])
        if not events or size > self._bytes_max:
            return
        joined = joined if size + len(joined) <= self._bytes_max else b""
        self._kept[stream] = CachedEvents(events, basis, size, joined)
        self._bytes += size + len(joined)
        while self._bytes > self._bytes_max:
            oldest = self._kept.pop(next(iter(self._kept)))
            self._bytes -= oldest.size + len(oldest.joined)
