"""With --once no partition becomes idle, so one with only old records keeps the windows of all others open."""

from __future__ import annotations

import logging

from moldau.streams.editing.program_graph import ProgramGraph
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.frontiers import grouping_of

logger = logging.getLogger("moldau.streams")

_LAG_MINUTES = 10  # partitions always end at slightly different times


def warn_of_held_windows(engine: StreamEngine) -> None:
    graph, times = ProgramGraph(engine.plan), engine.partition_times()
    windows = (
        step for step in graph.stages if (group := grouping_of(step)) and group.window and not group.window.by_clock
    )
    for source in graph.before(windows).intersection(times):
        oldest, place = min(times[source])
        if not source.is_table and (minutes := (max(times[source])[0] - oldest) // 60_000) >= _LAG_MINUTES:
            logger.warning(
                "%s-%d ends %d minutes before another partition, and keeps the later windows open. To close them, run "
                "without --once, or write a newer record to it",
                *(*place, minutes),
            )
