"""A clock that a test can move forward."""

from __future__ import annotations

from moldau.core.base.clock import SystemClock


class MovedClock(SystemClock):
    """A broker's clock that follows the system clock. A test can also move it forward.

    Pass it to `moldau.Broker` as `clock`, so that `Faults.advance` works. A `ThreadedBroker` already has one.
    """

    def __init__(self) -> None:
        self._wall_ahead_ms = 0
        self._monotonic_ahead_ms = 0

    def wall_ms(self) -> int:
        """Return the wall-clock time in epoch milliseconds, including the moves since the last reset.

        For internal use.
        """
        return super().wall_ms() + self._wall_ahead_ms

    def monotonic_ms(self) -> int:
        """Return the monotonic time in milliseconds, including all moves. For internal use."""
        return super().monotonic_ms() + self._monotonic_ahead_ms

    def move(self, ms: int) -> None:
        """Move the wall clock and the monotonic clock forward.

        To also run the broker's timers that become due, use `Faults.advance` instead.

        Args:
            ms: The number of milliseconds.

        Raises:
            ValueError: The number is negative.
        """
        if ms < 0:
            raise ValueError("time does not go back: move the clock by a positive number")
        self._wall_ahead_ms += ms
        self._monotonic_ahead_ms += ms

    def right(self) -> None:
        """Reset the wall clock to the system's time. The monotonic clock keeps its moves, because it cannot go back."""
        self._wall_ahead_ms = 0
