"""Slices of work of many partitions share the time of a turn of the loop.

One slice takes a millisecond or two. Those of a hundred partitions in one turn would make heartbeats and votes late.
Never here: what a slice does.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

TURN_MS = 3  # no slice begins later in a turn


class Turns:
    """`now_ms` is monotonic. `call_soon` calls something in the next turn of the loop."""

    __slots__ = ("_call_soon", "_now_ms", "_until_ms", "_waiting")

    def __init__(self, now_ms: Callable[[], int], call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._now_ms = now_ms
        self._call_soon = call_soon
        self._until_ms: int | None = None  # None: nothing was done in this turn
        self._waiting: deque[Callable[[], None]] = deque()

    def has_time(self) -> bool:
        """Whether a slice may begin now. The first question of a turn begins its time."""
        if self._until_ms is None:
            self._until_ms = self._now_ms() + TURN_MS
            self._call_soon(self._next_turn)
            return True
        return self._now_ms() < self._until_ms

    def run(self, call: Callable[[], None]) -> None:
        """Now, or in the first turn that has time for it; in the order of asking."""
        if not self._waiting and self.has_time():
            call()
        else:
            self._waiting.append(call)

    def _next_turn(self) -> None:
        self._until_ms = None
        while self._waiting and self.has_time():
            self._waiting.popleft()()
