"""Logs a periodic status line with connections, partitions and appended records. Adds no cost to requests."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import NamedTuple

log = logging.getLogger("moldau.server")


class BrokerStatus(NamedTuple):
    """The figures for a status line. `appended` counts all records, including those of deleted logs."""

    connections: int
    partitions: int
    appended: int


class StatusLog:
    """Logs the broker's status periodically. An interval of 0 disables it."""

    def __init__(self, interval_ms: int, look: Callable[[], BrokerStatus]) -> None:
        self._interval_ms = interval_ms
        self._look = look
        self._due_ms: int | None = None
        self._appended = 0

    def tick(self, now_ms: int) -> None:
        """Log a status line if one is due. `now_ms` is monotonic."""
        if not self._interval_ms:
            return
        if self._due_ms is None:
            self._appended = self._look().appended
        elif now_ms < self._due_ms:
            return
        else:
            status = self._look()
            new = max(0, status.appended - self._appended)  # the count can decrease after a failed write
            self._appended = status.appended
            log.info(
                "%d connections, %d partitions, %d records in the last %g s",
                status.connections,
                status.partitions,
                new,
                self._interval_ms / 1000,
            )
        self._due_ms = now_ms + self._interval_ms
