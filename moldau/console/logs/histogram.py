"""Counts log lines by time and severity. Its bars widen as the time span grows, so its memory is bounded."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import NamedTuple

from moldau.console.rendering.filters import moment

BARS_MAX = 120
BARS_MIN = 20  # empty bars are added so that a single line does not fill the chart
TICKS_MAX = 10
_SECOND = 1000
_MINUTE = 60 * _SECOND
_HOUR = 60 * _MINUTE
_DAY = 24 * _HOUR
# Each width divides the next one, so bars can be merged without reading the lines again.
_WIDTHS_MS = (
    [1, 5, 10, 50, 100, 500]
    + [count * unit for unit in (_SECOND, _MINUTE) for count in (1, 5, 10, 30)]
    + [count * _HOUR for count in (1, 3, 6, 12)]
    + [_DAY * 2**power for power in range(24)]
)


class HistogramBar(NamedTuple):
    """The lines of one interval, counted by severity."""

    start_ms: int
    counts: Counter[str]

    @property
    def total(self) -> int:
        return self.counts.total()


class LogHistogram:
    """A histogram that covers all added lines and all times that were passed to `cover`."""

    def __init__(self) -> None:
        self.width_ms = _WIDTHS_MS[0]
        self._span = range(0)
        self._counts: defaultdict[int, Counter[str]] = defaultdict(Counter)

    def add(self, time_ms: int, severity: str) -> None:
        """Count a line."""
        self.cover(time_ms)
        self._counts[time_ms // self.width_ms][severity] += 1

    def cover(self, time_ms: int) -> None:
        """Extend the axis to a time, and merge bars if there would be too many."""
        if time_ms in self._span:
            return
        first = min(self._span[0], time_ms) if self._span else time_ms
        last = max(self._span[-1], time_ms) if self._span else time_ms
        self._span = range(first, last + 1)
        if last // self.width_ms - first // self.width_ms < BARS_MAX:
            return
        width_ms = next(width for width in _WIDTHS_MS if last // width - first // width < BARS_MAX)
        merged: defaultdict[int, Counter[str]] = defaultdict(Counter)
        for index, counts in self._counts.items():
            merged[index * self.width_ms // width_ms].update(counts)
        self._counts = merged
        self.width_ms = width_ms

    def bars(self) -> list[HistogramBar]:
        """Return all bars from old to new, including empty ones. There are no bars if no line was counted."""
        if not self._counts:
            return []
        last = self._span[-1] // self.width_ms
        first = max(0, min(self._span[0] // self.width_ms, last + 1 - BARS_MIN))
        return [
            HistogramBar(index * self.width_ms, self._counts.get(index, Counter())) for index in range(first, last + 1)
        ]

    def ticks(self) -> list[tuple[int, str]]:
        """Return the labels of the time axis, each with the index of the bar that starts at its time."""
        bars = self.bars()
        step_ms = next(width for width in _WIDTHS_MS if width * TICKS_MAX >= len(bars) * self.width_ms)
        return [(index, _label(bar.start_ms, step_ms)) for index, bar in enumerate(bars) if bar.start_ms % step_ms == 0]


def _label(time_ms: int, step_ms: int) -> str:
    """Format a time of the axis: midnight as a date, and other times only as precisely as the step needs."""
    date, _, time = moment(time_ms).partition(" ")
    if time_ms % _DAY == 0:
        return date
    if step_ms >= _MINUTE:
        return time[:5]
    return time[:8] if step_ms >= _SECOND else time
