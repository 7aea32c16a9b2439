"""The position of a reader of all events: an offset per partition and the topic id. As text:

3,0,5@0f6c…   the offsets, then the topic's id in hex
3,0,5         without an id: accepted for any topic with as many partitions
"""

from __future__ import annotations

from typing import NamedTuple, Self


class _Offsets(NamedTuple):
    offsets: tuple[int, ...]


class Position(_Offsets):
    """A place in a store's events, as the next offset to read in each partition.

    Store it as `str(position)`, and restore it with `parse`. Positions compare and sort by their offsets alone.

    Attributes:
        offsets: The next offset of each partition, by partition number.
        topic_id: The id of the topic. If it is empty, the position is not checked against the store's topic id.

    Example:
        >>> position = Position.parse("3,0,5")
        >>> position.lag(Position((4, 2, 5))), position.has_reached(Position((1, 0, 5)))
        (3, True)
    """

    topic_id: str = ""

    def __new__(cls, offsets: tuple[int, ...], topic_id: str = "") -> Self:
        position = tuple.__new__(cls, (offsets,))
        position.topic_id = topic_id
        return position

    def __str__(self) -> str:
        offsets = ",".join(map(str, self.offsets))
        return f"{offsets}@{self.topic_id}" if self.topic_id else offsets

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the position that `str(position)` has written.

        Args:
            text: The offsets separated by commas, optionally followed by "@" and the topic id.

        Raises:
            ValueError: The text is not a position.
        """
        offsets, _, topic_id = text.strip().partition("@")
        return cls(tuple(int(part) for part in offsets.split(",")), topic_id)

    def behind(self, partition: int, next_offset: int) -> Position:
        """Return a copy of the position with a different offset for one partition.

        Args:
            partition: The number of the partition.
            next_offset: Its new offset.
        """
        offsets = self.offsets
        return Position((*offsets[:partition], next_offset, *offsets[partition + 1 :]), self.topic_id)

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
            end: A position of the same topic. A partition in which it is earlier counts as 0.

        Raises:
            ValueError: The positions have different numbers of partitions.
        """
        return sum(max(0, last - at) for at, last in zip(self.offsets, end.offsets, strict=True))
