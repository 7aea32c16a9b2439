"""Reads streams from a local copy of their partition, for brokers that do not support stream queries."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.eventstore.logs.index import StreamIndex
from moldau.eventstore.logs.index_updater import IndexSource, IndexUpdater, WaitPast
from moldau.eventstore.logs.log import IdMatch, StreamPage, StreamQuery


class LocalStreams:
    """Answers stream queries from a local index. `path` is its file, or empty for a temporary file."""

    def __init__(self, log: IndexSource, path: str, wait_past: WaitPast | None = None) -> None:
        self._log = log
        self.index = StreamIndex(path, log.identity)
        self._updater = IndexUpdater(log, self.index, wait_past)
        self.partition_of = log.partition_of
        self.catch_up = self._updater.catch_up

    @property
    def history(self) -> int:
        return self.index.history

    async def high_watermark(self, partition: int, offset: int) -> int:
        """Return the offset after all replicated records, committed or not. `offset` must already be indexed."""
        return (await self._log.fetch(partition, offset)).end_offset

    async def read_streams(self, queries: Sequence[StreamQuery]) -> Sequence[StreamPage]:
        """Bring the index up to date, and return a page for each query. The streams must share a partition."""
        partition = self._log.partition_of(queries[0].stream)
        while True:
            history = self.history
            await self._updater.catch_up(partition)
            with self.index.consistent_read():
                if history == self.history:  # Retry if another process has cleared the index meanwhile.
                    return [self._answer(partition, query) for query in queries]

    def _answer(self, partition: int, query: StreamQuery) -> StreamPage:
        """Return the page for a query from the index. Raise StreamCorrupt for a corrupt stream."""
        index = self.index
        index.require_intact(query.stream)
        if (version := index.version(query.stream)) == DELETED_VERSION:
            query = StreamQuery(query.stream, limit=0)
        appended = index.appended(query.stream, query.id) if query.id else None
        events = index.select(query) if query.limit else []
        match = None if appended is None else IdMatch(*appended[1:])
        return StreamPage(events, version, index.start(partition), index.position(partition), match)

    def close(self) -> None:
        self.index.close()
