"""Spreads out the request bursts of a tenant that has a request limit.

The limit lets a tenant use one second's allowance at once. Without pauses, such a burst would occupy the event loop and
delay all other clients. The pauses never slow a tenant to below its limit, so they do not affect its long-term rate.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from moldau.core.base.clock import Clock

NS_PER_MS = 1_000_000
PAUSE_MIN_MS = 2  # shorter pauses are skipped, because timers count whole milliseconds
PAUSE_MAX_MS = 100  # longer delays are left to throttling, which the client is told about
HEADROOM = 1.5  # a burst may always run at least this many times faster than the limit

# Estimates of the loop time that a tenant causes outside its timed requests.
LOGIN_NS = 1_000_000
COMMIT_NS = 500_000  # publishing a metadata change, and its response
PARTITION_NS = 100_000  # opening or deleting a log


class BurstPacer:
    """Inserts short pauses into a tenant's request bursts.

    The tenant's connections share one pacer. Connections whose requests arrive during a pause wait in a queue. They
    resume one at a time, so that other clients get the event loop between any two of them.
    """

    __slots__ = ("_clock", "_is_resuming", "_ns_per_ms", "_paid_at_ms", "_waiting")

    def __init__(self, clock: Clock, limit_percentage: int, burst_percentage: int) -> None:
        self._clock = clock
        self._ns_per_ms = NS_PER_MS * max(burst_percentage, HEADROOM * limit_percentage) / 100
        self._paid_at_ms = 0.0
        self._waiting: deque[Callable[[], None]] = deque()
        self._is_resuming = False

    @property
    def is_pausing(self) -> bool:
        """Whether a connection must wait in the queue before its requests are handled."""
        return not self._is_resuming and self._paid_at_ms - self._clock.monotonic_ms() >= PAUSE_MIN_MS

    def charge(self, spent_ns: int) -> int:
        """Count loop time, and return how many milliseconds the connection that caused it must pause."""
        now_ms = self._clock.monotonic_ms()
        began_ms = max(self._paid_at_ms, now_ms - spent_ns // NS_PER_MS)
        self._paid_at_ms = min(began_ms + spent_ns / self._ns_per_ms, now_ms + PAUSE_MAX_MS)
        pause_ms = int(self._paid_at_ms - now_ms)
        return pause_ms if pause_ms >= PAUSE_MIN_MS else 0

    def enqueue(self, loop: asyncio.AbstractEventLoop, resume: Callable[[], None]) -> None:
        """Call `resume` once the connections ahead in the queue have resumed, and their pauses are over."""
        self._waiting.append(resume)
        if len(self._waiting) == 1:
            self._schedule(loop)

    def _schedule(self, loop: asyncio.AbstractEventLoop) -> None:
        """Resume the first connection after the current pause. Later charges cannot postpone that."""
        loop.call_later(self.charge(0) / 1000, self._resume_first, loop)

    def _resume_first(self, loop: asyncio.AbstractEventLoop) -> None:
        """Give the first connection its turn, even if a new pause has begun."""
        # Wait two loop iterations, so that the rest of a large request is read and charged before the next turn.
        loop.call_soon(loop.call_soon, self._end_turn, loop)
        self._is_resuming = True
        try:
            self._waiting[0]()
        finally:
            self._is_resuming = False

    def _end_turn(self, loop: asyncio.AbstractEventLoop) -> None:
        self._waiting.popleft()
        if self._waiting:
            self._schedule(loop)
