"""The event store's API: event streams in one topic.

async with Store("accounts", events=[Opened, Deposited], bootstrap_servers="localhost:9092") as store:
    await store.append("acc-1", [Opened("Ann")], expected=0)
    account, version = await store.load(accounts, "acc-1")
"""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from datetime import datetime
from types import TracebackType
from typing import Any, Self, TypeVar
from uuid import UUID

from moldau.client.config import Connection, from_java
from moldau.eventstore.decider import Decider
from moldau.eventstore.errors import StoreError
from moldau.eventstore.events.codec import EventCodec, EventTypes, Upcast
from moldau.eventstore.events.metadata import encode_metadata
from moldau.eventstore.feed import EventFeed
from moldau.eventstore.logs.log import PAGE, EventLog, StreamQuery
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.positions import Position
from moldau.eventstore.privacy.setup import privacy_for
from moldau.eventstore.records import Appended, Batch, Committed, Recorded
from moldau.eventstore.states.loader import StateLoader
from moldau.eventstore.writing.arguments import check_append, checked_id, text_of, writable_stream
from moldau.eventstore.writing.stream_writer import StreamWriter
from moldau.eventstore.writing.transaction_cache import TransactionCache
from moldau.eventstore.writing.transaction_runner import TransactionFunction, TransactionRun, require_no_transaction
from moldau.eventstore.writing.write_queues import WriteQueues
from moldau.worker.tracing import Tracer, ambient_tracer

DEFAULT_SERVER = "localhost:9092"

S = TypeVar("S")
C = TypeVar("C")


