"""Closes active segments that are older than `max.compaction.lag.ms`, so that they can be compacted.

Kafka closes a segment only when a record is appended. An idle partition there keeps its deleted values indefinitely.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from moldau.core.log.partition_log import PartitionLog


class _Roll(NamedTuple):
    base_offset: int  # identifies the segment that is being closed
    at_ms: int


class OverdueRolls:
    """Closes at most one segment per log and lag, because records with old timestamps are overdue at once."""

    def __init__(self) -> None:
        self._last: dict[PartitionLog, _Roll] = {}

    def roll(self, logs: Iterable[PartitionLog], wall_ms: int) -> None:
        """Close the overdue active segments of these compacted logs. A postponed roll is repeated by the next call."""
        self._last = {log: last for log, last in self._last.items() if not log.deleted}
        for log in logs:
            active = log.segments[-1]
            due_ms = wall_ms - log.config.max_compaction_lag_ms
            if not (active.size and 0 < active.first_timestamp < due_ms):
                continue
            last = self._last.get(log)
            if last is None or last.base_offset == active.base_offset or last.at_ms < due_ms:
                self._last[log] = _Roll(active.base_offset, wall_ms)
                log.roll_soon()
