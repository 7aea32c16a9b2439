"""The rows of a joined table with their earlier versions, in a `KeyedStore`.

    "l" + key                       its latest version: time + flag + value
    "h" + key prefix + time         an earlier version: when it was replaced + flag + value
    "x" + replaced + time + key     empty; the order in which versions are pruned
    "n"                             the number of "x" entries, as of the last `prune`

The flag is 1, or 0 for a deletion, which has no value. A deletion that is the latest version counts as replaced at its
own time. Times are as `time_key` writes them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from moldau.streams.state.keyed_store import KeyedStore, key_prefix, key_time, time_key

_LATEST, _EARLIER, _ORDER, _COUNT = b"l", b"h", b"x", b"n"
_AFTER_ORDER, _AFTER_TIMES = b"y", b"\xff" * 9
_DELETED, _PRESENT = b"\0", b"\1"


class RowHistory:
    def __init__(self, store: KeyedStore) -> None:
        self._store = store
        self.prunable = int(store.get(_COUNT) or 0)  # versions

    def put(self, key: bytes, time: int, value: bytes | None) -> None:
        """Add a version, or replace the one with the same time. None for `value` is a deletion."""
        at, data = time_key(time), _DELETED if value is None else _PRESENT + value
        latest = self._store.get(_LATEST + key)
        if latest is not None:
            known = latest[:8]
            if at < known:
                self._forget_earlier(key, at)
                self._put_earlier(key, at, known, data)
                return
            if latest[8:] == _DELETED:
                self._unlist(key, known, known)
            if at > known:
                self._put_earlier(key, known, at, latest[8:])
        self._put_latest(key, at, data)

    def latest_time(self, key: bytes) -> int | None:
        latest = self._store.get(_LATEST + key)
        return None if latest is None else key_time(latest)

    def forget(self, key: bytes, time: int) -> None:
        """Remove a version, if it exists."""
        at, latest = time_key(time), self._store.get(_LATEST + key)
        if latest is None or latest[:8] != at:
            self._forget_earlier(key, at)
            return
        self._store.delete(_LATEST + key)
        if latest[8:] == _DELETED:
            self._unlist(key, at, at)
        prefix = _EARLIER + key_prefix(key)
        for found, version in islice(self._store.range(prefix, prefix + _AFTER_TIMES, reverse=True), 1):
            self._forget_earlier(key, found[-8:])
            self._put_latest(key, found[-8:], version[8:])

    def get_many(self, keys: Sequence[bytes | None], times: Sequence[int]) -> Iterator[bytes | None]:
        """The value of each key as of its time. Before the first known version, that is the oldest known value."""
        distinct = [key for key in set(keys) if key is not None]
        stored = self._store.get_many([_LATEST + key for key in distinct])
        latest: dict[bytes | None, tuple[int, bytes | None]] = {
            key: (key_time(each), _value(each)) for key, each in zip(distinct, stored, strict=True) if each
        }
        for key, time in zip(keys, times, strict=True):
            since, value = latest.get(key, (time, None))
            yield value if since <= time else self._get_earlier(key or b"", time, value)

    def prune(self, before: int, kept: int, most: int) -> list[tuple[bytes, int, int]]:
        """Remove up to `most` versions: those replaced before a time, and the oldest of more than `kept`.

        Returns the key and the time of each, and when it was replaced.
        """
        pruned = []
        for entry, _ in islice(self._store.range(_ORDER, _AFTER_ORDER), most) if self.prunable else ():
            replaced, time, key = key_time(entry[1:]), key_time(entry[9:]), entry[17:]
            if replaced >= before and self.prunable <= kept:
                break
            self.forget(key, time)
            pruned.append((key, time, replaced))
        if (count := b"%d" % self.prunable) != (self._store.get(_COUNT) or b"0"):
            self._store.put(_COUNT, count)
        return pruned

    def _get_earlier(self, key: bytes, time: int, latest: bytes | None) -> bytes | None:
        prefix = _EARLIER + key_prefix(key)
        after = prefix + time_key(time + 1)
        for _, version in self._store.range(prefix, after, reverse=True):
            return _value(version)
        later = (_value(version) for _, version in self._store.range(after, prefix + _AFTER_TIMES))
        return next((value for value in later if value is not None), latest)

    def _put_latest(self, key: bytes, at: bytes, data: bytes) -> None:
        self._store.put(_LATEST + key, at + data)
        if data == _DELETED:
            self._list(key, at, at)

    def _put_earlier(self, key: bytes, at: bytes, replaced: bytes, data: bytes) -> None:
        self._store.put(_EARLIER + key_prefix(key) + at, replaced + data)
        self._list(key, at, replaced)

    def _forget_earlier(self, key: bytes, at: bytes) -> None:
        place = _EARLIER + key_prefix(key) + at
        if (version := self._store.get(place)) is not None:
            self._store.delete(place)
            self._unlist(key, at, version[:8])

    def _list(self, key: bytes, at: bytes, replaced: bytes) -> None:
        self._store.put(_ORDER + replaced + at + key, b"")
        self.prunable += 1

    def _unlist(self, key: bytes, at: bytes, replaced: bytes) -> None:
        self._store.delete(_ORDER + replaced + at + key)
        self.prunable -= 1


def _value(version: bytes) -> bytes | None:
    return version[9:] if version[8] else None
