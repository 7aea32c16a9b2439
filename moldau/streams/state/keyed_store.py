"""The state of one partition of an operator: values by key, in the order of the keys' bytes.

The store holds exactly the records of its changelog:

    Key                        Value
    "k" + key                  the value, or the first `PIECE_BYTES` of a larger value
    "p" + number (u32) + key   a further piece; the last one is shorter than `PIECE_BYTES`
    "e" + key                  the expiry time + the time in this key's "x" record
    "x" + time + key           empty
    "m"                        empty; exists once there has been a "p" or "e" record

The "x" records are an index of the keys by expiry time. When an expiry is extended, its "x" record keeps the earlier
time. `time_key` encodes all times.

After `use_slots`, the changelog wraps each of these records in a record with the key "s" + slot; see `slotted_map`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, count, repeat
from operator import add
from typing import cast

import polars as pl

from moldau.streams.columnar.binary import ByteStrings, as_list, binary, spans_of, spans_of_list
from moldau.streams.columnar.records import ValueSpans
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.ordered_map import SNAPSHOT_ROWS, Changes, OrderedMap
from moldau.streams.state.packed_map import COLUMN_MIN, PackedMap
from moldau.streams.state.slotted_map import SLOT_PREFIX, SlottedMap
from moldau.streams.state.snapshot_file import LoadedSnapshot, PendingSnapshot

PIECE_BYTES = 1 << 19  # half of the default limit for a record
_PAGE_ENTRIES = 10_000
_VALUE = b"k"
_AFTER_VALUES = b"l"
_PIECE = b"p"
_EXPIRY = b"e"
_DUE = b"x"
_MARKER = b"m"


class KeyedView:
    """A read-only view of a store as of its last commit. Any thread may use it."""

    def __init__(self, entries: OrderedMap | PackedMap | SlottedMap) -> None:
        self._map = entries
        self.lock = entries.lock  # Hold this lock to make several reads see the same commit.
        self.prepare_ranges = entries.prepare_ranges  # Call this before taking the lock for a `range` query.

    def get(self, key: bytes) -> bytes | None:
        with self._map.lock:
            value = self._map.committed_get(_VALUE + key)
            return None if value is None else _whole(self._map.committed_get, key, value)

    def range(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Yield the entries with `start <= key < stop`. A commit may happen between two pages of entries."""
        while len(page := self.page(start, stop, most=_PAGE_ENTRIES)) == _PAGE_ENTRIES:
            yield from page
            start = page[-1][0] + b"\0"
        yield from page

    def page(
        self, start: bytes, stop: bytes | None = None, *, reverse: bool = False, most: int = 100
    ) -> list[tuple[bytes, bytes]]:
        """Return the first entries with `start <= key < stop`. `most` limits their number.

        The first call sorts the keys in memory.
        """
        self.prepare_ranges()
        with self._map.lock:
            entries = self._map.committed_items(*_bounds(start, stop), reverse, most)
            return [(key[1:], _whole(self._map.committed_get, key[1:], value)) for key, value in entries]


