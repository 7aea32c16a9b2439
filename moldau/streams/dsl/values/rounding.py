"""Decides what a SQL program does with an input number that has more decimal places than its column."""

from __future__ import annotations

import logging

from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.streams")

TOO_MANY_PLACES = "it has too many decimal places; declare the column with a larger scale"
_WARNING_INTERVAL_MS = 3_600_000


class DecimalRounding:
    """Allows or rejects rounding for all SQL tables of one program, and counts the rounded values.

    Attributes:
        setting: The value of `moldau.rounding`.
        rejects_by_default: What "auto" means. The program's manifest stores it.
        count: How often this process has rounded a value. A record that is decoded again counts again.
    """

    def __init__(self) -> None:
        self.setting = "auto"
        self.rejects_by_default = False
        self.count = 0
        self._warnings = LogLimiter(logger, _WARNING_INTERVAL_MS)

    def admit(self, table: str, column: str) -> None:
        """Count and report that a value of this column is rounded. Raise ValueError if rounding is not allowed."""
        if self.setting == "reject" or (self.setting == "auto" and self.rejects_by_default):
            raise ValueError(f"{TOO_MANY_PLACES}, or set moldau.rounding=allow")
        self.count += 1
        message = "the column %s of %s rounds numbers: declare it with a larger scale, or set moldau.rounding=reject"
        self._warnings.warn(message, column, table, key=(table, column))
