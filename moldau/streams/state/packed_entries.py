"""A hash table of byte strings in a few arrays, which is read and written by column.

A dict needs two Python objects for each entry, and each lookup has several CPU cache misses. This table looks up a
whole batch at once, so that the cache misses overlap. An entry takes about 40 bytes besides its key and value.

Entries are only appended. A new value of a key is a new entry, and `compact` removes the entries that were replaced.
"""

from __future__ import annotations

from struct import Struct
from typing import Any

import numpy as np
import numpy.typing as npt

from moldau.streams.columnar.binary import Flags, zipped
from moldau.streams.columnar.hashes import hashes_of
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.records import Numbers, ValueSpans
from moldau.streams.state.growing_array import resized

_LOAD_MAX = 0.65  # the share of the slots that may be in use
_LOW = (1 << 31) - 1
_MOVED_ENTRIES = 1 << 14
_MOVED_BYTES = 2 << 20
_KERNEL_SLOTS = 2048  # Fewer slots than this are not worth loading the compiled code.
_SPARE_BYTES = 1 << 16  # A small array grows by a quarter, up to this many bytes, because each resize copies it.
_KEPT_BYTES = 2 << 20
# The key is at `begin`, and the value follows it. A deletion has the value size -1. `previous` is the replaced entry.
_ENTRY = np.dtype([("begin", "i8"), ("key", "i4"), ("value", "i4"), ("previous", "i4")])
_ONE_ENTRY = Struct("=qiii")
_ENTRY_BYTES = _ENTRY.itemsize


