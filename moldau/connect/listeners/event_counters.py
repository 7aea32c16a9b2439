"""Counts what goes wrong in a listener, and logs it."""

from __future__ import annotations

import logging
import math
import time
from collections import Counter

logger = logging.getLogger("moldau.connect")

_WARN_EVERY_S = 60.0


class EventCounters:
    """The counters of the connector `name`."""

    def __init__(self, name: str, counts: Counter[str]) -> None:
        self._name = name
        self._counts = counts
        self._warned_s: dict[str, float] = {}

    def report(self, event: str, what: str, number: int = 1) -> None:
        """Count an event. It is logged at most once a minute, so that senders cannot flood the log."""
        self._counts[event] += number
        if time.monotonic() - self._warned_s.get(event, -math.inf) >= _WARN_EVERY_S:
            self._warned_s[event] = time.monotonic()
            logger.warning("%s: %s (%s: %d so far)", self._name, what, event, self._counts[event])
