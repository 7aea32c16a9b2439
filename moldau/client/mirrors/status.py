"""Combines the brokers' reports into the status of a mirror, with its health and next steps.

This module does no I/O.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any

from moldau.client.grouping import grouped
from moldau.core.protocol.mirror_problems import ProblemCode, reported_code
from moldau.core.protocol.mirrors import (
    COPYING,
    ORPHANED,
    PROMOTED,
    SEALED,
    STATES,
    STOPPED,
    STOPPING,
    WAITING,
    BrokerReport,
    MirrorConfig,
    MirrorProblem,
    PartitionReport,
    SyncReport,
)

_UNREACHABLE = (ProblemCode.SOURCE_UNREACHABLE, ProblemCode.LOGIN_REJECTED)
_DELAYS_PROMOTION = (ProblemCode.OUTDATED_GROUPS, ProblemCode.PENDING_OFFSETS)
EXCLUDED = "excluded"
_WORST_FIRST = (STOPPED, WAITING, COPYING, ORPHANED, EXCLUDED, SEALED)
_REPAIR = (
    "`moldau mirror repair {name}` deletes the local topic and copies it again. "
    "Check the source first, because the local topic may be the only good copy"
)
_NEXT_STEPS: dict[str, str] = {
    ProblemCode.TOPIC_DENIED: "at the source, allow the mirror's user read and describe-configs on the topic",
    ProblemCode.GROUP_DENIED: "at the source, allow the mirror's user describe on the groups",
    ProblemCode.CLUSTER_DENIED: "at the source, allow the mirror's user describe on the cluster",
    ProblemCode.LOGIN_REJECTED: "`moldau mirror alter {name} --from-config FILE` sets another login",
    ProblemCode.SOURCE_UNREACHABLE: "`moldau mirror alter {name}` sets another address or login; "
    "if the source is gone, run `moldau mirror promote {name} --force`",
    ProblemCode.FETCH_FAILED: "each broker here must reach the advertised address of each broker of the source",
    ProblemCode.NO_SOURCE_LEADER: "start the source's brokers that are down",
    ProblemCode.LOCAL_BROKER_DOWN: "`moldau cluster health` shows the brokers that are down",
    ProblemCode.NEEDS_REPAIR: _REPAIR,
    ProblemCode.STOPPING_TOPICS: "`moldau mirror promote {name} --topics {pattern}` makes them writable",
    ProblemCode.STOPPING: "`moldau mirror promote {name}` makes its topics writable",
    ProblemCode.STARTING: "run `moldau mirror status {name}` in a few seconds",
}


@dataclass(frozen=True, slots=True)
class MirrorStatus:
    """A mirror as all brokers see it. `state` is the earliest state that any of them reports."""

    state: str
    partitions: list[PartitionReport]
    jobs: list[SyncReport]
    complete_digest: str = ""  # the setting `complete.digest`: a hash of the end offsets of the complete copy
    silent_brokers: tuple[int, ...] = ()  # the live brokers that gave no report
    active_groups: tuple[str, ...] = ()  # the copied groups that had members at the source at the last contact
    promoting: str = ""  # the pattern of the topics that all brokers have stopped ahead of the others
    active_topics: Mapping[str, list[str]] = field(default_factory=dict)  # the topics of each of the `active_groups`
    prerequisites: Sequence[PartitionReport] = ()  # partitions that a promotion waits for, but does not promote

    @property
    def topics(self) -> dict[str, list[PartitionReport]]:
        """The partitions of each mirrored topic."""
        return grouped((partition.topic, partition) for partition in self.partitions)

    @property
    def problems(self) -> list[MirrorProblem]:
        """The distinct problems that do not belong to a single partition."""
        return list(dict.fromkeys(problem for job in self.jobs for problem in job.problems if not problem.is_note))

    @property
    def is_source_unreachable(self) -> bool:
        """Whether a node reports that it cannot reach the source."""
        return any(_code(problem) in _UNREACHABLE for problem in self.problems)

    @property
    def notes(self) -> list[str]:
        """Informational messages for the operator, without duplicates. They do not make the mirror unhealthy."""
        return list(dict.fromkeys(problem.text for job in self.jobs for problem in job.problems if problem.is_note))

    @property
    def conflicts(self) -> list[str]:
        """The local topics that the mirror can continue only by copying them again."""
        stopped = {partition.topic for partition in self.partitions if partition.state == STOPPED}
        return sorted(stopped | {problem.conflict for problem in self.problems if problem.conflict})

    @property
    def copied_offsets(self) -> dict[tuple[str, int], int]:
        """The offset up to which each partition has been copied from the source cluster."""
        return {(partition.topic, partition.partition): partition.copied_offset for partition in self.partitions}

    @property
    def troubles(self) -> dict[str, list[PartitionReport]]:
        """Each distinct problem of the mirror or of its partitions, with the partitions that report it."""
        of_partitions = grouped((partition.problem, partition) for partition in self.partitions if partition.problem)
        return {**{problem.text: [] for problem in self.problems}, **of_partitions}

    def missing(self, check: str) -> list[str]:
        """Return the reasons why the mirror's copy may be incomplete.

        Changing the mirror's setting `check` makes the brokers query the source again. Pass that setting's new value.
        The copy is complete if it has everything that the source had at the time of the change.
        """
        reasons = [problem.text for problem in self.problems]
        notes = (problem for job in self.jobs for problem in job.problems if problem.is_note)
        reasons += dict.fromkeys(note.text for note in notes if _code(note) in _DELAYS_PROMOTION)
        general = set(reasons)
        reasons += (
            f"{part.topic}-{part.partition}: {why}"
            for part in (*self.partitions, *self.prerequisites)
            if (why := _missing(part, check)) and why not in general
        )
        if any(job.check != check for job in self.jobs):
            reasons.append("the source's topics and group offsets are being read")
        return reasons


def _code(problem: MirrorProblem) -> str:
    return ProblemCode.NEEDS_REPAIR if problem.conflict else reported_code(problem.code, problem.text)


def _missing(partition: PartitionReport, check: str) -> str:
    """Return why a partition may be incomplete, or an empty string."""
    if partition.problem or partition.check != check or partition.state not in (COPYING, ORPHANED):
        return partition.problem or "waiting for the source"
    if partition.state == ORPHANED:
        return ""
    if partition.lag:
        return f"the lag is {partition.lag}"
    return "a transaction is open at the source" if partition.open_transactions else ""


def _shown_text(text: str, code: str) -> str:
    """Return a problem's message. Brokers word a rejected login as an outage, which clients of release 0.5 rely on."""
    if reported_code(code, text) == ProblemCode.LOGIN_REJECTED:
        return text.replace("cannot reach the source", "cannot log in to the source", 1)
    return text


