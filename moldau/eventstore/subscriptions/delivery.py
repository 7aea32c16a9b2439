"""Defines a delivery: one event on its way to a handler.

Each delivery belongs to a lane, within which events stay in order. A subscription's lanes are streams, and a process
manager's lanes are processes.
"""

from __future__ import annotations

from typing import NamedTuple

from moldau.eventstore.logs.log import StoredEvent


class Delivery(NamedTuple):
    """One event to pass to a handler, in order within `lane`, which is a stream or a process.

    `part` is the event's index among the `parts` of a split record, or None for a whole record. `is_late` means that
    later events may already have been handled. If `is_routed` is false, the process is unknown, and the lane is the
    stream.
    """

    stored: StoredEvent
    lane: str
    part: int | None = None
    is_late: bool = False
    is_routed: bool = True
    parts: int = 0

    @property
    def order(self) -> tuple[int, int]:
        return self.stored.offset, self.part or 0


def changed_split(before: int, now: int) -> str:
    """Return an error message if an upcaster now splits an event into a different number of parts, or else "".

    `before` is 0 if the earlier number is unknown.
    """
    if before in (0, now):
        return ""
    return (
        f"an upcaster that split an event into {before} parts now returns {now}, so it is unknown which were handled. "
        "Make the upcaster return the former parts, and replay the event"
    )
