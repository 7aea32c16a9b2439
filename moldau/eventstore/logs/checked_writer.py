"""Writes to a topic with conditional append: the broker checks stream versions.

A write to one partition is one Produce request with one batch, retried until its outcome is known. Retries are safe
because the broker recognizes a stream's latest append by its `moldau.id`.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping, Sequence

from moldau.client.config import Connection
from moldau.client.events.async_topic import AsyncTopic
from moldau.client.events.event_batches import encode_events
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.eventstore.errors import Conflict, StoreError
from moldau.eventstore.logs.log import EncodedEvent, EventLog, StreamWrite
from moldau.eventstore.logs.outages import PendingConflict, with_retries

CANARY = "moldau.canary"

_CONFLICT = re.compile(r"MOLDAU_VERSION_CONFLICT expected=(\d+) actual=(\d+)( pending=1)?")


class CheckedWriter:
    """`append` and `commit` are those of `EventLog`."""

    def __init__(self, log: EventLog, topic: AsyncTopic, connection: Connection) -> None:
        self._log = log
        self._topic = topic
        self._connection = connection
        self._verified = False  # the broker was seen to reject a wrong version

    async def append(self, stream: str, events: Sequence[EncodedEvent], expected: int, id: str, trace: str = "") -> int:
        partition = self._log.partition_of(stream)
        if not self._verified:
            await self._verify_version_check(partition)
        batch = encode_events([(stream, expected, events)], id, time.time_ns() // 1_000_000, trace)
        return await self._send(partition, stream, batch)

    async def commit(
        self, writes: Sequence[StreamWrite], checks: Mapping[str, int], id: str, trace: str = ""
    ) -> Mapping[int, int]:
        partition, *others = {self._log.partition_of(name) for name in (*(each.stream for each in writes), *checks)}
        if others:
            raise StoreError("the streams of a transaction must be in one partition")
        if not self._verified:
            await self._verify_version_check(partition)
        batch = encode_events(writes, id, time.time_ns() // 1_000_000, trace, checks)
        first = await self._send(partition, writes[0].stream, batch)
        return {partition: first + sum(len(write.events) for write in writes)}

    async def _send(self, partition: int, stream: str, batch: bytes) -> int:
        async def append() -> int:
            try:
                return await self._topic.append(partition, batch)
            except KafkaError as error:
                found = _CONFLICT.fullmatch(str(error.message or ""))
                if found is None:
                    raise
                kind = PendingConflict if found[3] else Conflict
                raise kind(stream, int(found[1]), int(found[2])) from None

        return await with_retries(append, self._connection.timeout_s)

    async def _verify_version_check(self, partition: int) -> None:
        """Send an append that must conflict: a broker that ignores versions would accept anything."""
        number = 0
        while self._log.partition_of(f"{CANARY}-{number}") != partition:
            number += 1
        name = f"{CANARY}-{number}"
        try:
            await self._send(partition, name, encode_events([(name, 1, [EncodedEvent(CANARY, b"{}")])], "", 0))
        except Conflict:
            self._verified = True
        except KafkaError as error:
            if error.code is not ErrorCode.POLICY_VIOLATION:  # the stream limit is reached, so it tracks streams
                raise
            self._verified = True
        else:
            raise StoreError(f"The topic {self._topic.name} accepted a wrong version: it cannot hold an event store")

    async def close(self) -> None:
        """The connections belong to the topic."""
