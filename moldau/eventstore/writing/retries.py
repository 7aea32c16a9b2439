"""Bounds the retries after conflicts, and spreads them out so that competing writers stop colliding."""

from __future__ import annotations

import asyncio
import time
from random import SystemRandom

from moldau.eventstore.errors import Conflict

_FIRST_PAUSE_S = 0.002
_LONGEST_PAUSE_S = 0.1
# SystemRandom does not affect a program's seeded `random`, and gives different values in forked workers.
_JITTER = SystemRandom()


class ConflictRetries:
    """The retries of one call, for up to `timeout_s` after its first conflict."""

    __slots__ = ("_conflicts", "_deadline", "_timeout_s")

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._conflicts = 0
        self._deadline = 0.0

    async def pause(self, conflict: Conflict) -> None:
        """Wait before the next attempt, or raise `conflict` if the time is up. The first retry is immediate."""
        now = time.monotonic()
        self._conflicts += 1
        if self._conflicts == 1:
            self._deadline = now + self._timeout_s
        if now >= self._deadline:
            conflict.add_note(
                f"gave up after {self._conflicts} attempts in {self._timeout_s:g} s (conflict_timeout); nothing was "
                "appended. Retry, or spread the writes over more streams"
            )
            raise conflict
        if self._conflicts > 1:
            longest_s = min(_LONGEST_PAUSE_S, _FIRST_PAUSE_S * 2 ** min(self._conflicts - 2, 30))
            await asyncio.sleep(_JITTER.random() * longest_s)
