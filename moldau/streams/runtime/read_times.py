"""Finds the wall-clock time up to which each source partition has been read. Conditions on now() follow that time."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from moldau.streams.engine.engine import Partition

_STEP_MS = 1000  # Times are rounded down to this step, because passing on a new time costs transactions.


class ReadTimes:
    """Tracks, for each partition, the wall-clock time up to which all its records have been processed.

    When a partition reaches the end offset that a fetch has reported, its time advances to the time of that fetch.

    With `once`, the times are capped at `input_ms`, when the last source record arrived. Otherwise a filter on now()
    could keep expiring rows, and the run would never end. The caller keeps `input_ms` current.
    """

    def __init__(self, now_ms: int, *, once: bool) -> None:
        self.input_ms = now_ms
        self._once = once
        # The (end offset, fetch time) that each partition must reach next. A lagging partition may never reach its
        # latest end offset, so this target stays fixed until it is reached.
        self._awaited: dict[Partition, tuple[int, int]] = {}

    def advance(
        self, positions: Mapping[Partition, int], ends: Mapping[Partition, tuple[int, int]]
    ) -> Iterator[tuple[Partition, int]]:
        """Yield (partition, time) for each partition that has processed all records that existed at that time.

        `ends` has each partition's latest end offset, with the time at which that offset was fetched.
        """
        for place, latest in ends.items():
            for end, time_ms in latest, self._awaited.setdefault(place, latest):
                if positions.get(place, -1) >= end:
                    self._awaited[place] = latest
                    yield place, min(time_ms, self.input_ms) if self._once else time_ms - time_ms % _STEP_MS
                    break
