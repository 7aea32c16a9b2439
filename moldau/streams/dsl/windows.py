"""Windows of time. Pure arithmetic on milliseconds since 1970, in UTC."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta


@dataclass(frozen=True, slots=True)
class Tumbling:
    """Adjacent windows aligned to the epoch: [start, start + size_ms)."""

    size_ms: int

    def __repr__(self) -> str:
        return f"tumbling({timedelta(milliseconds=self.size_ms)})"

    def start(self, timestamp: int) -> int:
        """The start of the window that contains `timestamp`."""
        return timestamp // self.size_ms * self.size_ms


def tumbling(size: timedelta) -> Tumbling:
    """Adjacent windows of one size. Raises ValueError unless `size` is at least a millisecond."""
    return Tumbling(milliseconds(size, "a window's size", least=1))


def milliseconds(time: timedelta, what: str, least: int = 0) -> int:
    """Raises ValueError below `least`, TypeError for anything but a timedelta."""
    if not isinstance(time, timedelta):
        raise TypeError(f"{what} must be a timedelta, such as timedelta(seconds=10), not {time!r}")
    found = time // timedelta(milliseconds=1)
    if found < least:
        raise ValueError(f"{what} is {time}; it must be at least {least} ms")
    return found
