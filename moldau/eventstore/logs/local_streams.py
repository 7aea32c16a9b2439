"""Reads streams from a local copy of their partition, for brokers that cannot serve one stream."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.eventstore.logs.index import StreamIndex
from moldau.eventstore.logs.index_updater import IndexUpdater
from moldau.eventstore.logs.log import EventLog, IdMatch, StreamPage, StreamQuery


class LocalStreams:
    """`path`: the index file; temporary if empty."""

    def __init__(self, log: EventLog, path: str) -> None:
        self._log = log
        self._index = StreamIndex(path, log.identity)
        self._updater = IndexUpdater(log, self._index)

    async def read_streams(self, queries: Sequence[StreamQuery]) -> Sequence[StreamPage]:
        """As `EventLog.read_streams`."""
        partition = self._log.partition_of(queries[0].stream)
        await self._updater.catch_up(partition)
        with self._index.consistent_read():
            return [self._answer(partition, query) for query in queries]

    def _answer(self, partition: int, query: StreamQuery) -> StreamPage:
        index = self._index
        found = index.appended(query.stream, query.id) if query.id else None
        return StreamPage(
            index.select(query) if query.limit else [],
            index.version(query.stream),
            index.start(partition),
            index.position(partition),
            None if found is None else IdMatch(*found[1:]),
        )

    def close(self) -> None:
        self._index.close()
