"""Defines the frame of a window function, and computes how far it reaches from the current row."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import NamedTuple

Offset = int | float | Decimal | timedelta


@dataclass(frozen=True, slots=True)
class Frame:
    """The rows around the current one that `running` and `nth_value` read.

    `Frame(-2, 0)` is the current row and the two before it. Rows that are equal in `order_by` are called peers.

    Args:
        start: The offset of the first row, which is negative for an earlier one. None is the start of the group.
        end: The offset of the last row. None is the end of the group.
        unit: What the offsets count. "rows" counts rows, and "groups" counts sets of peers. With "range", they are
            differences in the value of `order_by`: numbers, or `timedelta`s for dates and times.
        exclude: "row" leaves out the current row, "ties" its peers, and "group" both.

    Raises:
        ValueError: An option is not valid.
    """

    start: Offset | None = None
    end: Offset | None = 0
    unit: str = "rows"
    exclude: str | None = None

    def __post_init__(self) -> None:
        if self.unit not in ("rows", "groups", "range"):
            raise ValueError(f"unit must be 'rows', 'groups' or 'range', not {self.unit!r}")
        if self.exclude not in (None, "row", "ties", "group"):
            raise ValueError(f"exclude must be 'row', 'ties', 'group' or None, not {self.exclude!r}")
        for offset in (self.start, self.end):
            if offset is not None and not isinstance(offset, Offset if self.unit == "range" else int):
                raise ValueError(f"{offset!r} is not an offset for unit={self.unit!r}")
            if isinstance(offset, float | Decimal) and not Decimal(offset).is_finite():
                raise ValueError(f"an offset must be finite, not {offset}: None stands for no bound")


class Reach(NamedTuple):
    """How far window functions read from the current row, in one direction.

    A row is within reach if it is within any of three limits:

    - `rows` is a number of rows.
    - `distance` is a difference in the sort key.
    - `groups` is a number of peer groups (rows with equal sort keys). A value of 0 covers only the current row's group,
      and -1 covers no group.
    """

    rows: int = 0
    groups: int = -1
    distance: float = 0
    is_unbounded: bool = False

    def including(self, other: Reach) -> Reach:
        """Return the smallest reach that covers both this one and `other`."""
        return Reach._make(map(max, self, other))


UNBOUNDED = Reach(is_unbounded=True)


class Bounds(NamedTuple):
    """A `Frame` whose offsets are plain numbers.

    With the unit "range", the offsets use the same unit as the stored values of the `order_by` column.
    """

    start: float | None
    end: float | None
    unit: str
    exclude: str | None

    def reach(self, direction: int) -> Reach:
        """Return how far the frame reaches back (-1) or ahead (1). An unbounded end of the frame is ignored."""
        offset = max([0, *(direction * bound for bound in (self.start, self.end) if bound is not None)])
        if self.unit == "rows":
            return Reach(rows=int(offset), groups=0 if self.exclude in ("ties", "group") else -1)
        if self.unit == "groups":
            return Reach(groups=int(offset))
        # Double a float offset, as a safety margin. Rounding can move the bound, but never by more than the offset.
        return Reach(groups=0, distance=2 * offset if isinstance(offset, float) else offset)
