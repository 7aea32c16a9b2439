"""Combines the brokers' reports into the status of a mirror. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from moldau.client.grouping import grouped
from moldau.core.protocol.mirrors import (
    COPYING,
    ORPHANED,
    STATES,
    STOPPED,
    BrokerReport,
    MirrorProblem,
    PartitionReport,
    SyncReport,
)


@dataclass(frozen=True, slots=True)
class MirrorStatus:
    """A mirror as all brokers see it. `state` is the earliest state that any of them reports."""

    state: str
    partitions: list[PartitionReport]
    jobs: list[SyncReport]
    complete_digest: str = ""  # the mirror's setting
    silent_brokers: tuple[int, ...] = ()  # the live brokers that gave no report
    active_groups: tuple[str, ...] = ()  # the copied groups that had members at the source at the last contact

    @property
    def topics(self) -> dict[str, list[PartitionReport]]:
        """The partitions of each mirrored topic."""
        return grouped((partition.topic, partition) for partition in self.partitions)

    @property
    def problems(self) -> list[MirrorProblem]:
        """The distinct problems that do not belong to a single partition."""
        return list(dict.fromkeys(problem for job in self.jobs for problem in job.problems if not problem.is_note))

    @property
    def notes(self) -> list[str]:
        """The distinct messages that an operator should read, but that do not block a promotion."""
        return list(dict.fromkeys(problem.text for job in self.jobs for problem in job.problems if problem.is_note))

    @property
    def conflicts(self) -> list[str]:
        """The local topics that the mirror can continue only by copying them again."""
        stopped = {partition.topic for partition in self.partitions if partition.state == STOPPED}
        return sorted(stopped | {problem.conflict for problem in self.problems if problem.conflict})

    @property
    def copied_offsets(self) -> dict[tuple[str, int], int]:
        """The end of the source's records in each partition, by topic and partition."""
        return {(partition.topic, partition.partition): partition.copied_offset for partition in self.partitions}

    @property
    def troubles(self) -> dict[str, list[PartitionReport]]:
        """Each distinct problem of the mirror or of its partitions, with the partitions that report it."""
        of_partitions = grouped((partition.problem, partition) for partition in self.partitions if partition.problem)
        return {**{problem.text: [] for problem in self.problems}, **of_partitions}

    def missing(self, check: str) -> list[str]:
        """Return the reasons why the copy may lack something that the source had when `check` was set."""
        reasons = [problem.text for problem in self.problems]
        general = set(reasons)
        reasons += (
            f"{part.topic}-{part.partition}: {why}"
            for part in self.partitions
            if (why := _missing(part, check)) and why not in general
        )
        if any(job.check != check for job in self.jobs):
            reasons.append("the source's topics and group offsets are being read")
        return reasons


def _missing(partition: PartitionReport, check: str) -> str:
    """Return why a partition may be incomplete, or an empty string."""
    if partition.problem or partition.check != check or partition.state not in (COPYING, ORPHANED):
        return partition.problem or "waiting for the source"
    if partition.state == ORPHANED:
        return ""
    if partition.lag:
        return f"the lag is {partition.lag}"
    return "a transaction is open at the source" if partition.open_transactions else ""


def combine_reports(reports: Sequence[BrokerReport], failures: Mapping[int, str]) -> MirrorStatus:
    """Return the status from at least one report. `failures` says, by broker id, why other brokers gave none."""
    partitions = {
        (topic, index): PartitionReport(topic=topic, partition=index, problem="the partition has no leader here")
        for report in reports
        for topic, count in report.topics.items()
        for index in range(count)
    }
    partitions |= {(led.topic, led.partition): led for report in reports for led in report.partitions}
    jobs = [job for report in reports for job in report.jobs]
    jobs += [SyncReport(None, [MirrorProblem(f"broker {id} gave no report: {why}")]) for id, why in failures.items()]
    state = min((report.state for report in reports), key=STATES.index)
    digest = max(report.complete_digest for report in reports)
    return MirrorStatus(
        state,
        [partitions[key] for key in sorted(partitions)],
        jobs,
        complete_digest=digest,
        silent_brokers=tuple(failures),
        active_groups=tuple(sorted({group for report in reports for group in report.active_groups})),
    )
