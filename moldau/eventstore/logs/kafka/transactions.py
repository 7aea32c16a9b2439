"""Runs a store's Kafka transactions, each of which first waits for its turn in the writers' queue."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import CODES, RequiredAcl, explanation, missing_permissions
from moldau.client.errors import NotFound
from moldau.client.events.async_topic import TopicIdChanged
from moldau.client.events.transactional import ProducerFenced, TransactionalProducer
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.eventstore.logs.kafka import turns
from moldau.eventstore.logs.kafka.guarded_topic import GuardedTopic
from moldau.eventstore.logs.kafka.intent_writer import Interrupted
from moldau.eventstore.logs.topic_creation import create_topic


class QueuedTransactions:
    """Runs Kafka transactions. Processes take turns, using a topic as their queue.

    The first `begin` creates the queue's topic, so programs that only read need no permission for it.
    """

    def __init__(
        self, connection: Connection, topic: GuardedTopic, queue: turns.TurnQueue, replication_factor: int | None
    ) -> None:
        self._connection = connection
        self._topic = topic
        self._queue = queue
        self._replication_factor = replication_factor
        self._producer = TransactionalProducer(
            connection, topic, queue.transactional_id, queue.timeout_ms, admit=topic.admit
        )
        self._has_queue = False

    async def begin(self) -> None:
        """Begin a Kafka transaction, and wait until it is this process's turn to write."""
        await self.abort()
        async with self._explained():
            try:
                if not self._has_queue:
                    await self._open_queue()
                await self._queue.wait_for(await self._producer.append(0, self._queue.ticket(), self._queue))
            except (NotFound, TopicIdChanged) as error:
                self._has_queue = self._producer.is_ready = False
                raise Interrupted(str(error)) from None

    async def _open_queue(self) -> None:
        """Open the topic that serves as the writers' queue. Create the topic if it is missing."""
        queue = self._queue
        queue.id, queue.leaders = bytes(16), []  # Forget the metadata, because the topic may have been recreated.
        try:
            await queue.open()
        except NotFound:
            await create_topic(queue, 1, self._replication_factor, turns.CONFIGS)
            await queue.open()
        self._has_queue = True

    async def produce(self, partition: int, batch: bytes) -> int:
        async with self._explained():
            return await self._producer.append(partition, batch)

    async def commit(self) -> None:
        async with self._explained():
            await self._producer.commit()

    async def abort(self) -> None:
        await self._producer.abort()

    @asynccontextmanager
    async def _explained(self) -> AsyncIterator[None]:
        """Turn fencing errors into Interrupted, and name the missing ACLs in authorization errors."""
        try:
            yield
        except ProducerFenced as error:
            raise Interrupted(f"the transaction took too long, and was aborted ({error})") from None
        except KafkaError as error:
            # Kafka returns this if the producer is fenced while its EndTxn request is running.
            if error.code is ErrorCode.UNKNOWN_SERVER_ERROR:
                raise Interrupted(str(error)) from None
            if error.code not in CODES.values():
                raise
            raise KafkaError(error.code, explanation(self._connection, await self._missing_rights())) from None

    async def _missing_rights(self) -> list[RequiredAcl]:
        """Return the writer's missing ACLs. If they cannot be determined, return all required ACLs."""
        queue = self._queue
        rights = [
            RequiredAcl("write", "transactional-id", queue.transactional_id, prefix=self._topic.name),
            RequiredAcl("read,write,create", "topic", queue.name),
            RequiredAcl("read,write", "topic", self._topic.name),
        ]
        return await asyncio.to_thread(missing_permissions, self._connection, rights) or rights

    def close(self) -> None:
        self._producer.close()
