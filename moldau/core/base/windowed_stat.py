"""An average and a rate over the last 30 to 60 seconds, for metrics."""

from __future__ import annotations

WINDOW_MS = 30_000


class WindowedStat:
    """Samples of the current and the previous 30-second window, as in Kafka. Times are monotonic milliseconds."""

    __slots__ = ("_before", "_count", "_sum", "_window")

    def __init__(self) -> None:
        self._window = 0  # number of the current window
        self._count = 0
        self._sum = 0.0
        self._before = (0, 0.0)  # the count and sum of the previous window

    def add(self, value: float, now_ms: int) -> None:
        """Add a sample to the metric's current time window."""
        self._turn(now_ms)
        self._count += 1
        self._sum += value

    def average(self, now_ms: int) -> float:
        """Return the mean of the samples, or 0 if there are none."""
        self._turn(now_ms)
        count = self._count + self._before[0]
        return (self._sum + self._before[1]) / count if count else 0.0

    def per_second(self, now_ms: int) -> float:
        """Return the sum of the samples divided by the seconds that the two windows cover."""
        self._turn(now_ms)
        return (self._sum + self._before[1]) * 1000 / (WINDOW_MS + now_ms % WINDOW_MS)

    def _turn(self, now_ms: int) -> None:
        """Start a new window if `now_ms` is past the current one."""
        window = now_ms // WINDOW_MS
        if window != self._window:
            self._before = (self._count, self._sum) if window == self._window + 1 else (0, 0.0)
            self._window = window
            self._count = 0
            self._sum = 0.0
