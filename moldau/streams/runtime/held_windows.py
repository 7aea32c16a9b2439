"""Warns after a run with `--once` if one partition has kept windows open.

With `--once`, a partition with records never becomes idle. So a partition that has only old records holds back the
steps that await quiet partitions: timers, and with `moldau.await.quiet.partitions` also all windows.
"""

from __future__ import annotations

import logging
from itertools import chain

from moldau.streams.dsl.operator_traits import TimeWait
from moldau.streams.dsl.timed_steps import awaits_idle
from moldau.streams.dsl.topology import OperatorNode, Step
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
    for step in graph.stages:
        if (wait := _time_wait(step)) is TimeWait.NONE or not (engine.clock.rules.awaits_quiet or awaits_idle(step)):
            continue
        sources = [times[source] for source in graph.before([step]).intersection(times) if not source.is_table]
        if wait is TimeWait.ALL_SOURCES:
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


def _time_wait(step: Step) -> TimeWait:
    if isinstance(step.what, OperatorNode):
        return step.what.time_wait
    group = grouping_of(step)
    return TimeWait.EACH_SOURCE if group and group.waits_for_event_time else TimeWait.NONE
