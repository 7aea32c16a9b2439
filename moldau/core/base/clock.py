"""Defines the clock that components receive as an argument, instead of calling `time` themselves.

Wall time is for record timestamps and retention; monotonic time is for sessions and waits.
"""

from __future__ import annotations

import time
from typing import Protocol


class Clock(Protocol):
    """Wall-clock and monotonic time."""

    def wall_ms(self) -> int:
        """Return the milliseconds since the Unix epoch. The value may jump."""

    def monotonic_ms(self) -> int:
        """Return the milliseconds since an arbitrary point. The value never decreases."""


class SystemClock:
    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic_ms(self) -> int:
        return time.monotonic_ns() // 1_000_000
