"""Defines a view's lineage: the record of its code, its stores, and the event types that it applied or skipped.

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

EXTENDED = "see-lineage"  # stored instead of the topic id if a view has several stores or parked events

# These placeholders are stored instead of a type name if a record was not decoded to any event.
UNKNOWN = "moldau.unknown"
DROPPED = "moldau.dropped"  # an upcaster returned no event

# The number of write checksums kept per store, divided among its partitions. It is small, because each transaction
# writes the whole lineage.
RECENT_OFFSETS = 400
_RECENT_OFFSETS_MIN = 25  # for each partition
_NOT_READ = "-" * CHECKSUM_LENGTH  # the placeholder checksum for a transaction marker or a deleted stream's event

Offsets = dict[int, int]  # by partition
TypeOffsets = dict[str, dict[str, Offsets]]  # by stored name, then by the name of the type that it was decoded to


class Source(msgspec.Struct, omit_defaults=True):
    """What a view has read of one store.

    Attributes:
        topic: The topic's name, for messages.
        place: The text of the position, with the topic's id and the anchors.
        began: The topic's end offsets when the view first ran. The view never saw streams deleted before then.
        applied: The last offset of each type that was passed to a handler.
        skipped: The first offset of each type that was skipped.
        settled: The offset before which events may have been applied or parked. A rewind must not go further back.
        unrecorded: The offset up to which an earlier release of Moldau may have read without recording types.
        undelivered: The offset from which no `Deleted` was passed to a handler.
        recent: For each partition, an end offset and the concatenated write checksums of the preceding records.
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
        offsets = self.applied.setdefault(name, {}).setdefault(decoded, {})
        offsets[partition] = max(offset, offsets.get(partition, offset))
        self.settle(partition, offset + 1)

    def note_skipped(self, name: str, decoded: str, partition: int, offset: int) -> None:
        offsets = self.skipped.setdefault(name, {}).setdefault(decoded, {})
        offsets[partition] = min(offset, offsets.get(partition, offset))

    def note_writes(self, records: Sequence[StoredEvent], position: Position) -> None:
        """Store checksums of the write ids at the last offsets before `position`, so that lost writes can be detected.

        The records must be from one partition.
        """
        if not records:
            return
        partition, kept = records[0].partition, max(_RECENT_OFFSETS_MIN, RECENT_OFFSETS // len(position.offsets))
        noted_end, text = self.recent.get(partition, (0, ""))
        end = min(position.offsets[partition], records[-1].offset + 1)
        start = max(noted_end, end - kept)
        first, stop = (bisect_left(records, offset, key=lambda stored: stored.offset) for offset in (start, end))
        # For a receipt, take the write's id from the stream name, because its id header may identify only one attempt.
        ids = {stored.offset: id_in_receipt(stored.stream) or stored.id for stored in records[first:stop]}
        text += "".join([id_checksum(ids[offset]) if offset in ids else _NOT_READ for offset in range(start, end)])
        self.recent[partition] = max(noted_end, end), text[-kept * CHECKSUM_LENGTH :]

    def has_other_write(self, write: Position) -> bool:
        """Return whether the view read a different write at the offset where `write` ends.

        Two writes can have the same offset only if the log has lost one of them.
        """
        for partition, (end, text) in self.recent.items() if write.write_checksum else ():
            index = len(text) - (end - write.offsets[partition] + 1) * CHECKSUM_LENGTH
            if index >= 0 and text[index : index + CHECKSUM_LENGTH] not in ("", _NOT_READ, write.write_checksum):
                return True
        return False

    def settle(self, partition: int, next_offset: int) -> None:
        """Record that events before `next_offset` may have been applied or parked, so they must not be read again."""
        self.settled[partition] = max(next_offset, self.settled.get(partition, 0))

    def rewind(self, partition: int, position: Position) -> None:
        """Move back to `position`, and forget the events that were skipped after it in `partition`."""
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

        With several stores or parked events, `EXTENDED` replaces the id. This stops earlier releases, which would
        ignore both features.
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
