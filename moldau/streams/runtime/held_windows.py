"""Warns after a run with `--once` if one partition has kept windows open.

With `--once`, a partition with records never becomes idle. So a partition that has only old records holds back the
windows of all other partitions.
"""

from __future__ import annotations

import logging
from itertools import chain

from moldau.streams.dsl.asof_joins import AsofJoinNode
from moldau.streams.dsl.over.step import OverNode
from moldau.streams.dsl.table_lookups import ExactLookupNode
from moldau.streams.dsl.topology import Step
from moldau.streams.editing.program_graph import ProgramGraph
from moldau.streams.engine.engine import Partition, StreamEngine
from moldau.streams.engine.frontiers import grouping_of

logger = logging.getLogger("moldau.streams")

_LAG_MINUTES = 10  # smaller lags cause no warning, because partitions always end at slightly different times


def warn_of_held_windows(engine: StreamEngine) -> None:
    """Warn about partitions that hold back results.

    The newest record of such a partition is much older than the newest record of another partition.
    """
    graph = ProgramGraph(engine.plan)
    times = engine.partition_times()
    lags: dict[Partition, int] = {}
    for step in filter(_waits_for_event_time, graph.stages):
        sources = [times[source] for source in graph.before([step]).intersection(times) if not source.is_table]
        if isinstance(step.what, AsofJoinNode):  # compare across both sides, because each waits for the other
            sources = [list(chain.from_iterable(sources))]
        for partitions in filter(None, sources):
            oldest, place = min(partitions)
            lags[place] = max(lags.get(place, 0), (max(partitions)[0] - oldest) // 60_000)
    for place, minutes in sorted(lags.items()):
        if minutes >= _LAG_MINUTES:
            logger.warning(
                "%s-%d is %d minutes behind another partition in event time, so later results are held back. To get "
                "them, run without --once, or write a newer record to the partition that is behind",
                *place,
                minutes,
            )


def _waits_for_event_time(step: Step) -> bool:
    match step.what:
        case OverNode(window=window, grace_ms=grace_ms):
            return window is not None or bool(grace_ms)
        case AsofJoinNode(grace_ms=waits_ms) | ExactLookupNode(grace_ms=waits_ms):
            return bool(waits_ms)
    group = grouping_of(step)
    return group is not None and group.window is not None and not group.window.by_clock
