"""The state of one partition of an operator: values by key, in the order of the keys' bytes.

The store holds exactly the records of its changelog:

    key    "k" + key                    value    the value, or its first piece if that is `PIECE_BYTES` long
    key    "p" + number (u32) + key     value    a further piece; the last one is shorter than `PIECE_BYTES`
    key    "e" + key                    value    when it expires + the time of its "x" record, which is not later
    key    "x" + time + key             value    empty
    key    "m"                          value    empty; exists once there has been a "p" or "e" record

Times are as `time_key` writes them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import count

from moldau.streams.state.ordered_map import OrderedMap

PIECE_BYTES = 1 << 19  # half of the default limit for a record
_VALUE, _AFTER_VALUES = b"k", b"l"
_PIECE, _EXPIRY, _DUE, _MARKER = b"p", b"e", b"x", b"m"


class KeyedStore:
    """Reads see uncommitted writes. After an aborted transaction the store is discarded and restored again."""

    def __init__(self) -> None:
        self._map = OrderedMap()
        self._is_plain = True  # no key has pieces or an expiry

    def get(self, key: bytes) -> bytes | None:
        value = self._map.get(_VALUE + key)
        return value if self._is_plain or value is None else self._whole(key, value)

    def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        if self._is_plain:
            return self._map.get_many([_VALUE + key for key in keys])
        return list(map(self.get, keys))

    def put(self, key: bytes, value: bytes, expires_ms: int | None = None) -> None:
        """The value may have any size. `expires_ms` replaces the key's expiry; None means never."""
        if self._is_plain:
            if expires_ms is None and len(value) < PIECE_BYTES:
                self._map.put(_VALUE + key, value)
                return
            self._is_plain = False
            self._map.put(_MARKER, b"")
        self._delete_pieces(key)
        self._map.put(_VALUE + key, value[:PIECE_BYTES])
        for number in range(1, len(value) // PIECE_BYTES + 1):
            self._map.put(_piece_key(key, number), value[number * PIECE_BYTES : (number + 1) * PIECE_BYTES])
        self._set_expiry(key, expires_ms)

    def delete(self, key: bytes) -> None:
        if not self._is_plain:
            self._delete_pieces(key)
            self._set_expiry(key, None)
        self._map.delete(_VALUE + key)

    def range(self, start: bytes, stop: bytes | None = None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """The entries with `start <= key < stop`. Changes meanwhile are allowed; new keys may be missed."""
        get = self._map.get
        for key in self._map.keys(_VALUE + start, _AFTER_VALUES if stop is None else _VALUE + stop, reverse):
            if (value := get(key)) is not None:
                yield key[1:], value if self._is_plain else self._whole(key[1:], value)

    def delete_range(self, start: bytes, stop: bytes | None = None) -> None:
        for key in self._map.keys(_VALUE + start, _AFTER_VALUES if stop is None else _VALUE + stop):
            self.delete(key[1:])

    def expire(self, time: int) -> list[tuple[bytes, bytes]]:
        """Delete and return the entries with `expires_ms <= time`. Until this call, they can still be read."""
        expired = []
        until = time_key(time)
        for due in () if self._is_plain else self._map.keys(_DUE, _DUE + time_key(time + 1)):
            key = due[9:]
            expiry = (self._map.get(_EXPIRY + key) or b"")[:8]
            if expiry <= until:
                expired.append((key, self.get(key) or b""))
                self.delete(key)
            else:
                self._map.delete(due)
                self._map.put(_DUE + expiry + key, b"")
                self._map.put(_EXPIRY + key, expiry + expiry)
        return expired

    def take_changes(self) -> Iterable[tuple[bytes, bytes | None]]:
        """The changelog records for what has changed since the last call."""
        return self._map.take_changes()

    def restore(self, records: Iterable[tuple[bytes | None, bytes | None]]) -> None:
        """Apply changelog records."""
        self._map.restore(records)
        self._is_plain = self._map.get(_MARKER) is None

    def close(self) -> None:
        self._map.close()

    def _whole(self, key: bytes, first: bytes) -> bytes:
        pieces = [first]
        while len(pieces[-1]) == PIECE_BYTES:
            pieces.append(self._map.get(_piece_key(key, len(pieces))) or b"")
        return b"".join(pieces)

    def _delete_pieces(self, key: bytes) -> None:
        if len(self._map.get(_VALUE + key) or b"") == PIECE_BYTES:
            for number in count(1):
                if self._map.get(_piece_key(key, number)) is None:
                    return
                self._map.delete(_piece_key(key, number))

    def _set_expiry(self, key: bytes, expires_ms: int | None) -> None:
        """A later expiry keeps its place in the index until `expire` gets there: most are extended again before."""
        known = self._map.get(_EXPIRY + key)
        expiry = None if expires_ms is None else time_key(expires_ms)
        if known is not None:
            if expiry is not None and expiry >= known[8:]:
                self._map.put(_EXPIRY + key, expiry + known[8:])
                return
            self._map.delete(_DUE + known[8:] + key)
            self._map.delete(_EXPIRY + key)
        if expiry is not None:
            self._map.put(_DUE + expiry + key, b"")
            self._map.put(_EXPIRY + key, expiry + expiry)


def _piece_key(key: bytes, number: int) -> bytes:
    return _PIECE + number.to_bytes(4, "big") + key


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
