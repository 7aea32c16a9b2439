"""Keeps a store's local index up to date with its log.

A reader must see every append that was acknowledged before its call. The reader therefore needs a fetch that starts
after the call. Concurrent readers share that fetch.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Protocol

from moldau.eventstore.errors import EventsLost, StoreError
from moldau.eventstore.logs.index import StreamIndex
from moldau.eventstore.logs.log import EventPage
from moldau.eventstore.reading.loss_check import Pages, has_history

# A reader polls while another client's open transaction blocks it. These are the pause between attempts, and the number
# of attempts.
BLOCKED_PAUSE_S = 0.02
BLOCKED_TRIES = 500

logger = logging.getLogger("moldau.eventstore")

# A function that waits until the open transaction at (partition, offset) ends, and returns the events from there on.
WaitPast = Callable[[int, int], Awaitable[EventPage]]


class IndexSource(Pages, Protocol):
    """The part of `EventLog` that an index is built from."""

    partitions: int
    identity: str

    @property
    def interruptions(self) -> int: ...

    def partition_of(self, stream: str) -> int: ...


class IndexUpdater:
    def __init__(self, log: IndexSource, index: StreamIndex, wait_past: WaitPast | None = None) -> None:
        self._wait_past = wait_past
        self._log = log
        self._index = index
        self._locks = [asyncio.Lock() for _ in range(log.partitions)]
        # A partition must be verified again after each lost connection or leader change. This holds the count of such
        # interruptions at each partition's last `_verify`.
        self._verified: dict[int, int] = {}
        self._begun = [0] * log.partitions
        # For each partition, the sequence number and the error of the last finished catch-up. Cancelled catch-ups are
        # not recorded.
        self._ended: list[tuple[int, Exception | None]] = [(0, None)] * log.partitions

    async def catch_up(self, partition: int) -> None:
        """Index every append that was acknowledged before this call."""
        asked = self._begun[partition]
        async with self._locks[partition]:
            number, failure = self._ended[partition]
            if number > asked:  # Another catch-up started after this call and has finished, so reuse its outcome.
                if failure is not None:
                    raise failure
                return
            number = self._begun[partition] = self._begun[partition] + 1
            try:
                await self._read_to_end(partition)
            except Exception as error:
                self._ended[partition] = number, error
                raise
            self._ended[partition] = number, None

    async def _verify(self, partition: int) -> None:
        """Clear a partition's index if the log no longer has the last indexed event."""
        interruptions = self._log.interruptions
        history = self._index.history
        position, anchor = self._index.place(partition)
        if position and not await has_history(self._log, partition, position, anchor):
            # Start over, because another process has cleared a partition of the index.
            if history != self._index.history:
                return await self._verify(partition)
            logger.warning("The local index differs from partition %d (after a restore?); rebuilding it", partition)
            self._index.clear(partition)
        self._verified[partition] = interruptions
        return None

    async def _read_to_end(self, partition: int) -> None:
        """Index a partition up to its current end. Raise StoreError if an open transaction blocks it too long."""
        index = self._index
        end = -1
        held = 0
        while True:
            if self._verified.get(partition) != self._log.interruptions:
                await self._verify(partition)
                end = -1
            history = index.history
            position = index.position(partition)
            try:
                page = await self._log.fetch(partition, position)
                end = page.end_offset if end < 0 else end
                if self._wait_past is not None and page.next_offset == position < end:
                    page = await self._wait_past(partition, position)
            except EventsLost:
                del self._verified[partition]
            if self._verified.get(partition) != self._log.interruptions:
                continue
            if page.next_offset > position or page.start_offset:
                index.add(partition, page, self._log.partition_of if self._log.partitions > 1 else None, history)
            if history != index.history:  # Read again, because another process has cleared a partition of the index.
                continue
            if page.next_offset >= end:
                return
            if page.next_offset > position:
                held = 0
                await asyncio.sleep(0)  # let other tasks run during a long catch-up
                continue
            held += 1
            if held > BLOCKED_TRIES:
                raise StoreError(
                    f"another client's transaction is open in partition {partition} at offset {position}, and blocks "
                    "later events: find it with `moldau txn list`"
                )
            await asyncio.sleep(BLOCKED_PAUSE_S)
