"""Finds the wall-clock time up to which each source partition has been read. Conditions on now() follow that time."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from moldau.streams.engine.engine import Partition

_STEP_MS = 1000  # Times are rounded down to this step, because passing on a new time costs transactions.


class ReadTimes:
    """Compares the processed offsets with the end offsets that earlier fetches have reported.

    With `once`, no time is later than `input_ms`, the arrival of the last source record. Otherwise, rows could keep
    expiring, and the run would never end. The caller keeps `input_ms` current.
    """

    def __init__(self, now_ms: int, *, once: bool) -> None:
        self.input_ms = now_ms
        self._once = once
        # A lagging partition never reaches its latest end offset, so an earlier one is kept until it is reached.
        self._awaited: dict[Partition, tuple[int, int]] = {}

    def advance(
        self, positions: Mapping[Partition, int], ends: Mapping[Partition, tuple[int, int]]
    ) -> Iterator[tuple[Partition, int]]:
        """Yield each partition that has reached an end offset, with its time. `ends` has (offset, time) pairs."""
        for place, latest in ends.items():
            for end, time_ms in latest, self._awaited.setdefault(place, latest):
                if positions.get(place, -1) >= end:
                    self._awaited[place] = latest
                    yield place, min(time_ms, self.input_ms) if self._once else time_ms - time_ms % _STEP_MS
                    break
