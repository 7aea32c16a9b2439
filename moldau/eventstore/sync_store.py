"""The event store for synchronous code, such as Flask and Django. The methods are documented in `Store`.

store = SyncStore("accounts", events=[Opened, Deposited])
store.handle(accounts, "acc-1", Deposit(10), id="command-1")
"""

from __future__ import annotations

import contextlib
import contextvars
import os
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Generator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Concatenate, ParamSpec, Self, TypeVar
from uuid import UUID

from moldau.client.config import Connection
from moldau.eventstore.blocking.background import Background
from moldau.eventstore.blocking.call import Call, StoreClosed
from moldau.eventstore.blocking.lifecycle import Lifecycle
from moldau.eventstore.decider import Decider
from moldau.eventstore.events.codec import EventTypes, Upcast
from moldau.eventstore.logs.log import EventLog
from moldau.eventstore.positions import Position
from moldau.eventstore.records import Appended, Batch, Committed, Recorded
from moldau.eventstore.store import Store
from moldau.eventstore.writing.transaction import Transaction
from moldau.worker.tracing import Tracer
from moldau.worker.user_code import require_sync, sync_result

__all__ = ["Background", "SyncStore", "SyncTransaction"]

CHUNK = 500  # events that an iterator takes from the store's thread at once

S = TypeVar("S")
C = TypeVar("C")
T = TypeVar("T")
P = ParamSpec("P")


@dataclass
class _Recipe:
    """How to build the store. A process never uses one that another has built."""

    arguments: dict[str, Any]
    connection: Connection | None = None
    tracer: Tracer | None = None

    def build(self) -> Store:
        store = Store(**self.arguments)
        store.tracer = self.tracer
        if self.connection is not None:
            store.connect(self.connection)
        return store


