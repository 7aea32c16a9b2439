"""Limits the time that the background work of all partitions takes in one loop iteration.

The work is split into slices of a millisecond or two. A hundred slices in one iteration would delay heartbeats and
votes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

BUDGET_MS = 3  # once an iteration has spent this long, further slices wait for the next iteration


class LoopTimeBudget:
    """Spreads background work over loop iterations, a few milliseconds in each.

    `now_ms` is monotonic. `call_soon` runs a call in the next loop iteration.
    """

    __slots__ = ("_call_soon", "_now_ms", "_until_ms", "_waiting")

    def __init__(self, now_ms: Callable[[], int], call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._now_ms = now_ms
        self._call_soon = call_soon
        self._until_ms: int | None = None  # None until the first slice of this iteration
        self._waiting: deque[Callable[[], None]] = deque()

    def has_time(self) -> bool:
        """Return whether this loop iteration has time for more work.

        The first call in an iteration starts its clock.
        """
        if self._until_ms is None:
            self._until_ms = self._now_ms() + BUDGET_MS
            self._call_soon(self._next_turn)
            return True
        return self._now_ms() < self._until_ms

    def run(self, call: Callable[[], None]) -> None:
        """Run a function now, or in the first event loop iteration with enough time.

        Waiting functions run in FIFO order.
        """
        if not self._waiting and self.has_time():
            call()
        else:
            self._waiting.append(call)

    def _next_turn(self) -> None:
        """Reset the time budget for a new loop iteration, and run waiting calls while it lasts."""
        self._until_ms = None
        while self._waiting and self.has_time():
            self._waiting.popleft()()
