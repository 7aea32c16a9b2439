"""Checks a view against its stores and its current handlers before it resumes.

- If a skipped event type now has a handler, the view rewinds to apply those events. This is safe only if no later event
  of the partition was applied or parked. Otherwise, the view must be rebuilt.
- A newly added `Deleted` handler first gets the deletions that the view has already passed.
- If the store no longer has the last record that the view read, `EventsLost` is raised.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from moldau.core.protocol.event_records import DELETED_TYPE
from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.feed import EventFeed
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.positions import Position, newer
from moldau.eventstore.projections.checkpoints import HOW_TO_REBUILD, ViewOutdated
from moldau.eventstore.projections.inputs import Input
from moldau.eventstore.projections.intake import Intake
from moldau.eventstore.projections.lineage import DROPPED, UNKNOWN, Source
from moldau.eventstore.reading.loss_check import anchor_before, fetch_past
from moldau.eventstore.records import Recorded

log = logging.getLogger("moldau.eventstore")


class Resumer:
    """Prepares a view to resume reading one store."""

    def __init__(self, intake: Intake, input: Input) -> None:
        self._intake = intake
        self._input = input
        self._log = input.store.parts.log
        # The skipped events that were already checked, and for which the current code has no handler either.
        self._checked: set[tuple[str, str, int, int]] = set()

    async def resume(self, source: Source, checkpoint: Position, *, is_recorded: bool) -> list[Recorded]:
        """Prepare the view to continue at `checkpoint`. Return the `Deleted` events that it has missed.

        `source` describes what the view has read, and is updated here. It can be behind `checkpoint`, because earlier
        releases of Moldau advanced only the checkpoint. If the database does not store `source`, `is_recorded` is false
        and the result is empty.

        Raise EventsLost if the store has lost events, and StoreError if the view needs a rebuild or a handler.
        """
        input = self._input
        feed = EventFeed(self._input.store.parts)
        await feed.require_reachable(source.position, input.end)
        gaps: dict[int, int] = {}
        if checkpoint != source.position:
            await feed.require_reachable(checkpoint, input.end)
            gaps = await self._adopt(source, checkpoint)
        await self._rewind_to_missed(source)
        input.start = source.position
        return await self._missed_deletions(source, gaps) if is_recorded else []

    async def _adopt(self, source: Source, checkpoint: Position) -> dict[int, int]:
        """Advance `source` to the checkpoint, and return the previous offset of each partition that moved."""
        gaps = {}
        for partition, (known, offset) in enumerate(zip(source.position.offsets, checkpoint.offsets, strict=True)):
            if known < offset:
                gaps[partition] = known
                source.place = str(await self._moved(source.position, partition, offset))
                source.unrecorded[partition] = offset
                source.settle(partition, offset)
        return gaps

    async def _moved(self, position: Position, partition: int, offset: int) -> Position:
        """Return `position` with one partition moved to `offset`.

        Include the checksum of the record before `offset`.
        """
        anchor = await anchor_before(self._log, partition, offset)
        return position.behind(partition, offset, anchor and newer(position.anchors[partition], anchor))

    async def _rewind_to_missed(self, source: Source) -> None:
        """Rewind the view to the first skipped events whose type now has a handler.

        Raise ViewOutdated if later events may already be applied or parked, because handlers may rely on the order.
        """
        skipped = [
            (offset, name, decoded, partition)
            for name, types in source.skipped.items()
            for decoded, offsets in types.items()
            for partition, offset in offsets.items()
            if self._input.may_handle(name) and (name, decoded, partition, offset) not in self._checked
        ]
        for first, name, decoded, partition in sorted(skipped):
            if first >= source.position.offsets[partition]:
                continue  # The view was already rewound to before this event.
            if (offset := await self._first_missed(source, name, decoded, partition, first)) is None:
                continue
            place = f"offset {offset} of {source.topic}-{partition}"
            if offset < source.settled.get(partition, 0):
                raise ViewOutdated(
                    f"the view {self._intake.view} lacks events of type {name!r}, the first at {place}: a release that "
                    f"had no handler for this type has skipped them. Stop that release, and {HOW_TO_REBUILD}"
                )
            log.info("view %s: going back to %s for the skipped events of type %r", self._intake.view, place, name)
            source.rewind(partition, await self._moved(source.position, partition, offset))

    async def _first_missed(self, source: Source, name: str, decoded: str, partition: int, first: int) -> int | None:
        """Return the offset of the first skipped event of type `name` that now has a handler, or None.

        The events must be read and decoded, because an upcaster may turn them into any type. The decoded types are
        stored in `source`, so that the log is searched only once.
        """
        input = self._input
        kind = input.codec.class_of(decoded)
        # `decoded` is the type that these events were decoded to when the view skipped them. If that type still has no
        # handler, decode only the first event, to test whether the upcaster has changed.
        is_sample = decoded == DROPPED or (kind is not None and not input.handles(kind))
        # An upcaster may turn one stored type into several types. Exclude the types that the view has already applied.
        applied = set() if decoded in (name, UNKNOWN, DROPPED) else source.applied.get(name, {}).keys() - {decoded}
        if applied and name not in input.codec.upcast:
            # Skip the check. A newer version of the application has split these events with an upcaster, and the
            # running version lacks that upcaster.
            return None
        if is_sample:
            stop = first + 1
        else:
            stop = source.position.offsets[partition]
            source.skipped[name][decoded].pop(partition, None)
        reader = input.reader(partition, first)
        while reader.offset < stop:
            page = await reader.read(advances=True)
            if page.start_offset > first and not is_sample:
                return first  # Retention has deleted the events, so assume that the view needed them.
            for stored in page.events:
                if stored.offset >= stop or input.codec.type_of(stored) != name:
                    continue
                events = await input.decode(stored)
                kinds = {input.name_of(type(recorded.event)): type(recorded.event) for recorded in events or ()}
                if any(input.handles(kinds[result]) for result in kinds.keys() - applied):
                    return stored.offset
                for result in kinds.keys() - applied if kinds else [UNKNOWN if events is None else DROPPED]:
                    source.note_skipped(name, result, partition, stored.offset)
        if is_sample:
            self._checked.add((name, decoded, partition, first))
        return None

    async def _missed_deletions(self, source: Source, gaps: Mapping[int, int]) -> list[Recorded]:
        """Return the `Deleted` events that the view skipped earlier, but now has a handler for.

        It is safe to apply them late, because a `Deleted` event is always the last event of its stream.
        """
        input = self._input
        late = list[Recorded]()
        is_handled = input.handles(Deleted)
        for partition, first in ({**gaps, **source.undelivered} if is_handled else gaps).items():
            for marker in await self._markers(partition, first, source.position.offsets[partition]):
                late += self._intake.note(input, source, [(marker, await input.decode(marker))])
        if is_handled:
            source.undelivered.clear()
        return late

    async def _markers(self, partition: int, first: int, stop: int) -> list[StoredEvent]:
        """Return a partition's `Deleted` records from the offset `first` up to `stop`.

        The whole range need not be read. The store keeps a list of deleted streams, and each entry of that list is
        written right next to the stream's `Deleted` record. So only the offsets around these entries are read.
        """
        deletions = (await self._log.deleted_since(partition, max(0, first - 1))).streams
        markers = []
        offset = first
        for entry in sorted(deletion.offset for deletion in deletions.values()):
            offset = max(offset, entry - 1)
            while offset < min(stop, entry + 2):
                page = await fetch_past(self._log, partition, offset)
                markers += [stored for stored in page.events if stored.type == DELETED_TYPE and stored.offset < stop]
                offset = page.next_offset
        return markers
