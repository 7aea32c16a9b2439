"""Turns the status of a mirror into the rows and lines that `moldau mirror` prints."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from moldau.cli.common.output import table
from moldau.client.grouping import grouped
from moldau.client.mirrors.status import MirrorStatus
from moldau.core.base.errors import some_of
from moldau.core.protocol.mirrors import (
    COPYING,
    MIRRORING,
    ORPHANED,
    PROMOTED,
    SEALED,
    STOPPED,
    STOPPING,
    WAITING,
    MirrorConfig,
    PartitionReport,
)

_WORST_FIRST = (STOPPED, WAITING, COPYING, ORPHANED, SEALED)
_LAG_COLUMNS = ("state", "lag", "lag_seconds")
_UNREACHABLE = "cannot reach the source"
_REPAIR = "`moldau mirror repair {name}` replaces the local topic by a new copy"
# The next step for a problem whose text contains the key. The first match counts.
_NEXT_STEPS = {
    "TOPIC_AUTHORIZATION_FAILED": "at the source, allow the mirror's user read and describe-configs on the topic",
    "GROUP_AUTHORIZATION_FAILED": "at the source, allow the mirror's user describe on the groups",
    "CLUSTER_AUTHORIZATION_FAILED": "at the source, allow the mirror's user describe on the cluster",
    "corrected login": "`moldau mirror alter {name} --from-config FILE` sets another login",
    _UNREACHABLE: "`moldau mirror alter {name}` sets another address or login; "
    "if the source is gone, run `moldau mirror promote {name} --force`",
    "cannot fetch from": "each broker here must reach the advertised address of each broker of the source",
    "no leader at the source": "start the source's brokers that are down",
    **dict.fromkeys(
        ("gave no report", "no leader here", "in sync here"), "`moldau cluster health` shows the brokers that are down"
    ),
}


def status_document(name: str, config: MirrorConfig, status: MirrorStatus) -> dict[str, Any]:
    """Return everything that `mirror status` reports."""
    problems = problem_rows(name, status)
    if any(problem.text.startswith(_UNREACHABLE) for problem in status.problems):
        # A partition notices a silent source only when its fetch times out. Its lag is unknown already.
        waiting = [replace(part, state=WAITING) if part.state == COPYING else part for part in status.partitions]
        status = replace(status, partitions=waiting)
    return {
        "name": name,
        "source": ",".join(config.servers),
        "tenant": config.tenant or None,
        "state": status.state,
        "forced": config.is_forced,
        "healthy": not problems,
        **_lag(status.partitions),
        "topics": [
            {
                "topic": topic,
                "partitions": len(partitions),
                "state": min((partition.state for partition in partitions), key=_WORST_FIRST.index),
                **_lag(partitions),
            }
            for topic, partitions in status.topics.items()
        ],
        "partitions": [{**progress_row(part), "state": part.state, **_lag([part])} for part in status.partitions],
        "problems": problems,
        "notes": status.notes,
    }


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
    """Return each reason why a mirror is unhealthy, with its partitions and its next step."""
    if status.state == PROMOTED:
        return []
    conflicts = {problem.text for problem in status.problems if problem.conflict}
    conflicts |= {partition.problem for partition in status.partitions if partition.state == STOPPED}
    troubles = status.troubles
    steps = {
        text: _REPAIR if text in conflicts else next((step for key, step in _NEXT_STEPS.items() if key in text), "")
        for text in troubles
    }
    if status.state == STOPPING:
        steps = {"the mirror has stopped copying": "`moldau mirror promote {name}` makes its topics writable"}
    elif not steps and (
        any(job.check is None for job in status.jobs) or any(part.state == WAITING for part in status.partitions)
    ):
        steps = {
            "the source has not responded to all brokers yet": "run `moldau mirror status {name}` in a few seconds"
        }
    return [
        {
            "problem": text,
            "partitions": [f"{partition.topic}-{partition.partition}" for partition in troubles.get(text, ())],
            "next_step": step.format(name=name) or None,
        }
        for text, step in steps.items()
    ]


def status_lines(document: dict[str, Any], *, all_partitions: bool) -> Iterator[str]:
    """Yield the table form of a status. Without `all_partitions`, only partitions in trouble are listed."""
    tenant = f" into tenant {document['tenant']}" if document["tenant"] else ""
    state = document["state"] + (" by force" if document["forced"] else "")
    if document["state"] == MIRRORING:
        state += ", healthy" if document["healthy"] else ", NOT healthy"
    yield f"Mirror {document['name']} from {document['source']}{tenant}: {state}"
    if document["topics"]:
        yield from table(("topic", "partitions", *_LAG_COLUMNS), document["topics"])
    partitions = [row for row in document["partitions"] if all_partitions or row["state"] in (STOPPED, WAITING)]
    if partitions:
        yield from ("", *table(("topic", "partition", "copied_offset", "source_offset", *_LAG_COLUMNS), partitions))
    if orphaned := [row["topic"] for row in document["topics"] if row["state"] == ORPHANED]:
        yield f"Deleted at the source, and kept here until `moldau topic delete`: {some_of(orphaned)}"
    yield from (f"Note: {note}" for note in document["notes"])
    for step, rows in grouped((row["next_step"], row) for row in document["problems"]).items():
        for row in rows:
            yield f"Problem: {row['problem']}" + (f" ({some_of(row['partitions'])})" if row["partitions"] else "")
        if step:
            yield f"  Next: {step}"
