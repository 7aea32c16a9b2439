"""Defines how far event time has advanced. Operators pass this on, and store it with their state."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

UNKNOWN = -(1 << 62)  # below every timestamp
FUTURE = 1 << 62  # replaces the stream time of a record that is too far ahead of the clock


class TimeProgress(NamedTuple):
    """How far the time of a partition or a step has advanced.

    `shown` is the time that the data has reached. Windows that end before it are final. `closing` also includes idle
    time. Windows that end before it get a result, which may be corrected later. `ended` says that a run with `--once`
    has read everything.

    `read_ms` is a wall-clock time. All source records that existed at that time have been processed. It is sent only
    to the steps that lead to a condition on now().

    `drained` says that all records so far were sent. Rows need not wait for such a sender, but timers wait until it is
    idle. It is set only if the program does not await quiet partitions.
    """

    shown: int = UNKNOWN
    closing: int = UNKNOWN
    idle: bool = False
    ended: bool = False
    read_ms: int = UNKNOWN
    drained: bool = False

    def held_back(self, time: int) -> TimeProgress:
        """Return this progress capped at `time`, for an operator that still has rows to emit for that time."""
        return TimeProgress(min(self.shown, time), min(self.closing, time))

    def silent(self) -> TimeProgress:
        """Return this progress for a sender that has stopped reporting, and may have unread records by now."""
        return TimeProgress(self.shown, self.closing, read_ms=self.read_ms)


def combined_progress(sources: Collection[TimeProgress], *, in_step: bool = False) -> TimeProgress:
    """Combine the progress of several partitions. An idle partition keeps no window open.

    `in_step` says that the partitions get the same times from their input. One with an earlier time is then behind,
    even if it is idle.
    """
    active = [time.closing for time in sources if not time.idle]
    if in_step:
        closing = min(time.closing for time in sources)
    else:
        closing = min(active) if active else max(time.closing for time in sources)
    ended = all(time.ended for time in sources)
    read_ms = min(time.read_ms for time in sources)
    drained = all(time.drained for time in sources)
    return TimeProgress(min(time.shown for time in sources), closing, not active, ended, read_ms, drained)
