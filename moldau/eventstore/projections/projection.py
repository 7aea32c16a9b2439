"""Projections: event handlers that maintain SQL tables from all events of a store.

    balances = Projection("balances", tables=[accounts])

    @balances.on(Deposited)
    def deposited(database, recorded):
        database.execute(accounts.update().where(accounts.c.id == recorded.stream).values(...))

    await balances.run(store, "sqlite:///balances.db")

Each event is applied exactly once, even after a crash: the handlers' changes and the checkpoint are committed in one
transaction.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from moldau.client.errors import Unreachable
from moldau.client.pipeline.model import RecordPosition
from moldau.eventstore.errors import EventsDeleted
from moldau.eventstore.positions import Position
from moldau.eventstore.records import Recorded
from moldau.eventstore.store import Store
from moldau.worker.backoff import Backoff
from moldau.worker.failures import caused_by
from moldau.worker.user_code import require_sync, sync_result

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine, Table

    from moldau.eventstore.projections.projection_status import ProjectionStatus
    from moldau.eventstore.projections.view_database import ViewDatabase

Handler = Callable[["Connection", Recorded], object]
H = TypeVar("H", bound=Callable[..., None])
T = TypeVar("T")

log = logging.getLogger("moldau.eventstore")

_FIRST_PAUSE_S = 0.5
_LONGEST_PAUSE_S = 30.0
_FAILED_EVENT = "_moldau_event"  # an attribute of a handler's exception

EVENTS_PER_TRANSACTION = 1000  # events per database transaction


class Progress(NamedTuple):
    """Offsets processed, offsets in total, and the estimated time left."""

    done: int
    total: int
    seconds_left: float | None


class Projection:
    """`name` identifies the view in its database. `tables` are created if they do not exist."""

    def __init__(self, name: str, tables: Sequence[Table]) -> None:
        self.name = name
        self.tables = tuple(tables)
        self._handlers: dict[type, Handler] = {}

    def on(self, *events: type) -> Callable[[H], H]:
        """Register the decorated function `(connection, recorded)` as the handler of these event types."""

        def register(handler: H) -> H:
            require_sync(handler, f"a handler of projection {self.name}")
            for event in events:
                if event in self._handlers:
                    raise ValueError(f"projection {self.name}: {event.__name__} already has a handler")
                self._handlers[event] = handler
            return handler

        return register

    def apply(self, database: Connection, events: Sequence[Recorded]) -> None:
        """Pass events to their handlers, in order. Events without a handler are skipped."""
        for recorded in events:
            handler = self._handlers.get(type(recorded.event))
            if handler is None:
                continue
            try:
                sync_result(handler(database, recorded), "a handler")
            except Exception as error:
                error.add_note(f"projection {self.name}, at version {recorded.version} of stream {recorded.stream!r}")
                vars(error)[_FAILED_EVENT] = recorded
                raise

    async def run(
        self,
        store: Store,
        database: str | Engine,
        *,
        once: bool = False,
        rebuild: bool = False,
        progress: Callable[[Progress], None] | None = None,
        skip_deleted: bool = False,
        status: ProjectionStatus | None = None,
    ) -> None:
        """Keep the view up to date until cancelled, or with `once` until it reaches the current end.

        `rebuild` empties the tables and starts from the first event. The next run (without `rebuild`) resumes an
        interrupted rebuild. `progress` is called after each transaction. If two processes run the same view, each event
        is still applied once. An error in a handler rolls back its transaction and is raised.

        Once the view has started, database and cluster outages are retried. Raises EventsDeleted if the events after
        the checkpoint were deleted from the topic; with `skip_deleted` it logs a warning and continues without them.
        `status` is kept current for the HTTP listener of `moldau eventstore project`.
        """
        from moldau.eventstore.projections.view_database import CheckpointConflict, DatabaseUnavailable, ViewDatabase

        if progress is not None:
            require_sync(progress, "progress")
        view = ViewDatabase(self.name, self.tables, self.apply, database)
        # One thread, because an SQLite connection belongs to the thread that opened it.
        with ThreadPoolExecutor(1, f"view-{self.name}") as thread:
            try:
                backoff = Backoff(_FIRST_PAUSE_S, _LONGEST_PAUSE_S)
                while True:
                    try:
                        await self._run(
                            store,
                            view,
                            thread,
                            once=once,
                            rebuild=rebuild,
                            progress=progress,
                            skip_deleted=skip_deleted,
                            status=status,
                        )
                    except CheckpointConflict as error:
                        log.info("%s: resuming from the stored checkpoint", error)
                        rebuild = False
                    except (DatabaseUnavailable, Unreachable) as error:
                        if not view.opened:
                            raise
                        pause = backoff.failed()
                        if status is not None:
                            status.retrying(error)
                        log.warning("view %s: %s; trying again in %.1f s", self.name, error, pause)
                        await asyncio.sleep(pause)
                        rebuild = rebuild and not view.rebuilt
                    else:
                        return
            finally:
                thread.submit(view.close).result()

    async def _run(
        self,
        store: Store,
        view: ViewDatabase,
        thread: ThreadPoolExecutor,
        *,
        once: bool,
        rebuild: bool,
        progress: Callable[[Progress], None] | None,
        skip_deleted: bool,
        status: ProjectionStatus | None,
    ) -> None:
        async def call(function: Callable[[], T]) -> T:
            return await asyncio.get_running_loop().run_in_executor(thread, function)

        end = await store.end()
        position = await call(partial(view.open, store.identity, len(end.offsets), rebuild=rebuild))
        begun, first = time.monotonic(), sum(position.offsets)
        if status is not None:
            status.committed(position.offsets)
        if once and _reached(position, end):
            return
        async with aclosing(store.batches(after=position, needed=self._handlers, skip_deleted=skip_deleted)) as batches:
            while True:
                try:
                    batch = await anext(batches)
                except EventsDeleted as error:
                    # Raises CheckpointConflict if another process applied them in time.
                    await call(partial(view.advance, position, position, []))
                    raise EventsDeleted(
                        f"the view {self.name} would miss events: {error}. Restore the topic from a backup, or "
                        "continue without them: skip_deleted=True, or --skip-deleted"
                    ) from None
                for start in range(0, max(1, len(batch.events)), EVENTS_PER_TRANSACTION):
                    events = batch.events[start : start + EVENTS_PER_TRANSACTION]
                    last = start + EVENTS_PER_TRANSACTION >= len(batch.events)
                    reached = batch.position if last else events[-1].position
                    span = None
                    if store.tracer is not None and events:
                        span = store.tracer.start(f"project {self.name}", batch.traces)
                    try:
                        await call(partial(view.advance, position, reached, events))
                    except BaseException as error:
                        if (failed := vars(error).pop(_FAILED_EVENT, None)) is not None:
                            caused_by(error, _record_of(failed, store.topic, position))
                        if span is not None:
                            span.end(error)
                        raise
                    if span is not None:
                        span.add(messaging__batch__message_count=len(events))
                        span.end()
                    position = reached
                    if status is not None:
                        status.committed(position.offsets, len(events))
                    if progress is not None:
                        sync_result(progress(_progress(position, end, first, time.monotonic() - begun)), "progress")
                if once and _reached(position, end):
                    return


def _record_of(event: Recorded, topic: str, before: Position) -> RecordPosition:
    """A batch is from one partition: the one in which the event's position differs from the batch's start."""
    after = event.position.offsets
    partition = next(index for index, offset in enumerate(before.offsets) if offset != after[index])
    return RecordPosition(topic, partition, after[partition] - 1)


def _reached(position: Position, end: Position) -> bool:
    return all(at >= least for at, least in zip(position.offsets, end.offsets, strict=True))


def _progress(position: Position, end: Position, first: int, seconds: float) -> Progress:
    done, total = sum(position.offsets), max(sum(end.offsets), sum(position.offsets))
    speed = (done - first) / seconds if seconds > 0 else 0
    return Progress(done, total, (total - done) / speed if speed > 0 else None)
