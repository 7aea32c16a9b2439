"""Assembles the reader and the writer for brokers that do not check versions.

Reads use a local index, and writes use Kafka transactions.

Retention may remove all records of a stream, or a deleted stream's deletion marker. The stream's version is then
known only to processes that had already indexed those records. Any other process logs a warning, and starts the stream
again at version 1.
"""

from __future__ import annotations

from moldau.client.config import Connection
from moldau.eventstore.logs.kafka.guarded_topic import GuardedTopic
from moldau.eventstore.logs.kafka.intent_writer import IntentWriter
from moldau.eventstore.logs.kafka.stable_source import StableSource
from moldau.eventstore.logs.kafka.transactions import QueuedTransactions
from moldau.eventstore.logs.kafka.turns import TurnQueue
from moldau.eventstore.logs.local_streams import LocalStreams
from moldau.eventstore.logs.log import EventLog


class KafkaStreams:
    """Holds the reader and the writer for a topic on Apache Kafka.

    It owns `log`, which must fetch through `topic`. `index` is the path of the index, or empty for a temporary file.
    """

    def __init__(
        self, connection: Connection, log: EventLog, topic: GuardedTopic, index: str, replication_factor: int | None
    ) -> None:
        self._log = log
        self._queue = TurnQueue(connection, topic.name)
        source = StableSource(log, topic, self._queue)
        self._transactions = QueuedTransactions(connection, topic, self._queue, replication_factor)
        self.reader = LocalStreams(source, index, source.wait_past)
        self.writer = IntentWriter(self.reader, self._transactions, connection.timeout_s)

    async def close(self) -> None:
        try:
            await self.writer.close()
        finally:
            self._transactions.close()
            self._queue.close()
            self.reader.close()
            await self._log.close()
