"""Exports the lag and the problems of mirrors. The metrics have no values while no mirror runs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator

from moldau.core.protocol.mirrors import MIRRORING, ORPHANED, STOPPED, WAITING, BrokerReport, PartitionReport
from moldau.core.server.metrics import definitions as names
from moldau.core.server.metrics.families import family
from moldau.core.services.mirror.status import MirrorReports

BY_MIRROR = (
    names.MIRROR_PROBLEMS,
    names.MIRROR_STOPPED,
    names.MIRROR_CONFLICTS,
    names.MIRROR_LAG,
    names.MIRROR_LAG_SECONDS,
)
BY_TOPIC = (names.MIRROR_TOPIC_LAG, names.MIRROR_TOPIC_LAG_SECONDS)


class MirrorMetrics:
    """Collects this broker's mirror metrics for one scrape.

    A topic that `sees_topic` rejects gets no series of its own, but counts in its mirror's totals.
    """

    def __init__(self, sees_topic: Callable[[str], bool]) -> None:
        self._sees_topic = sees_topic
        self._values: dict[str, Counter[tuple[str, ...]]] = {metric.name: Counter() for metric in BY_MIRROR + BY_TOPIC}

    def pieces(self, manager: MirrorReports | None, *, shows_names: bool) -> Iterator[str]:
        """Yield the mirror metrics as Prometheus text.

        Without `shows_names`, the mirrors are still exported so that alerts fire, but all under one empty name.
        """
        if manager is not None:
            for name in manager.running:
                self._measure(name if shows_names else "", manager.report(name))
        for metric in BY_MIRROR + BY_TOPIC:
            yield from family(metric, ((*labels, value) for labels, value in self._values[metric.name].items()))

    def _measure(self, label: str, mirror: BrokerReport) -> None:
        """Add one mirror to the values."""
        of_jobs = [problem for job in mirror.jobs for problem in job.problems if not problem.is_note]
        problems = {problem.text for problem in of_jobs if not problem.conflict}
        if mirror.state != MIRRORING:
            # A promotion in progress counts as a problem, because nothing is copied meanwhile.
            problems.add(mirror.state)
        stopped = 0
        for report in mirror.partitions:
            if report.state == STOPPED:
                stopped += 1
            elif report.problem or report.state == WAITING:
                problems.add(report.problem)
            if report.state != ORPHANED:
                self._add_lag(label, report)
        self._values[names.MIRROR_PROBLEMS.name][label,] += len(problems)
        self._values[names.MIRROR_STOPPED.name][label,] += stopped
        self._values[names.MIRROR_CONFLICTS.name][label,] += len({problem.conflict for problem in of_jobs} - {""})

    def _add_lag(self, label: str, report: PartitionReport) -> None:
        """Add a partition's lag to the lag of its mirror and of its topic. An unknown lag adds no series."""
        labels: tuple[str, ...] = (label,)
        series = [(names.MIRROR_LAG, names.MIRROR_LAG_SECONDS, labels)]
        if self._sees_topic(report.topic):
            series.append((*BY_TOPIC, (label, report.topic)))
        for records, seconds, labels in series:
            if report.lag is not None:
                self._values[records.name][labels] += report.lag
            if report.lag_ms >= 0:
                largest = self._values[seconds.name]
                largest[labels] = max(largest[labels], report.lag_ms // 1000)
