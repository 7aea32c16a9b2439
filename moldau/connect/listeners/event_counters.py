"""Counts a listener's problems for the metrics, and logs each kind at most once a minute."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Hashable

from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.connect")


class EventCounters:
    """Counts and logs the problems of one listener, such as rejected requests."""

    def __init__(self, name: str, counts: Counter[str]) -> None:
        self._name = name
        self._counts = counts
        self._warnings = LogLimiter(logger, interval_ms=60_000)

    def report(self, event: str, what: str, number: int = 1, *, cause: Hashable = None) -> None:
        """Count an event, and log it at most once a minute for each `cause`.

        A cause is one of a few constants, such as a status, so that senders cannot flood the log. It keeps one sender's
        constant failure from hiding the advice for another sender.
        """
        self._counts[event] += number
        self._warnings.warn("%s: %s (%s: %d so far)", self._name, what, event, self._counts[event], key=(event, cause))
