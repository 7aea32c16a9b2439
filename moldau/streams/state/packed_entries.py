"""A hash table of byte strings in a few arrays, which is read and written by column.

A dict needs two Python objects for each entry, and each lookup has several CPU cache misses. This table looks up a
whole batch at once, so that the cache misses overlap. An entry takes about 18 bytes besides its key and value.

Entries are only appended. A new value of a key is a new entry, and `compact` removes the entries that were replaced.

    data     the key and then the value of each entry, without gaps
    bounds   the positions in `data` at which each key and each value begins, followed by the end
    flags    a byte for each entry
    _slots   the hash table, with linear probing

A used slot is negative. Its low bits are an entry's number, and the other bits come from the key's hash. A free slot is
0. The slot of a key that `compact` has removed is 1, so that lookups continue after it.

`move_values` replaces values with pointers into a `ValueFile`. The positions in that file ascend with the entries.
It also drops the values of replaced entries, which must not be read after that.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Iterator
from typing import Any

import numpy as np
import numpy.typing as npt

from moldau.streams.columnar.binary import Flags, fixed_size, replaced, zipped
from moldau.streams.columnar.hashes import hashes_of
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.records import Numbers, ValueSpans
from moldau.streams.state.growing_array import resized
from moldau.streams.state.value_file import VALUE_BYTES_MAX, ValueFile

DELETED = 1  # The entry marks its key as deleted.
REPLACED = 2  # A later entry has the same key.
_REPEATED = 4  # An earlier entry has the same key.
_IN_FILE = 8  # The entry has a pointer in place of its value.
_USED = -1 << 31  # the sign of a used slot

_LOAD_MAX = 0.65  # the share of the slots that may be occupied
_NARROW_BYTES_MAX = (1 << 31) - 1  # More data needs bounds of 64 bits.
_MOVED_ENTRIES = 1 << 14
_MOVED_BYTES = 2 << 20
_KERNEL_SLOTS = 2048  # Fewer slots than this are not worth loading the compiled code.
_SPARE_BYTES = 1 << 16  # A small array grows by a quarter, up to this many bytes, because each resize copies it.
_KEPT_BYTES = 2 << 20
_ENTRY_BYTES = 9  # two bounds and the flags
_POINTER_BYTES = 8
_FILE_FACTOR_MAX = 3  # The file is rewritten once it has this many times the size of the values that are still needed.
_FILED_BYTES_MIN = 64  # A shorter value saves too little memory to be worth a read of the file.


class PackedEntries:
    """Stores numbered entries, and finds the latest entry of a key. Entry 0 stands for an absent key."""

    def __init__(self) -> None:
        self.count = 1
        self.size = 0
        self.data = np.zeros(0, np.uint8)
        self.bounds: npt.NDArray[Any] = np.zeros(3, np.int32)
        self.flags = np.array([DELETED | REPLACED], np.uint8)
        self._slots = np.zeros(8, np.int32)
        self._entry_mask = 1  # selects the entry's number in a slot
        self._occupied = 0  # the number of slots that are not free
        self._history = array("q")  # for each of the last entries, the entry that it has replaced, or 0
        self.garbage_bytes = 0  # the memory of the deletions and the replaced entries since the last `compact`
        self.file: ValueFile | None = None  # must be set before `move_values`
        self._unmoved = 1  # the first entry that `move_values` has not seen
        self._renew_views()

    def _renew_views(self) -> None:
        """Create the memory views for single keys, which are faster than the arrays. Call this after each resize."""
        self._data_view = self.data.data
        self._bounds_view = self.bounds.data
        self._flags_view = self.flags.data
        self._slots_view = self._slots.data

    @property
    def memory_bytes(self) -> int:
        return self.data.nbytes + self.bounds.nbytes + self.flags.nbytes + self._slots.nbytes if self.count > 1 else 0

    @property
    def total_bytes(self) -> int:
        """The size of the keys and values, including those in the file."""
        return self.size + (0 if self.file is None else self.file.size - self.file.garbage_bytes)

    @property
    def unmoved_bytes(self) -> int:
        """The size of the keys and values that `move_values` has not seen."""
        return self.size - self._bounds_view[2 * self._unmoved]

    def item(self, entry: int) -> tuple[bytes, bytes]:
        """Return the key and the value of an entry that is not a deletion."""
        bounds = self._bounds_view
        data = self._data_view
        middle = bounds[2 * entry + 1]
        value = data[middle : bounds[2 * entry + 2]].tobytes()
        if self.file is not None and self._flags_view[entry] & _IN_FILE:
            value = self.file.read(int.from_bytes(value, "little"))
        return data[bounds[2 * entry] : middle].tobytes(), value

    def find(self, key: bytes) -> tuple[int, int]:
        """Return the slot of a key and its latest entry. For an absent key, return a free slot and 0."""
        code = hash(key)
        mask = len(self._slots) - 1
        at = code & mask
        tag = (code >> 32 | _USED) & ~self._entry_mask
        bounds = self._bounds_view
        while slot := self._slots_view[at]:
            entry = slot ^ tag
            if 0 < entry < self.count and self._data_view[bounds[2 * entry] : bounds[2 * entry + 1]].tobytes() == key:
                return at, entry
            at = at + 1 & mask
        return at, 0

    def value(self, entry: int) -> bytes | None:
        value = self._data_view[self._bounds_view[2 * entry + 1] : self._bounds_view[2 * entry + 2]].tobytes()
        if self.file is not None and self._flags_view[entry] & _IN_FILE:
            return self.file.read(int.from_bytes(value, "little"))
        return value if value or not self._flags_view[entry] & DELETED else None

    def version_before(self, entry: int, stop: int) -> int:
        """Return the entry that was the latest for this entry's key when there were `stop` entries, or 0."""
        while entry >= stop:
            entry = self._history[entry - self.count]
        return entry

    def forget_history(self, stop: int) -> None:
        """Free what `version_before` and `latest_before` would need for a lower `stop` than this."""
        del self._history[: len(self._history) - (self.count - stop)]

    def changes_since(self, start: int) -> dict[bytes, bytes | None]:
        """Return the keys and the values of `latest(start)`. This is faster for few entries."""
        changes: dict[bytes, bytes | None] = {}
        for entry, flags in enumerate(self._flags_view[start : self.count], start):
            if not flags & REPLACED:
                key, value = self.item(entry)
                changes[key] = None if flags & DELETED else value
        return changes

    def find_many(self, keys: ValueSpans) -> Numbers:
        """Return the latest entry of each key."""
        if (kernels := load_kernels("state_kernels")) is None:
            return np.array([self.find(key or b"")[1] for key in keys.to_list()], np.int64)
        latest = np.empty(len(keys.sizes), np.int64)
        kernels.find_entries(self._slots, self._entry_mask, self.bounds, self.data, *keys, hashes_of(keys), 0, latest)
        return latest

    def keys(self, entries: Numbers) -> ValueSpans:
        """Return the keys of entries. The result is valid only until the next change."""
        return self._spans(2 * entries, 1)

    def values(self, entries: Numbers) -> ValueSpans:
        """Return the values of entries. The result is valid only until the next change."""
        data, begins, sizes = self._spans(2 * entries + 1, 1)
        flags = self.flags.take(entries)
        values = ValueSpans(data, begins, sizes - (flags & DELETED))
        if self.file is None or not len(filed := np.flatnonzero(flags & _IN_FILE)):
            return values
        data, ends = values.concatenated()
        copied = ValueSpans(data, ends[:-1], values.sizes)
        return replaced(copied, filed, self.file.read_many(_pointers(copied.taken(filed))))

    def copied_values(self, entries: Numbers) -> ValueSpans:
        """Do the same as `values`, with a result that stays valid."""
        values = self.values(entries)
        if values.data is not self.data:
            return values
        data, ends = values.concatenated()
        return ValueSpans(data, ends[:-1], values.sizes)

    def _spans(self, places: Numbers, lengths: Numbers | int) -> ValueSpans:
        """Return the data between the bounds at `places` and those at `places + lengths`."""
        begins = self.bounds.take(places).astype(np.int64)
        return ValueSpans(self.data, begins, self.bounds.take(places + lengths) - begins)

    def earliest(self, start: int) -> Numbers:
        """Return the entries from `start` on that have replaced no other entry."""
        return np.flatnonzero(self.flags[start : self.count] & _REPEATED == 0) + start

    def latest(self, start: int) -> Numbers:
        """Return the entries from `start` on that no other entry has replaced."""
        return np.flatnonzero(self.flags[start : self.count] & REPLACED == 0) + start

    def latest_before(self, stop: int, *, with_deletions: bool) -> Flags:
        """Return for each entry before `stop` whether it was the latest for its key when there were `stop` entries."""
        flags = self.flags[:stop] & (REPLACED if with_deletions else REPLACED | DELETED)
        replaced_later = np.array(self._history[len(self._history) - (self.count - stop) :], np.int64)
        flags[replaced_later[(replaced_later > 0) & (replaced_later < stop)]] &= DELETED
        is_latest: Flags = flags == 0
        return is_latest

    def append(self, key: bytes, value: bytes | None) -> None:
        """Add an entry. None marks its key as deleted."""
        entry, begin = self._grow(1, len(data := key + (value or b"")))
        place, previous = self.find(key)
        bounds = self._bounds_view
        self._data_view[begin : self.size] = data
        bounds[2 * entry + 1] = begin + len(key)
        bounds[2 * entry + 2] = self.size
        self._flags_view[entry] = (DELETED if value is None else 0) | (_REPEATED if previous else 0)
        self._slots_view[place] = (hash(key) >> 32 | _USED) & ~self._entry_mask | entry
        self._history.append(previous)
        if value is None:
            self.garbage_bytes += _ENTRY_BYTES + len(key)
        if previous:
            self._flags_view[previous] |= REPLACED
            self.garbage_bytes += _ENTRY_BYTES + bounds[2 * previous + 2] - bounds[2 * previous]
            if self._flags_view[previous] & _IN_FILE:
                self._discard(np.array([previous]))
        else:
            self._occupied += 1

    def append_many(self, keys: ValueSpans, values: ValueSpans) -> None:
        """Add an entry for each of the distinct keys."""
        if (kernels := load_kernels("state_kernels")) is None:
            for key, value in zip(keys.to_list(), values.to_list(), strict=True):
                self.append(key or b"", value)
            return
        first, begin = self._grow(len(keys.sizes), int(keys.sizes.sum() + np.maximum(values.sizes, 0).sum()))
        begins = begin + zipped(keys, values, target=self.data[begin : self.size]).begins
        bounds = self.bounds[: 2 * self.count + 1]
        bounds[2 * first : -1 : 2] = begins
        bounds[2 * first + 1 :: 2] = begins + keys.sizes
        bounds[-1] = self.size
        previous = np.empty(len(begins), np.int64)
        kernels.find_entries(self._slots, self._entry_mask, bounds, self.data, *keys, hashes_of(keys), first, previous)
        self._history.frombytes(previous.tobytes())
        is_deleted = values.sizes < 0
        is_repeated = previous != 0
        self.flags[first : self.count] = is_deleted * np.uint8(DELETED) | is_repeated * np.uint8(_REPEATED)
        outdated = previous.compress(is_repeated)
        self.flags[outdated] |= REPLACED
        self._discard(outdated)
        self._occupied += len(previous) - len(outdated)
        garbage = np.append(outdated, first + np.flatnonzero(is_deleted))
        self.garbage_bytes += int(self._spans(2 * garbage, 2).sizes.sum()) + len(garbage) * _ENTRY_BYTES

    def _discard(self, entries: Numbers) -> None:
        """Tell the file which of its values belong to these replaced entries."""
        if self.file is not None:
            filed = entries.compress(self.flags.take(entries) & _IN_FILE)
            self.file.discard(_pointers(self._spans(2 * filed + 1, 1)))

    def _grow(self, count: int, size: int) -> tuple[int, int]:
        """Make room for `count` entries with `size` bytes in all. Return the first entry and its position."""
        if self._occupied + count > _LOAD_MAX * len(self._slots):
            self._rehash(count)
        first = self.count
        begin = self.size
        self.count += count
        self.size += size
        if self.count > self._entry_mask:  # The entries' numbers take further bits from the hashes.
            entry_mask = (1 << self.count.bit_length()) - 1
            self._slots &= ~(entry_mask ^ self._entry_mask)
            self._entry_mask = entry_mask
        if self.count > len(self.flags) or self.size > len(self.data):
            self.data = resized(self.data, _grown(len(self.data), self.size, 1))
            self.flags = resized(self.flags, _grown(len(self.flags), self.count, _ENTRY_BYTES))
            self._resize_bounds()
        return first, begin

    def _resize_bounds(self) -> None:
        """Adapt the bounds and the views to the new lengths of `data` and `flags`."""
        if len(self.data) > _NARROW_BYTES_MAX:
            self.bounds = self.bounds.astype(np.int64, copy=False)
        self.bounds = resized(self.bounds, 2 * len(self.flags) + 1)
        self._renew_views()

    def _rehash(self, spare: int) -> None:
        """Fill the hash table anew, with room for `spare` further keys."""
        is_latest = self.latest_before(self.count, with_deletions=True)
        self._occupied = int(np.count_nonzero(is_latest))
        self._slots = resized(self._slots, 1 << int((self._occupied + spare + 1) / _LOAD_MAX).bit_length())
        self._slots.fill(0)
        self._renew_views()
        kernels = load_kernels("state_kernels") if self._occupied >= _KERNEL_SLOTS else None
        place_slots = kernels.place_slots if kernels else _place_slots
        for entries in marked_entries(is_latest, _MOVED_ENTRIES):
            keys = self.keys(entries)
            hashes = hashes_of(keys) if kernels else np.fromiter(map(hash, keys.to_list()), np.int64)
            place_slots(self._slots, hashes, (hashes >> 32 | _USED) & ~self._entry_mask | entries)

    def compact(self, *, keeps_deletions: bool) -> Flags:
        """Remove the replaced entries, and renumber the others. The data moves in place, which needs little memory.

        Return for each old entry whether it was kept.
        """
        self.forget_history(self.count)
        is_kept = self.latest_before(self.count, with_deletions=keeps_deletions)
        step = self._step(self.count, self.size)
        self._unmoved = 1 + int(np.count_nonzero(is_kept[: self._unmoved]))
        self.count = 1
        self.size = 0
        for start in range(1, len(is_kept), step):
            self._move(start, is_kept[start : start + step])
        self.data = resized(self.data, _trimmed(len(self.data), self.size, 1))
        self.flags = resized(self.flags, _trimmed(len(self.flags), self.count, _ENTRY_BYTES))
        self._resize_bounds()
        if 4 * self.count < _LOAD_MAX * len(self._slots):
            self._rehash(0)
        else:
            self._renumber_slots(is_kept)
        self.garbage_bytes = 0
        return is_kept

    def _move(self, start: int, is_kept: Flags) -> None:
        """Move the marked entries from `start` on to the end of the compacted part."""
        kept = np.flatnonzero(is_kept)
        # Adjacent entries are copied as one run.
        edges = 2 * (start + np.flatnonzero(np.diff(is_kept, prepend=False, append=False)))
        runs = self._spans(edges[::2], edges[1::2] - edges[::2])
        bounds = self.bounds[2 * start : 2 * (start + len(is_kept)) + 1]
        sizes = np.diff(bounds).reshape(-1, 2).take(kept, axis=0)
        data = self.data[self.size : self.size + runs.sizes.sum()]
        zipped(runs, target=data)
        count = self.count + len(kept)
        self.bounds[2 * self.count + 1 : 2 * count + 1] = self.size + sizes.cumsum(dtype=sizes.dtype)
        self.flags[self.count : count] = self.flags[start:].take(kept) & (DELETED | _IN_FILE)
        self.count = count
        self.size += len(data)

    @staticmethod
    def _step(count: int, size: int) -> int:
        """Return how many entries to copy at once, if `count` entries have `size` bytes."""
        return 1 + min(_MOVED_ENTRIES, _MOVED_BYTES * count // (size + 1))

    def move_values(self, size: int, *, keeps_replaced: bool) -> None:
        """Move the oldest values in memory to the file, except for short ones. Entries keep their numbers.

        The affected entries have about `size` bytes, or all of `unmoved_bytes` if that is less. The values of
        replaced entries are dropped, unless `keeps_replaced` says that a snapshot may still read them.
        """
        file = self.file
        assert file is not None
        if not keeps_replaced and file.size > _FILE_FACTOR_MAX * (file.size - file.garbage_bytes):
            step = self._step(self._unmoved, file.size - file.garbage_bytes)
            file.rewrite(lambda: self._append_again(file, step))
        step = self._step(self.count - self._unmoved, self.unmoved_bytes)
        begin = self.size - self.unmoved_bytes
        stop = bisect_left(self._bounds_view[::2], begin + size, self._unmoved, self.count)
        parts = [range(start, min(start + step, stop)) for start in range(self._unmoved, stop, step)]
        # Write all values before any entry changes, so that a full disk leaves the entries intact.
        pointers = []
        for part in parts:
            values = self._needed_values(np.arange(part.start, part.stop), keeps_replaced)
            pointers.append(file.append(values.taken(np.flatnonzero(_are_filed(values.sizes)))))
        rest = self.data[self.bounds[2 * stop] : self.size]
        self.size = begin
        for part, added in zip(parts, pointers, strict=True):
            entries = np.arange(part.start, part.stop)
            self._put_pointers(file, entries, self._needed_values(entries, keeps_replaced), added)
        self.data.data[self.size : self.size + len(rest)] = rest.data  # A memoryview needs no temporary copy for this.
        self.bounds[2 * stop : 2 * self.count + 1] -= self.bounds[2 * stop] - self.size
        self.size += len(rest)
        self._unmoved = stop
        self.data = resized(self.data, _trimmed(len(self.data), self.size, 1))
        self._renew_views()

    def _needed_values(self, entries: Numbers, keeps_replaced: bool) -> ValueSpans:
        """Return the values of entries in memory. Without `keeps_replaced`, a replaced entry has an empty value."""
        values = self._spans(2 * entries + 1, 1)
        if not keeps_replaced:
            values.sizes[self.flags.take(entries) & REPLACED != 0] = 0
        return values

    def _put_pointers(self, file: ValueFile, entries: Numbers, values: ValueSpans, pointers: Numbers) -> None:
        """Copy consecutive entries to the end of the used data, with `pointers` in place of their long `values`.

        The bound after the last entry is not changed, because the next call needs it.
        """
        keys = self.keys(entries)
        old_sizes = self._spans(2 * entries, 2).sizes
        is_filed = _are_filed(values.sizes)
        cells = np.zeros(len(entries), "<i8")
        cells[is_filed] = pointers
        short_values = values._replace(sizes=values.sizes * ~is_filed)
        data, begins, sizes = zipped(keys, short_values, fixed_size(cells)._replace(sizes=is_filed * _POINTER_BYTES))
        self.data[self.size : self.size + len(data)] = data
        self.bounds[2 * entries] = self.size + begins
        self.bounds[2 * entries + 1] = self.size + begins + keys.sizes
        self.flags[entries[is_filed]] |= _IN_FILE
        self.size += len(data)
        is_replaced = self.flags.take(entries) & REPLACED != 0
        self.garbage_bytes -= int((old_sizes - sizes)[is_replaced].sum())
        file.discard(cells[is_filed & is_replaced])

    def _append_again(self, file: ValueFile, step: int) -> None:
        """Append the current values that are in the file to it again, in order, and update their pointers."""
        flags = self.flags[: self.count]
        for entries in filter(len, marked_entries(flags & (_IN_FILE | REPLACED) == _IN_FILE, step)):
            cells = self._spans(2 * entries + 1, 1)
            pointers = file.append_again(_pointers(cells)).astype("<i8")
            places = cells.begins[:, None] + np.arange(_POINTER_BYTES)
            self.data[places.ravel()] = pointers.view(np.uint8)

    def _renumber_slots(self, is_kept: Flags) -> None:
        """Give the slots of the kept entries their new numbers, and mark the other used slots as removed."""
        numbers = is_kept.astype(np.int32)
        numbers.cumsum(dtype=np.int32, out=numbers)
        numbers *= is_kept
        for start in range(0, len(self._slots), _MOVED_ENTRIES):
            slots = self._slots[start : start + _MOVED_ENTRIES]
            entries = numbers.take((slots & self._entry_mask) * (slots < 0))
            is_used = entries != 0
            slots[:] = (slots & ~self._entry_mask | entries) * is_used + ((slots != 0) ^ is_used)


def marked_entries(is_marked: Flags, step: int) -> Iterator[Numbers]:
    """Yield the numbers of the marked entries in pieces, because a single array would raise the peak memory."""
    for start in range(0, len(is_marked), step):
        yield start + np.flatnonzero(is_marked[start : start + step])


def _are_filed(sizes: Numbers) -> Flags:
    """Return for each size whether `move_values` moves a value of that size."""
    return (sizes >= _FILED_BYTES_MIN) & (sizes <= VALUE_BYTES_MAX)


def _pointers(cells: ValueSpans) -> Numbers:
    """Decode the pointers that entries have in place of their values."""
    return cells.concatenated()[0].view("<i8")


def _place_slots(slots: npt.NDArray[np.int32], hashes: Numbers, added: Numbers) -> None:
    """Put each of the `added` values into the first free slot at or after its hash."""
    places = hashes & len(slots) - 1
    while len(added):
        is_free = slots[places] == 0
        slots[places[is_free]] = added[is_free]
        is_left = slots[places] != added  # If several keys want one slot, only one of them gets it.
        added = added[is_left]
        places = places[is_left] + 1 & len(slots) - 1


def _grown(length: int, used: int, item_bytes: int) -> int:
    """Return the new length of an array that needs `used` items."""
    return length if used <= length else used + max(used // 32, min(used // 4, _SPARE_BYTES // item_bytes))


def _trimmed(length: int, used: int, item_bytes: int) -> int:
    """Return the length of a compacted array. Some room stays, because new memory costs page faults."""
    return min(length, used + min(used // 4, _KEPT_BYTES // item_bytes))
