"""Feeds the local index from a topic that is written in transactions."""

from __future__ import annotations

import asyncio

from moldau.client.events.async_topic import AsyncTopic
from moldau.eventstore.errors import StoreError
from moldau.eventstore.logs.kafka.turns import POLL_MS, TurnQueue
from moldau.eventstore.logs.log import EventLog, EventPage

# The time that Kafka gets to abort an expired transaction: twice the default of
# `transaction.abort.timed.out.transaction.cleanup.interval.ms`.
_CLEANUP_S = 20


class StableSource:
    """An `IndexSource` that can wait for open transactions.

    `log` must fetch through `topic`, and must not be shared, because long polls block its connections.
    """

    def __init__(self, log: EventLog, topic: AsyncTopic, queue: TurnQueue) -> None:
        self.partitions = log.partitions
        self.identity = log.identity
        self.end = log.end
        self.deleted_since = log.deleted_since
        self.partition_of = log.partition_of
        self._log = log
        self._topic = topic
        self._queue = queue
        self._settled_epochs: dict[int, int] = {}

    @property
    def interruptions(self) -> int:
        return self._log.interruptions

    async def fetch(self, partition: int, offset: int) -> EventPage:
        """Fetch a page whose end offset is after all acknowledged events, without waiting for open transactions.

        A new leader has an outdated high watermark until its followers have fetched. During that time, Fetch returns
        the outdated value, but ListOffsets fails (KIP-207). A page is therefore accepted only after ListOffsets has
        succeeded in the same leader epoch.
        """
        while True:
            epoch = self._epoch(partition)
            if epoch is None or self._settled_epochs.get(partition) != epoch:
                await self._log.end(partition)
                if epoch is None or self._epoch(partition) != epoch:
                    continue
                self._settled_epochs[partition] = epoch
            page = await self._log.fetch(partition, offset)
            if self._epoch(partition) == epoch:
                return page

    def _epoch(self, partition: int) -> int | None:
        leader = self._topic.leaders[partition]
        return None if leader is None else leader.epoch

    async def wait_past(self, partition: int, offset: int) -> EventPage:
        """Wait for the open transaction at `offset` to end, and return the page there.

        If the wait is long, try to abort the transaction. Raise StoreError if it stays open.
        """
        clock = asyncio.get_running_loop().time
        queue = self._queue
        started = since = clock()
        while True:
            page = await self._log.fetch(partition, offset, POLL_MS / 1000)
            # Also stop waiting if the log now ends at or before `offset`, which can happen after a restore.
            if page.next_offset > offset or page.end_offset <= offset:
                return page
            if clock() - started > queue.timeout_ms / 1000 + _CLEANUP_S:
                raise StoreError(
                    f"another client's transaction is open in partition {partition} at offset {offset}, and blocks "
                    "later events: find it with `moldau txn list`"
                )
            if clock() - since >= queue.patience_s:
                await queue.evict()
                since = clock()
