"""The state of one partition of an operator: values by key, in the order of the keys' bytes.

changelog    key    "k" + the store's key    value    the store's value, or null once it is deleted
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator

_PREFIX = b"k"


class KeyedStore:
    """Reads see uncommitted writes. After an aborted transaction the store is discarded and restored again."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._sorted: list[bytes] | None = None
        self._changed: dict[bytes, bytes | None] = {}

    def get(self, key: bytes) -> bytes | None:
        return self._values.get(key)

    def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        return list(map(self._values.get, keys))

    def put(self, key: bytes, value: bytes) -> None:
        if key not in self._values:
            self._sorted = None
        self._values[key] = self._changed[key] = value

    def delete(self, key: bytes) -> None:
        if self._values.pop(key, None) is not None:
            self._changed[key] = None

    def range(self, start: bytes, stop: bytes | None = None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """The entries with `start <= key < stop`. Changes meanwhile are allowed; new keys may be missed."""
        if self._sorted is None:
            self._sorted = sorted(self._values)
        keys = self._sorted
        places = range(bisect_left(keys, start), len(keys) if stop is None else bisect_left(keys, stop))
        for place in reversed(places) if reverse else places:
            if (value := self._values.get(keys[place])) is not None:
                yield keys[place], value

    def take_changes(self) -> Iterator[tuple[bytes, bytes | None]]:
        """The changelog records for what has changed since the last call."""
        changed, self._changed = self._changed, {}
        return ((_PREFIX + key, value) for key, value in changed.items())

    def restore(self, records: Iterable[tuple[bytes | None, bytes | None]]) -> None:
        """Apply changelog records. Those that are not the store's are skipped."""
        self._sorted = None
        for key, value in records:
            if key is not None and key.startswith(_PREFIX):
                if value is None:
                    self._values.pop(key[1:], None)
                else:
                    self._values[key[1:]] = value

    def close(self) -> None:
        self._values.clear()


def time_key(time: int) -> bytes:
    """Eight bytes that sort as the signed number does."""
    return (time + (1 << 63)).to_bytes(8, "big")


def key_time(data: bytes) -> int:
    return int.from_bytes(data[:8], "big") - (1 << 63)


def key_prefix(key: bytes) -> bytes:
    """`key` as the start of a longer key: no key's prefix starts with another's, and their order is kept."""
    return key.replace(b"\0", b"\0\xff") + b"\0\0"


def prefix_end(prefix: bytes) -> bytes | None:
    """The `stop` of the range of all keys that start with `prefix`."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else None
