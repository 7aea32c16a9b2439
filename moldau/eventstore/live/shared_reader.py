"""Owns the connections and tasks that a store's subscribers share."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial

from moldau.eventstore.live.pages import Place
from moldau.eventstore.live.shared_partition import SharedPartition
from moldau.eventstore.live.subscriber import Cursor, Subscriber
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.positions import Position

BACKLOGS_PER_TURN = 32  # how many subscribers with a backlog may decode in one iteration of the event loop

_Decryption = asyncio.Task[Sequence[StoredEvent]]
_DecryptionKey = tuple[int, tuple[StoredEvent, ...]]


class SharedReader:
    """Reads a topic for any number of subscribers. Its connections do not depend on their number."""

    def __init__(self, parts: StoreParts) -> None:
        self.subscribers = 0
        self._parts = parts
        # Catching up has its own connections, so that its large responses do not delay new events.
        self._live_log = parts.log.fork()
        self._catch_up_log = parts.log.fork()
        self._partitions: dict[int, SharedPartition] = {}
        self._decryptions: dict[_DecryptionKey, _Decryption] = {}
        self._turns = asyncio.Semaphore(BACKLOGS_PER_TURN)

    def add(self, subscriber: Subscriber, position: Position) -> None:
        """Start to fill a subscriber's buffer from `position`, in the partitions that hold its streams."""
        log = self._live_log
        streams = subscriber.streams
        anchors = position.anchors
        self.subscribers += 1
        for partition in range(log.partitions) if streams is None else set(map(log.partition_of, streams)):
            if partition not in self._partitions:
                self._partitions[partition] = SharedPartition(self._parts, partition, log, self._catch_up_log)
            cursor = Cursor(subscriber, partition, Place(position.offsets[partition], anchors[partition]))
            subscriber.cursors.append(cursor)
            self._partitions[partition].add(cursor)

    def resume(self, subscriber: Subscriber) -> None:
        """Continue the paused cursors once the buffer is empty. They take turns, so that no partition starves."""
        if not subscriber.chunks:
            while subscriber.paused and subscriber.has_room:
                cursor = subscriber.paused.popleft()
                self._partitions[cursor.partition].add(cursor)

    def remove(self, subscriber: Subscriber) -> None:
        self.subscribers -= 1
        subscriber.paused.clear()
        while subscriber.cursors:
            cursor = subscriber.cursors.pop()
            self._partitions[cursor.partition].discard(cursor)

    def place_of(self, cursor: Cursor) -> Place:
        return self._partitions[cursor.partition].place_of(cursor)

    async def wait_for_turn(self) -> None:
        """Let other tasks run. Thousands of backlogs would otherwise make each iteration of the loop take seconds."""
        async with self._turns:
            await asyncio.sleep(0)

    async def reveal(self, events: Sequence[StoredEvent]) -> Sequence[StoredEvent]:
        """Decrypt events. Concurrent calls for the same events share the work and the queries for keys."""
        if self._parts.privacy is None:
            return await self._parts.reveal(events)
        key = self._parts.generation, tuple(events)
        if key not in self._decryptions:
            self._decryptions[key] = asyncio.create_task(self._parts.reveal(events))
            self._decryptions[key].add_done_callback(partial(self._end_decryption, key))
        task = self._decryptions[key]
        await asyncio.wait([task])  # With `wait`, cancelling one caller does not cancel the shared task.
        return task.result()

    def _end_decryption(self, key: _DecryptionKey, task: _Decryption) -> None:
        del self._decryptions[key]
        if not task.cancelled():
            task.exception()  # Keep asyncio from logging the error if all callers were cancelled.

    async def close(self) -> None:
        """Stop the tasks and close the connections, even if the caller is cancelled meanwhile."""
        tasks: list[asyncio.Task[object]] = list(self._decryptions.values())
        for partition in self._partitions.values():
            tasks.extend(partition.tasks)
        for task in tasks:
            task.cancel()
        async with AsyncExitStack() as closing:
            closing.push_async_callback(self._live_log.close)
            closing.push_async_callback(self._catch_up_log.close)
            await asyncio.gather(*tasks, return_exceptions=True)
