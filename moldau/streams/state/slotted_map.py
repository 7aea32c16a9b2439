"""Logs each entry of a store under a reusable number, called its *slot*, instead of under its key.

A changelog keeps the tombstone of a deleted key for `delete.retention.ms`. The keys of `min`, `max` and top-N contain
values, so each update of a row would leave one. Here a new entry takes the slot of a deleted entry, and its record
replaces that entry's record or tombstone. So the changelog has no more keys than the store has ever had entries.

    Key                Value
    "s" + slot (u32)   the size of the entry's key (u32) + its key + its value; a tombstone if the slot is free

The integers are big-endian. In memory, on disk and in a snapshot, an entry has its own key, and its value is followed
by its slot.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import cast

import numpy as np

from moldau.streams.columnar.binary import ByteStrings, as_spans, fixed_size, spans_of, zipped
from moldau.streams.columnar.records import Numbers, ValueSpans
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.ordered_map import SNAPSHOT_ROWS, Entry, OrderedMap
from moldau.streams.state.packed_map import COLUMN_MIN, PackedMap

SLOT_PREFIX = b"s"
# This text ends the shape in the checkpoint of such a store, so that older releases reject the state.
SLOTS_FORMAT = " with the reused record keys of version 0.7"
_SLOT_BYTES = 4
_SIZE_BYTES = 4
_AFTER_KEYS = b"\xff"
_RECORD_KEY = np.dtype([("prefix", "S1"), ("slot", ">u4")])


class SlottedMap:
    """Wraps a logged map, and has its methods. The methods for columns need a `PackedMap`."""

    def __init__(self, entries: OrderedMap | PackedMap, budget: MemoryBudget | None) -> None:
        self.lock = entries.lock
        self.prepare_ranges = entries.prepare_ranges
        self.committed = entries.committed
        self._entries = entries
        self._budget = budget
        self._owners: PackedMap | None = None  # the key of each slot, which is needed only during a restore
        self._free = array("I")  # a stack of the free slots below `_end`
        self._logged = 0  # The first slots of that stack, up to this number, need no further tombstone.
        self._end = 0

    def get(self, key: bytes) -> bytes | None:
        return _without_slot(self._entries.get(key))

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return [stored and stored[:-_SLOT_BYTES] for stored in self._entries.get_many(keys)]

    def get_column(self, keys: ValueSpans) -> ValueSpans:
        data, begins, sizes = cast(PackedMap, self._entries).get_column(keys)
        return ValueSpans(data, begins, np.maximum(sizes - _SLOT_BYTES, -1))

    def items(self, start: bytes, stop: bytes, reverse: bool = False) -> Iterator[Entry]:
        return ((key, stored[:-_SLOT_BYTES]) for key, stored in self._entries.items(start, stop, reverse))

    def committed_get(self, key: bytes) -> bytes | None:
        return _without_slot(self._entries.committed_get(key))

    def committed_items(self, start: bytes, stop: bytes, reverse: bool, most: int) -> list[Entry]:
        entries = self._entries.committed_items(start, stop, reverse, most)
        return [(key, stored[:-_SLOT_BYTES]) for key, stored in entries]

    def put(self, key: bytes, value: bytes) -> None:
        old = self._entries.get(key)
        self._entries.put(key, value + (old[-_SLOT_BYTES:] if old else self._take_slot()))

    def delete(self, key: bytes) -> None:
        if old := self._entries.get(key):
            self._free.append(int.from_bytes(old[-_SLOT_BYTES:]))
            self._entries.delete(key)

    def put_many(self, keys: Sequence[bytes], values: Sequence[bytes | None]) -> None:
        """Store a value for each of the distinct `keys`. None deletes its key."""
        if len(keys) >= COLUMN_MIN and isinstance(self._entries, PackedMap):
            self.put_column(as_spans(keys), as_spans(values))
            return
        changes = list(zip(self._entries.get_many(list(keys)), values, strict=True))
        self._free.extend(int.from_bytes(old[-_SLOT_BYTES:]) for old, value in changes if old and value is None)
        stored = [
            None if value is None else value + (old[-_SLOT_BYTES:] if old else self._take_slot())
            for old, value in changes
        ]
        self._entries.put_many(keys, stored)

    def put_column(self, keys: ValueSpans, values: ValueSpans) -> None:
        """Do the same as `put_many` for columns."""
        entries = cast(PackedMap, self._entries)
        old = entries.get_column(keys)
        had_slot = old.sizes >= 0
        is_deleted = values.sizes < 0
        slots = np.zeros(len(had_slot), np.uint32)
        slots[had_slot] = _slots_of(old.taken(np.flatnonzero(had_slot)))
        self._free.frombytes(slots[had_slot & is_deleted].tobytes())
        added = np.flatnonzero(~had_slot & ~is_deleted)
        slots[added] = self._take_slots(len(added))
        stored = zipped(values, fixed_size(slots.astype(">u4")))
        stored.sizes[is_deleted] = -1
        entries.put_column(keys, stored)

    def _take_slot(self) -> bytes:
        """Return a slot for a new entry."""
        if not self._free:
            self._end += 1
            return (self._end - 1).to_bytes(_SLOT_BYTES)
        self._logged = min(self._logged, len(self._free) - 1)
        return self._free.pop().to_bytes(_SLOT_BYTES)

    def _take_slots(self, count: int) -> Numbers:
        """Return slots for `count` new entries."""
        left = max(0, len(self._free) - count)
        reused = np.array(self._free[left:], np.int64)
        del self._free[left:]
        self._logged = min(self._logged, left)
        start = self._end
        self._end += count - len(reused)
        return np.append(reused, np.arange(start, self._end))

    def take_changes(self) -> tuple[ByteStrings, ByteStrings]:
        """Return the keys and values of the changelog records for the changes since the last call."""
        keys, values = self._entries.take_changes()
        freed = self._free[self._logged :]
        self._logged = len(self._free)
        if isinstance(keys, ValueSpans) and isinstance(values, ValueSpans):
            return _record_columns(keys, values, np.array(freed, np.int64))
        records: dict[bytes, bytes | None] = {SLOT_PREFIX + slot.to_bytes(_SLOT_BYTES): None for slot in freed}
        for key, stored in zip(cast(list[bytes], keys), cast(list[bytes | None], values), strict=True):
            if stored is not None:
                value = len(key).to_bytes(_SIZE_BYTES) + key + stored[:-_SLOT_BYTES]
                records[SLOT_PREFIX + stored[-_SLOT_BYTES:]] = value
        return list(records), list(records.values())

    def restore(self, records: Iterable[tuple[bytes | None, bytes | None]]) -> None:
        """Apply a batch of changelog records. Call `find_free_slots` after the last batch."""
        if self._owners is None:
            self._owners = PackedMap(self._budget)
            for keys, slots in self._all_entries():
                self._owners.restore_columns(fixed_size(slots.astype(">u4")), keys)
        latest: dict[bytes, bytes | None] = {}
        for name, record in records:
            if name is not None:
                slot = name[len(SLOT_PREFIX) :]
                latest.pop(slot, None)  # Keep the order of the records, because a key may have moved to another slot.
                latest[slot] = record
        changes = self._displaced(self._owners, list(latest))
        owners: dict[bytes, bytes | None] = dict.fromkeys(latest)
        for slot, record in latest.items():
            if record is not None:
                key_end = _SIZE_BYTES + int.from_bytes(record[:_SIZE_BYTES])
                key = owners[slot] = record[_SIZE_BYTES:key_end]
                changes[key] = record[key_end:] + slot
        self._owners.restore(owners.items())
        self._entries.restore(changes.items())

    def _displaced(self, owners: PackedMap, slots: list[bytes]) -> dict[bytes, bytes | None]:
        """Return a deletion for each entry that has one of these slots now."""
        former = {slot: key for slot, key in zip(slots, owners.get_many(slots), strict=True) if key is not None}
        current = zip(former.items(), self._entries.get_many(list(former.values())), strict=True)
        return {key: None for (slot, key), stored in current if stored is not None and stored.endswith(slot)}

    def find_free_slots(self) -> None:
        """End a restore, and find the slots that no entry has. Call this before the first write."""
        self._forget_owners()
        slots = np.concatenate([np.empty(0, np.int64), *(used for _, used in self._all_entries())])
        self._end = int(slots.max()) + 1 if len(slots) else 0
        is_free = np.ones(self._end, np.bool_)
        is_free[slots] = False
        self._free = array("I", np.flatnonzero(is_free).astype(np.uint32).tobytes())
        self._logged = len(self._free)

    def _all_entries(self) -> Iterator[tuple[ValueSpans, Numbers]]:
        """Yield the keys and the slots of the committed entries, in batches and in any order."""
        frames, disk = self._entries.contents()  # If there is a disk store, this moves all entries to it.
        for frame in filter(len, frames()):
            yield spans_of(frame["key"]), _slots_of(spans_of(frame["value"]))
        spilled = iter(()) if disk is None else disk.scan(b"", _AFTER_KEYS)
        while entries := list(islice(spilled, SNAPSHOT_ROWS)):
            keys, stored = zip(*entries, strict=True)
            yield as_spans(keys), _slots_of(as_spans(stored))

    def _forget_owners(self) -> None:
        if self._owners is not None:
            self._owners.close()
            self._owners = None

    def close(self) -> None:
        self._forget_owners()
        self._entries.close()


def _without_slot(stored: bytes | None) -> bytes | None:
    return stored and stored[:-_SLOT_BYTES]


def _slots_of(stored: ValueSpans) -> Numbers:
    """Return the slots that end stored values, none of which may be null."""
    data, begins, sizes = stored
    slots, _ = ValueSpans(data, begins + sizes - _SLOT_BYTES, np.full(len(sizes), _SLOT_BYTES)).concatenated()
    return slots.view(">u4").astype(np.int64)


def _record_columns(keys: ValueSpans, stored: ValueSpans, freed: Numbers) -> tuple[ValueSpans, ValueSpans]:
    """Return the keys and values of the records for changed entries, followed by tombstones for the `freed` slots."""
    live = np.flatnonzero(stored.sizes >= 0)
    keys = keys.taken(live)
    stored = stored.taken(live)
    names = np.empty(len(live) + len(freed), _RECORD_KEY)
    names["prefix"] = SLOT_PREFIX
    names["slot"] = np.append(_slots_of(stored), freed)
    values = stored._replace(sizes=stored.sizes - _SLOT_BYTES)
    data, begins, sizes = zipped(fixed_size(keys.sizes.astype(">u4")), keys, values)
    records = ValueSpans(data, np.append(begins, np.zeros_like(freed)), np.append(sizes, np.full_like(freed, -1)))
    return fixed_size(names), records
