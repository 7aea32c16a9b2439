"""Spreads out the request bursts of a tenant that has a request limit.

The limit lets a tenant use one second's allowance at once. Without pauses, such a burst would occupy the event loop and
delay all other clients. The pauses never slow a tenant to below its limit, so they do not affect its long-term rate.
"""

from __future__ import annotations

from moldau.core.base.clock import Clock

NS_PER_MS = 1_000_000
PAUSE_MIN_MS = 2  # shorter pauses are skipped, because timers count whole milliseconds
PAUSE_MAX_MS = 100  # longer delays are left to throttling, which the client is told about
HEADROOM = 1.5  # a burst may always run at least this many times faster than the limit

# Estimates of the loop time that a tenant causes outside its timed requests.
LOGIN_NS = 500_000
COMMIT_NS = 500_000  # publishing a metadata change, and its response
PARTITION_NS = 50_000  # opening or deleting a log


class BurstPacer:
    """Inserts short pauses into a tenant's request bursts.

    The tenant's connections share one pacer. Each new pause is added after the pauses of the other connections, so the
    connections resume one after another.
    """

    __slots__ = ("_clock", "_ns_per_ms", "_paid_at_ms")

    def __init__(self, clock: Clock, limit_percentage: int, burst_percentage: int) -> None:
        self._clock = clock
        self._ns_per_ms = NS_PER_MS * max(burst_percentage, HEADROOM * limit_percentage) / 100
        self._paid_at_ms = 0.0

    def charge(self, spent_ns: int) -> int:
        """Count loop time, and return how many milliseconds the connection that caused it must pause."""
        now_ms = self._clock.monotonic_ms()
        began_ms = max(self._paid_at_ms, now_ms - spent_ns // NS_PER_MS)
        self._paid_at_ms = min(began_ms + spent_ns / self._ns_per_ms, now_ms + PAUSE_MAX_MS)
        pause_ms = int(self._paid_at_ms - now_ms)
        return pause_ms if pause_ms >= PAUSE_MIN_MS else 0
