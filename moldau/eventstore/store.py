"""The event store's API: event streams in one topic.

async with Store("accounts", events=[Opened, Deposited], bootstrap_servers="localhost:9092") as store:
    await store.append("acc-1", [Opened("Ann")], expected=0)
    account, version = await store.load(accounts, "acc-1")
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing
from datetime import UTC, datetime
from types import TracebackType
from typing import Any, NamedTuple, Self, TypeVar
from uuid import UUID

import msgspec

from moldau.client.config import Connection, from_java
from moldau.client.errors import Unreachable
from moldau.client.pipeline.model import RecordPosition
from moldau.core.base.errors import KafkaError, MoldauError
from moldau.eventstore.codec import EventCodec, Upcast
from moldau.eventstore.decider import Decider
from moldau.eventstore.errors import Conflict, EventsDeleted, StoreError, UnknownEvent
from moldau.eventstore.index import StreamIndex
from moldau.eventstore.index_updater import IndexUpdater
from moldau.eventstore.log import EncodedEvent, EventLog, EventPage, StoredEvent
from moldau.eventstore.positions import Position
from moldau.eventstore.state_cache import CachedState, StateCache
from moldau.eventstore.topic_log import TopicLog
from moldau.eventstore.write_queues import WriteQueues
from moldau.worker.failures import caused_by
from moldau.worker.tracing import Tracer, ambient_tracer
from moldau.worker.user_code import sync_result

DEFAULT_SERVER = "localhost:9092"
ID_BYTES_MAX = 36
PAGE = 500  # events per read from the index
WAIT_S = 10.0

logger = logging.getLogger("moldau.eventstore")

S = TypeVar("S")
C = TypeVar("C")


class Appended(NamedTuple):
    """The result of an append: the stream's new version and the position after the events.

    A reader of all events that has reached that position has seen them.
    """

    version: int
    position: Position


class Recorded(NamedTuple):
    """An event with its metadata.

    `position` is the position after it. From `read_all` and `subscribe`, reading can resume there; from `read` it
    covers only the stream's partition.
    """

    event: Any
    stream: str
    version: int
    time_ms: int
    id: str
    position: Position

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self.time_ms / 1000, UTC)


class Batch(NamedTuple):
    """The events of one fetch and the position after them. The position can advance without events.

    `traces`: the `traceparent` values of the appends, if they were traced.
    """

    events: list[Recorded]
    position: Position
    traces: Collection[str] = ()


class Store:
    """An event store. Use it as an async context manager, from one event loop.

    `topic` is created if it does not exist, with `partitions`, which can never change. `events`: all event types.
    `upcast`: for each retired type, a function from its fields to a current event. `index`: a file that avoids reading
    the whole topic at the next start; temporary by default. `settings`: Kafka client settings, including TLS and SASL.
    `log`: a `MemoryLog`, in tests.
    """

    def __init__(
        self,
        topic: str,
        events: Iterable[type[msgspec.Struct]],
        *,
        bootstrap_servers: str | None = None,
        settings: Mapping[str, str] | None = None,
        upcast: Mapping[str, Upcast] | None = None,
        index: str | os.PathLike[str] | None = None,
        partitions: int = 1,
        log: EventLog | None = None,
    ) -> None:
        self._codec = EventCodec(events, upcast or {})
        if partitions < 1:
            raise ValueError("partitions must be at least 1")
        self.topic = topic
        self._partitions = partitions
        if log is None:
            given = from_java(dict(settings or {}))
            log = TopicLog(Connection.build(bootstrap_servers, DEFAULT_SERVER, overrides=given), topic, partitions)
        self._log = log
        self._index_path = "" if index is None else os.fspath(index)
        self._opened: tuple[StreamIndex, IndexUpdater] | None = None
        self._state_cache = StateCache()
        self._write_queues = WriteQueues()
        self.tracer: Tracer | None = None  # set on opening, if the program has configured OpenTelemetry

    def connect(self, connection: Connection) -> None:
        """Replace the connection. Call it before opening the store."""
        if self._opened is not None:
            raise RuntimeError("the store is already open")
        self._log = TopicLog(connection, self.topic, self._partitions)

    async def __aenter__(self) -> Self:
        try:
            await self._log.open()
            index = StreamIndex(self._index_path, self._log.identity)
        except BaseException:
            await self._log.close()
            raise
        self._opened = index, IndexUpdater(self._log, index)
        self._state_cache = StateCache()
        self.tracer = self.tracer or ambient_tracer()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        opened, self._opened = self._opened, None
        if opened is not None:
            opened[0].close()
        await self._log.close()

    async def _caught_up(self, stream: str) -> StreamIndex:
        """The index, once it holds every acknowledged append of the stream."""
        if self._opened is None:
            raise RuntimeError("the store is not open: use it inside `async with`")
        index, follower = self._opened
        await follower.catch_up(self._log.partition_of(stream))
        return index

    # -- writing

    async def append(
        self, stream: str | UUID, events: Sequence[Any], *, expected: int | None = None, id: str | UUID | None = None
    ) -> Appended:
        """Append events to a stream atomically.

        `expected`: the version the stream must be at, 0 for an empty stream, None for any. `id` (up to 36 bytes) makes
        the append idempotent: repeating it changes nothing and returns the first result. Raises Conflict, InvalidEvent.
        After Unreachable the outcome is unknown: retry with the same id.
        """
        payloads = [self._codec.encode(event) for event in events]
        return await self._append_payloads(_text(stream, "stream"), payloads, expected, _id_text(id))

    async def _append_payloads(
        self, stream: str, payloads: Sequence[EncodedEvent], expected: int | None, id: str | None
    ) -> Appended:
        if not payloads:
            raise ValueError("append: at least one event is required")
        if not stream:
            raise ValueError("append: the stream name is empty")
        if id is not None and not 0 < len(id.encode()) <= ID_BYTES_MAX:
            raise ValueError(f"append: an id must have 1 to {ID_BYTES_MAX} bytes")
        if expected is not None and expected < 0:
            raise ValueError("append: `expected` must be a version of 0 or more, or None")
        if expected is not None:
            # A restarted caller reads the version first, and so expects the one that this very append produced.
            known = None if id is None or not expected else await self._earlier_append_at(stream, expected, id)
            return known or await self._append(stream, payloads, expected, id or secrets.token_hex(16))
        own = id or secrets.token_hex(16)
        async with self._write_queues.take(stream):
            while True:
                index = await self._caught_up(stream)
                known = None if id is None else self._earlier_append(index, stream, id)
                if known is not None:
                    return known
                try:
                    return await self._append(stream, payloads, index.version(stream), own)
                except Conflict:
                    continue  # another writer was faster

    async def _append(self, stream: str, payloads: Sequence[EncodedEvent], expected: int, id: str) -> Appended:
        if self.tracer is None:
            return await self._append_once(stream, payloads, expected, id, "")
        span = self.tracer.start(f"append {self.topic}", (), messaging__destination__name=self.topic)
        try:
            appended = await self._append_once(stream, payloads, expected, id, span.traceparent)
        except BaseException as error:
            span.end(error)
            raise
        span.end()
        return appended

    async def _append_once(
        self, stream: str, payloads: Sequence[EncodedEvent], expected: int, id: str, trace: str
    ) -> Appended:
        try:
            offset = await self._log.append(stream, payloads, expected, id, trace)
        except Conflict as conflict:
            if conflict.actual <= expected:
                raise
            # This append may have succeeded with its response lost, and another writer appended since.
            known = self._earlier_append(await self._caught_up(stream), stream, id)
            if known is None:
                raise
            return known
        return Appended(expected + len(payloads), self._position_after(stream, offset + len(payloads)))

    async def _earlier_append_at(self, stream: str, version: int, id: str) -> Appended | None:
        """The result of an append with this id, looked up once the index has reached `version`."""
        assert self._opened is not None, "the store is not open: use it inside `async with`"
        index, _ = self._opened
        if index.version(stream) < version:
            await self._caught_up(stream)
        return self._earlier_append(index, stream, id)

    def _earlier_append(self, index: StreamIndex, stream: str, id: str) -> Appended | None:
        """The result of an earlier append with this id, if the index has it."""
        found = index.appended(stream, id)
        return None if found is None else Appended(found[1], self._position_after(stream, found[2] + 1))

    def _position_after(self, stream: str, next_offset: int) -> Position:
        return self._begin(None).behind(self._log.partition_of(stream), next_offset)

    async def handle(
        self, decider: Decider[C, S], stream: str | UUID, command: C, *, id: str | UUID | None = None
    ) -> Appended:
        """Decide a command on the stream's state and append the resulting events. Retries on a conflict.

        With `id`, a command that was already handled returns its first result. Raises InvalidEvent, and whatever
        `decide` or `evolve` raises; then nothing is appended.
        """
        stream = _text(stream, "stream")
        async with self._write_queues.take(stream):
            return await self._handle(decider, stream, command, _id_text(id))

    async def _handle(self, decider: Decider[C, S], stream: str, command: C, id: str | None) -> Appended:
        own, partition = id or secrets.token_hex(16), self._log.partition_of(stream)
        while True:
            index = await self._caught_up(stream)
            if id is not None:
                known = self._earlier_append(index, stream, id)
                if known is not None:
                    return known
            (state, version, log_start), rebuild = self._fold(index, decider, stream)
            decided = sync_result(decider.decide(command, state), "a decider's decide")
            events = [self._codec.round_trip(event) for event in decided]
            if not events:
                return Appended(version, self._position_after(stream, index.position(partition)))
            # `decide` may have changed a mutable state, so the events are tried on the one that a load would give.
            state = rebuild()
            try:
                state = _evolve(decider, state, [decoded for _, decoded in events])
            except Exception as error:
                error.add_note(f"evolve failed on a new event of stream {stream!r}: nothing was appended")
                raise
            try:
                appended = await self._append_payloads(stream, [payload for payload, _ in events], version, own)
            except Conflict:
                continue
            if not id:  # with a caller's id, the stored events may be those of another attempt
                self._state_cache.put(decider, stream, CachedState(state, appended.version, log_start))
            return appended

    # -- reading

    async def load(self, decider: Decider[Any, S], stream: str | UUID) -> tuple[S, int]:
        """The stream's state and version.

        Raises UnknownEvent, and StoreError if the stream's first events were deleted.
        """
        stream = _text(stream, "stream")
        (state, version, _), _ = self._fold(await self._caught_up(stream), decider, stream)
        return state, version

    def _fold(self, index: StreamIndex, decider: Decider[Any, S], stream: str) -> tuple[CachedState, Callable[[], S]]:
        """The stream's state, and a function that returns it again as it was before anyone could change it."""
        start = index.start(self._log.partition_of(stream))
        kept = self._state_cache.get(decider, stream, start)
        after = 0 if kept is None else kept.version
        data, version = index.data(stream, after)
        if kept is not None and version == after:
            self._state_cache.touch(decider, stream)
            return kept, lambda: kept.state
        if kept is None and version and (first := index.first_version(stream)) != 1:
            raise StoreError(
                f"stream {stream!r} cannot be loaded: its events before version {first or version + 1} were deleted "
                f"from the topic {self.topic}. Restore the topic from a backup; `read` returns the remaining events"
            )

        def replay() -> S:
            events = self._codec.decode_all(data)
            # Joined with others, an empty value or one with two objects can pass for valid JSON.
            if events is None or len(events) != version - after:
                events = [self._codec.decode(stored) for stored in index.events(stream, after + 1, version - after)]
            state = sync_result(decider.initial(), "a decider's initial") if kept is None else kept.state
            return _evolve(decider, state, events)

        folded = CachedState(replay(), version, start)
        self._state_cache.put(decider, stream, folded)
        immutable = self._state_cache.get(decider, stream, start) is folded  # no other state is cached
        return folded, (lambda: folded.state) if immutable else replay

    async def read(self, stream: str | UUID, *, after: int = 0) -> AsyncIterator[Recorded]:
        """The stream's events after version `after`, in order. Raises UnknownEvent."""
        stream = _text(stream, "stream")
        index = await self._caught_up(stream)
        while events := index.events(stream, after + 1, PAGE):
            for stored in events:
                yield self._recorded(stored, self._position_after(stream, stored.offset + 1))
            after = events[-1].version

    async def read_all(self, *, after: Position | None = None) -> AsyncIterator[Recorded]:
        """The events of all streams, up to the current end.

        Each stream's events are in order. Order across streams is guaranteed only with one partition.
        """
        position, end = self._begin(after), await self.end()
        for partition in range(self._log.partitions):
            while position.offsets[partition] < end.offsets[partition]:
                page = await self._log.fetch(partition, position.offsets[partition])
                for recorded in self._batch(partition, page, position).events:
                    yield recorded
                position = position.behind(partition, page.next_offset)

    async def subscribe(self, *, after: Position | None = None) -> AsyncIterator[Recorded]:
        """Like `read_all`, but keeps waiting for new events."""
        async with aclosing(self.batches(after=after)) as batches:
            async for batch in batches:
                for recorded in batch.events:
                    yield recorded

    async def batches(
        self, *, after: Position | None = None, needed: Collection[type] | None = None, skip_deleted: bool = True
    ) -> AsyncGenerator[Batch]:
        """Like `subscribe`, but yields the events of each fetch together.

        With `needed`, an event that does not decode is skipped unless it could be of one of these types. Without
        `skip_deleted`, raises EventsDeleted if the next events of a partition were deleted after reading it began.
        """
        position = self._begin(after)
        log = self._log.fork()

        def ask(partition: int) -> asyncio.Task[EventPage]:
            return asyncio.create_task(_wait_for_more(log, partition, position.offsets[partition]))

        asked = {ask(partition): partition for partition in range(self._log.partitions)}
        try:
            while True:
                done, _ = await asyncio.wait(asked, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    partition, page = asked.pop(task), task.result()
                    offset = position.offsets[partition]
                    if not skip_deleted and 0 < offset < page.start_offset:
                        raise EventsDeleted(self._deleted(partition, offset, page))
                    batch = self._batch(partition, page, position, needed)
                    moved, position = batch.position != position, batch.position
                    asked[ask(partition)] = partition
                    if moved:
                        yield batch
        finally:
            for task in asked:
                task.cancel()
            await asyncio.gather(*asked, return_exceptions=True)
            await log.close()

    def _deleted(self, partition: int, offset: int, page: EventPage) -> str:
        return (
            f"{self.topic}-{partition}: offsets {offset} to {page.start_offset - 1} were deleted before they were read"
        )

    def _batch(
        self, partition: int, page: EventPage, position: Position, needed: Collection[type] | None = None
    ) -> Batch:
        if page.start_offset > position.offsets[partition]:
            logger.warning("%s; their events are missing", self._deleted(partition, position.offsets[partition], page))
        events = []
        for stored in page.events:
            position = position.behind(partition, stored.offset + 1)
            try:
                events.append(self._recorded(stored, position))
            except Exception as error:
                if not isinstance(error, UnknownEvent) or needed is None or self._codec.may_be(stored, needed):
                    caused_by(error, RecordPosition(self.topic, partition, stored.offset))
                    raise
        return Batch(events, position.behind(partition, page.next_offset), page.traces)

    async def end(self) -> Position:
        """The position after the latest events."""
        offsets = [await self._log.end(partition) for partition in range(self._log.partitions)]
        return Position(tuple(offsets), self.identity)

    @property
    def identity(self) -> str:
        """The topic id. It changes when the topic is recreated, which invalidates positions."""
        return self._log.identity

    def _begin(self, after: Position | None) -> Position:
        partitions = self._log.partitions
        if after is None:
            return Position((0,) * partitions, self.identity)
        if len(after.offsets) != partitions:
            raise ValueError(f"position {after} is from another store: this topic has {partitions} partitions")
        if after.topic_id not in ("", self.identity):
            raise StoreError(
                f"position {after} is from another topic, or {self.topic} was deleted and created again (its id is "
                f"{self.identity}). Discard the position and what was built from it, and read from the beginning"
            )
        return Position(after.offsets, self.identity)

    def _recorded(self, stored: StoredEvent, position: Position) -> Recorded:
        event = self._codec.decode(stored)
        return Recorded(event, stored.stream, stored.version, stored.time_ms, stored.id, position)


def _text(name: object, role: str) -> str:
    if isinstance(name, UUID):
        return str(name)
    if not isinstance(name, str):
        raise TypeError(f"{role} must be a str or a UUID, not {type(name).__name__}")
    return name


def _id_text(id: object) -> str | None:
    return None if id is None else _text(id, "id")


def _evolve(decider: Decider[Any, S], state: S, events: Iterable[Any]) -> S:
    evolve = decider.evolve
    for event in events:
        state = evolve(state, event)
    return sync_result(state, "a decider's evolve")


async def _wait_for_more(log: EventLog, partition: int, offset: int) -> EventPage:
    """The next page, retrying for as long as the broker is unavailable."""
    while True:
        try:
            return await log.fetch(partition, offset, WAIT_S)
        except MoldauError as error:
            passes = error.code.retriable if isinstance(error, KafkaError) else isinstance(error, Unreachable)
            if not passes:
                raise
            await asyncio.sleep(1)
