"""On brokers that do not check versions, the client reads from a local index and writes in transactions.

Use one `index` file for each topic. Processes on one machine can share the file. A write takes about seven requests in
a row, which the waiting writes of a process share. Offsets have gaps, because each transaction ends with a marker.

If a stream has lost all its records or its deletion marker, only the local indexes that had it know its version. Any
other process logs a warning, and starts the stream anew.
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
    """Takes over `log`, a fork that fetches through `topic`. `index`: the index file; temporary if empty."""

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
