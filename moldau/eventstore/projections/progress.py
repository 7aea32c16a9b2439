"""How far a projection has come."""

from __future__ import annotations

from typing import NamedTuple

from moldau.eventstore.positions import Position


class Progress(NamedTuple):
    """Offsets processed, offsets in total, and the estimated time left."""

    done: int
    total: int
    seconds_left: float | None


def estimate(first: Position, position: Position, end: Position, seconds: float) -> Progress:
    """The progress of a run that took `seconds` from `first` to `position`."""
    done, left = sum(position.offsets), position.lag(end)
    speed = (done - sum(first.offsets)) / seconds if seconds > 0 else 0
    return Progress(done, done + left, left / speed if speed > 0 else None)
