"""Describes and estimates the progress of a projection."""

from __future__ import annotations

from typing import NamedTuple

from moldau.eventstore.positions import Position


class Progress(NamedTuple):
    """The progress of a projection, as the `progress` function of `Projection.run` receives it.

    It counts offsets, which include stored command results and transaction markers as well as events.

    Attributes:
        done: The number of offsets that have been processed, in all partitions.
        total: The number of offsets up to the end of the topic.
        seconds_left: The estimated time to reach the end, or None if there is no estimate yet.
    """

    done: int
    total: int
    seconds_left: float | None


def estimate(first: Position, position: Position, end: Position, seconds: float) -> Progress:
    """Return the progress towards `end` of a run that took `seconds` to get from `first` to `position`."""
    done = sum(position.offsets)
    left = position.lag(end)
    speed = (done - sum(first.offsets)) / seconds if seconds > 0 else 0
    return Progress(done, done + left, left / speed if speed > 0 else None)
