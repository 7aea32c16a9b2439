"""Stores the last day of time series in bounded memory.

The last half hour has a point every 10 seconds, and older data has a point every 5 minutes. The caller passes all
times, in seconds.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from itertools import islice
from statistics import linear_regression

FINE_S = 10.0
FINE_POINTS = 180
COARSE_S = 300.0
COARSE_POINTS = 288

# The most series that are kept. Those with the smallest values are dropped first.
NAMES_MAX = 2000

# These thresholds keep small changes of a lag from counting as a trend. The change within WINDOW_S must reach both
# MOVED_RECORDS records and the fraction MOVED of the lag.
MOVED = 0.1
MOVED_RECORDS = 10
WINDOW_S = 60.0
EARLIER_S = 300.0


class TrendDirection(Enum):
    GROWING = "growing"
    FALLING = "falling"
    STEADY = "steady"


class _Tier:
    """A time series at one resolution. It keeps the largest value of each time step, for the last `points` steps."""

    def __init__(self, columns: int, step_s: float, points: int) -> None:
        self.times = array("d")
        self.columns = tuple(array("f") for _ in range(columns))
        self._step_s = step_s
        self._points = points

    def add(self, now_s: float, values: Sequence[float]) -> None:
        """Add a sample to the time series, keeping the largest values of each time step."""
        # Merge values that fall into the current step. Allow one second of tolerance, because a poll may come slightly
        # early.
        if self.times and now_s - self.times[-1] < self._step_s - 1:
            for column, value in zip(self.columns, values, strict=True):
                column[-1] = value if math.isnan(column[-1]) else max(column[-1], value)
            return
        self.times.append(now_s)
        for column, value in zip(self.columns, values, strict=True):
            column.append(value)
        if len(self.times) > self._points:
            for series in (self.times, *self.columns):
                del series[0]


class TimeSeries:
    """A time series with several columns. NaN means unknown."""

    def __init__(self, columns: int) -> None:
        self._fine = _Tier(columns, FINE_S, FINE_POINTS)
        self._coarse = _Tier(columns, COARSE_S, COARSE_POINTS)

    def add(self, now_s: float, *values: float) -> None:
        self._fine.add(now_s, values)
        self._coarse.add(now_s, values)

    def points(self, since_s: float = -math.inf) -> Iterator[tuple[float, ...]]:
        """Yield (time, value, ...), oldest first. Older points have coarse steps, and recent points have fine steps."""
        fine_from = self._fine.times[0] if self._fine.times else math.inf
        for tier, begin, end in ((self._coarse, since_s, fine_from), (self._fine, since_s, math.inf)):
            for time_s, *values in zip(tier.times, *tier.columns, strict=True):
                if begin <= time_s < end:
                    yield (time_s, *values)

    def last(self, column: int = 0) -> float:
        """Return a column's newest value, or NaN if there is none."""
        return self._fine.columns[column][-1] if self._fine.times else math.nan

    def change(self, column: int = 0, over_s: float = EARLIER_S, least_s: float = WINDOW_S / 2) -> float | None:
        """Return the change per second over the last `over_s`, or None if the data covers less than `least_s`."""
        times = self._fine.times
        values = self._fine.columns[column]
        if not times:
            return None
        recent = islice(zip(times, values, strict=True), max(0, len(times) - int(over_s / FINE_S) - 10), None)
        known = [(time_s, value) for time_s, value in recent if times[-1] - time_s <= over_s and not math.isnan(value)]
        if len(known) < 3 or known[-1][0] - known[0][0] < least_s:
            return None
        # A least-squares fit, so that one late commit does not reverse the trend.
        return linear_regression([time_s for time_s, _ in known], [value for _, value in known]).slope

    def direction(self, column: int = 0) -> TrendDirection | None:
        """Return whether a column is growing, falling or steady, or None if there is too little data."""
        change = self.change(column)
        if change is None:
            return None
        moved = change * WINDOW_S
        if abs(moved) < max(MOVED_RECORDS, MOVED * self.last(column)):
            return TrendDirection.STEADY
        return TrendDirection.GROWING if moved > 0 else TrendDirection.FALLING


class Trends:
    """Keeps a time series for each name, such as for each group.

    If there are more than `names_max` names, only those with the largest values in the first column are kept.
    """

    def __init__(self, columns: int, names_max: int = NAMES_MAX) -> None:
        self._columns = columns
        self._names_max = names_max
        self._series: dict[str, TimeSeries] = {}

    def add(self, now_s: float, values: Mapping[str, tuple[float, ...]]) -> None:
        """Add one sample per name. Series whose name is missing from `values` are dropped."""
        kept = values
        if len(values) > self._names_max:
            largest = sorted(values, key=lambda name: values[name][0], reverse=True)[: self._names_max]
            kept = {name: values[name] for name in largest}
        for name in self._series.keys() - kept.keys():
            del self._series[name]
        for name, numbers in kept.items():
            if name not in self._series:
                self._series[name] = TimeSeries(self._columns)
            self._series[name].add(now_s, *numbers)

    def of(self, name: str) -> TimeSeries:
        """Return the series of a name, or an empty series if the name is unknown."""
        return self._series.get(name) or TimeSeries(self._columns)
