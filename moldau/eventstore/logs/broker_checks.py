"""Tests whether a partition's leader checks stream versions, by sending an append that it must reject."""

from __future__ import annotations

from moldau.client.events.async_topic import AsyncTopic, LeaderAndEpoch
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.event_records import EXPECT_HEADER, partition_of_stream
from moldau.eventstore.errors import StoreError
from moldau.eventstore.logs.checked_batches import checked_batch
from moldau.eventstore.logs.log import EncodedEvent, StreamWrite

CANARY = "moldau.canary"


class BrokerTooOld(StoreError):
    """The leader runs a release that ignores `moldau.expect`. Nothing was appended."""


class BrokerChecks:
    """Verifies that a topic's leaders support conditional appends, and caches the results.

    The methods raise StoreError if a leader accepts a wrong version, and pass on the errors of `AsyncTopic.append`.
    """

    def __init__(self, topic: AsyncTopic) -> None:
        self._topic = topic
        self.checks_versions = False
        # Whether each partition's leader supports `moldau.expect`. Each new leader is tested again, because old and new
        # brokers coexist during an upgrade.
        self._checks_expect: dict[int, tuple[LeaderAndEpoch | None, bool]] = {}

    async def require_versions(self, partition: int) -> None:
        """Raise StoreError if the broker does not check stream versions."""
        if not self.checks_versions:
            await self._probe(partition)

    async def require_expect(self, partition: int) -> None:
        """Raise BrokerTooOld if the partition's leader does not support the `moldau.expect` header."""
        leader, is_supported = self._checks_expect.get(partition, (None, False))
        if leader is None or leader != self._topic.leaders[partition]:
            is_supported = await self._probe(partition)
        if not is_supported:
            raise BrokerTooOld(
                f"The leader of {self._topic.name}-{partition} runs an earlier release of Moldau, which cannot check "
                "the streams of a transaction. Upgrade the brokers to use `atomically`"
            )

    async def _probe(self, partition: int) -> bool:
        """Send an invalid append, and return whether the leader supports the `moldau.expect` header.

        The append has a wrong version and a malformed `moldau.expect` header. A broker that supports the header
        mentions it in its error message. Raise StoreError if the append is accepted.
        """
        topic = self._topic
        number = 0
        while partition_of_stream(f"{CANARY}-{number}".encode(), len(topic.leaders)) != partition:
            number += 1
        write = StreamWrite(f"{CANARY}-{number}", 1, [EncodedEvent(CANARY, b"{}")])
        batch = checked_batch(partition, [write], {write.stream: -1}, "")
        leader = topic.leaders[partition]
        try:
            await topic.append(partition, batch.data)
        except KafkaError as error:
            is_supported = EXPECT_HEADER.decode() in (error.message or "")
            # An error about too many streams also proves that the broker tracks versions. A read-only mirror returns
            # the same error code, and proves nothing.
            is_full = error.code is ErrorCode.POLICY_VIOLATION and "read-only" not in (error.message or "")
            if not (is_supported or batch.conflict(error) or is_full):
                raise
            self.checks_versions = True
            self._checks_expect[partition] = leader or topic.leaders[partition], is_supported
            return is_supported
        raise StoreError(f"The topic {topic.name} accepted a wrong version in a test, so it cannot hold an event store")
