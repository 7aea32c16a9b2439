"""The log interface that a store uses, implemented by a topic and by memory. Events are opaque bytes here."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple, Protocol


class EncodedEvent(NamedTuple):
    """An event to be written: the name of its type, and its JSON."""

    type: str
    data: bytes


class StoredEvent(NamedTuple):
    """An event in the log. `id` is the id of its append, or empty."""

    stream: str
    version: int
    partition: int
    offset: int
    time_ms: int
    type: str
    id: str
    data: bytes


class EventPage(NamedTuple):
    """Consecutive events of a partition. `next_offset` is the next offset to fetch.

    `end_offset` is past every acknowledged append; an open transaction may block the events before it. `start_offset`
    is the log start offset.
    """

    events: Sequence[StoredEvent]
    next_offset: int
    end_offset: int
    start_offset: int = 0
    traces: Collection[str] = ()  # `traceparent` of the appends


class EventLog(Protocol):
    """A log with a version per stream. Call `open` first."""

    partitions: int
    identity: str  # changes when the topic is recreated

    async def open(self) -> None:
        """Create the log if it does not exist. Raises StoreError if it cannot hold events."""

    async def append(self, stream: str, events: Sequence[EncodedEvent], expected: int, id: str, trace: str = "") -> int:
        """Append events atomically to a stream at version `expected`, and return the first offset.

        Safe to call again with the same `id`. Raises Conflict.
        """

    async def fetch(self, partition: int, offset: int, wait_s: float = 0) -> EventPage:
        """Events from `offset` on: at least one, if any exist. Only a `fork` may wait (`wait_s`)."""

    async def end(self, partition: int) -> int:
        """The offset after the last readable event."""

    def fork(self) -> EventLog:
        """A separate handle whose long polls block no other caller. The caller must close it."""

    def partition_of(self, stream: str) -> int:
        """The partition that holds a stream."""

    async def close(self) -> None: ...
