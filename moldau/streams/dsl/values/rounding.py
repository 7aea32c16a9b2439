"""Decides what a SQL program does with an input value that its column can hold only approximately.

That is a number with more decimal places than its column, or an infinite date or timestamp of a captured table.
"""

from __future__ import annotations

import logging

from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.streams")

TOO_MANY_PLACES = "it has too many decimal places; declare the column with a larger scale"
NOT_FINITE = "a program's dates and timestamps are finite; declare the column as TEXT"
# The days that stand for PostgreSQL's infinities. They are within the years 1 to 9999 in every time zone.
FINITE_DAYS = {"infinity": "9999-12-31", "-infinity": "0001-01-02"}
_ROUNDS = "the column %s of %s rounds numbers: declare it with a larger scale, or set moldau.rounding=reject"
_LIMITS = (
    f"the column %s of %s reads infinity as {FINITE_DAYS['infinity']}, and -infinity as {FINITE_DAYS['-infinity']}: "
    "declare it as TEXT, or set moldau.rounding=reject"
)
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

    def admit(self, table: str, column: str, *, is_infinite: bool = False) -> None:
        """Count and report that a value of this column is rounded. Raise ValueError if rounding is not allowed."""
        if self.setting == "reject" or (self.setting == "auto" and self.rejects_by_default):
            raise ValueError(f"{NOT_FINITE if is_infinite else TOO_MANY_PLACES}, or set moldau.rounding=allow")
        self.count += 1
        self._warnings.warn(_LIMITS if is_infinite else _ROUNDS, column, table, key=(table, column))
