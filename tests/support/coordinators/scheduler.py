"""Calls that are due later, on a clock that moves when a test says so."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import count

from tests.support.manual_clock import ManualClock


class Schedule:
    """`later` is what the code under test is given."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self._due: list[tuple[int, int, Callable[[], None]]] = []
        self._order = count()

    def later(self, ms: int, call: Callable[[], None]) -> None:
        heapq.heappush(self._due, (self.clock.monotonic_ms() + ms, next(self._order), call))

    def run(self, ms: int = 0) -> None:
        """Everything that is due within the next `ms`, each at its time."""
        end = self.clock.monotonic_ms() + ms
        while self._due and self._due[0][0] <= end:
            at, _, call = heapq.heappop(self._due)
            self.clock.advance(at - self.clock.monotonic_ms())
            call()
        self.clock.advance(end - self.clock.monotonic_ms())
