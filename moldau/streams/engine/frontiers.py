"""How far each task has written its results. A rebuild needs that to neither repeat nor omit a stream's results."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable
from typing import NamedTuple

from moldau.streams.dsl.topology import AggregationNode, Grouping, SourceNode, Step
from moldau.streams.dsl.windows import FixedWindow
from moldau.streams.engine.stream_time import UNKNOWN, TimeProgress


class Frontier(NamedTuple):
    """Results before the stream time `time` are written. The flags are those of `TimeProgress`."""

    time: int
    idle: bool
    ended: bool


Frontiers = dict[str, Frontier]  # by `frontier_key`


def flow_name(root: Step) -> str:
    """The name of the stage that starts a task's steps; empty for a source."""
    return "" if isinstance(root.what, SourceNode) else root.label


def frontier_key(name: str) -> str:
    """A checksum, because frontiers are stored in the metadata of offsets, which brokers limit."""
    return f"{zlib.crc32(name.encode()):x}"


def grouping_of(step: Step) -> Grouping | None:
    """The grouping of a step that aggregates, in any engine."""
    what = getattr(step.what, "aggregation", step.what)
    return what.group if isinstance(what, AggregationNode) else None


def frontiers_of(flows: Iterable[tuple[Step, TimeProgress]], stored_name: Callable[[str], str]) -> Frontiers:
    """The frontiers of one task, from the root and the last progress of each of its flows."""
    found = {}
    for root, progress in sorted(flows, key=lambda flow: not flow[0].is_table):  # a topic's stream wins over its table
        time, group = progress.closing, grouping_of(root)
        if time != UNKNOWN and group is not None and isinstance(group.window, FixedWindow):
            time = group.window.start(time)  # a rebuild may divide the first open window
        found[frontier_key(stored_name(flow_name(root)))] = Frontier(time, progress.idle, progress.ended)
    return found
