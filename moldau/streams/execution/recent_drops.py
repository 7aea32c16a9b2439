"""Explains the reasons for dropped records, and keeps the positions of the last few as examples.

Records dropped as `unmatched`, `duplicate` or `retracted` cause no warning, because the program drops them on purpose.
"""

from __future__ import annotations

from collections.abc import Mapping

from moldau.client.pipeline.model import PipelineError, RecordPosition
from moldau.client.pipeline.reports import MissedRecords
from moldau.core.base.defaults import choice_of
from moldau.serialization.revised_keys import WINDOW_KEYS_ADVICE
from moldau.streams.dsl.time_rules import LATE_RECORDS, REVISE_BYTES, REVISE_MS, TimeRules
from moldau.worker.failures import MESSAGE_MAX, RECENT_MAX, printable

_Drop = tuple[str, int, int | None]  # topic, partition and offset; a table's result has no offset

_EXPLANATIONS = {
    "null-value": "the value is null",
    "null-key": "the key, or the field to group or join by, is null",
    "unmatched": "the joined table has no row for its key",
    "duplicate": "it repeats an earlier record",
    "duplicate-key": "several rows of a re-keyed table have this key, and only one is visible",
    "repeated": (
        "capture has read the row again, and a stream would count it twice; set repeated_rows=True only if the "
        "program keeps the latest value of each key"
    ),
    "late": "it came after its result was final",
    "revised": "it is a revision or an early result, and the step cannot take a result back",
    "retracted": "it takes back a result that a processor has received",
    "expired": "the window or the table version that it needs was deleted",
    "future": "its timestamp is too far ahead of the clock",
    "broken": "it cannot be decoded, processed or written",
}
READ_AS_TABLE = (
    "compute this step in that program, or read its output as a table. The keys of that topic must include the window. "
    f"If a Python program's keys do not, {WINDOW_KEYS_ADVICE}"
)
_REBUILD = "a final result stays final, unless you start once with --rebuild-all"
_INTENDED = frozenset(("unmatched", "duplicate", "retracted"))


def explanation(reason: str) -> str:
    """Return the cause for which records are dropped under a reason."""
    return _EXPLANATIONS[reason]


def missed_remedy(reason: str, rules: TimeRules, *, is_lookup: bool = False) -> str:
    """Return the setting with which a step would have used a record that it has dropped because of its time."""
    if reason == "future":
        return "to use such records, raise the option ahead of their stream or table"
    if reason == "revised":
        return (
            "to get fewer revisions, raise grace of the step that emits them; if that is in another program, "
            + READ_AS_TABLE
        )
    if is_lookup:
        return f"to use such records, raise {'grace of the join' if reason == 'late' else 'history of the table'}"
    if not rules.revises and reason == "late":
        return f"to use such records, raise grace, or set {LATE_RECORDS}=revise, as {choice_of(LATE_RECORDS)} does"
    if reason == "late":
        return f"to keep later results open for longer, raise revise_for or {REVISE_MS}; {_REBUILD}"
    return (
        f"to keep later results open for longer, raise revise_for or {REVISE_MS}, and revise_bytes or {REVISE_BYTES}; "
        f"{_REBUILD}"
    )


def describe_drops(counts: Mapping[str, int]) -> str:
    """Return a text with the count and the cause of each kind of unintended drop, or "" if there are none."""
    reasons = sorted(counts.keys() - _INTENDED)
    return "; ".join(f"{counts[reason]} {reason} ({_EXPLANATIONS[reason]})" for reason in reasons)


class RecentDrops:
    """Remembers the last few dropped records for each reason. A record that is dropped again is listed once.

    It also counts the records that each step has missed because of their time. Only one thread may change an instance,
    but any thread may read it.
    """

    def __init__(self) -> None:
        self._drops: dict[str, dict[_Drop, tuple[int | None, str]]] = {}
        self._missed: dict[str, dict[str, MissedRecords]] = {}  # by step and reason
        # By step: the event time up to which its size limit has ended revisions, although their time had not passed.
        self.shortened: dict[str, int] = {}

    def miss(self, step: str, reason: str, count: int, example: _Drop, remedy: str) -> None:
        """Add to the count of the records that a step has missed."""
        reasons = self._missed.setdefault(step, {})
        total = count + (reasons[reason].count if reason in reasons else 0)
        topic, partition, offset = example
        position = None if offset is None else RecordPosition(topic, partition, offset)
        reasons[reason] = MissedRecords(reason, total, f"{_EXPLANATIONS[reason]}; {remedy}", position)

    def missed_by(self, step: str) -> list[MissedRecords]:
        return list(self._missed.get(step, {}).copy().values())

    def add(self, reason: str, drop: _Drop, now_ms: int | None, message: str = "") -> None:
        """Remember a dropped record. Only the last few records are kept for each reason."""
        drops = self._drops.setdefault(reason, {})
        drops[drop] = now_ms, message[:MESSAGE_MAX]
        if len(drops) > RECENT_MAX:
            del drops[next(iter(drops))]

    def errors(self) -> list[PipelineError]:
        """Return the remembered drops, grouped by reason, with the newest first."""
        return [
            PipelineError(
                printable(message or _EXPLANATIONS[reason]),
                now_ms,
                None if offset is None else RecordPosition(topic, partition, offset),
                reason=reason,
            )
            for reason, drops in self._drops.copy().items()
            for (topic, partition, offset), (now_ms, message) in reversed(drops.copy().items())
        ]
