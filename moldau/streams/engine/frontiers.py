"""Tracks how far each task has written its results, so that a rebuild neither repeats nor omits any."""

from __future__ import annotations

import zlib
from typing import NamedTuple

from moldau.streams.dsl.topology import Grouping, SourceNode, Step
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.dsl.windows import FixedWindow
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress


class Frontier(NamedTuple):
    """Records the progress of a task: all results before the stream time `time` have been written.

    `idle` and `ended` have the same meaning as in `TimeProgress`. `time` advances with the clock while the input is
    idle, and can decrease when records arrive again.

    `written` is the stream time just after the newest emitted result that `time` has reached. It never decreases. It is
    unknown for sources, and in state from earlier releases.
    """

    time: int = UNKNOWN
    idle: bool = False
    ended: bool = False
    written: int = UNKNOWN

    def advanced(self, root: Step, progress: TimeProgress, newest: int) -> Frontier:
        """Return the progress of the step `root` after a commit. `newest` is the highest stream time of its results."""
        time = progress.closing
        group = grouping_of(root)
        if time != UNKNOWN and group is not None and isinstance(group.window, FixedWindow):
            # Go back to the start of the first open window, because a rebuild may split it into smaller windows.
            time = group.window.start(time)
        # Let `written` pass the newest result only once `time` has reached that result. An early result or a join match
        # can be later than `time`, but that does not mean that all older results have been written.
        written = newest + 1 if UNKNOWN < newest <= time else min(newest, time)
        return Frontier(time, progress.idle, progress.ended, max(self.written, written))


Frontiers = dict[str, Frontier]  # by `frontier_key`


def flow_name(root: Step) -> str:
    """Return the name of a task's first step if that step is stateful. Return "" for a source."""
    return "" if isinstance(root.what, SourceNode) else root.label


def frontier_key(name: str) -> str:
    """Return a short checksum of a step's name, under which the step's progress is stored.

    The key must be short, because it goes into offset metadata, whose size the brokers limit.
    """
    return f"{zlib.crc32(name.encode()):x}"


def grouping_of(step: Step) -> Grouping | None:
    """Return the grouping of any kind of aggregation, or None for another step."""
    return what.group if (what := aggregation_of(step)) else None
