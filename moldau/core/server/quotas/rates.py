"""Rate measurement for quotas: a windowed rate and a token bucket. Times are monotonic milliseconds.

The formulas are Kafka's (`Rate`, `TokenBucket`, `QuotaUtils`), so the same load gets about the same throttle time.
"""

from __future__ import annotations

from collections import deque

from moldau.core.base.windowed_stat import WindowedStat


class WindowedRate:
    """Measures an amount per second over the last `samples` windows of `window_ms` each."""

    __slots__ = ("_fresh_until_ms", "_held", "_span_ms", "_sum", "_window", "_windows", "samples", "window_ms")

    def __init__(self, samples: int, window_ms: int) -> None:
        self.samples = samples
        self.window_ms = window_ms
        self._span_ms = (samples - 1) * window_ms
        self._windows: deque[list[float]] = deque()  # [start, amount], oldest first
        self._sum = 0.0
        self._window = [0.0, 0.0]  # the newest window
        self._fresh_until_ms = 0.0  # until then no window starts or expires
        self._held: WindowedStat | None = None  # recent throttle times; None if never throttled

    def record(self, amount: float, now_ms: int) -> None:
        self._forget(now_ms)
        windows = self._windows
        if not windows or now_ms - windows[-1][0] >= self.window_ms:
            self._window = [now_ms, 0.0]
            windows.append(self._window)
        self._fresh_until_ms = min(windows[-1][0] + self.window_ms, windows[0][0] + self.samples * self.window_ms)
        self._window[1] += amount
        self._sum += amount

    def record_if_below(self, amount: float, limit: float, lately_ms: int) -> bool:
        """Record the amount only if the rate certainly stays below the limit, and return whether it did.

        `lately_ms` is the current time, and may be slightly stale. The amount may then be added to the previous window,
        which is harmless while the rate is below the limit.
        """
        used = self._sum + amount
        # Test the worst case. The rate is never measured over less than `_span_ms`, so it cannot exceed `used /
        # _span_ms`.
        if lately_ms >= self._fresh_until_ms or used * 1000 > limit * self._span_ms:
            return False
        self._window[1] += amount
        self._sum = used
        return True

    def use(self, amount: float, limit: float, now_ms: int) -> int:
        """Record an amount and return the throttle time."""
        self.record(amount, now_ms)
        return self.wait_ms(limit, now_ms)

    def wait_ms(self, limit: float, now_ms: int) -> int:
        """Return how long to throttle until the rate is back at the limit. Return 0 if the limit is not exceeded."""
        rate = self.rate(now_ms)
        return round((rate - limit) / limit * self._elapsed_ms(now_ms)) if rate > limit else 0

    def rate(self, now_ms: int) -> float:
        """Return the measured amount per second."""
        self._forget(now_ms)
        return self._sum * 1000 / self._elapsed_ms(now_ms) if self._windows else 0.0

    def held(self, wait_ms: int, now_ms: int) -> None:
        """Record a throttle time."""
        if self._held is None:
            self._held = WindowedStat()
        self._held.add(wait_ms, now_ms)

    def held_ms(self, now_ms: int) -> float:
        """Return the average throttle time of the last minute."""
        return 0.0 if self._held is None else self._held.average(now_ms)

    def idle(self, now_ms: int) -> bool:
        """Return whether all windows are empty."""
        self._forget(now_ms)
        return self._sum <= 0

    def _elapsed_ms(self, now_ms: int) -> float:
        """Return the length of the rate's measuring period. It is at least `samples - 1` windows."""
        elapsed = now_ms - self._windows[0][0]
        missing = self.samples - 1 - elapsed // self.window_ms
        if missing > 0:
            elapsed += missing * self.window_ms
        return max(elapsed, 1)

    def _forget(self, now_ms: int) -> None:
        """Drop the windows that have expired."""
        windows = self._windows
        oldest = now_ms - self.samples * self.window_ms
        while windows and windows[0][0] <= oldest:
            self._sum -= windows.popleft()[1]
        if not windows:
            self._sum = 0.0  # reset accumulated rounding errors


class TokenBucket:
    """A bucket that gains `limit` tokens per second, holds `span_s` seconds' worth, and can be overdrawn.

    It implements the controller mutation quota (KIP-599).
    """

    __slots__ = ("_at_ms", "_span_s", "_tokens")

    def __init__(self, limit: float, span_s: float, now_ms: int) -> None:
        self._span_s = span_s
        self._tokens = limit * span_s
        self._at_ms = now_ms

    def take(self, amount: float, limit: float, now_ms: int) -> None:
        """Take tokens, even if that overdraws the bucket."""
        self._tokens = self._tokens_at(limit, now_ms) - amount

    def overdrawn(self, limit: float, now_ms: int) -> bool:
        return self._tokens_at(limit, now_ms) < 0

    def wait_ms(self, limit: float, now_ms: int) -> int:
        """Return the time until the bucket is no longer overdrawn."""
        tokens = self._tokens_at(limit, now_ms)
        return round(-tokens / limit * 1000) if tokens < 0 else 0

    def _tokens_at(self, limit: float, now_ms: int) -> float:
        """Refill the bucket for the elapsed time, and return its tokens."""
        self._tokens = min(limit * self._span_s, self._tokens + limit * (now_ms - self._at_ms) / 1000)
        self._at_ms = now_ms
        return self._tokens
