"""Wakes the workers of all partitions at the same moments, so that their periodic requests can be combined."""

from __future__ import annotations

import asyncio


class Ticks:
    """A timer that runs while a task waits for it. `count` is the number of ticks so far."""

    def __init__(self) -> None:
        self.count = 0
        self._next: asyncio.Event | None = None

    async def wait(self, interval_s: float) -> None:
        """Wait for the next tick, which comes `interval_s` after the first task has begun to wait for it."""
        if self._next is None:
            self._next = asyncio.Event()
            asyncio.get_running_loop().call_later(interval_s, self._tick, self._next)
        await self._next.wait()

    def _tick(self, event: asyncio.Event) -> None:
        self.count += 1
        self._next = None
        event.set()
