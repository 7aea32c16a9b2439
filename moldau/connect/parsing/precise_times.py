"""Recovers the sub-millisecond digits of a log record's time.

Parsers keep the original time field if it is finer than milliseconds. That field may have any format and may lack a
time zone, so it supplies only the extra digits. The record's `timestamp` supplies the instant.
"""

from __future__ import annotations

import re
import time
from datetime import UTC

from moldau.connect.parsing.timestamps import TimestampParser

_ZONE_STEP_MS = 15 * 60_000
_ZONE_MAX_MS = 14 * 3_600_000
# These capture the fraction of a second, from an epoch number in any unit or from a time of day.
_EPOCH_FRACTION = re.compile(r"[0-9]{10}([0-9]{4,9})")
_CLOCK_FRACTION = re.compile(r":[0-9]{2}[.,]([0-9]{4,9})")


def zone_offset_ms(local_ms: int, utc_ms: int) -> int | None:
    """Return the difference between a local time and a UTC time, or None if it is not a plausible zone offset."""
    rounding_ms = (local_ms - utc_ms) % _ZONE_STEP_MS
    return local_ms - utc_ms - rounding_ms if abs(local_ms - utc_ms) <= _ZONE_MAX_MS and rounding_ms <= 1 else None


class PreciseTimes:
    """Combines a log record's `timestamp` with the finer digits in its original time field."""

    def __init__(self) -> None:
        self._times = TimestampParser(UTC, lambda: time.time_ns() // 1_000_000)

    def instant(self, text: str, timestamp_ms: int | None) -> tuple[int, str] | None:
        """Return the epoch milliseconds of a time text, and its digits after the milliseconds.

        Return None if the text has no such digits, or does not agree with `timestamp_ms`. If `timestamp_ms` is None, a
        text without a zone is read as UTC.
        """
        fraction = _CLOCK_FRACTION.search(text) or _EPOCH_FRACTION.match(text.replace(".", "").replace(",", ""))
        if fraction is None:
            return None
        millis = int(fraction[1][:3])
        finer_digits = fraction[1][3:]
        parsed_ms = self._times.read(text)
        if timestamp_ms is None:
            return None if parsed_ms is None else (parsed_ms, finer_digits)
        if parsed_ms is None:  # the text has a custom format
            return (timestamp_ms, finer_digits) if millis == timestamp_ms % 1000 else None
        return None if zone_offset_ms(parsed_ms, timestamp_ms) is None else (timestamp_ms, finer_digits)
