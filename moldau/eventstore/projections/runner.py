"""One run of a projection: reads batches, commits them, switches versions, and retries after outages."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from moldau.client.errors import Unreachable
from moldau.client.pipeline.model import RecordPosition
from moldau.core.base.backoff import Backoff
from moldau.core.base.errors import MoldauError
from moldau.eventstore.cluster_watch import watching_cluster
from moldau.eventstore.errors import EventsDeleted, StoreError
from moldau.eventstore.feed import EventFeed
from moldau.eventstore.logs.outages import is_outage
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.bridges import Bridge
from moldau.eventstore.projections.checkpoints import CheckpointConflict
from moldau.eventstore.projections.database import DatabaseUnavailable
from moldau.eventstore.projections.handlers import FAILED_EVENT, Handlers
from moldau.eventstore.projections.progress import Progress, estimate
from moldau.eventstore.projections.view_database import ViewDatabase
from moldau.eventstore.records import Batch, Recorded
from moldau.eventstore.store import Store
from moldau.worker.failures import caused_by
from moldau.worker.user_code import sync_result

if TYPE_CHECKING:
    from moldau.eventstore.projections.projection_status import ProjectionStatus

log = logging.getLogger("moldau.eventstore")

EVENTS_PER_TRANSACTION = 1000
SWITCH_LAG_MAX = 5000  # offsets; a build that is further behind has not caught up

_FIRST_PAUSE_S = 0.5
_LONGEST_PAUSE_S = 30.0
_IDLE_CHECK_S = 1.0  # how often a run without events checks that its version is still live
_SWITCH_READ_S = 5.0  # the longest that a switch holds the live version still to read events


@dataclass
class ProjectionRunner:
    """The options are those of `Projection.run`."""

    name: str
    handlers: Handlers
    store: Store
    view: ViewDatabase
    bridge: Bridge
    once: bool
    rebuild: bool
    revert: bool
    skip_deleted: bool
    progress: Callable[[Progress], None] | None
    status: ProjectionStatus | None

    async def run(self) -> None:
        with watching_cluster(self.store.parts, f"view {self.name}", self.status.set_outage if self.status else None):
            await self._run_with_retries()

    async def _run_with_retries(self) -> None:
        backoff = Backoff(_FIRST_PAUSE_S, _LONGEST_PAUSE_S)
        while True:
            try:
                position = await self._follow(backoff)
                if not self.view.building:
                    return
                await self.bridge.call(partial(self.view.switch, position, self._read_for_switch))
                log.info("view %s: the new version is live", self.name)
            except CheckpointConflict as error:
                log.info("%s: resuming from the stored checkpoint", error)
                self.rebuild = False
            except MoldauError as error:
                if not self.view.opened or not (isinstance(error, DatabaseUnavailable) or is_outage(error)):
                    raise
                pause = backoff.failed()
                if self.status is not None:
                    self.status.retrying(error)
                log.warning("view %s: %s; trying again in %.1f s", self.name, error, pause)
                await asyncio.sleep(pause)

    async def _follow(self, backoff: Backoff) -> Position:
        """Apply events until a build has caught up, or with `once` until the current end."""
        store, view = self.store, self.view
        end = await store.end()
        opening = partial(view.open, store.identity, len(end.offsets), rebuild=self.rebuild, revert=self.revert)
        position = first = await self.bridge.call(opening)
        self.rebuild = self.revert = False
        await EventFeed(store.parts).require_reachable(position, end)
        begun_s = time.monotonic()
        if self.status is not None:
            self.status.committed(position.offsets)
        async with aclosing(self._batches(position)) as batches:
            while True:
                if view.building and position.has_reached(end):
                    end = await store.end()
                    if position.lag(end) <= SWITCH_LAG_MAX:
                        return position
                elif self.once and position.has_reached(end):
                    return position
                batch = await self._next(batches, position)
                for start in range(0, max(1, len(batch.events)), EVENTS_PER_TRANSACTION):
                    events = batch.events[start : start + EVENTS_PER_TRANSACTION]
                    is_last = start + EVENTS_PER_TRANSACTION >= len(batch.events)
                    reached = batch.position if is_last else events[-1].position
                    await self._commit(position, Batch(events, reached, batch.traces))
                    position = reached
                    if not view.building:  # a switch that keeps failing must back off
                        backoff.succeeded()
                    if self.progress is not None:
                        progress = estimate(first, position, end, time.monotonic() - begun_s)
                        sync_result(self.progress(progress), "progress")

    def _batches(self, after: Position) -> AsyncGenerator[Batch]:
        return self.store.batches(after=after, needed=self.handlers.by_type, skip_deleted=self.skip_deleted)

    async def _next(self, batches: AsyncGenerator[Batch], position: Position) -> Batch:
        reading = asyncio.ensure_future(anext(batches))
        try:
            while not (await asyncio.wait([reading], timeout=_IDLE_CHECK_S))[0]:
                await self.bridge.call(self.view.check_live)
            return reading.result()
        except EventsDeleted as error:
            # Raises CheckpointConflict if another process applied them in time.
            await self.bridge.call(partial(self.view.advance, position, position, []))
            raise EventsDeleted(
                f"the view {self.name} would miss events: {error}. Restore the topic from a backup, or "
                "continue without them: skip_deleted=True, or --skip-deleted"
            ) from None
        finally:
            if reading.cancel():
                await asyncio.gather(reading, return_exceptions=True)

    async def _commit(self, position: Position, batch: Batch) -> None:
        tracer, begun_s = self.store.tracer, time.monotonic()
        span = tracer.start(f"project {self.name}", batch.traces) if tracer is not None and batch.events else None
        try:
            await self.bridge.call(partial(self.view.advance, position, batch.position, batch.events))
        except BaseException as error:
            if (failed := vars(error).pop(FAILED_EVENT, None)) is not None:
                caused_by(error, _record_of(failed, self.store.topic, position))
            if span is not None:
                # The error's message may quote personal values.
                span.end(error if self.store.parts.privacy is None else StoreError(type(error).__name__))
            raise
        if span is not None:
            span.add(messaging__batch__message_count=len(batch.events))
            span.end()
        if self.status is not None:
            self.status.committed(batch.position.offsets, len(batch.events))
        if self.view.building and self.view.database.engine.dialect.name == "sqlite":
            # SQLite has one write lock and no queue for it: leave gaps for the live version.
            await asyncio.sleep((time.monotonic() - begun_s) / 3)

    def _read_for_switch(self, position: Position, least: Position) -> tuple[Sequence[Recorded], Position]:
        """Called from database code: the events from `position` to `least` or further, and the position after them."""

        async def read() -> tuple[Sequence[Recorded], Position]:
            events, reached = list[Recorded](), position
            try:
                async with aclosing(self._batches(position)) as batches, asyncio.timeout(_SWITCH_READ_S):
                    while not reached.has_reached(least):
                        batch = await anext(batches)
                        events += batch.events
                        reached = batch.position
            except TimeoutError:
                raise Unreachable(f"the events up to the live version's position {least} could not be read") from None
            return events, reached

        return self.bridge.wait(read)


def _record_of(event: Recorded, topic: str, before: Position) -> RecordPosition:
    """A batch is from one partition: the one in which the event's position differs from the batch's start."""
    after = event.position.offsets
    partition = next(index for index, offset in enumerate(before.offsets) if offset != after[index])
    return RecordPosition(topic, partition, after[partition] - 1)
