"""An ordered map of byte strings that tracks its changes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from moldau.streams.state.sorted_keys import SortedKeys

_FIRST_READ, _LARGEST_READ = 16, 4096  # keys of a range at a time


class OrderedMap:
    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._sorted: SortedKeys | None = None  # built by the first range
        self._before: dict[bytes, bytes | None] = {}  # the earlier value of each changed key
        self.get = self._values.get

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return list(map(self._values.get, keys))

    def put(self, key: bytes, value: bytes) -> None:
        old = self._values.get(key)
        self._before.setdefault(key, old)
        self._values[key] = value
        if old is None and self._sorted is not None:
            self._sorted.add(key)

    def delete(self, key: bytes) -> None:
        if (old := self._values.pop(key, None)) is not None:
            self._before.setdefault(key, old)
            if self._sorted is not None:
                self._sorted.remove(key)

    def keys(self, start: bytes, stop: bytes, reverse: bool = False) -> Iterator[bytes]:
        """The keys of a range. Some may have been deleted since they were read."""
        most = _FIRST_READ
        while True:
            if self._sorted is None:
                self._sorted = SortedKeys(self._values)
            keys = self._sorted.last(start, stop, most) if reverse else self._sorted.first(start, stop, most)
            yield from keys
            if len(keys) < most:
                return
            start, stop = (start, keys[-1]) if reverse else (keys[-1] + b"\0", stop)
            most = min(4 * most, _LARGEST_READ)

    def take_changes(self) -> list[tuple[bytes, bytes | None]]:
        before, self._before = self._before, {}
        get = self._values.get
        return [(key, new) for key, old in before.items() if (new := get(key)) != old]

    def restore(self, records: Iterable[tuple[bytes | None, bytes | None]]) -> None:
        self._sorted = None
        for key, value in records:
            if key is None:
                continue
            if value is None:
                self._values.pop(key, None)
            else:
                self._values[key] = value

    def close(self) -> None:
        self._values.clear()
        self._sorted = None
