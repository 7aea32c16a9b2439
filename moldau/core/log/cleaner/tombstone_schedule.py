"""Schedules further compaction of idle logs with a `max.compaction.lag.ms`, so that they lose their tombstones.

A tombstone survives its first compaction, and Kafka compacts a log again only when it has new records. An idle
partition there keeps its deleted keys indefinitely.
"""

from __future__ import annotations

from moldau.core.base.options import LONG_MAX
from moldau.core.log.partition_log import PartitionLog


class TombstoneSchedule:
    """Asks for at most one round per log and lag, and for none after a round that has left no tombstone."""

    def __init__(self) -> None:
        # The wall-clock time of each log's last round, or None if that round has left no tombstone.
        self._cleaned_ms: dict[PartitionLog, int | None] = {}

    def cleaned(self, log: PartitionLog, wall_ms: int, *, has_tombstones: bool) -> None:
        """Note a finished round, which began at `wall_ms`."""
        self._cleaned_ms[log] = wall_ms if has_tombstones else None

    def is_due(self, log: PartitionLog, wall_ms: int) -> bool:
        """Return whether the compacted part of a log may have expired tombstones that must be removed now."""
        config = log.config
        if config.max_compaction_lag_ms == LONG_MAX or log.replica.under_replicated:
            return False
        if log not in self._cleaned_ms:
            # Rounds before the broker's start are unknown. Estimate the last one from the records, so that restarts
            # cannot postpone the next one forever.
            newest_ms = max(segment.max_timestamp for segment in log.segments)
            self._cleaned_ms[log] = min(newest_ms, wall_ms)
        cleaned_ms = self._cleaned_ms[log]
        pause_ms = max(config.max_compaction_lag_ms, config.delete_retention_ms)
        return cleaned_ms is not None and cleaned_ms + pause_ms <= wall_ms

    def forget_deleted_logs(self) -> None:
        self._cleaned_ms = {log: time_ms for log, time_ms in self._cleaned_ms.items() if not log.deleted}
