"""Warnings about what may happen to every request or batch."""

from __future__ import annotations

import logging
import math
import time

logger = logging.getLogger("moldau.connect")

_INTERVAL_S = 60.0


class Reminders:
    """Logs each message at most once a minute."""

    def __init__(self) -> None:
        self._logged_s: dict[str, float] = {}

    def __contains__(self, message: str) -> bool:
        return message in self._logged_s

    def warn(self, message: str, *arguments: object) -> None:
        """Log `message`, a constant with placeholders for `arguments`, unless it was just logged."""
        if time.monotonic() - self._logged_s.get(message, -math.inf) >= _INTERVAL_S:
            self._logged_s[message] = time.monotonic()
            logger.warning(message, *arguments)
