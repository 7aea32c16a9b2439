"""Limits the I/O rate of the log cleaner."""

from __future__ import annotations

from collections.abc import Callable

from moldau.core.base.clock import Clock

CHECK_MS = 300


class CleanerThrottler:
    """Limits the cleaner's I/O rate by sleeping."""

    __slots__ = ("_bytes", "_clock", "_rate", "_sleep", "_started_ms")

    def __init__(self, bytes_per_second: float, clock: Clock, sleep: Callable[[float], None]) -> None:
        """Set the rate limit. The minimum is one byte per second. `sleep` takes seconds."""
        self._rate = max(bytes_per_second, 1.0)
        self._clock = clock
        self._sleep = sleep
        self._bytes = 0
        self._started_ms = clock.monotonic_ms()

    def spent(self, size: int) -> None:
        """Count `size` bytes that were read or written, and sleep if the rate is exceeded."""
        self._bytes += size
        took_ms = self._clock.monotonic_ms() - self._started_ms
        should_ms = self._bytes * 1000 / self._rate
        if took_ms < CHECK_MS and should_ms < CHECK_MS:
            return
        if should_ms > took_ms:
            self._sleep((should_ms - took_ms) / 1000)
        self._bytes = 0
        self._started_ms = self._clock.monotonic_ms()