class SyncStore:
    """A `Store` with blocking methods. Any thread may use it, also after a fork.

    It connects at the first call, or on entering `with`. It is closed by `close`, at the end of `with` or at exit.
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
        self.topic = topic
        self._recipe = _Recipe(
            {
                "topic": topic,
                "events": dict(events) if isinstance(events, Mapping) else tuple(events),
                "bootstrap_servers": bootstrap_servers,
                "settings": dict(settings or {}),
                "upcast": dict(upcast or {}),
                "keys": keys,
                "keys_cache_size": keys_cache_size,
                "keys_timeout": keys_timeout,
                "index": index,
                "partitions": partitions,
                "replication_factor": replication_factor,
                "conflict_timeout": conflict_timeout,
                "command_receipts": command_receipts,
                "concurrent_commits": concurrent_commits,
                "cache_bytes": cache_bytes,
                "log": log,
            }
        )
        self._chunk = CHUNK if keys is None else 1  # an event that waits here would not notice a `forget`
        self._recipe.build()  # rejects wrong arguments now
        self._lifecycle = Lifecycle(self._recipe.build)
        weakref.finalize(self, self._lifecycle.release).atexit = False

    @property
    def tracer(self) -> Tracer | None:
        return self._get(lambda store: store.tracer) if self._lifecycle.is_running else self._recipe.tracer

    @tracer.setter
    def tracer(self, tracer: Tracer | None) -> None:
        self._recipe.tracer = tracer
        if self._lifecycle.is_running:
            self._get(lambda store: setattr(store, "tracer", tracer))

    @property
    def identity(self) -> str:
        return self._get(lambda store: store.identity)

    def connect(self, connection: Connection) -> None:
        if self._lifecycle.is_running:
            raise RuntimeError("the store is already open")
        self._recipe.connection = connection

    def __enter__(self) -> Self:
        self._lifecycle.closed = False
        try:
            self._get(lambda _: None)
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Background jobs, `subscribe` and `batches` end. Other calls, running or later, raise RuntimeError."""
        self._lifecycle.close()

    # -- any asynchronous code

    def run(self, function: Callable[Concatenate[Store, P], Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Await `function(store, ...)` with the asynchronous store, such as `run(view.run, url, once=True)`."""
        result: T = self._lifecycle.submit(lambda store, _: function(store, *args, **kwargs)).result()
        return result

    def start(
        self, function: Callable[Concatenate[Store, P], Awaitable[Any]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Background:
        """Like `run`, but returns at once. The job runs until it ends, is stopped or the store is closed."""
        name = getattr(function, "__qualname__", "a background job")
        return Background(self, self._lifecycle, lambda store, _: function(store, *args, **kwargs), name)

    def _get(self, function: Callable[[Store], T]) -> T:
        async def get(store: Store) -> T:
            return function(store)

        return self.run(get)

    # -- writing

    def append(
        self,
        stream: str | UUID,
        events: Sequence[Any],
        *,
        expected: int | None = None,
        id: str | UUID | None = None,
        metadata: Mapping[str, Any] | None = None,
    ) -> Appended:
        events = list(events)  # a lazy sequence, such as a query, belongs to this thread
        return self.run(Store.append, stream, events, expected=expected, id=id, metadata=metadata)

    def handle(
        self,
        decider: Decider[C, S],
        stream: str | UUID,
        command: C,
        *,
        id: str | UUID | None = None,
        metadata: Mapping[str, Any] | None = None,
    ) -> Appended:
        return self.run(lambda store: store.handle(decider, stream, command, id=id, metadata=metadata))

    def atomically(
        self,
        function: Callable[[SyncTransaction], Any],
        *,
        id: str | UUID | None = None,
        metadata: Mapping[str, Any] | None = None,
    ) -> Committed:
        """`function` is a plain function, and runs in the caller's thread."""
        role = "the function of SyncStore.atomically"
        require_sync(function, role)

        async def work(store: Store, call: Call) -> Committed:
            async def attempt(transaction: Transaction) -> Any:
                # This context tells the store that a transaction is running.
                context, blocking = contextvars.copy_context(), SyncTransaction(self, transaction)
                return await call.ask(lambda: sync_result(context.run(function, blocking), role))

            return await store.atomically(attempt, id=id, metadata=metadata)

        committed: Committed = self._lifecycle.submit(work).result()
        return committed

    def forget(self, subject: str | UUID) -> None:
        self.run(Store.forget, subject)

    # -- reading

    def load(
        self, decider: Decider[Any, S], stream: str | UUID, *, as_of: int | datetime | None = None
    ) -> tuple[S, int]:
        return self.run(lambda store: store.load(decider, stream, as_of=as_of))

    def read(
        self,
        stream: str | UUID,
        *,
        after: int = 0,
        before: int | None = None,
        backwards: bool = False,
        limit: int | None = None,
    ) -> Generator[Recorded]:
        return self._iterate(
            lambda store: store.read(stream, after=after, before=before, backwards=backwards, limit=limit), self._chunk
        )

    def read_all(self, *, after: Position | None = None) -> Generator[Recorded]:
        return self._iterate(lambda store: store.read_all(after=after), self._chunk)

    def subscribe(self, *, after: Position | None = None) -> Generator[Recorded]:
        if self._chunk == 1:
            yield from self._follow(lambda store: store.subscribe(after=after))
            return
        with contextlib.closing(self.batches(after=after)) as batches:
            for batch in batches:
                yield from batch.events

    def batches(
        self, *, after: Position | None = None, needed: Collection[type] | None = None, skip_deleted: bool = True
    ) -> Generator[Batch]:
        return self._follow(lambda store: store.batches(after=after, needed=needed, skip_deleted=skip_deleted))

    def end(self) -> Position:
        return self.run(Store.end)

    def _follow(self, source: Callable[[Store], AsyncIterator[T]]) -> Generator[T]:
        """An endless source ends when the store is closed."""
        if self._lifecycle.closed:
            raise StoreClosed("the store is closed")
        with contextlib.suppress(StoreClosed):
            yield from self._iterate(source, 1)

    def _iterate(self, source: Callable[[Store], AsyncIterator[T]], size: int) -> Generator[T]:
        async def work(store: Store, call: Call) -> None:
            chunk: list[T] = []
            items: Any = source(store)
            async with contextlib.aclosing(items):
                try:
                    async for item in items:
                        chunk.append(item)
                        if len(chunk) == size:
                            await call.ask(chunk)
                            chunk = []
                except Exception:
                    await call.ask(chunk)  # the events before the error
                    raise
            await call.ask(chunk)

        with contextlib.closing(self._lifecycle.submit(work).requests()) as chunks:
            for chunk in chunks:
                yield from chunk


class SyncTransaction:
    """A `Transaction` with blocking methods."""

    def __init__(self, store: SyncStore, transaction: Transaction) -> None:
        self._store = store
        self._transaction = transaction
        self._pid = os.getpid()

    def load(self, decider: Decider[Any, S], stream: str | UUID) -> tuple[S, int]:
        return self._run(lambda: self._transaction.load(decider, stream))

    def handle(
        self, decider: Decider[C, S], stream: str | UUID, command: C, *, metadata: Mapping[str, Any] | None = None
    ) -> int:
        return self._run(lambda: self._transaction.handle(decider, stream, command, metadata=metadata))

    def append(
        self,
        stream: str | UUID,
        events: Sequence[Any],
        *,
        expected: int | None = None,
        metadata: Mapping[str, Any] | None = None,
    ) -> int:
        events = list(events)
        return self._run(lambda: self._transaction.append(stream, events, expected=expected, metadata=metadata))

    def _run(self, method: Callable[[], Awaitable[T]]) -> T:
        if self._pid != os.getpid():
            raise RuntimeError("this transaction began before a fork, and belongs to the parent process")
        return self._store.run(lambda _: method())
