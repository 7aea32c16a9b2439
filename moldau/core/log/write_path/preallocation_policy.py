"""Decides which logs get preallocated space. A log qualifies if it gets many small durable appends."""

from __future__ import annotations

import logging

from moldau.core.base.files import Files
from moldau.core.log.partition_log import PartitionLog

logger = logging.getLogger(__name__)

CHECK_INTERVAL_MS = 500
APPENDS_FIRST = 8  # a log gets preallocated space after this many appends within one check interval
# The maximum number of logs with preallocated space. Each needs a file descriptor. A higher limit would gain little,
# because a single syncfs call is used when many logs are busy.
LOGS_MAX = 64


class PreallocationPolicy:
    """Starts and ends preallocation for the logs of one directory. All methods run on the loop."""

    def __init__(self, files: Files) -> None:
        # Preallocate only if the `Files` implementation opts in. Some implementations need every append to use
        # `writev`.
        self._wanted = getattr(files, "makes_room", False)
        self._appends: dict[PartitionLog, int] = {}
        self._seen: dict[PartitionLog, int] = {}  # the end offset of each preallocated log at the last check
        self._looked_ms = 0

    def appended(self, log: PartitionLog) -> None:
        """Count a small write to a durable log, and preallocate space once such writes are frequent."""
        if log.segments[-1].preallocation is not None or not self._wanted:
            return
        appends = self._appends[log] = self._appends.get(log, 0) + 1
        if appends < APPENDS_FIRST or len(self._seen) >= LOGS_MAX:
            return
        try:
            log.preallocate()
        except OSError as error:
            logger.debug("%s: preallocation failed: %s", log.directory, error)
            return
        self._seen[log] = log.written_offset

    def trim_idle(self, now_ms: int) -> None:
        """Remove the preallocated space of logs that were idle since the last check. Call this often."""
        if now_ms - self._looked_ms < CHECK_INTERVAL_MS:
            return
        self._looked_ms = now_ms
        self._appends.clear()
        for log, seen in list(self._seen.items()):
            if log.written_offset == seen or log.segments[-1].preallocation is None:
                self._give_up(log)
            else:
                self._seen[log] = log.written_offset

    def trim_all(self) -> None:
        """Remove the preallocated space of all logs. No write may be in flight."""
        for log in list(self._seen):
            self._give_up(log)

    def _give_up(self, log: PartitionLog) -> None:
        """Remove the preallocated space of `log`, unless a write is in flight."""
        if log.writes.in_flight is None:
            del self._seen[log]
            if not log.deleted:
                log.trim_preallocation()
