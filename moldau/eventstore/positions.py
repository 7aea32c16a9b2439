"""The position of a reader of all events: an offset per partition and the topic id. As text:

3,0,5@0f6c…   the offsets, then the topic's id in hex
3,0,5         without an id: accepted for any topic with as many partitions
"""

from __future__ import annotations

from typing import NamedTuple, Self


class _Offsets(NamedTuple):
    offsets: tuple[int, ...]


class Position(_Offsets):
    """The next offset of each partition. `str` serializes it and `parse` reads it back.

    `topic_id` is empty if unknown. It is not a field of the tuple, so positions unpack, compare and sort by offsets.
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
        """Raises ValueError."""
        offsets, _, topic_id = text.strip().partition("@")
        return cls(tuple(int(part) for part in offsets.split(",")), topic_id)

    def behind(self, partition: int, next_offset: int) -> Position:
        """The position with another offset for one partition."""
        offsets = self.offsets
        return Position((*offsets[:partition], next_offset, *offsets[partition + 1 :]), self.topic_id)

    def has_reached(self, other: Position) -> bool:
        """Whether no partition is before `other`. Comparing with `>=` would only sort."""
        return self.lag(other) == 0

    def lag(self, end: Position) -> int:
        """The offsets that are left until `end`, in all partitions."""
        return sum(max(0, last - at) for at, last in zip(self.offsets, end.offsets, strict=True))
