"""Tracks the closed windows of a table partition. Their results are emitted, but some can still be corrected."""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Mapping
from typing import NamedTuple

from moldau.streams.dsl.topology import Grouping
from moldau.streams.state.time_progress import UNKNOWN

_RANGES_MAX = 1000


class ClosedWindow(NamedTuple):
    """A window that has a result, but is not final yet."""

    closed_ms: int
    revision: int
    size: int = 0  # its estimated size in bytes, for the `revise_bytes` limit


class ClosingCursor(NamedTuple):
    """The progress of a window that closes over several commits: the last group emitted, and the row count."""

    window: int
    last_group: bytes
    rows: int


class ClosedWindows:
    """Tracks the status of closed windows: final, revisable or expired.

    A revisable window can still be corrected. An expired window has lost its state.

    A window is identified by its start. The windows before `final_before` are final.
    """

    def __init__(self, group: Grouping) -> None:
        self._group = group
        self.final_before = UNKNOWN
        self.revisable: dict[int, ClosedWindow] = {}  # in order of closing
        self.expired: list[tuple[int, int]] = []  # sorted ranges [from, to) of windows whose state was dropped
        self.cursor: ClosingCursor | None = None
        self.latest = UNKNOWN  # No later window is revisable.
        self._size = 0

    def restore(
        self,
        final_before: int,
        revisable: Mapping[int, ClosedWindow],
        expired: list[tuple[int, int]],
        cursor: ClosingCursor | None,
    ) -> None:
        """Restore the status of the closed windows: final, still correctable, or expired."""
        self.final_before = final_before
        self.expired = expired
        self.cursor = cursor
        for window in sorted(revisable, key=lambda window: (revisable[window].closed_ms, window)):
            self.put(window, revisable[window])

    def put(self, window: int, closing: ClosedWindow) -> None:
        """Remember a closed window that can still be corrected, and update the total size of such windows."""
        known = self.revisable.get(window)
        self._size += closing.size - (known.size if known else 0)
        self.revisable[window] = closing
        self.latest = max(self.latest, window)

    def is_kept(self, window: int) -> bool:
        """Return whether a window's state is still needed, for results or for queries."""
        is_recent = window >= self.final_before - self._group.keep_ms
        return is_recent and (window in self.revisable or not self._is_expired(window))

    def _is_expired(self, window: int) -> bool:
        at = bisect_right(self.expired, window, key=lambda bounds: bounds[0])
        return at > 0 and window < self.expired[at - 1][1]

    def finalize(self, before: int) -> list[int]:
        """Mark the windows that start earlier than `before` as final. Return those that were kept for corrections."""
        self.final_before = before
        self.expired = [bounds for bounds in self.expired if bounds[1] > before - self._group.keep_ms]
        final = [window for window in self.revisable if window < before]
        for window in final:
            self._size -= self.revisable.pop(window).size
        return final

    def expire(self, now_ms: int, closed_before: int) -> list[int]:
        """Give up correcting the oldest closed windows, and return their starts.

        Windows are given up until the rest are within the limits on age and total size of their `Timing`.
        """
        timing = self._group.timing
        gone = []
        for window, closing in self.revisable.items():
            if self._size <= timing.revise_bytes and now_ms - closing.closed_ms <= timing.closed_age_ms:
                break
            self._size -= closing.size
            gone.append(window)
        for window in gone:
            del self.revisable[window]
            insort(self.expired, (window, self._group.fixed_window.next_start(window)))
        if gone:
            self._join_ranges(closed_before)
        return gone

    def _join_ranges(self, closed_before: int) -> None:
        """Merge adjacent ranges of expired windows.

        If too many ranges remain, combine the oldest ranges into one. The combined range must not cover an open window.
        """
        joined: list[tuple[int, int]] = []
        for start, end in self.expired:
            if joined and start <= joined[-1][1]:
                joined[-1] = joined[-1][0], max(end, joined[-1][1])
            else:
                joined.append((start, end))
        if len(joined) > _RANGES_MAX and joined[-_RANGES_MAX][1] <= closed_before:
            joined[: -_RANGES_MAX + 1] = [(joined[0][0], joined[-_RANGES_MAX][1])]
        self.expired = joined