class KeyedStore:
    """An ordered key-value store for an operator's state, with optional expiry and values of any size.

    Reads see uncommitted writes. After an aborted transaction, the store is discarded and restored again. Without a
    `budget`, it never spills. Set `logged` to False if it has no changelog and is restored from another topic.
    Set `packed` for a logged store that is mostly used in batches.
    """

    def __init__(self, budget: MemoryBudget | None = None, *, logged: bool = True, packed: bool = False) -> None:
        self._entries = PackedMap(budget) if packed else OrderedMap(budget, logged=logged)
        self._map: OrderedMap | PackedMap | SlottedMap = self._entries
        self._columns: PackedMap | SlottedMap | None = None  # the same as `_map`, if it works by column
        if isinstance(self._entries, PackedMap):
            self._columns = self._entries
        # Enables a fast path. It is true as long as no value is split over several records and no key expires.
        self._is_plain = True
        self._is_standby = False
        self._budget = budget
        self.view = KeyedView(self._map)

    def use_slots(self) -> None:
        """Log the entries under record keys that are reused, so that deleted keys leave few tombstones.

        The changelog must be empty, or must have been written that way. Call this after the restore, before any write.
        """
        self._slotted().find_free_slots()

    def _slotted(self) -> SlottedMap:
        """Return the map that adds slots to the entries, and use it from now on."""
        if not isinstance(self._map, SlottedMap):
            self._map = SlottedMap(self._entries, self._budget)
            self._columns = None if self._columns is None else self._map
            self.view = KeyedView(self._map)
        return self._map

    def add_waiting(self, size: int) -> None:
        """Note that `size` more bytes are now kept only for revisions, so that they move to disk early."""
        if self._budget is not None:
            self._budget.add_waiting(self._entries, size)

    def get(self, key: bytes) -> bytes | None:
        value = self._map.get(_VALUE + key)
        return value if self._is_plain or value is None else _whole(self._map.get, key, value)

    def get_many(self, keys: Iterable[bytes], prefix: bytes = b"") -> list[bytes | None]:
        """Return the value that is stored under `prefix` and each key, or None."""
        keys = list(map(add, repeat(_VALUE + prefix), keys))
        values = self._map.get_many(keys)
        if self._is_plain or PIECE_BYTES not in map(len, filter(None, values)):
            return values
        return [self.get(key[1:]) for key in keys]

    def put_many(self, keys: Iterable[bytes], values: Sequence[bytes | None], prefix: bytes = b"") -> None:
        """Store a value under `prefix` and each of the distinct keys, without an expiry. None deletes its key."""
        keys = list(map(add, repeat(_VALUE + prefix), keys))
        if not self._is_plain or max(map(len, filter(None, values)), default=0) >= PIECE_BYTES:
            expiries = self._map.get_many([_EXPIRY + key[1:] for key in keys])
            rows = zip(keys, values, self._map.get_many(keys), expiries, strict=True)
            keys = []
            values = []
            for key, value, old, expiry in rows:
                if expiry or max(len(value or b""), len(old or b"")) >= PIECE_BYTES:
                    self.put_or_delete(key[1:], value)
                else:
                    keys.append(key)
                    values.append(value)
        self._map.put_many(keys, values)

    def get_column(self, keys: pl.Series, prefix: bytes = b"") -> ValueSpans:
        """Do the same as `get_many` for a binary column."""
        if self._columns is not None and self._is_plain and len(keys) >= COLUMN_MIN:
            return self._columns.get_column(spans_of(keys, _VALUE + prefix))
        values = self.get_many(keys.to_list(), prefix)
        return spans_of_list(values) if len(values) < COLUMN_MIN else spans_of(binary(values))

    def put_column(self, keys: pl.Series, values: ValueSpans, prefix: bytes = b"") -> None:
        """Do the same as `put_many` for a binary column."""
        is_bulk = self._is_plain and len(keys) >= COLUMN_MIN and values.sizes.max() < PIECE_BYTES
        if self._columns is not None and is_bulk:
            self._columns.put_column(spans_of(keys, _VALUE + prefix), values)
        else:
            self.put_many(keys.to_list(), values.to_list(), prefix)

    def put(self, key: bytes, value: bytes, expires_ms: int | None = None) -> None:
        """Store a value of any size. `expires_ms` replaces the key's expiry, and None means that it never expires."""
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

    def put_or_delete(self, key: bytes, value: bytes | None, expires_ms: int | None = None) -> None:
        if value is None:
            self.delete(key)
        else:
            self.put(key, value, expires_ms)

    def range(self, start: bytes, stop: bytes | None = None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the entries with `start <= key < stop`. The iterator must not be kept beyond the commit.

        The store may be changed during the iteration, but new keys may be missed.
        """
        for key, value in self._map.items(*_bounds(start, stop), reverse):
            yield key[1:], value if self._is_plain else _whole(self._map.get, key[1:], value)

    def possible_keys(self, start: bytes, stop: bytes) -> Iterator[bytes]:
        """Yield the keys with `start <= key < stop`. This is faster than `range`, but may include deleted keys."""
        scan = self._entries.possible_keys if isinstance(self._entries, PackedMap) else self._entries.items
        return (key[1:] for key, _ in scan(*_bounds(start, stop)))

    def delete_range(self, start: bytes, stop: bytes | None = None) -> None:
        for key, _ in self._map.items(*_bounds(start, stop)):
            self.delete(key[1:])

    def expire(self, time: int) -> list[tuple[bytes, bytes]]:
        """Delete and return the entries with `expires_ms <= time`. Until this call, they can still be read."""
        expired = []
        until = time_key(time)
        for due, _ in () if self._is_plain else self._map.items(_DUE, _DUE + time_key(time + 1)):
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

    def take_changes(self) -> Changes:
        """Return the keys and values of the changelog records for the changes since the last call."""
        keys, values = self.take_packed_changes()
        return cast(Changes, (as_list(keys), as_list(values)))

    def take_packed_changes(self) -> tuple[ByteStrings, ByteStrings]:
        """Do the same as `take_changes` without copying. The result is valid until the store changes or commits."""
        return self._map.take_changes()

    def committed(self) -> None:
        """Make the changes visible to `view`, and allow them to spill.

        `MemoryBudget` triggers this after each commit.
        """
        self._map.committed()

    def restore(self, records: Iterable[tuple[bytes | None, bytes | None]]) -> None:
        """Apply a batch of changelog records."""
        records = iter(records)
        first = next(records, (None, None))
        has_slots = (first[0] or b"").startswith(SLOT_PREFIX)
        (self._slotted() if has_slots else self._entries).restore(chain([first], records))
        self._is_plain = self._map.get(_MARKER) is None

    def load_snapshot(self, saved: LoadedSnapshot) -> None:
        if saved.spilled:
            self._entries.open_disk(saved.spilled)
        for frame in saved.frames:
            for rows in frame.iter_slices(SNAPSHOT_ROWS):
                if isinstance(self._entries, PackedMap) and rows.height >= COLUMN_MIN:
                    self._entries.restore_columns(spans_of(rows["key"]), spans_of(rows["value"]))
                else:
                    self._entries.restore(zip(rows["key"].to_list(), rows["value"].to_list(), strict=True))
        self._is_plain = self._map.get(_MARKER) is None

    def snapshot(self, offset: int, shape: str, times: bytes = b"") -> PendingSnapshot:
        """Return a snapshot as of the last commit. `times` is opaque data that is saved and loaded with it."""
        return PendingSnapshot(offset, shape, times, *self._entries.contents())

    def mark_standby(self, is_standby: bool) -> None:
        """Say whether the store is a standby. A standby spills before the other stores, and ignores `close`."""
        self._is_standby = is_standby
        if self._budget is not None:
            self._budget.mark_standby(self._entries, is_standby)

    def close(self) -> None:
        if not self._is_standby:
            self._map.close()

    def _delete_pieces(self, key: bytes) -> None:
        """Delete the continuation records of a value that was too large for one record."""
        if len(self._map.get(_VALUE + key) or b"") == PIECE_BYTES:
            for number in count(1):
                if self._map.get(_piece_key(key, number)) is None:
                    return
                self._map.delete(_piece_key(key, number))

    def _set_expiry(self, key: bytes, expires_ms: int | None) -> None:
        """Set or remove a key's expiry.

        If the expiry is only extended, the key's entry in the expiry index is not updated. `expire` corrects the entry
        when it becomes due. This saves writes, because most keys are extended many times.
        """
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


def _bounds(start: bytes, stop: bytes | None) -> tuple[bytes, bytes]:
    return _VALUE + start, _AFTER_VALUES if stop is None else _VALUE + stop


def _whole(get: Callable[[bytes], bytes | None], key: bytes, first: bytes) -> bytes:
    """Reassemble a value that may be stored in several pieces, given its first piece."""
    if len(first) != PIECE_BYTES:
        return first
    pieces = [first]
    while len(pieces[-1]) == PIECE_BYTES:
        pieces.append(get(_piece_key(key, len(pieces))) or b"")
    return b"".join(pieces)


def _piece_key(key: bytes, number: int) -> bytes:
    return _PIECE + number.to_bytes(4, "big") + key


def time_key(time: int) -> bytes:
    """Encode a signed integer as eight bytes that sort in numeric order."""
    return (time + (1 << 63)).to_bytes(8, "big")


def key_time(data: bytes) -> int:
    """Decode the integer that `time_key` wrote at the start of `data`."""
    return int.from_bytes(data[:8], "big") - (1 << 63)


def key_prefix(key: bytes) -> bytes:
    """Escape and terminate a key, so that more bytes can follow it without ambiguity. Key order is preserved."""
    return key.replace(b"\0", b"\0\xff") + b"\0\0"


def prefixed_key(data: bytes) -> bytes:
    """Return the key that `key_prefix` has written at the start of `data`."""
    return data.partition(b"\0\0")[0].replace(b"\0\xff", b"\0")


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the exclusive upper bound of a key prefix's range, or None if the range has no end."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else None
