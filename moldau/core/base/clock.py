"""Time as an argument: nothing below the composition root calls `time` itself.

Wall time is for record timestamps and retention; monotonic time is for sessions and waits.
"""

from __future__ import annotations

import time
from typing import Protocol


class Clock(Protocol):
    """Wall-clock and monotonic time."""

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch; may jump."""

    def monotonic_ms(self) -> int:
        """Milliseconds since an arbitrary point; never decreases."""


class SystemClock:
    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic_ms(self) -> int:
        return time.monotonic_ns() // 1_000_000
