"""A clock that a test can move forward."""

from __future__ import annotations

from moldau.core.base.clock import SystemClock


class MovedClock(SystemClock):
    """Runs like the system's clocks, ahead of them by the sum of all `move` calls."""

    def __init__(self) -> None:
        self._wall_ahead_ms = 0
        self._monotonic_ahead_ms = 0

    def wall_ms(self) -> int:
        return super().wall_ms() + self._wall_ahead_ms

    def monotonic_ms(self) -> int:
        return super().monotonic_ms() + self._monotonic_ahead_ms

    def move(self, ms: int) -> None:
        """Move both clocks forward by `ms`, which must not be negative."""
        if ms < 0:
            raise ValueError("time does not go back: move the clock by a positive number")
        self._wall_ahead_ms += ms
        self._monotonic_ahead_ms += ms

    def right(self) -> None:
        """Reset the wall clock to the system's. The monotonic clock cannot go back."""
        self._wall_ahead_ms = 0