def combine_reports(reports: Sequence[BrokerReport], failures: Mapping[int, str]) -> MirrorStatus:
    """Return the status from at least one report. `failures` says, by broker id, why other brokers gave none."""
    partitions = {
        (topic, index): PartitionReport(
            topic=topic,
            partition=index,
            problem="the partition has no leader here",
            problem_code=ProblemCode.LOCAL_BROKER_DOWN,
        )
        for report in reports
        for topic, count in report.topics.items()
        for index in range(count)
    }
    jobs = []
    for report in reports:
        for led in report.partitions:
            partitions[led.topic, led.partition] = replace(led, problem=_shown_text(led.problem, led.problem_code))
        for job in report.jobs:
            problems = [replace(problem, text=_shown_text(problem.text, problem.code)) for problem in job.problems]
            jobs.append(SyncReport(job.check, problems))
    jobs += [
        SyncReport(None, [MirrorProblem(f"broker {id} gave no report: {why}", code=ProblemCode.LOCAL_BROKER_DOWN)])
        for id, why in failures.items()
    ]
    state = min((report.state for report in reports), key=STATES.index)
    digest = max(report.complete_digest for report in reports)
    return MirrorStatus(
        state,
        [partitions[key] for key in sorted(partitions)],
        jobs,
        complete_digest=digest,
        promoting=min(report.promoting for report in reports),
        active_topics={group: topics for report in reports for group, topics in report.active_topics.items()},
        silent_brokers=tuple(failures),
        active_groups=tuple(sorted({group for report in reports for group in report.active_groups})),
    )


