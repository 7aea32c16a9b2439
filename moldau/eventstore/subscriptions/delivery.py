"""Defines a delivery: one event on its way to a handler.

Each delivery belongs to a lane, within which events stay in order. For a subscription, a lane is a stream. For a
process manager, it is a process (one instance of the workflow, such as one order).
"""

from __future__ import annotations

from typing import NamedTuple

from moldau.eventstore.logs.log import StoredEvent


class Delivery(NamedTuple):
    """One event to pass to a handler. Events with the same `lane` (a stream or a workflow instance) stay in order.

    An upcaster can split a record into several events. `parts` is then the number of those events, and `part` is this
    event's index. `part` is None if the record was not split. `is_late` means that later events may already have been
    handled. If `is_routed` is false, the workflow instance is unknown, so the event's stream is used as its lane.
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
        f"an upcaster that split an event into {before} parts now returns {now}, so it is unknown which parts were "
        "handled. Make the upcaster return the former parts, and replay the event"
    )
