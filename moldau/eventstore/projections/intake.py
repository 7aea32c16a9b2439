"""Decides whether a view applies, skips or parks (sets aside) each record.

The decisions are stored in the view's `Lineage`, which describes what the view was built from.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from sqlalchemy import Connection

from moldau.core.protocol.event_records import DELETED_TYPE
from moldau.eventstore.errors import StoreError
from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.events.personal import FORGOTTEN_TYPE
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.projections.checkpoints import HOW_TO_REBUILD
from moldau.eventstore.projections.chunks import Chunk, Record, as_events
from moldau.eventstore.projections.inputs import Input
from moldau.eventstore.projections.lineage import DROPPED, UNKNOWN, Lineage, Source
from moldau.eventstore.projections.parked_rows import ParkedRows
from moldau.eventstore.records import Recorded

log = logging.getLogger("moldau.eventstore")


@dataclass
class Intake:
    """Sorts a view's incoming records into applied, skipped and parked ones. `inputs` is keyed by topic id."""

    view: str
    inputs: Mapping[str, Input]
    parked: ParkedRows
    max_parked: int
    skips: Collection[str]

    @property
    def is_private(self) -> bool:
        """Whether the messages of handlers' errors must be left out, because they may quote personal values."""
        return any(input.store.parts.privacy is not None for input in self.inputs.values())

    def take(
        self, chunks: Sequence[Chunk], connection: Connection, lineage: Lineage, *, error: str = ""
    ) -> list[Recorded]:
        """Record in `lineage` that chunks of records were read, and return the events to apply.

        Pass `error` if a handler has failed. There is then only one decoded record, which is parked (set aside).
        """
        events = []
        for chunk in chunks:
            topic_id = chunk.position.topic_id
            source = lineage.sources[topic_id]
            source.note_writes(chunk.fetched, chunk.position)
            records = self._park(chunk, connection, lineage, error) if lineage.parked or error else chunk.records
            events += self.note(self.inputs[topic_id], source, records)
        for topic_id, position in {chunk.position.topic_id: chunk.position for chunk in chunks}.items():
            lineage.sources[topic_id].place = str(position)
        return events

    def note(self, input: Input, source: Source, records: Sequence[Record]) -> list[Recorded]:
        """Record in `source` which event types are applied or skipped, and return the records' events.

        The records must be from one partition. Raise StoreError if a stream that the view may contain was deleted, and
        the view has no `Deleted` handler.
        """
        taken: list[Recorded] = []
        first: dict[tuple[str, type], int] = {}
        last: dict[tuple[str, type], int] = {}
        for stored, events in records:
            if not events:
                name = input.codec.type_of(stored)
                source.note_skipped(name, UNKNOWN if events is None else DROPPED, stored.partition, stored.offset)
            elif stored.type == DELETED_TYPE and not input.handles(Deleted):
                self.require_unaffected(input, source, stored, events[0].event)
                source.undelivered.setdefault(stored.partition, stored.offset)
            else:
                for recorded in events:
                    key = stored.type or input.codec.type_of(stored), type(recorded.event)
                    if key not in last:
                        first[key] = stored.offset
                    last[key] = stored.offset
                taken += events
        for (name, kind), offset in first.items():
            if input.handles(kind):
                source.note_applied(name, input.name_of(kind), stored.partition, last[name, kind])
                input.code.note_applied(source, name, input.name_of(kind))
            else:
                source.note_skipped(name, input.name_of(kind), stored.partition, offset)
        return as_events(records) if input.takes_records else taken

    def require_unaffected(self, input: Input, source: Source, marker: StoredEvent, deleted: Deleted) -> None:
        """Raise StoreError if the view may have applied an event of a deleted stream."""
        partition = marker.partition
        first = deleted.first_offset
        # Earlier releases did not record which types a view had applied. If such a release may have read the stream,
        # assume that it applied every type that has a handler.
        if first < source.unrecorded.get(partition, 0):
            is_affected = any(map(input.may_handle, deleted.types))
        elif marker.offset < source.began.get(partition, 0) or (
            input.start.offsets[partition] <= first and marker.offset < input.end.offsets[partition]
        ):
            return
        else:
            is_affected = False
        # An empty name stands for an event without a type header, which could be of any applied type.
        names = source.applied if "" in deleted.types else deleted.types
        applied = [offsets for name in names for offsets in source.applied.get(name, {}).values()]
        if is_affected or any(offsets.get(partition, -1) >= first for offsets in applied):
            raise StoreError(
                f"the stream {marker.stream!r} of {source.topic} was deleted, and the view {self.view} may contain its "
                f"events. Add a handler with `on(Deleted)` that removes them, or {HOW_TO_REBUILD}"
            )

    def warn_of_skipped_types(self, live: Lineage, built: Lineage | None) -> None:
        """Warn if a view's new version skips a type that the live version has applied, and that `skips` does not list.

        `live` and `built` record which types the live and the new version have applied. `built` is None for a rebuild
        in place, where this check runs before any event is read.
        """
        lost = set()
        for topic_id in live.sources.keys() & self.inputs.keys():
            for name, types in live.sources[topic_id].applied.items():
                if built is None:
                    is_lost = not self.inputs[topic_id].may_handle(name)
                else:
                    # Not every skipped event is a mistake. An upcaster may drop events on purpose, or split off a new
                    # type that needs no handler.
                    new = built.sources[topic_id]
                    skipped = {decoded for decoded, offsets in new.skipped.get(name, {}).items() if offsets}
                    is_lost = bool(skipped & types.keys() if name in new.applied else skipped - {DROPPED})
                if is_lost and name not in (*self.skips, DELETED_TYPE, FORGOTTEN_TYPE):
                    lost.add(name)
        if lost:
            log.warning(
                "the new version of the view %s skips the types %s, which the previous version has applied. If the "
                "view needs them, add their handlers, or an upcaster for a renamed type, and raise its version again. "
                "Otherwise, pass skips=%s to its Projection to turn this warning off",
                self.view,
                sorted(lost),
                sorted({*self.skips, *lost}, key=str),
            )

    def _park(self, chunk: Chunk, connection: Connection, lineage: Lineage, error: str) -> list[Record]:
        """Park (set aside) the failed record, and any record whose stream has a parked event. Return the rest.

        `Deleted` and `Forgotten` events are never parked. Raise StoreError if `max_parked` would be exceeded.
        """
        topic_id = chunk.position.topic_id
        source = lineage.sources[topic_id]
        streams = self.parked.streams(connection, topic_id)
        passed = []
        parked = []
        for record in chunk.records:
            stored, events = record
            if stored.type in (DELETED_TYPE, FORGOTTEN_TYPE):  # Never park these: erasure must not be delayed.
                if stored.type == DELETED_TYPE and stored.stream in streams:
                    lineage.parked -= self.parked.remove_stream(connection, topic_id, stored.stream)
                passed.append(record)
            elif stored.stream in streams or (error and events):
                parked.append((stored, "" if stored.stream in streams else error))
                streams.add(stored.stream)
                source.settle(stored.partition, stored.offset + 1)
            else:
                passed.append(record)
        if parked:
            lineage.parked += len(parked)
            if lineage.parked > self.max_parked:
                raise StoreError(
                    f"the view {self.view} cannot park an event of stream {parked[-1][0].stream!r} without exceeding "
                    f"max_parked={self.max_parked}. Replay or discard its parked events with `moldau eventstore "
                    "view`, or raise max_parked. Then run the projection again"
                )
            self.parked.add(connection, source.topic, topic_id, parked)
        return passed
