"""Estimates the timestamp of the record at an offset. It uses only ListOffsets, so it needs no READ permission.

ListOffsets returns the first record at or after a time, and that record's timestamp. This allows a binary search over
time. Each round covers all partitions at once.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from moldau.client.admin.offsets import OffsetAndTimestamp
from moldau.client.model import PartitionKey

OffsetLookup = Callable[[Mapping[PartitionKey, int]], Mapping[PartitionKey, OffsetAndTimestamp]]

ROUNDS_MAX = 24
# The estimated timestamp may be wrong by 5% of the record's age or by one second, whichever is more.
PRECISION = 0.05
PRECISE_MS = 1000
_FIRST_AGE_MS = 2000
_GROWTH = 8


@dataclass(slots=True)
class _TimestampSearch:
    """A binary search for the timestamp of the record at `offset`, which lies between `low_ms` and `high_ms`."""

    offset: int
    high_ms: int
    low_ms: int | None = None
    time_ms: int | None = None  # the estimated timestamp; None until the search is done

    def next_ms(self, now_ms: int) -> int:
        """Return the timestamp to look up next. Until there is a lower bound, go back in growing steps."""
        age_ms = now_ms - self.high_ms
        if self.low_ms is None:
            return max(0, now_ms - max(_FIRST_AGE_MS, _GROWTH * age_ms))
        if self._is_near(age_ms):
            return self.low_ms + 1  # the first record after `low_ms` is usually the wanted record
        return self.low_ms + (self.high_ms - self.low_ms) // 2

    def learn(self, asked_ms: int, result: OffsetAndTimestamp, now_ms: int) -> None:
        """Narrow the search with the result of looking up `asked_ms`. Set `time_ms` when the search is done."""
        is_last = self.low_ms is not None and self._is_near(now_ms - self.high_ms)
        if result.offset == self.offset or (result.offset > self.offset and asked_ms == 0):
            self.time_ms = max(0, result.timestamp)  # if the log starts after the offset, use its first record
        elif is_last:
            self.time_ms = self.low_ms  # use the lower bound, as the records of a batch often share a timestamp
        elif result.offset < 0 or result.offset > self.offset:
            self.high_ms = asked_ms
        else:
            self.low_ms = min(max(asked_ms, result.timestamp), self.high_ms)

    def _is_near(self, age_ms: int) -> bool:
        """Return whether the search interval is narrow enough for a record of this age."""
        return self.low_ms is not None and self.high_ms - self.low_ms <= max(PRECISE_MS, PRECISION * age_ms)


def record_times(ask: OffsetLookup, positions: Mapping[PartitionKey, int], now_ms: int) -> dict[PartitionKey, int]:
    """Estimate the timestamp (ms) of the record at each offset.

    If compaction removed a record, the previous record's timestamp is used. Partitions that do not respond, or whose
    timestamps are out of order, are omitted.
    """
    searches = {key: _TimestampSearch(offset, now_ms) for key, offset in positions.items()}
    left = set(searches)
    for _ in range(ROUNDS_MAX):
        times = {key: searches[key].next_ms(now_ms) for key in left}
        if not times:
            break
        results = ask(times)
        for key, asked_ms in times.items():
            if key in results:
                searches[key].learn(asked_ms, results[key], now_ms)
            if key not in results or searches[key].time_ms is not None:
                left.discard(key)
    return {key: search.time_ms for key, search in searches.items() if search.time_ms is not None}
