"""A sorted set of byte strings. It is split into buckets, so that an insert or removal shifts few items."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable

_BUCKET = 512  # the usual number of keys per bucket; a bucket is split at twice this size


class SortedKeys:
    """A sorted set of byte strings. New keys are sorted only at the next read, so short-lived keys are cheap."""

    __slots__ = ("_buckets", "_lasts", "_unsorted", "add")

    def __init__(self, keys: Iterable[bytes]) -> None:
        self._buckets = _split(sorted(keys))
        self._lasts = [bucket[-1] for bucket in self._buckets]
        self._unsorted: dict[bytes, None] = {}
        self.add = self._unsorted.setdefault  # The added key must not be in the set yet.

    def remove(self, key: bytes) -> None:
        """Remove a key that is in the set."""
        if key in self._unsorted:
            del self._unsorted[key]
            return
        at = bisect_left(self._lasts, key)
        bucket = self._buckets[at]
        del bucket[bisect_left(bucket, key)]
        if bucket:
            self._lasts[at] = bucket[-1]
        else:
            del self._buckets[at], self._lasts[at]

    def first(self, start: bytes, stop: bytes, most: int) -> list[bytes]:
        """Return the first `most` keys with `start <= key < stop`."""
        if self._unsorted:
            self._sort()
        keys: list[bytes] = []
        for at in range(bisect_left(self._lasts, start), len(self._buckets)):
            bucket = self._buckets[at]
            low = bisect_left(bucket, start)
            high = bisect_left(bucket, stop)
            keys += bucket[low : min(high, low + most - len(keys))]
            if high < len(bucket) or len(keys) == most:
                break
        return keys

    def last(self, start: bytes, stop: bytes, most: int) -> list[bytes]:
        """Return the last keys with `start <= key < stop`, in descending order. `most` limits their number."""
        if self._unsorted:
            self._sort()
        keys: list[bytes] = []
        for at in range(min(bisect_left(self._lasts, stop), len(self._buckets) - 1), -1, -1):
            bucket = self._buckets[at]
            low = bisect_left(bucket, start)
            high = bisect_left(bucket, stop)
            keys += reversed(bucket[max(low, high - most + len(keys)) : high])
            if low or len(keys) == most:
                break
        return keys

    def _sort(self) -> None:
        """Sort the newly added keys, and merge them into their buckets."""
        keys = sorted(self._unsorted)
        buckets = self._buckets
        lasts = self._lasts
        self._unsorted.clear()
        if not buckets:
            buckets.append([])
            lasts.append(b"")
        done = 0
        while done < len(keys):
            at = min(bisect_left(lasts, keys[done]), len(lasts) - 1)
            end = len(keys) if at == len(lasts) - 1 else bisect_left(keys, lasts[at], done)
            bucket = buckets[at]
            if (end - done) * 16 < len(bucket):
                for key in keys[done:end]:
                    bucket.insert(bisect_left(bucket, key), key)
            else:
                bucket += keys[done:end]
                bucket.sort()
            lasts[at] = bucket[-1]
            if len(bucket) > 2 * _BUCKET:
                buckets[at : at + 1] = parts = _split(bucket)
                lasts[at : at + 1] = [part[-1] for part in parts]
            done = end


def _split(keys: list[bytes]) -> list[list[bytes]]:
    return [keys[at : at + _BUCKET] for at in range(0, len(keys), _BUCKET)]