class PackedEntries:
    """Stores numbered entries, and finds the latest entry of a key. Entry 0 stands for an absent key."""

    def __init__(self) -> None:
        self.count, self.size = 1, 0
        self.entries = np.array([(0, 0, -1, 0)], _ENTRY)
        self._data = np.zeros(0, np.uint8)
        # The hash table, with linear probing. A free slot is 0. A used slot holds 31 bits of the key's hash, followed
        # by the entry's number in 31 bits.
        self._slots = np.zeros(8, np.int64)
        self._keys = 0
        self.garbage_bytes = 0  # the memory of the deletions and the replaced entries since the last `compact`
        self._renew_views()

    def _renew_views(self) -> None:
        """Create the memory views for single keys, which are faster than the arrays. Call this after each resize."""
        self._entries_view = self.entries.view(np.uint8).data
        self._data_view = self._data.data
        self._slots_view = self._slots.data

    @property
    def memory_bytes(self) -> int:
        return self._data.nbytes + self.entries.nbytes + self._slots.nbytes if self._keys else 0

    @property
    def data(self) -> npt.NDArray[np.uint8]:
        return self._data

    def item(self, entry: int) -> tuple[bytes, bytes]:
        """Return the key and the value of an entry that is not a deletion."""
        begin, key_size, size, _ = _ONE_ENTRY.unpack_from(self._entries_view, entry * _ENTRY_BYTES)
        both = self._data_view[begin : begin + key_size + size].tobytes()
        return both[:key_size], both[key_size:]

    def find(self, key: bytes) -> tuple[int, int]:
        """Return the slot of a key and its latest entry. For an absent key, return a free slot and 0."""
        code, mask = hash(key) & _LOW, len(self._slots) - 1
        at = code & mask
        while slot := self._slots_view[at]:
            if slot >> 31 == code:
                begin, size, _, _ = _ONE_ENTRY.unpack_from(self._entries_view, (slot & _LOW) * _ENTRY_BYTES)
                if self._data_view[begin : begin + size].tobytes() == key:
                    break
            at = at + 1 & mask
        return at, slot & _LOW

    def value(self, entry: int) -> bytes | None:
        begin, skipped, size, _ = _ONE_ENTRY.unpack_from(self._entries_view, entry * _ENTRY_BYTES)
        return None if size < 0 else self._data_view[begin + skipped : begin + skipped + size].tobytes()

    def changes_since(self, start: int) -> dict[bytes, bytes | None]:
        """Return the keys and the values of `latest(start, count)`. This is faster for few entries."""
        changes: dict[bytes, bytes | None] = {}
        data = self._data_view
        entries = self._entries_view[start * _ENTRY_BYTES : self.count * _ENTRY_BYTES]
        for begin, key_size, size, previous in _ONE_ENTRY.iter_unpack(entries):
            key_end = begin + key_size
            key = data[begin:key_end].tobytes()
            if previous >= start:
                del changes[key]
            changes[key] = None if size < 0 else data[key_end : key_end + size].tobytes()
        return changes

    def find_many(self, keys: ValueSpans) -> Numbers:
        """Return the latest entry of each key."""
        if (kernels := load_kernels("state_kernels")) is None:
            return np.array([self.find(key or b"")[1] for key in keys.to_list()], np.int64)
        latest = np.empty(len(keys.sizes), np.int64)
        kernels.find_entries(self._slots, self.entries, self._data, *keys, hashes_of(keys), 0, latest)
        return latest

    def keys(self, entries: Numbers) -> ValueSpans:
        """Return the keys of entries. The result is valid only until the next change."""
        rows = self.entries.take(entries)
        return ValueSpans(self._data, rows["begin"].copy(), rows["key"].astype(np.int64))

    def values(self, entries: Numbers) -> ValueSpans:
        """Return the values of entries. The result is valid only until the next change."""
        rows = self.entries.take(entries)
        return ValueSpans(self._data, rows["begin"] + rows["key"], rows["value"].astype(np.int64))

    def latest(self, start: int, stop: int) -> Numbers:
        """Return the entries in a range that no other entry of that range has replaced."""
        return np.flatnonzero(self.are_latest(start, stop)) + start

    def are_latest(self, start: int, stop: int) -> Flags:
        """Return for each entry in a range whether it is among the `latest`. Entry 0 never is."""
        is_latest, previous = np.ones(stop - start, np.bool_), self.entries["previous"][start:stop]
        is_latest[previous[previous >= start] - start if start else previous] = False
        return is_latest

    def append(self, key: bytes, value: bytes | None) -> None:
        """Add an entry. None marks its key as deleted."""
        entry, begin = self._grow(1, len(data := key + (value or b"")))
        place, previous = self.find(key)
        self._data_view[begin : self.size] = data
        size = -1 if value is None else len(value)
        _ONE_ENTRY.pack_into(self._entries_view, entry * _ENTRY_BYTES, begin, len(key), size, previous)
        self._slots_view[place] = (hash(key) & _LOW) << 31 | entry
        if value is None:
            self.garbage_bytes += _ENTRY_BYTES + len(key)
        if previous:
            old_size = _ONE_ENTRY.unpack_from(self._entries_view, previous * _ENTRY_BYTES)[2]
            self.garbage_bytes += _ENTRY_BYTES + len(key) + max(old_size, 0)
        else:
            self._keys += 1

    def append_many(self, keys: ValueSpans, values: ValueSpans) -> None:
        """Add an entry for each of the distinct keys."""
        if (kernels := load_kernels("state_kernels")) is None:
            for key, value in zip(keys.to_list(), values.to_list(), strict=True):
                self.append(key or b"", value)
            return
        first, begin = self._grow(len(keys.sizes), int(keys.sizes.sum() + np.maximum(values.sizes, 0).sum()))
        rows = self.entries[first : self.count]
        rows["begin"] = begin + zipped(keys, values, target=self._data[begin : self.size]).begins
        rows["key"] = keys.sizes
        rows["value"] = values.sizes
        previous = np.empty(len(rows), np.int64)
        kernels.find_entries(self._slots, self.entries, self._data, *keys, hashes_of(keys), first, previous)
        rows["previous"] = previous
        replaced = previous[previous != 0]
        self._keys += len(rows) - len(replaced)
        garbage = np.append(replaced, first + np.flatnonzero(values.sizes < 0))
        self.garbage_bytes += int(_sizes(self.entries.take(garbage)).sum()) + len(garbage) * _ENTRY_BYTES

    def _grow(self, count: int, size: int) -> tuple[int, int]:
        """Make room for `count` entries with `size` bytes in all. Return the first entry and its position."""
        if self._keys + count > _LOAD_MAX * len(self._slots):
            self._rebuild(self._keys + count)
        first, begin = self.count, self.size
        self.count, self.size = first + count, begin + size
        if self.count <= len(self.entries) and self.size <= len(self._data):
            return first, begin
        self.entries = _with_room(self.entries, self.count)
        self._data = _with_room(self._data, self.size)
        self._renew_views()
        return first, begin

    def _place(self, slots: Numbers) -> None:
        """Put the slot values of new keys into the first free slots at or after their hashes."""
        self._keys += len(slots)
        if len(slots) >= _KERNEL_SLOTS and (kernels := load_kernels("state_kernels")) is not None:
            kernels.place_slots(self._slots, slots)
            return
        places = slots >> 31 & len(self._slots) - 1
        while len(slots):
            is_free = self._slots[places] == 0
            self._slots[places[is_free]] = slots[is_free]
            is_left = self._slots[places] != slots  # If several keys want one slot, only one of them gets it.
            slots, places = slots[is_left], places[is_left] + 1 & len(self._slots) - 1

    def _rebuild(self, keys: int, numbers: npt.NDArray[np.int32] | None = None) -> None:
        """Make a hash table for this many keys. `numbers` has a new number for each entry, or 0 to remove it."""
        # Work in pieces, because temporary copies of the whole table would raise the peak memory.
        used = []
        for start in range(0, len(self._slots), _MOVED_ENTRIES):
            slots = self._slots[start : start + _MOVED_ENTRIES]
            if numbers is not None:
                slots = slots & ~_LOW | numbers.take(slots & _LOW)
            used.append(slots.compress(slots & _LOW != 0))
        self._slots = np.zeros(1 << int((keys + 1) / _LOAD_MAX).bit_length(), np.int64)
        self._keys = 0
        self._renew_views()
        for slots in used:
            self._place(slots)

    def compact(self, *, keeps_deletions: bool) -> Flags:
        """Remove the replaced entries, and renumber the others. The data moves in place, which needs little memory.

        Return for each old entry whether it was kept.
        """
        entries = self.entries[: self.count]
        is_kept: Flags = self.are_latest(0, self.count) & (keeps_deletions | (entries["value"] >= 0))
        numbers = is_kept.cumsum(dtype=np.int32)
        numbers *= is_kept
        self._rebuild(int(np.count_nonzero(is_kept)), numbers)
        step = 1 + min(_MOVED_ENTRIES, _MOVED_BYTES * self.count // (self.size + 1))
        self.count, self.size = 1, 0
        for start in range(0, len(is_kept), step):
            self._move(entries.take(start + np.flatnonzero(is_kept[start : start + step])))
        self.entries = _trimmed(self.entries, self.count)
        self._data = _trimmed(self._data, self.size)
        self._renew_views()
        self.garbage_bytes = 0
        return is_kept

    def _move(self, rows: npt.NDArray[Any]) -> None:
        """Move entries and their data to the end of the compacted part."""
        spans = ValueSpans(self._data, rows["begin"].copy(), _sizes(rows))
        if (spans.begins[:1] < self.size + spans.sizes.max(initial=0)).any():  # A value could overlap its new place.
            spans = zipped(spans)
        data = self._data[self.size : self.size + spans.sizes.sum()]
        rows["begin"] = self.size + zipped(spans, target=data).begins
        rows["previous"] = 0
        self.entries[self.count : self.count + len(rows)].view(np.uint8)[:] = rows.view(np.uint8)
        self.count += len(rows)
        self.size += len(data)


def _with_room(array: npt.NDArray[Any], used: int) -> npt.NDArray[Any]:
    """Return an array that has at least `used` items."""
    if used <= len(array):
        return array
    return resized(array, used + max(used // 32, min(used // 4, _SPARE_BYTES // array.itemsize)))


def _trimmed(array: npt.NDArray[Any], used: int) -> npt.NDArray[Any]:
    """Free an array's unused end. Some of it stays for later garbage, because new memory costs page faults."""
    return resized(array, min(len(array), used + min(used // 4, _KEPT_BYTES // array.itemsize)))


def _sizes(entries: npt.NDArray[Any]) -> Numbers:
    sizes: Numbers = np.maximum(entries["value"], 0, dtype=np.int64) + entries["key"]
    return sizes
