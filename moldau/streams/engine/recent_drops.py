"""Dropped records are counted by reason, from zero in each process. A filtered record does not count.

| Counter | Reason |
|---|---|
| `broken` | The record failed. |
| `null-value` | A stream got a tombstone, or JSON's `null`. |
| `null-key` | The key of a table, a group or an inner join was null. |
| `unmatched` | An inner join with a table found no row. |
| `duplicate` | `deduplicate` had seen the id. |
| `duplicate-key` | Another row of a re-keyed table has the same key. |
| `repeated` | Capture has read the row again. |
| `late` | The grace period had passed. |
| `future` | The time was more than `ahead` in the future. |
| `expired` | The state that a correction needs was gone. |

A record is counted once, unless another branch also drops it after a repartition or in a table's state. The alert
`MoldauStreamsDropsRecords`, the dashboard and the warning of `--once` ignore `unmatched` and `duplicate`.

Implementation:

The positions of the last few records that were dropped for each reason, as examples for the counters.
"""

from __future__ import annotations

from collections.abc import Mapping

from moldau.client.pipeline.model import PipelineError, RecordPosition
from moldau.worker.failures import MESSAGE_MAX, RECENT_MAX, printable

_Drop = tuple[str, int, int | None]  # topic, partition and offset; a table's result has no offset

_EXPLANATIONS = {
    "null-value": "the value is null",
    "null-key": "the key, or the field to group or join by, is null",
    "unmatched": "the joined table has no row for its key",
    "duplicate": "it repeats an earlier record",
    "duplicate-key": "several rows of a re-keyed table have this key, and only one is visible",
    "repeated": "capture has read the row again; a stream takes it with repeated_rows=True",
    "late": "its grace had passed",
    "expired": "the window or the history that it needs was deleted",
    "future": "its timestamp is too far ahead of the clock",
    "broken": "it cannot be decoded, processed or written",
}
_INTENDED = frozenset(("unmatched", "duplicate"))


def describe_drops(counts: Mapping[str, int]) -> str:
    """Return the counts of the drops that the program did not ask for, each with its cause. Empty if there are none."""
    reasons = sorted(counts.keys() - _INTENDED)
    return "; ".join(f"{counts[reason]} {reason} ({_EXPLANATIONS[reason]})" for reason in reasons)


class RecentDrops:
    """One thread adds; others may call `errors`. A record that is processed again is listed once."""

    def __init__(self) -> None:
        self._drops: dict[str, dict[_Drop, tuple[int, str]]] = {}

    def add(self, reason: str, drop: _Drop, now_ms: int, message: str = "") -> None:
        drops = self._drops.setdefault(reason, {})
        drops[drop] = now_ms, message[:MESSAGE_MAX]
        if len(drops) > RECENT_MAX:
            del drops[next(iter(drops))]

    def errors(self) -> list[PipelineError]:
        """By reason, the newest first."""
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
