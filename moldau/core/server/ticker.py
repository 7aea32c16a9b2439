"""The broker's single periodic timer, which drives all timeouts and housekeeping.

After a late tick (a busy loop or a suspended machine), heartbeats may still be waiting in socket buffers. So a late
tick lets the loop read them before it expires any member.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from moldau.core.base.clock import Clock

log = logging.getLogger("moldau.server")

INTERVAL_MS = 100
LATE_MS = 3 * INTERVAL_MS
SHORTEST_MS = 5


class Ticker:
    """Calls each of `ticks` with the time, about ten times a second and whenever `next_due_ms` is reached."""

    __slots__ = ("_clock", "_due_ms", "_handle", "_loop", "_next_due_ms", "_ticks")

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        clock: Clock,
        ticks: list[Callable[[int], None]],
        next_due_ms: Callable[[], int | None],
    ) -> None:
        self._loop = loop
        self._clock = clock
        self._ticks = ticks
        self._next_due_ms = next_due_ms
        self._due_ms = 0
        self._handle: asyncio.Handle | None = None

    def start(self) -> None:
        """Schedule the next tick: after the usual interval, or earlier if a deadline requires it."""
        now_ms, wanted_ms = self._clock.monotonic_ms(), self._next_due_ms()
        wait_ms = INTERVAL_MS if wanted_ms is None else min(INTERVAL_MS, max(wanted_ms - now_ms, SHORTEST_MS))
        self._due_ms = now_ms + wait_ms
        self._handle = self._loop.call_later(wait_ms / 1000, self._due)

    def stop(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def run_now(self) -> None:
        """Tick now; the next one comes an interval later."""
        if self._handle is not None:
            self._handle.cancel()
            self._tick()

    def _due(self) -> None:
        """Run the tick. If it is very late, first let the loop read the requests that are waiting."""
        late_ms = self._clock.monotonic_ms() - self._due_ms
        if late_ms > LATE_MS:
            log.warning("the event loop was %d ms late", late_ms)
            # One iteration for the readable sockets, and one for the work that their requests deferred.
            self._handle = self._loop.call_later(0, lambda: self._loop.call_soon(self._tick))
        else:
            self._tick()

    def _tick(self) -> None:
        if self._handle is None:
            return
        now_ms = self._clock.monotonic_ms()
        for tick in self._ticks:
            try:
                tick(now_ms)
            except Exception:
                log.exception("a timer failed; it will be tried again at the next tick")
        self.start()
