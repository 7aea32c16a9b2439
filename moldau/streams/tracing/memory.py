"""Remembers a bounded number of traces by key and time. It is never stored, so tracing does not change any state."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Hashable

from moldau.client.trace_headers import is_sampled

Entry = tuple[int, str]  # a record's time and trace


class TraceMemory:
    """Holds at most `limit` traces. When it is full, it forgets the oldest, preferably unsampled ones."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._entries: dict[tuple[Hashable, bool], list[Entry]] = {}  # by key and sampling decision; sorted
        self._sampled: deque[tuple[Hashable, Entry]] = deque()
        self._unsampled: deque[tuple[Hashable, Entry]] = deque()

    def add(self, key: Hashable, time: int, trace: str) -> None:
        entry = time, trace
        entries = self._entries.setdefault((key, is_sampled(trace)), [])
        index = bisect_left(entries, entry)
        if entries[index : index + 1] == [entry]:
            return
        entries.insert(index, entry)
        (self._sampled if is_sampled(trace) else self._unsampled).append((key, entry))
        if len(self._sampled) + len(self._unsampled) > self._limit:
            # Leave some room for unsampled traces. A result without any known trace could be sampled.
            has_spare = len(self._unsampled) > self._limit // 4
            self._remove(*(self._unsampled if has_spare else self._sampled).popleft())

    def _remove(self, key: Hashable, entry: Entry) -> None:
        place = key, is_sampled(entry[1])
        entries = self._entries[place]
        del entries[bisect_left(entries, entry)]
        if not entries:
            del self._entries[place]

    def find(self, key: Hashable, first: int, last: int, most: int) -> list[str]:
        """Return a key's traces between two inclusive times: the latest `most` sampled ones, and as many others."""
        traces = []
        for sampled in True, False:
            entries = self._entries.get((key, sampled), [])
            stop = bisect_left(entries, (last + 1, ""))
            start = max(bisect_left(entries, (first, "")), stop - most)
            traces += [trace for _, trace in entries[start:stop]]
        return traces
