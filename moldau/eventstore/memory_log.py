"""An in-memory event log for tests."""

from __future__ import annotations

import asyncio
import time
import uuid
from collections.abc import Callable, Sequence

from moldau.core.protocol.partitioner import partition_of
from moldau.eventstore.errors import Conflict
from moldau.eventstore.log import EncodedEvent, EventPage, StoredEvent

PAGE = 500


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


class MemoryLog:
    """Rejects the same appends as a broker. Stores on one event loop can share it."""

    def __init__(self, partitions: int = 1, now_ms: Callable[[], int] = _now_ms) -> None:
        self.partitions = partitions
        self.identity = uuid.uuid4().hex
        self._now_ms = now_ms
        self._events: list[list[StoredEvent]] = [[] for _ in range(partitions)]
        self._newest: dict[str, StoredEvent] = {}
        self._traces: dict[str, None] = {}  # unbounded, which is fine for a test
        self._more = asyncio.Event()

    async def open(self) -> None:
        """Nothing to create."""

    async def append(self, stream: str, events: Sequence[EncodedEvent], expected: int, id: str, trace: str = "") -> int:
        if trace:
            self._traces[trace] = None
        newest = self._newest.get(stream)
        actual = 0 if newest is None else newest.version
        partition = self.partition_of(stream)
        log = self._events[partition]
        if actual != expected:
            first = len(log) if newest is None else newest.offset - len(events) + 1
            if newest is not None and id and newest.id == id and actual == expected + len(events):
                return first  # a retry
            raise Conflict(stream, expected, actual)
        first, now_ms = len(log), self._now_ms()
        for number, (type, data) in enumerate(events):
            log.append(StoredEvent(stream, expected + number + 1, partition, first + number, now_ms, type, id, data))
        self._newest[stream] = log[-1]
        self._more.set()
        self._more = asyncio.Event()
        return first

    async def fetch(self, partition: int, offset: int, wait_s: float = 0) -> EventPage:
        log = self._events[partition]
        if offset >= len(log) and wait_s > 0:
            try:
                async with asyncio.timeout(wait_s):
                    while offset >= len(log):
                        await self._more.wait()
            except TimeoutError:
                pass
        events = log[offset : offset + PAGE]
        return EventPage(events, offset + len(events), len(log), traces=self._traces)

    async def end(self, partition: int) -> int:
        return len(self._events[partition])

    def fork(self) -> MemoryLog:
        return self

    def partition_of(self, stream: str) -> int:
        return partition_of(stream.encode(), self.partitions)

    async def close(self) -> None:
        """Nothing to release: other stores may still use the log."""
