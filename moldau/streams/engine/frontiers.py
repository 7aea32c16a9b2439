"""Tracks how far each task has written its results, so that a rebuild neither repeats nor omits any."""

from __future__ import annotations

import zlib
from typing import NamedTuple

from moldau.streams.dsl.topology import AggregationNode, Grouping, SourceNode, Step
from moldau.streams.dsl.windows import FixedWindow
from moldau.streams.engine.stream_time import UNKNOWN, TimeProgress


class Frontier(NamedTuple):
    """Says how far a task has written: all results before the stream time `time` are out.

    `idle` and `ended` are as in `TimeProgress`. `time` goes back when idleness ends, but `written` never does.
    `written` is the stream time just after the newest result that the frontier has ever passed. It is unknown for
    sources, and in the state of earlier releases.
    """

    time: int = UNKNOWN
    idle: bool = False
    ended: bool = False
    written: int = UNKNOWN

    def advanced(self, root: Step, progress: TimeProgress, newest: int) -> Frontier:
        """Return the frontier of `root` after a commit. `newest` is the highest stream time of its results."""
        time, group = progress.closing, grouping_of(root)
        if time != UNKNOWN and group is not None and isinstance(group.window, FixedWindow):
            time = group.window.start(time)  # a rebuild may divide the first open window
        # Early results and the pairs of a join are ahead of the frontier, and say nothing about earlier results.
        written = newest + 1 if UNKNOWN < newest <= time else min(newest, time)
        return Frontier(time, progress.idle, progress.ended, max(self.written, written))


Frontiers = dict[str, Frontier]  # by `frontier_key`


def flow_name(root: Step) -> str:
    """Return the name of the stage at which a task's steps start, or "" for a source."""
    return "" if isinstance(root.what, SourceNode) else root.label


def frontier_key(name: str) -> str:
    """Return a short checksum of a step's name, under which its frontier is stored.

    Frontiers are stored in offset metadata, whose size the brokers limit.
    """
    return f"{zlib.crc32(name.encode()):x}"


def grouping_of(step: Step) -> Grouping | None:
    """Return the grouping of any kind of aggregation, or None for another step."""
    what = getattr(step.what, "aggregation", step.what)
    return what.group if isinstance(what, AggregationNode) else None
