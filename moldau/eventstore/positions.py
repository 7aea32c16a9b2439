"""Defines a reader's position in a store: an offset for each partition, and the topic id.

A position has these text forms:

3,0,5@0f6c…   the offsets, then the topic's id in hex
3,0,5         without an id: accepted for any topic with as many partitions
3,0,5@0f6c…~2.9ab1…,,4.77e0…   with anchors (the last record read) for partitions 0 and 2
0,0,5@0f6c…!be43   the position after a write, with a checksum of the write's id
"""

from __future__ import annotations

import zlib
from typing import Any, NamedTuple, Self

from moldau.eventstore.logs.log import StoredEvent

CHECKSUM_LENGTH = 4


def id_checksum(id: str) -> str:
    """Return the checksum of a write's id.

    After a data loss, another write can get the same offset. The checksum tells the two writes apart.
    """
    return f"{zlib.crc32(id.encode()) & 0xFFFF:04x}"


def stream_hash(stream: str) -> int:
    return zlib.crc32(stream.encode())


class Anchor(NamedTuple):
    """Identifies a record by checksums, because another record can get its offset after a backup is restored.

    Attributes:
        offset: The offset of the record.
        stream_hash: A checksum of its stream's name.
        digest: A checksum of its offset, version, time and id.
    """

    offset: int
    stream_hash: int
    digest: int

    @classmethod
    def of(cls, stored: StoredEvent) -> Anchor:
        """Return the anchor of a record. It leaves out the value, which differs once personal fields are decrypted.

        For internal use.

        Args:
            stored: The record.
        """
        facts = f"{stored.offset}:{stored.version}:{stored.time_ms}:{stored.id}"
        return cls(stored.offset, stream_hash(stored.stream), zlib.crc32(facts.encode() + stored.import_nonce))

    def __str__(self) -> str:
        return f"{self.offset}.{self.stream_hash:08x}{self.digest:08x}"

    @classmethod
    def parse(cls, text: str) -> Anchor:
        """Return the anchor for a text that `str(anchor)` has produced. For internal use.

        Args:
            text: The offset, a dot, and both checksums in hex.

        Raises:
            ValueError: The text is not an anchor.
        """
        offset, _, hashes = text.partition(".")
        if len(hashes) != 16 or not offset.isdigit():
            raise ValueError(f"{text!r} is not a valid part of a position; it may have been cut off")
        return cls(int(offset), int(hashes[:8], 16), int(hashes[8:], 16))


def newer(one: Anchor | None, other: Anchor) -> Anchor:
    """Return the anchor (a record's offset and checksum) with the higher offset.

    A log always loses its newest records first. So if the newer record still exists, the older one was not lost either.
    """
    return one if one is not None and one.offset > other.offset else other


class _Offsets(NamedTuple):
    offsets: tuple[int, ...]


class Position(_Offsets):
    """A place in a store's events, as the next offset to read in each partition.

    Store it as `str(position)`, and restore it with `parse`. Positions compare and sort by their offsets alone.

    Attributes:
        offsets: The next offset of each partition, by partition number.
        topic_id: The id of the topic. If it is empty, the position is not checked against the store's topic id.
        anchors: For each partition, the last record that was read. It is used to detect a restored backup.
        write_checksum: A checksum of the write that returned this position, or empty. `wait_for` checks it.

    Example:
        >>> position = Position.parse("3,0,5")
        >>> position.lag(Position((4, 2, 5))), position.has_reached(Position((1, 0, 5)))
        (3, True)
    """

    topic_id: str = ""
    write_checksum: str = ""
    _anchors: tuple[Anchor | None, ...] = ()
    # The last record that was read. Its checksums are computed only on demand, because few positions are ever stored.
    _record: StoredEvent | None = None

    def __new__(cls, offsets: tuple[int, ...], topic_id: str = "", anchors: tuple[Anchor | None, ...] = ()) -> Self:
        position = tuple.__new__(cls, (offsets,))
        position.topic_id = topic_id
        if anchors:
            if len(anchors) != len(offsets):
                raise ValueError("a position needs as many anchors as offsets; it may have been cut off")
            position._anchors = anchors
        return position

    @property
    def anchors(self) -> tuple[Anchor | None, ...]:
        """The last record read in each partition, or None. Readers use it to detect that a backup was restored."""
        anchors = list(self._anchors or (None,) * len(self.offsets))
        if (record := self._record) is not None:
            anchors[record.partition] = newer(anchors[record.partition], Anchor.of(record))
        return tuple(anchors)

    def __getstate__(self) -> dict[str, Any]:
        # The record is left out, because it may have personal values.
        return {"topic_id": self.topic_id, "_anchors": self.anchors, "write_checksum": self.write_checksum}

    def __str__(self) -> str:
        offsets = ",".join(map(str, self.offsets))
        text = f"{offsets}@{self.topic_id}" if self.topic_id else offsets
        anchors = self.anchors
        if self.write_checksum:
            text += f"!{self.write_checksum}"
        return f"{text}~{','.join(str(anchor or '') for anchor in anchors)}" if any(anchors) else text

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the position for a text that `str(position)` has produced.

        Args:
            text: The offsets separated by commas, optionally followed by "@" and the topic id, by "!" and a
                write's checksum, and by "~" and the anchors.

        Raises:
            ValueError: The text is not a position.
        """
        place, _, rest = text.strip().partition("~")
        place, _, checksum = place.partition("!")
        if len(checksum) not in (0, CHECKSUM_LENGTH):
            raise ValueError(f"{checksum!r} is not a valid part of a position; it may have been cut off")
        offsets, _, topic_id = place.partition("@")
        anchors = tuple(Anchor.parse(part) if part else None for part in rest.split(",")) if rest else ()
        position = cls(tuple(int(part) for part in offsets.split(",")), topic_id, anchors)
        position.write_checksum = checksum
        return position

    def of_write(self, id: str) -> Position:
        """Return a position with these offsets and the checksum of a write's id. For internal use.

        Args:
            id: The id of the write that ends at these offsets.
        """
        position = Position(self.offsets, self.topic_id)
        position.write_checksum = id_checksum(id)
        return position

    def behind(self, partition: int, next_offset: int, anchor: Anchor | None = None) -> Position:
        """Return a copy of the position with a different offset for one partition.

        Args:
            partition: The number of the partition.
            next_offset: Its new offset.
            anchor: Its new anchor.
        """
        offsets = list(self.offsets)
        anchors = list(self.anchors)
        offsets[partition] = next_offset
        anchors[partition] = anchor
        return Position(tuple(offsets), self.topic_id, tuple(anchors))

    def has_reached(self, other: Position) -> bool:
        """Return whether this position is at or after another one in every partition.

        Use it instead of `>=`, which compares the offsets only as a tuple.

        Args:
            other: A position of the same topic.

        Raises:
            ValueError: The positions have different numbers of partitions.
        """
        return self.lag(other) == 0

    def lag(self, end: Position) -> int:
        """Return the number of offsets that are left until another position, summed over all partitions.

        Args:
            end: A position of the same topic. Partitions that are already past `end` count as 0.

        Raises:
            ValueError: The positions have different numbers of partitions.
        """
        return sum(max(0, last - at) for at, last in zip(self.offsets, end.offsets, strict=True))
