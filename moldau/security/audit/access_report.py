"""Finds who read and wrote a topic in a period, and the parts of that period about which the audit log says nothing.

A broker's audit settings are fixed while it runs. Its `interval` events name the topics whose accesses it logs. Time
that no such run covers is a gap, whether the broker was down, had other settings, or its events have been deleted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from typing import Annotated, NamedTuple

import msgspec

from moldau.core.base.java_regex import compile_java
from moldau.security.audit.events import TYPE_PREFIX, AuditEventType

DEFAULT_DAYS = 7
GAPS_MAX = 3  # the gaps that are listed for each broker
DELAY = timedelta(seconds=10)  # the time that the event of a new interval may take to arrive

_Time = Annotated[datetime, msgspec.Meta(tz=True)]


class Period(NamedTuple):
    """The time from `start` up to, but not including, `end`."""

    start: datetime
    end: datetime

    def __str__(self) -> str:
        return f"from {shown_time(self.start)} to {shown_time(self.end)}"


def period_of_days(since: date | None, until: date | None, now: datetime) -> Period:
    """Return the period of these days in UTC, including both. The default is today and the seven days before it.

    Raise ValueError if the period is empty or begins before 1970.
    """
    last = min(until or now.date(), now.date())
    if min(since or last, last).year < 1970:
        raise ValueError("the period begins before 1970")
    first = since or last - timedelta(DEFAULT_DAYS)
    if first > last:
        raise ValueError(f"the period begins on {first}, which is after {last}")
    end = datetime.combine(last, time(), UTC) + timedelta(1)
    return Period(datetime.combine(first, time(), UTC), min(end, now))


def shown_time(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d %H:%M:%S}"


class TopicAccess(NamedTuple):
    """The reads or the writes of one user from one address, with the times of the first and the last event."""

    operation: str
    principal: str
    host: str
    first: datetime
    last: datetime


class _Data(msgspec.Struct):
    principal: str | None = None
    host: str = ""
    operation: str = ""
    topic: str = ""
    topics: str = ""
    since: _Time | None = None
    until: _Time | None = None
    events: int = 0


class _Event(msgspec.Struct):
    id: str
    source: str
    type: str
    time: _Time
    sequence: str
    data: _Data


_decode = msgspec.json.Decoder(_Event).decode


@dataclass(slots=True)
class _Run:
    """What the log shows of a node between one start and its end."""

    sequence: int
    last: datetime  # the time of its newest event
    logged: Period | None = None  # the intervals in which it logged the topic's accesses
    is_closed: bool = False


class AccessReport:
    """Collects one topic's accesses from audit lines. The lines of several nodes may be mixed, and may be repeated."""

    def __init__(self, topic: str, period: Period) -> None:
        self._topic = topic
        self._period = period
        self._accesses: dict[tuple[str, str, str], TopicAccess] = {}
        self._runs: dict[int, dict[str, _Run]] = {}  # by node id and run
        self._lost: dict[str, int] = {}  # the number of events that are missing before an event, by its id
        self._unreadable = 0
        self._of_tenants: set[str] = set()  # accessed topics that have the same name after a tenant's prefix

    def add(self, line: bytes) -> None:
        """Take the next line of an audit log."""
        try:
            self._add(_decode(line))
        except (ValueError, msgspec.DecodeError, RecursionError):
            self._unreadable += 1

    def accesses(self) -> list[TopicAccess]:
        """Return the readers and then the writers, by name."""
        return sorted(self._accesses.values())

    def warnings(self, brokers: Collection[int] = ()) -> list[str]:
        """Return the reasons why accesses may be missing.

        `brokers` are the nodes that should have logged accesses. The default is every node in the log.
        """
        logging = {node for node, runs in self._runs.items() if any(run.logged for run in runs.values())}
        if logging:
            nodes = sorted(logging.union(brokers or self._runs))
            warnings = [_gap_warning(node, gaps) for node in nodes if (gaps := list(self._gaps(node)))]
        else:
            warnings = [
                f"No broker has logged the accesses to {self._topic}. Set moldau.audit.authorization=all, and check "
                "that moldau.audit.authorization.topics matches the topic."
            ]
        if self._of_tenants and not self._accesses:
            names = ", ".join(sorted(self._of_tenants))
            warnings.insert(0, f"A tenant's topic is named TENANT.TOPIC here. The log has accesses to {names}.")
        if lost := sum(self._lost.values()):
            warnings.append(f"Events that were dropped or are missing from the log: {lost}.")
        if self._unreadable:
            warnings.append(f"Lines that are not audit events: {self._unreadable}.")
        return warnings

    def _add(self, event: _Event) -> None:
        """Record an event. Raise ValueError if it is malformed."""
        sequence = int(event.sequence)
        runs = self._runs.setdefault(int(event.source.rpartition("/")[2]), {})
        run = runs.setdefault(event.id.partition("-")[0], _Run(sequence, event.time))
        kind = event.type.removeprefix(TYPE_PREFIX)
        data = event.data
        lost = max(0, sequence - run.sequence - 1) + data.events
        if lost and event.time >= self._period.start and run.last < self._period.end:
            self._lost.setdefault(event.id, lost)
        run.sequence = max(run.sequence, sequence)
        run.last = max(run.last, event.time)
        if kind == AuditEventType.ACCESS.value:
            if data.topic == self._topic and self._period.start <= event.time < self._period.end:
                self._add_access((data.operation, data.principal or "", data.host), event.time)
            elif data.topic.partition(".")[2] == self._topic:
                self._of_tenants.add(data.topic)
        elif kind == AuditEventType.CLOSED.value:
            run.is_closed = True
        elif data.since and data.until and compile_java(data.topics).fullmatch(self._topic):
            start, end = run.logged or (data.since, data.until)
            run.logged = Period(min(start, data.since), max(end, data.until))

    def _add_access(self, key: tuple[str, str, str], moment: datetime) -> None:
        known = self._accesses.get(key) or TopicAccess(*key, moment, moment)
        self._accesses[key] = TopicAccess(*key, min(known.first, moment), max(known.last, moment))

    def _gaps(self, node: int) -> Iterator[Period]:
        """Yield the parts of the period in which a node is not known to have logged the topic's accesses."""
        runs = sorted(self._runs.get(node, {}).values(), key=lambda run: run.last)
        covered, end = self._period
        for run in runs:
            if run.logged is not None:
                if covered < min(run.logged.start, end):
                    yield Period(covered, min(run.logged.start, end))
                is_running = run is runs[-1] and not run.is_closed and run.logged.end >= end - DELAY
                covered = max(covered, end if is_running else run.last)
        if covered < end:
            yield Period(covered, end)


def _gap_warning(node: int, gaps: list[Period]) -> str:
    longest = sorted(gaps, key=lambda gap: gap.start - gap.end)[:GAPS_MAX]
    listed = ", ".join(map(str, sorted(longest)))
    if len(gaps) > GAPS_MAX:
        listed += f" (the longest of {len(gaps)} gaps)"
    return (
        f"The log does not cover broker {node} {listed}. "
        "The broker was not running or not logging this topic, or its events have been deleted."
    )
