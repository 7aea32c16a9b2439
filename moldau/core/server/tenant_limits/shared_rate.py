"""Implements a rate limit that several brokers enforce together. Times are monotonic milliseconds.

Every broker keeps a token bucket for the whole limit. It charges its own usage at once, and the other brokers' usage
when they report it. The total is therefore right in the long run, and a load on a single broker gets the whole limit.

With that bucket alone, busy brokers would all run at the full rate until the next report, and then all pause. A second
bucket therefore holds each broker to its share of the limit. A broker's share is whatever the other brokers do not use.
It is never less than an equal split among the busy brokers.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

# The limit is divided among the busy brokers. A broker is busy if it uses more than this fraction of the limit.
BUSY = 0.01


class SharedRate:
    """One broker's view of a cluster-wide rate limit.

    The caller adds its usage to `used`, and needs to call `wait_ms` only once `used` exceeds `free_until`.
    """

    __slots__ = ("_at_ms", "_burst_ms", "_paced", "_settled", "_share", "_tokens", "free_until", "limit", "used")

    def __init__(self, burst_ms: int) -> None:
        self.used = 0  # the total usage on this broker since it started
        self.free_until: float = math.inf
        self.limit: int | None = None  # per second
        self._burst_ms = burst_ms
        self._settled = 0  # how much of `used` has already been charged to the token buckets
        self._at_ms = 0
        self._share = self._tokens = self._paced = 0.0

    def set_limit(self, limit: int | None, now_ms: int) -> None:
        """Set the limit per second, or None for no limit. A changed limit starts with full buckets."""
        if limit == self.limit:
            return
        self.limit, self._settled, self._at_ms = limit, self.used, now_ms
        self._share = limit or 0
        self._tokens = self._paced = self._share * self._burst_ms / 1000
        self.free_until = math.inf if limit is None else self.used + self._tokens

    def learn(self, amount: int, rates: Iterable[float], now_ms: int) -> None:
        """Charge the `amount` that other brokers have used, and adjust this broker's share to their `rates`."""
        if self.limit is not None:
            busy = [rate for rate in rates if rate > self.limit * BUSY]
            self._settle(self.limit, amount, now_ms)
            self._share = max(self.limit / (len(busy) + 1), self.limit - sum(busy))

    def wait_ms(self, now_ms: int) -> int:
        """Return how long this broker's clients must pause to stay within the limit."""
        if self.limit is None:
            return 0
        self._settle(self.limit, 0, now_ms)
        return int(1000 * max(0.0, -self._tokens / self.limit, -self._paced / self._share))

    def _settle(self, limit: int, elsewhere: int, now_ms: int) -> None:
        """Refill both token buckets. Then charge the new local usage, and the other brokers' usage (`elsewhere`)."""
        local = self.used - self._settled
        self._settled = self.used
        elapsed_s = (now_ms - self._at_ms) / 1000
        self._at_ms = now_ms
        burst_s = self._burst_ms / 1000
        # Cap the tokens at the burst size first, and then charge. Otherwise the tokens from a long idle period would
        # allow a burst of any size.
        self._tokens = min(limit * burst_s, self._tokens + limit * elapsed_s) - local - elsewhere
        self._paced = min(self._share * burst_s, self._paced + self._share * elapsed_s) - local
        self.free_until = self.used + min(self._tokens, self._paced)
