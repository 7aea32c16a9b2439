"""Reads the time field that a parser keeps because it is finer than milliseconds.

The field is the line's own text, in any format and perhaps without a zone. Only `timestamp` says which instant it is.
"""

from __future__ import annotations

import re
import time
from datetime import UTC

from moldau.connect.parsing.timestamps import TimestampParser

_ZONE_STEP_MS, _ZONE_MAX_MS = 15 * 60_000, 14 * 3_600_000
# The digits from the milliseconds on: of a number since 1970 in any unit, or after a time of day.
_EPOCH_FRACTION = re.compile(r"[0-9]{10}([0-9]{4,9})")
_CLOCK_FRACTION = re.compile(r":[0-9]{2}[.,]([0-9]{4,9})")


def zone_offset_ms(local_ms: int, utc_ms: int) -> int | None:
    """Return the offset of a time zone by which the two times differ, or None if no zone explains the difference."""
    rounding_ms = (local_ms - utc_ms) % _ZONE_STEP_MS
    return local_ms - utc_ms - rounding_ms if abs(local_ms - utc_ms) <= _ZONE_MAX_MS and rounding_ms <= 1 else None


class PreciseTimes:
    def __init__(self) -> None:
        self._times = TimestampParser(UTC, lambda: time.time_ns() // 1_000_000)

    def instant(self, text: str, timestamp_ms: int | None) -> tuple[int, str] | None:
        """Return the milliseconds since 1970 and the finer digits. None if `timestamp` was not read from this text.

        Without `timestamp`, a text without a zone is in UTC.
        """
        fraction = _CLOCK_FRACTION.search(text) or _EPOCH_FRACTION.match(text.replace(".", "").replace(",", ""))
        if fraction is None:
            return None
        millis, finer_digits, own_ms = int(fraction[1][:3]), fraction[1][3:], self._times.read(text)
        if timestamp_ms is None:
            return None if own_ms is None else (own_ms, finer_digits)
        if own_ms is None:  # the source has its own format
            return (timestamp_ms, finer_digits) if millis == timestamp_ms % 1000 else None
        return None if zone_offset_ms(own_ms, timestamp_ms) is None else (timestamp_ms, finer_digits)
