"""Before a view continues, it checks what it was built from against the stores and the current handlers.

A view records the types that it skips, even those that the store does not know. A later release may handle such a type,
directly or through an upcaster. It goes back and applies the skipped events if no event of that partition was applied
or parked since the first of them. Otherwise it stops, and asks for a rebuild or a higher `version`. This also holds
while both releases run. To avoid the rebuild, deploy the projection before the writers. An unfinished build starts
again by itself.

A view without a `Deleted` handler stops at a deletion if it may have applied events of that stream. Add the handler, or
rebuild the view. Streams with only other types, and streams that were deleted before the build began, do not stop it. A
handler that you add later first gets the deletions that the view has passed.

If the store no longer has the last record that the view read, the view raises `EventsLost`, even if new events have the
same offsets. Every later run and `wait_for` raise it too, until you rebuild the view or raise its version.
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
    """For one store, during one run."""

    def __init__(self, intake: Intake, input: Input) -> None:
        self._intake, self._input, self._log = intake, input, input.store.parts.log
        self._checked: set[tuple[str, str, int, int]] = set()  # skipped types that this release does not handle either

    async def resume(self, source: Source, checkpoint: Position, *, is_recorded: bool) -> list[Recorded]:
        """Bring `source` up to date, and return the events that must be applied with it.

        `checkpoint` is ahead of `source` if an earlier release has advanced it. Unless the lineage `is_recorded`, that
        may also have been this release. Raises EventsLost, and StoreError if the view needs a rebuild or a handler.
        """
        input, feed = self._input, EventFeed(self._input.store.parts)
        await feed.require_reachable(source.position, input.end)
        gaps: dict[int, int] = {}
        if checkpoint != source.position:
            await feed.require_reachable(checkpoint, input.end)
            gaps = await self._adopt(source, checkpoint)
        await self._rewind_to_missed(source)
        input.start = source.position
        return await self._missed_deletions(source, gaps) if is_recorded else []

    async def _adopt(self, source: Source, checkpoint: Position) -> dict[int, int]:
        """Return, by partition, the offset from which another release has read."""
        gaps = {}
        for partition, (known, offset) in enumerate(zip(source.position.offsets, checkpoint.offsets, strict=True)):
            if known < offset:
                gaps[partition] = known
                source.place = str(await self._moved(source.position, partition, offset))
                source.unrecorded[partition] = offset
                source.settle(partition, offset)
        return gaps

    async def _moved(self, position: Position, partition: int, offset: int) -> Position:
        anchor = await anchor_before(self._log, partition, offset)
        return position.behind(partition, offset, anchor and newer(position.anchors[partition], anchor))

    async def _rewind_to_missed(self, source: Source) -> None:
        """Going back is certainly right only if nothing was applied since: handlers may rely on the order."""
        skipped = [
            (offset, name, decoded, partition)
            for name, types in source.skipped.items()
            for decoded, offsets in types.items()
            for partition, offset in offsets.items()
            if self._input.may_handle(name) and (name, decoded, partition, offset) not in self._checked
        ]
        for first, name, decoded, partition in sorted(skipped):
            if first >= source.position.offsets[partition]:
                continue  # it will be read again
            if (offset := await self._first_missed(source, name, decoded, partition, first)) is None:
                continue
            place = f"offset {offset} of {source.topic}-{partition}"
            if offset < source.settled.get(partition, 0):
                raise ViewOutdated(
                    f"the view {self._intake.view} lacks events of type {name!r}, the first at {place}: a release that "
                    f"did not handle them has skipped them. Stop that release, and {HOW_TO_REBUILD}"
                )
            log.info("view %s: going back to %s for the skipped events of type %r", self._intake.view, place, name)
            source.rewind(partition, await self._moved(source.position, partition, offset))

    async def _first_missed(self, source: Source, name: str, decoded: str, partition: int, first: int) -> int | None:
        """The offset of the first skipped event of a type that has a handler now.

        Only running an upcaster tells what it returns. The results replace the note, so the log is searched once.
        """
        input = self._input
        kind = input.codec.class_of(decoded)
        is_sample = decoded == DROPPED or (kind is not None and not input.handles(kind))  # for a changed upcaster
        # An upcaster may return a handled type for some events, or as one of several parts. These were not skipped.
        applied = set() if decoded in (name, UNKNOWN, DROPPED) else source.applied.get(name, {}).keys() - {decoded}
        if applied and name not in input.codec.upcast:
            return None  # an older release, which handles as a whole what the newer one splits
        if is_sample:
            stop = first + 1
        else:
            stop = source.position.offsets[partition]
            source.skipped[name][decoded].pop(partition, None)
        reader = input.reader(partition, first)
        while reader.offset < stop:
            page = await reader.read(advances=True)
            if page.start_offset > first and not is_sample:
                return first  # trimmed, so nothing shows that the view is complete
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
        """A marker can be applied late without breaking its stream's order, because it is that stream's last event."""
        input, late = self._input, list[Recorded]()
        is_handled = input.handles(Deleted)
        for partition, first in ({**gaps, **source.undelivered} if is_handled else gaps).items():
            for marker in await self._markers(partition, first, source.position.offsets[partition]):
                late += self._intake.note(input, source, [(marker, await input.decode(marker))])
        if is_handled:
            source.undelivered.clear()
        return late

    async def _markers(self, partition: int, first: int, stop: int) -> list[StoredEvent]:
        """The partition's list of deletions says where to look: an entry is next to its marker."""
        deletions = (await self._log.deleted_since(partition, max(0, first - 1))).streams
        markers, offset = [], first
        for entry in sorted(deletion.offset for deletion in deletions.values()):
            offset = max(offset, entry - 1)
            while offset < min(stop, entry + 2):
                page = await fetch_past(self._log, partition, offset)
                markers += [stored for stored in page.events if stored.type == DELETED_TYPE and stored.offset < stop]
                offset = page.next_offset
        return markers
