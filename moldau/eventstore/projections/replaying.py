"""Replays or discards the events that a projection has set aside ("parked"), one event per transaction."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import Any

from sqlalchemy import Connection

from moldau.eventstore.errors import EventsDeleted, UnknownEvent
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.projections.bridges import Bridge
from moldau.eventstore.projections.chunks import Record
from moldau.eventstore.projections.handlers import FAILED_EVENT
from moldau.eventstore.projections.intake import Intake
from moldau.eventstore.projections.lineage import Lineage
from moldau.eventstore.projections.spans import transaction_spans
from moldau.eventstore.projections.view_database import ViewDatabase
from moldau.eventstore.records import Recorded

log = logging.getLogger("moldau.eventstore")


class Replay:
    """One pass over the pending requests to replay or discard a view's failed (parked) events."""

    def __init__(self, intake: Intake, view: ViewDatabase, bridge: Bridge) -> None:
        self._intake = intake
        self._view = view
        self._bridge = bridge
        # The records from the last fetch. They are cached, because parked events tend to be close together.
        self._page: dict[tuple[str, int, int], StoredEvent] = {}
        self._traces: Mapping[int, str] = {}  # the traces of these records, by offset

    async def run(self) -> None:
        """Replay or discard a view's failed events, as requested. An event that fails again stays set aside."""
        while self._view.lineage.parked and (row := await self._bridge.call(self._next)) is not None:
            try:
                records = await self._read(row) if row.requested == "replay" else []
                tracer = self._intake.inputs[row.topic_id].store.tracer if records else None
                pages = [(records, self._traces)]
                with transaction_spans(tracer, self._intake.view, pages, is_private=self._intake.is_private):
                    await self._bridge.call(partial(self._view.advance, partial(self._release, row, records)))
            except Exception as error:
                if FAILED_EVENT not in vars(error) and not isinstance(error, UnknownEvent | EventsDeleted):
                    raise
                await self._bridge.call(partial(self._view.advance, partial(self._keep, row, type(error).__name__)))
                log_parked(self._intake, row.stream, row.stream_version, error)

    def _next(self) -> Any:
        """Return the row of the next parked (failed) event to replay or discard. Return None if there is none."""
        with self._view.database.transaction() as connection:
            return self._intake.parked.next_requested(connection)

    async def _read(self, row: Any) -> list[Record]:
        """Read and decode the record of a parked (failed) event. Return an empty list if its stream was deleted."""
        input = self._intake.inputs[row.topic_id]
        place = (row.topic_id, row.event_partition, row.event_offset)
        if place not in self._page:
            page = await input.reader(row.event_partition, row.event_offset).read(advances=True)
            if page.start_offset > row.event_offset:
                raise EventsDeleted("the topic no longer has the event: discard it")
            self._page = {(row.topic_id, stored.partition, stored.offset): stored for stored in page.events}
            self._traces = page.traces
        if (stored := self._page.get(place)) is None:
            return []
        events = await input.decode(stored)
        if row.error and not any(input.handles(type(recorded.event)) for recorded in events or ()):
            raise UnknownEvent(f"this release has no handler for {stored.type!r}: add one and replay the event")
        return [(stored, events)]

    def _release(self, row: Any, records: list[Record], connection: Connection, lineage: Lineage) -> list[Recorded]:
        """Remove an event from the view's failed (parked) events, and return the decoded events to apply.

        Also update `lineage`, which tracks the view's sources and its number of parked events.
        """
        self._intake.parked.release(connection, row)
        lineage.parked -= 1
        return self._intake.note(self._intake.inputs[row.topic_id], lineage.sources[row.topic_id], records)

    def _keep(self, row: Any, error: str, connection: Connection, _lineage: Lineage) -> list[Recorded]:
        """Store a new error for a failed event, which stays set aside. Return an empty list of events to apply."""
        self._intake.parked.keep(connection, row, error)
        return []


def log_parked(intake: Intake, stream: str, version: int, error: Exception) -> None:
    text = "view %s: parked version %d of stream %r after %s"
    log.warning(text, intake.view, version, stream, type(error).__name__, exc_info=None if intake.is_private else error)
