"""Tracks which windows of a table partition have emitted a result, and which of those can still be corrected."""

from __future__ import annotations

from bisect import bisect_right, insort
from typing import NamedTuple

from moldau.streams.dsl.topology import Grouping
from moldau.streams.engine.stream_time import UNKNOWN

_RANGES_MAX = 1000


class ClosedWindow(NamedTuple):
    """A window that was closed early because a source partition was idle."""

    closed_ms: int
    revision: int
    size: int  # bytes of state, estimated


class ClosedWindows:
    """Windows are identified by their start. Every source partition has passed those before `final_before`."""

    def __init__(self, group: Grouping) -> None:
        self._group = group
        self.final_before = UNKNOWN
        self.revisable: dict[int, ClosedWindow] = {}  # in order of closing
        self.expired: list[tuple[int, int]] = []  # sorted ranges [from, to) of windows whose state was dropped
        self._size = 0

    def put(self, window: int, closing: ClosedWindow) -> None:
        known = self.revisable.get(window)
        self._size += closing.size - (known.size if known else 0)
        self.revisable[window] = closing

    def is_expired(self, window: int) -> bool:
        at = bisect_right(self.expired, window, key=lambda each: each[0])
        return at > 0 and window < self.expired[at - 1][1]

    def finalize(self, before: int) -> list[int]:
        """Returns the windows that can no longer be corrected."""
        self.final_before = before
        self.expired = [each for each in self.expired if each[1] > before - self._group.keep_ms]
        final = [window for window in self.revisable if window < before]
        for window in final:
            self._size -= self.revisable.pop(window).size
        return final

    def expire(self, now_ms: int) -> list[int]:
        """Expire and return the oldest windows that exceed the time or size budget."""
        gone = []
        for window, closing in self.revisable.items():
            if self._size <= self._group.revise_bytes and now_ms - closing.closed_ms <= self._group.revise_ms:
                break
            self._size -= closing.size
            gone.append(window)
        for window in gone:
            del self.revisable[window]
            insort(self.expired, (window, self._group.fixed_window.next_start(window)))
        if gone:
            self._join_ranges()
        return gone

    def _join_ranges(self) -> None:
        """Merge adjacent ranges. To bound the list, the oldest ranges are also merged across their gaps."""
        joined: list[tuple[int, int]] = []
        for start, end in self.expired:
            if joined and start <= joined[-1][1]:
                joined[-1] = joined[-1][0], max(end, joined[-1][1])
            else:
                joined.append((start, end))
        if len(joined) > _RANGES_MAX:
            joined[: -_RANGES_MAX + 1] = [(joined[0][0], joined[-_RANGES_MAX][1])]
        self.expired = joined
