"""Reads single streams of a topic."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.config import Connection
from moldau.client.events.async_topic import AsyncTopic
from moldau.eventstore.logs.local_streams import LocalStreams
from moldau.eventstore.logs.log import EventLog, StreamPage, StreamQuery


class BrokerStreams:
    """`index`: the file for a local copy of the streams."""

    def __init__(self, log: EventLog, topic: AsyncTopic, connection: Connection, index: str) -> None:
        self._log = log
        self._topic = topic
        self._connection = connection
        self._index_path = index
        self._local: LocalStreams | None = None

    async def read_streams(self, queries: Sequence[StreamQuery]) -> Sequence[StreamPage]:
        """As `EventLog.read_streams`."""
        if self._local is None:
            self._local = LocalStreams(self._log, self._index_path)
        return await self._local.read_streams(queries)

    def close(self) -> None:
        local, self._local = self._local, None
        if local is not None:
            local.close()
