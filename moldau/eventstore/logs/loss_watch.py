"""Notices that a partition has lost records which this client has read or written.

A log can lose records only when connections break or the leader changes. After such an interruption, the client looks
up the newest batch that it has seen. If that batch still exists, no earlier record was lost.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Sequence

from moldau.client.errors import Unreachable
from moldau.client.events.async_topic import AsyncTopic
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.batch import RecordBatch, read_batches

logger = logging.getLogger("moldau.eventstore")


class LossWatch:
    """Detects lost records by looking up the newest known batch after each broken connection or leader change.

    `losses` counts how often that batch was missing. A batch that the log cleaner removed counts too.
    """

    def __init__(self, topic: AsyncTopic) -> None:
        self.losses = 0
        self._topic = topic
        # A loss is detected by checking that each partition's newest known batch still exists. This holds the batch's
        # base offset, and either its timestamp or its bytes.
        self._newest: dict[int, tuple[int, int | bytes]] = {}
        # A partition must be checked again after each broken connection or leader change. This holds the count of such
        # interruptions at each partition's last check.
        self._verified: dict[int, int] = {}
        self._checks: dict[int, asyncio.Task[None]] = {}

    def is_verified(self, partition: int) -> bool:
        return self._verified.get(partition) == self._topic.interruptions

    def read(self, partition: int, batches: Sequence[RecordBatch]) -> None:
        """Remember the newest batch that was read from a partition."""
        known, _ = self._newest.setdefault(partition, (-1, 0))
        if batches and batches[-1].base_offset > known:
            self._newest[partition] = batches[-1].base_offset, batches[-1].base_timestamp

    def wrote(self, partition: int, offset: int, batch: bytes) -> None:
        """Remember a written batch as the newest in its partition, if the client has read that partition.

        A client that only writes needs no check for lost records, because it has no cached states that could become
        wrong. It may also lack the read permission that the check needs.
        """
        if partition in self._newest and offset > self._newest[partition][0]:
            self._newest[partition] = offset, batch

    async def verify(self, partitions: Iterable[int]) -> None:
        """Check the partitions for lost records, if a connection broke or a leader changed since the last check.

        Call this before each request whose batches are passed to `read` or `wrote`. The lookup can raise Unreachable or
        KafkaError.
        """
        for partition in partitions:
            while not self.is_verified(partition):
                check = self._checks.get(partition)
                if check is None or check.done():
                    check = self._checks[partition] = asyncio.create_task(self._check(partition))
                    # Retrieve the exception, so that asyncio does not log it if all callers were cancelled.
                    check.add_done_callback(lambda done: done.cancelled() or done.exception())
                await asyncio.wait([check])  # With `wait`, cancelling one caller does not cancel the shared check.
                if check.cancelled():
                    raise Unreachable(f"the log of {self._topic.name} was closed")
                check.result()

    def close(self) -> None:
        """Cancel the running checks, which would otherwise connect the closed topic again."""
        for check in self._checks.values():
            check.cancel()

    async def _check(self, partition: int) -> None:
        """Look up the partition's newest known batch, and count a loss if it is missing."""
        interruptions = self._topic.interruptions
        offset, known = self._newest.get(partition, (-1, 0))
        time_ms = known if isinstance(known, int) else next(iter(read_batches(known))).base_timestamp
        if offset >= 0 and not await self._has(partition, offset, time_ms):
            self.losses += 1
            self._newest[partition] = -1, 0
            logger.warning(
                "%s-%d no longer has the record that was at offset %d, so cached states are loaded again",
                self._topic.name,
                partition,
                offset,
            )
        self._verified[partition] = interruptions

    async def _has(self, partition: int, offset: int, time_ms: int) -> bool:
        """Return whether the batch with this offset and timestamp still exists, or is before the log start."""
        # A new leader's high watermark may be too low at first, which would look like a loss. This request fails until
        # the high watermark is up to date.
        await self._topic.end(partition)
        try:
            batches = (await self._topic.fetch(partition, offset, one_batch=True)).batches
        except KafkaError as error:
            if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
                raise
            # Deletion by retention does not count as a loss, because caches check the log start offset themselves.
            return offset < await self._topic.start(partition)
        return bool(batches) and (batches[0].base_offset, batches[0].base_timestamp) == (offset, time_ms)
