"""Logs a periodic status line with connections, partitions and appended records. Adds no cost to requests."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import NamedTuple

log = logging.getLogger("moldau.server")


class BrokerStatus(NamedTuple):
    """`appended`: the total number of records, which does not decrease when a log is deleted."""

    connections: int
    partitions: int
    appended: int


class StatusLog:
    """Call `tick` with monotonic time. An interval of 0 disables the line."""

    def __init__(self, interval_ms: int, look: Callable[[], BrokerStatus]) -> None:
        self._interval_ms = interval_ms
        self._look = look
        self._due_ms: int | None = None
        self._appended = 0

    def tick(self, now_ms: int) -> None:
        if not self._interval_ms:
            return
        if self._due_ms is None:
            self._appended = self._look().appended
        elif now_ms < self._due_ms:
            return
        else:
            status = self._look()
            new = max(0, status.appended - self._appended)  # a write that failed gives its offsets back
            self._appended = status.appended
            log.info(
                "%d connections, %d partitions, %d records in the last %g s",
                *(status.connections, status.partitions, new, self._interval_ms / 1000),
            )
        self._due_ms = now_ms + self._interval_ms
