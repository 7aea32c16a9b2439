"""Limits how often a recurring problem is logged."""

from __future__ import annotations

import logging
from collections.abc import Hashable

from moldau.core.base.clock import SystemClock

KEYS_MAX = 10_000

_monotonic_ms = SystemClock().monotonic_ms


class LogLimiter:
    """Logs a message once per key, or once per key and interval if `interval_ms` is given.

    `logged` maps each key to the time of its last message. Code that runs for every record can check
    `logged` first to avoid a call. After `KEYS_MAX` keys, the limiter forgets them all and starts again.
    """

    __slots__ = ("_interval_ms", "_logger", "logged")

    def __init__(self, logger: logging.Logger, interval_ms: int | None = None) -> None:
        self._logger = logger
        self._interval_ms = interval_ms
        self.logged: dict[Hashable, int] = {}

    def warn(
        self,
        message: str,
        *arguments: object,
        key: Hashable = None,
        now_ms: int | None = None,
        level: int = logging.WARNING,
    ) -> None:
        """Log `message % arguments` unless the rate limit for `key` suppresses it. The default key is `message`."""
        if self.allow(message if key is None else key, now_ms):
            self._logger.log(level, message, *arguments, stacklevel=2)

    def allow(self, key: Hashable, now_ms: int | None = None) -> bool:
        """Return whether a message for `key` is due. If it is, record it as logged.

        A caller that has its own clock passes `now_ms`. The default is the system's monotonic time.
        """
        if self._interval_ms is None:
            if key in self.logged:
                return False
            now_ms = 0  # without an interval, no clock is read
        else:
            now_ms = _monotonic_ms() if now_ms is None else now_ms
            if key in self.logged and now_ms - self.logged[key] < self._interval_ms:
                return False
        if len(self.logged) >= KEYS_MAX and key not in self.logged:
            self.logged.clear()
        self.logged[key] = now_ms
        return True
