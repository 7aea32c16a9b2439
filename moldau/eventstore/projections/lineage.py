"""Defines the lineage of a view, which describes how the view was built.

It identifies the code, the event stores, and the event types that were applied or skipped.

The lineage is stored as JSON in `moldau_projection_lineage`, in the transaction that moves the checkpoint.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

import msgspec

from moldau.core.base.decoding import prepared
from moldau.core.protocol.event_records import id_in_receipt
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.positions import CHECKSUM_LENGTH, Position, id_checksum

# This placeholder for the topic id keeps earlier releases from running a view that they do not support. Such a view
# reads several stores, or has parked events (failed events that were set aside).
EXTENDED = "see-lineage"

# These placeholders are stored instead of a type name if a record was not decoded to any event.
UNKNOWN = "moldau.unknown"
DROPPED = "moldau.dropped"  # an upcaster returned no event

# For each recent offset, the view remembers a checksum of the write id. This is the number of such offsets over all
# partitions of a store. It is small, because each transaction rewrites the whole lineage.
RECENT_OFFSETS = 400
_RECENT_OFFSETS_MIN = 25  # for each partition
# The checksum for an unread offset, such as a transaction marker or an event of a deleted stream.
_NOT_READ = "-" * CHECKSUM_LENGTH

Offsets = dict[int, int]  # by partition
TypeOffsets = dict[str, dict[str, Offsets]]  # by stored name, then by the name of the type that it was decoded to


class Source(msgspec.Struct, omit_defaults=True):
    """What a view has read of one store.

    Attributes:
        topic: The topic's name, for messages.
        place: The view's `Position` in the store, in its text form.
        began: The topic's end offsets when the view first ran. The view never saw streams deleted before then.
        applied: The last offset of each type that was passed to a handler.
        skipped: The first offset of each type that was skipped.
        settled: The lowest offset to which the view may rewind. Earlier events may already be applied or parked.
        unrecorded: The offset up to which an earlier release of Moldau may have read without recording types.
        undelivered: The offset from which stream deletions (`Deleted`) were not passed to a handler.
        recent: For each partition, an offset and the checksums of the write ids just before it, as one string.
        code: The fingerprints of the tables, handlers and upcasters that have built the view; see `edits.py`.
    """

    topic: str
    place: str
    began: Offsets = {}
    applied: TypeOffsets = {}
    skipped: TypeOffsets = {}
    settled: Offsets = {}
    unrecorded: Offsets = {}
    undelivered: Offsets = {}
    recent: dict[int, tuple[int, str]] = {}
    code: dict[str, str] = {}

    @classmethod
    def unread(cls, topic: str, end: Position) -> Source:
        """Return the entry for a store that the view has not read yet. `end` is the topic's current end."""
        return cls(topic, str(Position((0,) * len(end.offsets), end.topic_id)), dict(enumerate(end.offsets)))

    @property
    def position(self) -> Position:
        return Position.parse(self.place)

    def note_applied(self, name: str, decoded: str, partition: int, offset: int) -> None:
        """Record that a view has applied an event, keeping the highest offset per event type and partition."""
        offsets = self.applied.setdefault(name, {}).setdefault(decoded, {})
        offsets[partition] = max(offset, offsets.get(partition, offset))
        self.settle(partition, offset + 1)

    def note_skipped(self, name: str, decoded: str, partition: int, offset: int) -> None:
        offsets = self.skipped.setdefault(name, {}).setdefault(decoded, {})
        offsets[partition] = min(offset, offsets.get(partition, offset))

    def note_writes(self, records: Sequence[StoredEvent], position: Position) -> None:
        """Remember a checksum of the write id of each recent record before `position`.

        `has_other_write` uses the checksums to detect lost writes. The records must be from one partition.
        """
        if not records:
            return
        partition = records[0].partition
        kept = max(_RECENT_OFFSETS_MIN, RECENT_OFFSETS // len(position.offsets))
        noted_end, text = self.recent.get(partition, (0, ""))
        end = min(position.offsets[partition], records[-1].offset + 1)
        start = max(noted_end, end - kept)
        first, stop = (bisect_left(records, offset, key=lambda stored: stored.offset) for offset in (start, end))
        # A receipt is a record that stores the result of a write. Its id header may differ between attempts, so take
        # the write's id from the receipt's stream name instead.
        ids = {stored.offset: id_in_receipt(stored.stream) or stored.id for stored in records[first:stop]}
        text += "".join([id_checksum(ids[offset]) if offset in ids else _NOT_READ for offset in range(start, end)])
        self.recent[partition] = max(noted_end, end), text[-kept * CHECKSUM_LENGTH :]

    def has_other_write(self, write: Position) -> bool:
        """Return whether the view has read a different record at the offset where a write ended.

        `write` is the position that the write returned. Two writes can have the same offset only if the log has lost
        one of them.
        """
        for partition, (end, text) in self.recent.items() if write.write_checksum else ():
            index = len(text) - (end - write.offsets[partition] + 1) * CHECKSUM_LENGTH
            if index >= 0 and text[index : index + CHECKSUM_LENGTH] not in ("", _NOT_READ, write.write_checksum):
                return True
        return False

    def settle(self, partition: int, next_offset: int) -> None:
        """Record that a view must never rewind before `next_offset`, because it may have handled those events."""
        self.settled[partition] = max(next_offset, self.settled.get(partition, 0))

    def rewind(self, partition: int, position: Position) -> None:
        """Move back to `position`, and forget the events that were skipped from there on in `partition`."""
        self.place = str(position)
        self.recent.pop(partition, None)
        for offsets in [self.undelivered, *(offsets for types in self.skipped.values() for offsets in types.values())]:
            if offsets.get(partition, -1) >= position.offsets[partition]:
                del offsets[partition]


class Lineage(msgspec.Struct, omit_defaults=True):
    """The record of what one version of a view was built from.

    `sources` is keyed by topic id. `parked` counts the version's rows in `moldau_projection_parked`.
    """

    sources: dict[str, Source]
    parked: int = 0

    def checkpoint(self) -> tuple[str, Position]:
        """Return the topic id and the position to store in the checkpoint's row.

        If the view has several stores, or has failed events that were set aside (parked), return `EXTENDED` instead of
        the topic id. Earlier releases of Moldau support neither feature. They do not know this id, and so refuse to run
        the view.
        """
        topic = EXTENDED if self.parked or len(self.sources) > 1 else next(iter(self.sources))
        return topic, joined([source.position for source in self.sources.values()])

    def leads_to(self, topic: str, position: Position) -> bool:
        """Return whether a stored checkpoint is for the same topic, and at or after this lineage's position."""
        if not self.sources:
            return False
        own_topic, own = self.checkpoint()
        return topic == own_topic and len(own.offsets) == len(position.offsets) and position.has_reached(own)

    def copy(self) -> Lineage:
        return msgspec.json.decode(msgspec.json.encode(self), type=prepared(Lineage))


def joined(positions: Sequence[Position]) -> Position:
    """Concatenate the offsets of several stores into one position."""
    return Position(tuple(offset for position in positions for offset in position.offsets))
