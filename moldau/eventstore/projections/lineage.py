"""What a version of a view was derived from: its stores, their histories, and the types that it applied and skipped.

It is stored as JSON in `moldau_projection_lineage`, in the transaction that moves the checkpoint.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from moldau.core.base.decoding import prepared
from moldau.eventstore.positions import Position

EXTENDED = "see-lineage"  # in place of a checkpoint's topic id

# In place of the name of a decoded type.
UNKNOWN = "moldau.unknown"
DROPPED = "moldau.dropped"  # an upcaster returned no event

Offsets = dict[int, int]  # by partition
TypeOffsets = dict[str, dict[str, Offsets]]  # by stored name, then by the name of the type that it was decoded to


class Source(msgspec.Struct, omit_defaults=True):
    """What a view has read of one store.

    Attributes:
        topic: The topic's name, for messages.
        place: The text of the position, with the topic's id and the anchors.
        began: The end of the topic when the view began to read it. Earlier deletions were hidden from the start.
        applied: The last offset of each type that was passed to a handler.
        skipped: The first offset of each type that was not.
        settled: The offset before which events may have been applied or parked. A rewind must not go further back.
        unrecorded: The offset before which an earlier release of Moldau may have read events, which records no types.
        undelivered: The offset from which no `Deleted` was passed to a handler.
    """

    topic: str
    place: str
    began: Offsets = {}
    applied: TypeOffsets = {}
    skipped: TypeOffsets = {}
    settled: Offsets = {}
    unrecorded: Offsets = {}
    undelivered: Offsets = {}

    @classmethod
    def unread(cls, topic: str, end: Position) -> Source:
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

    def settle(self, partition: int, next_offset: int) -> None:
        self.settled[partition] = max(next_offset, self.settled.get(partition, 0))

    def rewind(self, partition: int, position: Position) -> None:
        """Go back in one partition, and forget what was skipped from there."""
        self.place = str(position)
        for offsets in [self.undelivered, *(offsets for types in self.skipped.values() for offsets in types.values())]:
            if offsets.get(partition, -1) >= position.offsets[partition]:
                del offsets[partition]


class Lineage(msgspec.Struct, omit_defaults=True):
    """`sources` are by topic id. `parked` counts the version's rows in `moldau_projection_parked`."""

    sources: dict[str, Source]
    parked: int = 0

    def checkpoint(self) -> tuple[str, Position]:
        """The topic and position for the checkpoint's row.

        Earlier releases would ignore further stores and parked events. EXTENDED makes them stop instead.
        """
        topic = EXTENDED if self.parked or len(self.sources) > 1 else next(iter(self.sources))
        return topic, joined([source.position for source in self.sources.values()])

    def leads_to(self, topic: str, position: Position) -> bool:
        """Whether a checkpoint is this lineage's, or can have been advanced from it."""
        if not self.sources:
            return False
        own_topic, own = self.checkpoint()
        return topic == own_topic and len(own.offsets) == len(position.offsets) and position.has_reached(own)

    def copy(self) -> Lineage:
        return msgspec.json.decode(msgspec.json.encode(self), type=prepared(Lineage))


def joined(positions: Sequence[Position]) -> Position:
    """The offsets of several stores, as if they were partitions of one."""
    return Position(tuple(offset for position in positions for offset in position.offsets))
