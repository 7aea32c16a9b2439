"""The broker's single periodic timer, which drives all timeouts and housekeeping.

When a tick is late, because the loop was busy or the machine was suspended, group members' heartbeats may still be
waiting in socket buffers. A late tick therefore lets the loop read them first, so that no live member is expired.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass

from moldau.core.base.clock import Clock

log = logging.getLogger("moldau.server")

INTERVAL_MS = 100
LATE_MS = 3 * INTERVAL_MS
SHORTEST_MS = 5


@dataclass(eq=False, repr=False, slots=True)
class Ticker:
    """Calls each of `ticks` with the time, about ten times a second and whenever `next_due_ms` is reached."""

    loop: asyncio.AbstractEventLoop
    clock: Clock
    ticks: list[Callable[[int], None]]
    next_due_ms: Callable[[], int | None]
    due_ms: int = 0
    handle: asyncio.Handle | None = None

    def start(self) -> None:
        """Schedule the next tick: after the usual interval, or earlier if a deadline requires it."""
        now_ms = self.clock.monotonic_ms()
        wanted_ms = self.next_due_ms()
        wait_ms = INTERVAL_MS if wanted_ms is None else min(INTERVAL_MS, max(wanted_ms - now_ms, SHORTEST_MS))
        self.due_ms = now_ms + wait_ms
        self.handle = self.loop.call_later(wait_ms / 1000, self._due)

    def stop(self) -> None:
        if self.handle is not None:
            self.handle.cancel()
            self.handle = None

    def run_now(self) -> None:
        """Run a tick now instead of the scheduled one, and schedule the next. Do nothing if the ticker is stopped."""
        if self.handle is not None:
            self.handle.cancel()
            self._tick()

    def _due(self) -> None:
        """Run the tick. If it is very late, first let the loop read the requests that are waiting."""
        late_ms = self.clock.monotonic_ms() - self.due_ms
        if late_ms > LATE_MS:
            log.warning("the event loop was %d ms late", late_ms)
            # Wait two loop iterations: one to read the sockets, and one for the work that those requests schedule.
            self.handle = self.loop.call_later(0, lambda: self.loop.call_soon(self._tick))
        else:
            self._tick()

    def _tick(self) -> None:
        if self.handle is None:
            return
        now_ms = self.clock.monotonic_ms()
        for tick in self.ticks:
            try:
                tick(now_ms)
            except Exception:
                log.exception("a timer failed; it will be tried again at the next tick")
        self.start()
