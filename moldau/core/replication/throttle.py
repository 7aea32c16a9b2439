"""Limits the rate of replication (KIP-73), for example during a reassignment.

In-sync replicas are never throttled, because they would drop out of the ISR.
"""

from __future__ import annotations

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import LONG_MAX, Option

ALL = ("*",)

# Unused bandwidth is saved up for at most this long, and may then be spent at once. This is needed because a throttled
# fetch waits half a second (replica.fetch.wait.max.ms). Without the saved credit, a follower would get only one
# response per half second, however high the rate is.
CREDIT_MS = 1000
LEADER_RATE = "leader.replication.throttled.rate"
FOLLOWER_RATE = "follower.replication.throttled.rate"

# These are dynamic configs only.
RATES = {
    key: Option(key, "", int, LONG_MAX, "Bytes per second for the replicas that topics list as throttled.", at_least=0)
    for key in (LEADER_RATE, FOLLOWER_RATE)
}


def is_throttled(listed: tuple[str, ...], index: int, broker: int) -> bool:
    """Return whether a list of throttled replicas names partition `index` on `broker`."""
    return bool(listed) and (listed == ALL or f"{index}:{broker}" in listed)


class ReplicationThrottle:
    """Limits a rate in bytes per second. After a transfer, the next transfer waits for size / rate seconds."""

    __slots__ = ("_credit_ms", "_free_at_ms", "_rate")

    def __init__(self, credit_ms: int = CREDIT_MS) -> None:
        self._credit_ms = credit_ms
        self._rate = LONG_MAX
        self._free_at_ms = 0.0

    @property
    def rate(self) -> int:
        return self._rate

    @rate.setter
    def rate(self, rate: int) -> None:
        # Cancel the current wait, because a wait that was computed for a low rate can last for hours.
        if rate != self._rate:
            self._rate = rate
            self._free_at_ms = 0

    def adjust(self, rate: int) -> None:
        """Change the rate, but keep the current wait."""
        self._rate = rate

    def record(self, size: float, now_ms: int) -> None:
        """Count `size` transferred bytes against the rate. A negative size shortens the wait for the next transfer."""
        if self._rate != LONG_MAX:
            self._free_at_ms = max(self._free_at_ms, now_ms - self._credit_ms) + size * 1000 / max(self._rate, 1)

    def exceeded(self, now_ms: int) -> bool:
        """Return whether the next transfer must wait."""
        return self._rate != LONG_MAX and now_ms < self._free_at_ms


def parse_rate(text: str | None) -> int:
    """Parse a throttle rate from the metadata. A missing or invalid value means no limit.

    Another controller implementation may have accepted an invalid value.
    """
    try:
        rate = LONG_MAX if text is None else RATES[LEADER_RATE].parse(text)
    except ConfigError:
        return LONG_MAX
    return rate if isinstance(rate, int) else LONG_MAX