class Store:
    """An event store. Use it as an async context manager, from one event loop.

    `topic` is created if it does not exist, with `partitions`, which can never change, and `replication_factor`.
    `events`: all event types, as tagged structs or by stored name. `upcast`: for each retired type, a function from its
    fields to a current event. `keys`: the URL of the database with the keys of personal fields. `settings`: Kafka
    client settings, including TLS and SASL. `index`: on Apache Kafka, a file that avoids reading the whole topic at the
    next start. `conflict_timeout`: for how many seconds a call retries after conflicts. `cache_bytes`: memory for
    snapshots, and for the events of mutable states. `log`: a `MemoryLog`, in tests. `keys_cache_size`: how many keys
    are kept in memory. `keys_timeout`: how many seconds a call of the key database may take. `concurrent_commits`: how
    many transactions across partitions commit at the same time. `command_receipts`: whether the id of a command
    without events is stored, in a record that other consumers of the topic must skip.
    """

    def __init__(
        self,
        topic: str,
        events: EventTypes,
        *,
        bootstrap_servers: str | None = None,
        settings: Mapping[str, str] | None = None,
        upcast: Mapping[str, Upcast] | None = None,
        keys: str | None = None,
        keys_cache_size: int = 50_000,
        keys_timeout: float = 15.0,
        index: str | os.PathLike[str] | None = None,
        partitions: int = 1,
        replication_factor: int | None = None,
        conflict_timeout: float = 30.0,
        command_receipts: bool = True,
        concurrent_commits: int = 16,
        cache_bytes: int = 64 << 20,
        log: EventLog | None = None,
    ) -> None:
        codec = EventCodec(events, upcast or {})
        if partitions < 1:
            raise ValueError("partitions must be at least 1")
        if replication_factor is not None and replication_factor < 1:
            raise ValueError("replication_factor must be at least 1")
        if not conflict_timeout >= 0 or cache_bytes < 0:
            raise ValueError("conflict_timeout and cache_bytes must be 0 or more")
        if keys_cache_size < 1 or not 0 < keys_timeout < float("inf"):
            raise ValueError("keys_cache_size must be at least 1, and keys_timeout a positive number of seconds")
        if concurrent_commits < 1:
            raise ValueError("concurrent_commits must be at least 1")
        self.topic = topic
        self._concurrent_commits = concurrent_commits
        self._partitions = partitions
        self._replication_factor = replication_factor
        self._index_path = "" if index is None else os.fspath(index)
        self._conflict_timeout_s = conflict_timeout
        self._command_receipts = command_receipts
        self._cache_bytes = cache_bytes
        if log is None:
            given = from_java(dict(settings or {}))
            log = self._topic_log(Connection.build(bootstrap_servers, DEFAULT_SERVER, overrides=given))
        privacy = privacy_for(codec, keys, topic, cache_size=keys_cache_size, timeout_s=keys_timeout)
        self.parts = StoreParts(topic, log, codec, privacy)  # not for users
        self._feed = EventFeed(self.parts)
        self._start_empty()

    def _topic_log(self, connection: Connection) -> TopicLog:
        factor, index, limit = self._replication_factor, self._index_path, self._concurrent_commits
        return TopicLog(
            connection, self.topic, self._partitions, replication_factor=factor, index=index, producers_max=limit
        )

    def _start_empty(self) -> None:
        """Caches and locks belong to one opening: the next may find another topic, or run on another event loop."""
        self._queues = WriteQueues()
        self._transactions = TransactionCache()
        self._loader = StateLoader(self.parts, self._cache_bytes)
        self._writer = StreamWriter(
            self.parts, self._loader, self._queues, self._conflict_timeout_s, writes_receipts=self._command_receipts
        )

    @property
    def tracer(self) -> Tracer | None:
        """Set on opening, if the program has configured OpenTelemetry."""
        return self.parts.tracer

    @tracer.setter
    def tracer(self, tracer: Tracer | None) -> None:
        self.parts.tracer = tracer

    @property
    def identity(self) -> str:
        """The topic id. It changes when the topic is recreated, which invalidates positions."""
        return self.parts.log.identity

    def connect(self, connection: Connection) -> None:
        """Replace the connection. Call it before opening the store."""
        if self.parts.is_open:
            raise RuntimeError("the store is already open")
        self.parts.log = self._topic_log(connection)

    async def __aenter__(self) -> Self:
        parts = self.parts
        try:
            await parts.log.open()
            if parts.privacy is not None:
                await parts.privacy.open(parts.log)
        except BaseException:
            await self._close()
            raise
        self._start_empty()
        parts.tracer = parts.tracer or ambient_tracer()
        parts.is_open = True
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._close()

    async def _close(self) -> None:
        parts = self.parts
        parts.is_open = False
        async with AsyncExitStack() as closing:  # in reverse order, and each even if another fails
            closing.push_async_callback(parts.log.close)
            if parts.privacy is not None:
                closing.push_async_callback(parts.privacy.close)
            await self._loader.snapshots.close()

    # -- writing

    async def append(
        self,
        stream: str | UUID,
        events: Sequence[Any],
        *,
        expected: int | None = None,
        id: str | UUID | None = None,
        metadata: Mapping[str, Any] | None = None,
    ) -> Appended:
        """Append events to a stream atomically.

        `expected`: the version the stream must be at, 0 for an empty stream, None for any. `id` (up to 36 bytes) makes
        the append idempotent: repeating it changes nothing and returns the first result. Raises Conflict, InvalidEvent.
        After Unreachable the outcome is unknown: retry with the same id.
        """
        stream, id = writable_stream(stream), checked_id(id)
        self._require_writable()
        encoded, _ = await self.parts.encode(stream, events, encode_metadata(metadata))
        check_append(len(encoded), expected)
        return await self._writer.append(stream, encoded, expected, id)

    async def handle(
        self,
        decider: Decider[C, S],
        stream: str | UUID,
        command: C,
        *,
        id: str | UUID | None = None,
        metadata: Mapping[str, Any] | None = None,
    ) -> Appended:
        """Decide a command on the stream's state and append the resulting events. Retries on a conflict.

        With `id`, a command that was already handled returns its first result. Raises InvalidEvent, and whatever
        `decide` or `evolve` raises; then nothing is appended.
        """
        stream, id = writable_stream(stream), checked_id(id)
        self._require_writable()
        return await self._writer.handle(decider, stream, command, id, encode_metadata(metadata))

    async def atomically(
        self, function: TransactionFunction, *, id: str | UUID | None = None, metadata: Mapping[str, Any] | None = None
    ) -> Committed:
        """Call `function(transaction)` and append its events, all or nothing.

        If a stream that it read or wrote has changed meanwhile, it is called again, so it must have no other effects.
        With `id`, a transaction that was already committed returns its first versions. Raises like `handle`.
        """
        self._require_writable()
        run = TransactionRun(self.parts, self._loader, self._transactions, function, checked_id(id), metadata)
        return await run.run(self._queues, self._conflict_timeout_s)

    async def forget(self, subject: str | UUID) -> None:
        """Destroy the key of a subject, by default a stream, so that its personal fields read as their masks.

        It cannot be undone. After an error, call it again.
        """
        subject = text_of(subject, "subject")
        self._require_writable()
        if self.parts.privacy is None:
            raise StoreError('forget needs the key database: pass keys="sqlite:///keys.db" to the store')
        await self.parts.privacy.forget(subject)

    def _require_writable(self) -> None:
        self.parts.require_open()
        require_no_transaction(self.parts)

    # -- reading

    async def load(
        self, decider: Decider[Any, S], stream: str | UUID, *, as_of: int | datetime | None = None
    ) -> tuple[S, int]:
        """The stream's state and version: now, or `as_of` a version or a time.

        Raises UnknownEvent, and StoreError if the stream's first events were deleted.
        """
        stream = text_of(stream, "stream")
        self.parts.require_open()
        if as_of is None:
            loaded = await self._loader.load(decider, stream, rebuilds=0)
            return loaded.state, loaded.version
        if isinstance(as_of, datetime):
            if as_of.utcoffset() is None:
                raise ValueError("as_of needs a time zone, such as datetime.UTC")
            return await self._loader.load_past(decider, stream, None, round(as_of.timestamp() * 1e6) // 1000)
        if type(as_of) is not int or as_of < 0:
            raise ValueError("as_of must be a version of 0 or more, or a datetime")
        return await self._loader.load_past(decider, stream, as_of, None)

    async def read(
        self,
        stream: str | UUID,
        *,
        after: int = 0,
        before: int | None = None,
        backwards: bool = False,
        limit: int | None = None,
    ) -> AsyncIterator[Recorded]:
        """Up to `limit` events with versions between `after` and `before`, oldest or newest first.

        Raises UnknownEvent.
        """
        stream, parts = text_of(stream, "stream"), self.parts
        parts.require_open()
        if not isinstance(after, int) or not isinstance(before, int | None) or not isinstance(limit, int | None):
            raise TypeError("after and before must be versions, and limit an int")
        if limit is not None and limit < 0:
            raise ValueError("limit must be 0 or more")
        after, upto = max(after, 0), None if before is None else before - 1
        while limit != 0 and (upto is None or after < upto):
            query = StreamQuery(stream, after, upto, min(limit or PAGE, PAGE), backwards)
            (page,) = await parts.log.read_streams([query])
            if not page.events:
                return
            generation = parts.generation
            for stored in await parts.reveal(page.events):
                if parts.privacy is not None and await parts.forgot_since(generation):
                    break  # read the rest again
                yield parts.recorded(stored, parts.position_after(stream, stored.offset + 1))
                limit = None if limit is None else limit - 1
                after, upto = (after, stored.version - 1) if backwards else (stored.version, upto)
            upto = page.version if upto is None else min(upto, page.version)

    def read_all(self, *, after: Position | None = None) -> AsyncIterator[Recorded]:
        """The events of all streams, up to the current end.

        Each stream's events are in order. Order across streams is guaranteed only with one partition.
        """
        return self._never_outdated(self._feed.read_all, after)

    def subscribe(self, *, after: Position | None = None) -> AsyncIterator[Recorded]:
        """Like `read_all`, but keeps waiting for new events."""
        return self._never_outdated(self._follow, after)

    async def _follow(self, after: Position | None) -> AsyncGenerator[Recorded]:
        async with aclosing(self.batches(after=after)) as batches:
            async for batch in batches:
                for recorded in batch.events:
                    yield recorded

    async def _never_outdated(
        self, source: Callable[[Position | None], Any], after: Position | None
    ) -> AsyncGenerator[Recorded]:
        """A slow reader must not get values that were decrypted before their subject was forgotten."""
        parts = self.parts
        while True:
            generation = parts.generation
            async with aclosing(source(after)) as events:
                async for recorded in events:
                    if parts.privacy is not None and await parts.forgot_since(generation):
                        break
                    yield recorded
                    after = recorded.position
                else:
                    return

    def batches(
        self, *, after: Position | None = None, needed: Collection[type] | None = None, skip_deleted: bool = True
    ) -> AsyncGenerator[Batch]:
        """Like `subscribe`, but yields the events of each fetch together.

        With `needed`, an event that does not decode is skipped unless it could be of one of these types. Without
        `skip_deleted`, raises EventsDeleted if the next events of a partition were deleted after reading it began.
        """
        return self._feed.batches(after, needed, skip_deleted=skip_deleted)

    async def end(self) -> Position:
        """The position after the latest events."""
        return await self._feed.end()
