"""An `OrderedMap` for large tables: it is faster for batches and needs less memory, but is slower for single keys.

A buffer of single writes hides the packed entries, which hide the entries on disk. Packed entries are only appended. So
the committed entries come first, followed by the changes of the open transaction.

The writing thread packs the buffer before it works on columns or ranges. Other threads never pack it.

If memory runs short, the values of the packed entries first move to a `ValueFile`. The entries spill to RocksDB only
if their keys do not fit either.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from threading import RLock
from weakref import WeakSet

import numpy as np
import polars as pl

from moldau.streams.columnar.binary import ByteStrings, as_spans, binary, column_of, replaced
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.records import Numbers, ValueSpans
from moldau.streams.state.disk_store import DiskStore
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.ordered_map import Entry, Frames
from moldau.streams.state.packed_entries import PackedEntries, marked_entries
from moldau.streams.state.packed_order import PackedOrder
from moldau.streams.state.write_buffer import WriteBuffer, Writes

COLUMN_MIN = 128  # Fewer keys than this are faster one by one.
GARBAGE_MIN = 1 << 16  # Replaced entries are removed when they take this many bytes, and a quarter of the memory.
_LARGE_GARBAGE = 8 << 20  # From this many bytes on, a sixteenth of the memory is enough.
BUFFER_BYTES = 2 << 20  # A larger buffer is packed after the commit.
_FIRST_PAGE_KEYS = 8
_PAGE_KEYS = 256
_SKIPS_MAX = 1024
_FRAME_BYTES = 1 << 20
MOVED_BYTES_MIN = 1 << 18  # Less data than this is not worth moving to the value file.
# A spill sorts at most this many entries or bytes at once, because sorting takes memory beyond the budget.
_SORTED_ENTRIES = 1 << 19
_SORTED_BYTES = 32 << 20


class PackedMap:
    """An ordered map of bytes with the methods and the rules of a logged `OrderedMap`."""

    def __init__(self, budget: MemoryBudget | None = None) -> None:
        self.lock = RLock()  # held during a query and during each change, because a change may move the arrays
        self._budget = budget
        self._disk: DiskStore | None = None
        self._clear()
        if budget is not None:
            budget.add_movable(self)

    def _clear(self) -> None:
        self._table = PackedEntries()
        self._hits = 0  # the number of lookups that have found a packed entry
        self._read: Writes = {}  # the latest results of `get`, so that `put` need not look them up again
        self._order: PackedOrder | None = None  # built by the writing thread's first scan
        # Maps the start of a range to a later key. All disk entries between the two are hidden by packed entries.
        self._skips: dict[bytes, bytes] = {}
        self._buffer = WriteBuffer()
        # The snapshots that are still being written. Entries must not be renumbered while there are any.
        self._snapshots = WeakSet[Frames]()
        self._renumbered()
        self._report_change()

    def _report_change(self) -> None:
        if self._budget is not None:
            self._budget.changed(self)

    def _renumbered(self) -> None:
        """Reset everything that refers to entries by number. All entries must be committed."""
        self._committed = self._taken = self._table.count
        # The index for range scans: sorted columns of keys, and the number of the first entry that is not indexed yet.
        self._index: tuple[list[pl.Series], int] = [], 1

    @property
    def memory_bytes(self) -> int:
        return self._table.memory_bytes + self._buffer.memory_bytes + (self._order.memory_bytes if self._order else 0)

    @property
    def hits_per_byte(self) -> float:
        return self._hits / (self._table.total_bytes + 1)

    def get(self, key: bytes) -> bytes | None:
        if key in (latest := self._buffer.latest):
            return latest[key]
        if key in (read := self._read):
            return read[key]
        entry = self._table.find(key)[1]
        self._hits += entry > 0
        value = self._table.value(entry) if entry or self._disk is None else self._disk.get(key)
        if len(read) >= COLUMN_MIN:
            read.clear()
        read[key] = value
        return value

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        if len(keys) >= COLUMN_MIN:
            return self.get_column(as_spans(keys)).to_list()
        return list(map(self.get, keys))

    def get_column(self, keys: ValueSpans) -> ValueSpans:
        self._pack()
        entries = self._table.find_many(keys)
        self._hits += int(np.count_nonzero(entries))
        values = self._table.copied_values(entries)
        if self._disk is None:
            return values
        absent = np.flatnonzero(entries == 0)
        return replaced(values, absent, as_spans(self._disk.get_many(column_of(keys.taken(absent)).to_list())))

    def put(self, key: bytes, value: bytes | None = None) -> None:
        buffer = self._buffer
        if value != self.get(key):
            buffer.latest[key] = buffer.new[key] = value

    delete = put

    def put_many(self, keys: Sequence[bytes], values: Sequence[bytes | None]) -> None:
        if len(keys) < COLUMN_MIN:
            list(map(self.put, keys, values))
        else:
            self.put_column(as_spans(keys), as_spans(values))

    def put_column(self, keys: ValueSpans, values: ValueSpans) -> None:
        """Store a value for each of the distinct `keys`. Null deletes its key. Unchanged values are logged too."""
        with self.lock:
            self._pack()
            self._table.append_many(keys, values)

    def _pack(self) -> None:
        """Append the buffered writes to the packed entries. Each keeps its phase in the transaction."""
        self._read.clear()
        buffer = self._buffer
        if not buffer.latest:
            return
        with self.lock:
            if buffer.committed:
                self._committed = self._taken = self._append(buffer.committed)
            if buffer.taken:
                self._taken = self._append(buffer.taken)
            self._append(buffer.new)
            self._buffer = WriteBuffer()
        self._report_change()

    def _append(self, writes: Writes) -> int:
        """Pack writes, and return the new number of entries."""
        table = self._table
        if len(writes) < COLUMN_MIN:
            for key, value in writes.items():
                table.append(key, value)
        else:
            table.append_many(as_spans(list(writes)), as_spans(list(writes.values())))
        return table.count

    def items(self, start: bytes, stop: bytes, reverse: bool = False) -> Iterator[Entry]:
        """Yield the entries with `start <= key < stop` in order. The iterator must not outlive the transaction."""
        self._pack()
        if self._order is None:
            is_small = self._table.count < COLUMN_MIN and self._disk is None  # not worth loading the compiled code
            if is_small or (kernels := load_kernels("order_kernels")) is None:
                return self._scan(start, stop, reverse, self.get)
            self._order = PackedOrder(self._table, kernels)
        return self._ordered(self._order, start, stop, reverse)

    def _ordered(self, order: PackedOrder, start: bytes, stop: bytes, reverse: bool) -> Iterator[Entry]:
        """Yield the entries of a range. Most callers need only a few, so the pages start small."""
        table = self._table
        most = _FIRST_PAGE_KEYS
        while True:
            count = table.count
            page: Iterable[Entry] = map(table.item, order.page(start, stop, reverse, most))
            if self._disk is not None:
                spilled = list(islice(self._spilled(self._disk, start, stop, reverse), most))
                page = sorted([*page, *spilled], reverse=reverse)[:most]
            size = 0
            for key, value in page:
                size += 1
                if count == table.count and not self._buffer.latest:
                    yield key, value
                elif (current := self.get(key)) is not None:
                    yield key, current
            if size < most:
                return
            start, stop = (start, key) if reverse else (key + b"\0", stop)
            most = min(4 * most, _PAGE_KEYS)

    def _spilled(self, disk: DiskStore, start: bytes, stop: bytes, reverse: bool) -> Iterator[Entry]:
        """Yield the disk entries of a range that no packed entry hides. Remember where the first of them is."""
        if len(self._skips) >= _SKIPS_MAX:
            self._skips.clear()
        begin = start if reverse else self._skips.get(start, start)
        is_at_start = not reverse
        for key, value in disk.seek(begin, stop, reverse) if begin < stop else ():
            if not self._table.find(key)[1]:
                is_at_start = False
                yield key, value
            elif is_at_start:
                self._skips[start] = key + b"\0"

    def possible_keys(self, start: bytes, stop: bytes) -> Iterator[Entry]:
        """Scan a range without reading its values. The entries have an empty value, and may include deleted keys."""
        self._pack()
        return self._scan(start, stop, False, lambda _: b"")

    def _scan(self, start: bytes, stop: bytes, reverse: bool, get: Callable[[bytes], bytes | None]) -> Iterator[Entry]:
        """Yield the keys of a range in order, each with its value from `get`. Skip the keys without a value."""
        runs = self.prepare_ranges()
        if buffered := sorted(key for key in self._buffer.committed if start <= key < stop):
            runs = [*runs, binary(buffered)]
        while True:
            keys = {key for key, _ in islice(self._disk.scan(start, stop, reverse) if self._disk else (), _PAGE_KEYS)}
            for run in runs:
                within = run[bisect_left(run, start) : bisect_left(run, stop)]
                keys.update((within[-_PAGE_KEYS:] if reverse else within[:_PAGE_KEYS]).to_list())
            page = sorted(keys, reverse=reverse)[:_PAGE_KEYS]
            yield from ((key, value) for key in page if (value := get(key)) is not None)
            if len(page) < _PAGE_KEYS:
                return
            start, stop = (start, page[-1]) if reverse else (page[-1] + b"\0", stop)

    def prepare_ranges(self) -> list[pl.Series]:
        """Sort the keys that were added since the last call, without blocking commits. Return all sorted runs."""
        with self.lock:
            index = self._index
            count = self._table.count
            added = self._table.earliest(index[1])
            keys = self._table.keys(added).to_column()
        runs = index[0].copy()
        while runs and len(runs[-1]) <= 2 * len(keys):
            keys = pl.concat([runs.pop(), keys])
        runs += [keys.sort()] if len(keys) else []
        with self.lock:
            if self._index is index:
                self._index = runs, count
        return runs

    def take_changes(self) -> tuple[ByteStrings, ByteStrings]:
        """Return the keys that were written since the last call, and their values. Use them before the next change."""
        if self._committed < self._taken or self._buffer.taken:
            self.committed()
        if self._taken == self._table.count:
            if changes := self._buffer.take():
                self._report_change()
            return list(changes), list(changes.values())
        self._pack()
        table = self._table
        start = self._taken
        self._taken = table.count
        self._report_change()
        if table.count - start < COLUMN_MIN:
            changes = table.changes_since(start)
            return list(changes), list(changes.values())
        entries = table.latest(start)
        return table.keys(entries), table.values(entries)

    def committed(self) -> None:
        """Make the changes from the last `take_changes` visible to queries, and free the memory of old values."""
        table = self._table
        with self.lock:
            self._committed = self._taken
            self._buffer.commit()
            self._read.clear()
            size = self._buffer.memory_bytes
            if size > BUFFER_BYTES or (self._budget is not None and size > self._budget.buffer_bytes):
                self._pack()
            table.forget_history(self._committed)
            # A table with a file can wait longer, because moving its values frees most of its garbage too.
            self._compact_if_due(is_patient=table.file is not None)

    def _compact_if_due(self, *, is_patient: bool) -> None:
        """Remove the replaced entries if they take enough memory. The caller must hold the lock."""
        table = self._table
        garbage = table.garbage_bytes
        share = 4 if is_patient or garbage < _LARGE_GARBAGE else 16
        is_due = garbage > GARBAGE_MIN and garbage > table.memory_bytes // share
        if is_due and self._committed == table.count and not self._snapshots:
            is_kept = table.compact(keeps_deletions=self._disk is not None)
            if self._order is not None:
                self._order.renumber(is_kept)
            self._renumbered()

    def committed_get(self, key: bytes) -> bytes | None:
        with self.lock:
            if key in self._buffer.committed:
                return self._buffer.committed[key]
            entry = self._table.version_before(self._table.find(key)[1], self._committed)
            return self._table.value(entry) if entry or self._disk is None else self._disk.get_many([key])[0]

    def committed_items(self, start: bytes, stop: bytes, reverse: bool, most: int) -> list[Entry]:
        with self.lock:
            return list(islice(self._scan(start, stop, reverse, self.committed_get), most))

    def restore(self, records: Iterable[tuple[bytes | None, bytes | None]]) -> None:
        """Apply committed changes, and spill if the budget is exceeded."""
        latest = {key: value for key, value in records if key is not None}
        self.put_many(list(latest), list(latest.values()))
        self._restored()

    def restore_columns(self, keys: ValueSpans, values: ValueSpans) -> None:
        """Do the same as `restore` for distinct keys."""
        self.put_column(keys, values)
        self._restored()

    def _restored(self) -> None:
        """Commit what a restore has written, and spill if the budget is exceeded."""
        self._pack()
        self._taken = self._table.count
        self.committed()
        self._report_change()
        if self._budget is not None:
            self._budget.enforce()

    def open_disk(self, copied: str = "") -> DiskStore:
        if self._disk is None:
            assert self._budget is not None
            self._disk = self._budget.open_disk(self, copied)
        return self._disk

    def move_values(self, size: int) -> None:
        """Free `size` bytes, or as many as possible, by moving the oldest values to a file.

        Do nothing if there are uncommitted changes, or if the entries have spilled before.
        """
        table = self._table
        if self._disk is not None:
            return
        if can_move := table.unmoved_bytes >= MOVED_BYTES_MIN:
            self._pack()
        wanted_bytes = table.size - size
        with self.lock:
            if can_move and self._committed == table.count:
                assert self._budget is not None
                table.file = table.file or self._budget.open_value_file(self)
                while table.unmoved_bytes and table.size > wanted_bytes:
                    # The keys stay, and so do short values.
                    table.move_values(2 * size, keeps_replaced=bool(self._snapshots))
            if table.size > wanted_bytes:  # Replaced keys must not be the reason for a spill.
                self._compact_if_due(is_patient=False)

    def spill(self) -> None:
        self._pack()
        table = self._table
        if 1 < self._committed == table.count:
            is_latest = table.latest_before(table.count, with_deletions=True)
            step = min(_SORTED_ENTRIES, _entries_within(table, _SORTED_BYTES))
            for entries in filter(len, marked_entries(is_latest, step)):
                keys = table.keys(entries)
                values = table.values(entries)
                order = keys.to_column().arg_sort().to_numpy().astype(np.int64)
                parts = np.array_split(order, 1 + len(order) // _entries_within(table, _FRAME_BYTES))
                frames = (_frame(keys.taken(part), values.taken(part)) for part in parts)
                self.open_disk().write(row for frame in frames for row in frame.iter_rows())
            with self.lock:
                self._clear()

    def contents(self) -> tuple[Frames, DiskStore | None]:
        """Return a function that yields the committed entries in memory, and the disk store if there is one."""
        self._pack()
        if self._disk is not None:
            self.spill()
        table = self._table
        # Without a disk store, a deletion hides nothing, and its key may hold data that was to be erased.
        is_latest = table.latest_before(self._committed, with_deletions=self._disk is not None)
        step = _entries_within(table, _FRAME_BYTES)
        self._snapshots.add(frames := lambda: self._frames(table, marked_entries(is_latest, step)))
        return frames, self._disk

    def _frames(self, table: PackedEntries, parts: Iterable[Numbers]) -> Iterator[pl.DataFrame]:
        """Yield a key-value frame for each non-empty array of entries. Any thread may call this."""
        for part in filter(len, parts):
            with self.lock:
                frame = _frame(table.keys(part), table.values(part))
            yield frame

    def close(self) -> None:
        if self._budget is not None:
            self._budget.remove(self)
        with self.lock:
            self._disk = None
            self._clear()


def _frame(keys: ValueSpans, values: ValueSpans) -> pl.DataFrame:
    return pl.DataFrame({"key": keys.to_column(), "value": values.to_column()})


def _entries_within(table: PackedEntries, size: int) -> int:
    """Return how many entries of average size fill `size` bytes."""
    return 1 + size * table.count // (table.total_bytes + 1)
