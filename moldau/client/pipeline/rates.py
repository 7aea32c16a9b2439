"""Computes rates per second from counters that are sampled at irregular times."""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable

WINDOW_S = 5.0  # the window spans several commit intervals, so that commits do not make the rate jump
FORGET_S = 15.0  # after a longer gap between samples, the earlier samples are discarded as outdated


class RateTracker:
    """Computes each counter's rate over the last `window_s` seconds.

    If two samples are further apart than that, the rate covers the time between them.
    """

    def __init__(self, window_s: float = WINDOW_S) -> None:
        self._window_s = window_s
        self._samples: dict[Hashable, deque[tuple[float, int]]] = {}
        self._swept_s = 0.0

    def rate(self, key: Hashable, count: int | None, now_s: float) -> float | None:
        """Add a sample of a counter and return its rate.

        Return None if `count` is None, for the first sample, after a counter reset, and after a gap of over `FORGET_S`.
        """
        self._sweep(now_s)
        if count is None:
            return None
        samples = self._samples.setdefault(key, deque())
        if samples and (count < samples[-1][1] or now_s - samples[-1][0] > FORGET_S):
            samples.clear()
        samples.append((now_s, count))
        while len(samples) > 2 and now_s - samples[1][0] >= self._window_s:
            samples.popleft()
        first_s, first = samples[0]
        return (count - first) / (now_s - first_s) if now_s > first_s else None

    def _sweep(self, now_s: float) -> None:
        """Periodically forget the counters that are no longer sampled."""
        if now_s - self._swept_s > FORGET_S:
            self._swept_s = now_s
            self._samples = {key: series for key, series in self._samples.items() if now_s - series[-1][0] <= FORGET_S}