def status_document(name: str, config: MirrorConfig, status: MirrorStatus) -> dict[str, Any]:
    """Return everything that `mirror status` and the console report."""
    problems = problem_rows(name, status)
    if status.is_source_unreachable:
        # Show copying partitions as waiting, because their lag is now unknown. The partitions themselves report the
        # outage only after their fetches have timed out.
        waiting = [replace(part, state=WAITING) if part.state == COPYING else part for part in status.partitions]
        status = replace(status, partitions=waiting)
    return {
        "name": name,
        "source": ",".join(config.servers),
        "tenant": config.tenant or None,
        "state": status.state,
        "forced": config.is_forced,
        "healthy": None if status.state == PROMOTED else not problems,
        **_lag(status.partitions),
        "topics": [
            {
                "topic": topic,
                "partitions": len(partitions),
                "state": min(map(_shown_state, partitions), key=_WORST_FIRST.index),
                **_lag(partitions),
            }
            for topic, partitions in status.topics.items()
        ],
        "partitions": [
            {**progress_row(part), "state": _shown_state(part), **_lag([part])} for part in status.partitions
        ],
        "problems": problems,
        "conflicts": status.conflicts,
        "notes": status.notes,
    }


def _shown_state(partition: PartitionReport) -> str:
    return EXCLUDED if partition.is_excluded else partition.state


def restart_advice(name: str) -> str:
    """Return the steps that make a promoted mirror copy again."""
    return f"to copy its source again, run `moldau mirror delete {name}`, which keeps the topics, and create it again"


def _lag(partitions: Sequence[PartitionReport]) -> dict[str, int | None]:
    """Return the total lag in records and the largest lag in seconds. None stands for an unknown lag."""
    followed = [partition for partition in partitions if partition.state != ORPHANED]
    # A waiting partition knows only an old end offset of the source, so its lag would look too small.
    is_counted = all(partition.state == COPYING for partition in followed)
    lags_ms = [partition.lag_ms for partition in followed if partition.lag_ms >= 0]
    return {
        "lag": sum(partition.lag or 0 for partition in followed) if followed and is_counted else None,
        "lag_seconds": max(lags_ms) // 1000 if lags_ms else None,
    }


def progress_row(partition: PartitionReport) -> dict[str, Any]:
    """Return how far a partition has been copied."""
    last_record = None
    with suppress(ValueError, OverflowError, OSError):  # producers may set any timestamp
        if partition.last_timestamp_ms >= 0:
            last_record = datetime.fromtimestamp(partition.last_timestamp_ms // 1000, UTC).isoformat()
    return {
        "topic": partition.topic,
        "partition": partition.partition,
        "copied_offset": partition.copied_offset if partition.copied_offset >= 0 else None,
        "source_offset": partition.source_offset if partition.source_offset >= 0 else None,
        "last_record": last_record,
        "aborted_transactions": partition.aborted_transactions,
    }


def problem_rows(name: str, status: MirrorStatus) -> list[dict[str, Any]]:
    """Return each reason why a mirror is unhealthy, with its code, its partitions and its next step."""
    if status.state == PROMOTED:
        return []
    troubles = status.troubles
    codes = {problem.text: _code(problem) for problem in status.problems}
    for part in status.partitions:
        if part.problem:
            code = ProblemCode.NEEDS_REPAIR if part.state == STOPPED else reported_code(part.problem_code, part.problem)
            codes.setdefault(part.problem, code)
    if status.promoting:
        codes["some topics have stopped copying"] = ProblemCode.STOPPING_TOPICS
    if status.state == STOPPING:
        codes = {"the mirror has stopped copying": ProblemCode.STOPPING}
    elif not codes and (
        any(job.check is None for job in status.jobs) or any(part.state == WAITING for part in status.partitions)
    ):
        codes = {"the source has not responded to all brokers yet": ProblemCode.STARTING}
    return [
        {
            "problem": text,
            "partitions": [f"{partition.topic}-{partition.partition}" for partition in troubles.get(text, ())],
            "next_step": _NEXT_STEPS.get(code, "").format(name=name, pattern=shlex.quote(status.promoting)) or None,
            "code": str(code),
        }
        for text, code in codes.items()
    ]
