"""Explains the reasons for dropped records, and keeps the positions of the last few as examples.

Records dropped as `unmatched` or `duplicate` cause no warning, because the program drops them on purpose.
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
    "repeated": "the CDC connector has read the row again; set repeated_rows=True to keep such rows",
    "late": "its grace had passed",
    "expired": "the window or the table version that it needs was deleted",
    "future": "its timestamp is too far ahead of the clock",
    "broken": "it cannot be decoded, processed or written",
}
_INTENDED = frozenset(("unmatched", "duplicate"))


def describe_drops(counts: Mapping[str, int]) -> str:
    """Return a text with the count and the cause of each kind of unintended drop, or "" if there are none."""
    reasons = sorted(counts.keys() - _INTENDED)
    return "; ".join(f"{counts[reason]} {reason} ({_EXPLANATIONS[reason]})" for reason in reasons)


class RecentDrops:
    """Remembers the last few dropped records for each reason. A record that is dropped again is listed once.

    Only one thread may call `add`, but any thread may call `errors`.
    """

    def __init__(self) -> None:
        self._drops: dict[str, dict[_Drop, tuple[int, str]]] = {}

    def add(self, reason: str, drop: _Drop, now_ms: int, message: str = "") -> None:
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
