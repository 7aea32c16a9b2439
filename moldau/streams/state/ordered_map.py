"""An ordered map of byte strings that tracks its changes, and spills to disk if memory runs short.

_before    the committed values of the keys changed in this transaction; queries still see these values
_values    the entries written since the last spill; None hides an entry on disk
_disk      the entries written before the last spill
_queried   the sorted committed keys of `_values`; built by the first range query and dropped by a spill
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import Enum
from itertools import islice
from threading import RLock

import polars as pl

from moldau.streams.state.disk_store import DiskStore
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.sorted_keys import SortedKeys

_FIRST_READ, _LARGEST_READ = 8, 4096  # how many keys a range scan reads in its first step, and at most
_ENTRY_BYTES = 170  # the overhead per entry: two bytes objects, a dict slot and an index slot
_SKIPS_MAX = 1024
SNAPSHOT_ROWS = 1 << 13  # Snapshot frames are kept this small so that other threads get the GIL between them.
_SNAPSHOT_BYTES = 8 << 20
_SNAPSHOT_COLUMNS = {"key": pl.Binary, "value": pl.Binary}

Entry = tuple[bytes, bytes]
Frames = Callable[[], Iterator[pl.DataFrame]]  # yields entries in the columns "key" and "value"
Changes = tuple[list[bytes], list[bytes | None]]  # keys, and their values; None is a deletion
_KeyChange = tuple[bytes, bool]  # a key, and True if it was added or False if it was removed


class _Absent(Enum):
    KEY = 0


_ABSENT = _Absent.KEY
_Stored = bytes | None | _Absent


class OrderedMap:
    """An ordered map of bytes with transactional reads for queries.

    Only `committed_get`, `committed_items` and `prepare_ranges` may be called from other threads. If `logged` is true,
    the owner must call `take_changes` in each transaction.
    """

    def __init__(self, budget: MemoryBudget | None = None, *, logged: bool = True) -> None:
        """Create an empty ordered map of bytes, which spills to disk when the memory budget is used up."""
        self.memory_bytes = 0
        self.lock = RLock()  # held during a query, and while the state that queries see is changed
        self._budget = budget
        self._is_logged = logged
        self._values: dict[bytes, bytes | None] = {}
        self._sorted: SortedKeys | None = None  # the sorted live keys of `_values`; built by the first range scan
        self._before: dict[bytes, _Stored] = {}
        # The old values of the changes that `take_changes` has returned. Queries see these values until the commit.
        self._taken: dict[bytes, _Stored] = {}
        self._queried: SortedKeys | None = None
        # A query sorts the keys without holding the lock, so it can miss key changes that are committed meanwhile. This
        # collects those changes for each such query.
        self._missed: dict[object, list[_KeyChange]] = {}
        self._disk: DiskStore | None = None
        # Lets disk scans skip outdated entries. It maps the start of a range to a later key at which the scan can
        # begin. All disk entries between the two keys were changed or deleted in `_values`.
        self._skips: dict[bytes, bytes] = {}
        self.get: Callable[[bytes], bytes | None] = self._values.get
        if budget is not None:
            budget.add(self)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        values = self._values
        if self._disk is None:
            return list(map(values.get, keys))
        spilled = iter(self._disk.get_many([key for key in keys if key not in values]))
        return [values[key] if key in values else next(spilled) for key in keys]

    def put(self, key: bytes, value: bytes) -> None:
        old = self._values.get(key, _ABSENT)
        if not self._before:
            self._report_change()
        self._before.setdefault(key, old)
        self._values[key] = value
        if self._sorted is not None and (old is _ABSENT or old is None):
            self._sorted.add(key)

    def put_many(self, keys: Sequence[bytes], values: Sequence[bytes | None]) -> None:
        """Store a value for each of the distinct `keys`. None deletes its key."""
        if keys and not self._before:
            self._report_change()
        stored = self._values
        before = self._before
        index = self._sorted
        for key, value in zip(keys, values, strict=True):  # `put` and `delete` are inlined here, for speed.
            old = stored.get(key, _ABSENT)
            if value is not None:
                before.setdefault(key, old)
                stored[key] = value
                if index is not None and (old is _ABSENT or old is None):
                    index.add(key)
            elif self._disk is not None:
                self.delete(key)
            elif old is not _ABSENT:
                before.setdefault(key, old)
                del stored[key]
                if index is not None:
                    index.remove(key)

    def delete(self, key: bytes) -> None:
        if self.get(key) is None:
            return
        old = self._values.get(key, _ABSENT)
        if not self._before:
            self._report_change()
        self._before.setdefault(key, old)
        if self._disk is None:
            del self._values[key]
        else:
            self._values[key] = None
        if self._sorted is not None and old is not _ABSENT:
            self._sorted.remove(key)

    def _report_change(self) -> None:
        if self._budget is not None:
            self._budget.changed(self)

    def items(self, start: bytes, stop: bytes, reverse: bool = False) -> Iterator[Entry]:
        """Yield the entries with `start <= key < stop` in order. The iterator must not outlive the transaction."""
        if self._sorted is None:
            self._sorted = SortedKeys(key for key, value in self._values.items() if value is not None)
        read = self._sorted.last if reverse else self._sorted.first
        get = self._values.get
        most = _FIRST_READ
        while True:
            keys = read(start, stop, most)
            if self._disk is None:
                for key in keys:
                    if (value := get(key)) is not None:
                        yield key, value
            else:
                spilled = self._spilled(self._disk, start, stop, reverse, most)
                keys = sorted([*keys, *spilled], reverse=reverse)[:most]
                for key in keys:
                    if (value := get(key, spilled.get(key))) is not None:
                        yield key, value
            if len(keys) < most:
                return
            start, stop = (start, keys[-1]) if reverse else (keys[-1] + b"\0", stop)
            most = min(4 * most, _LARGEST_READ)

    def _spilled(self, disk: DiskStore, start: bytes, stop: bytes, reverse: bool, most: int) -> dict[bytes, bytes]:
        """Return the first entries of a range from disk, skipping keys that were changed or deleted in memory.

        `most` limits the number of entries.

        If the range starts with skipped keys, remember the last of them, so that the next call can start there. This
        speeds up indexes that are sorted by time. Each commit reads such an index from the start, and deletes its
        oldest entries.
        """
        begin = start if reverse else self._skips.get(start, start)
        entries: dict[bytes, bytes] = {}
        hidden = None
        for key, value in disk.seek(begin, stop, reverse) if begin < stop else ():
            if key not in self._values:
                entries[key] = value
                if len(entries) == most:
                    break
            elif not entries:
                hidden = key
        if hidden is not None and not reverse:
            if len(self._skips) >= _SKIPS_MAX:
                self._skips.clear()
            self._skips[start] = hidden + b"\0"
        return entries

    def take_changes(self) -> Changes:
        """Return the keys that changed since the last call, and their values. Update `memory_bytes`."""
        with self.lock:
            if self._taken:
                self._publish()
            self._taken = self._before
            self._before = {}
        keys: list[bytes] = []
        values: list[bytes | None] = []
        get = self._values.get
        grown = 0
        for key, old in self._taken.items():
            new = get(key, _ABSENT)
            if new == old:
                continue
            if new is _ABSENT:
                grown -= _ENTRY_BYTES + len(key)
                new = None
            elif old is _ABSENT:
                grown += _ENTRY_BYTES + len(key)
            grown += (len(new) if new else 0) - (len(old) if old and old is not _ABSENT else 0)
            keys.append(key)
            values.append(new)
        self.memory_bytes += grown
        if self._taken:
            self._report_change()
        return keys, values

    def committed(self) -> None:
        """Make the changes of the transaction that has just committed visible to queries."""
        if self._before and not self._is_logged:
            self.take_changes()
        if self._taken:
            with self.lock:
                self._publish()

    def _publish(self) -> None:
        """Make the changes from the last `take_changes` visible to queries. The caller must hold the lock."""
        taken = self._taken
        self._taken = {}
        if self._queried is None and not self._missed:
            return
        changes = [
            (key, is_present)
            for key, old in taken.items()
            if (is_present := isinstance(self._committed(key), bytes)) != isinstance(old, bytes)
        ]
        for missed in self._missed.values():
            missed += changes
        if self._queried is not None:
            _update(self._queried, changes)

    def committed_get(self, key: bytes) -> bytes | None:
        with self.lock:
            value = self._committed(key)
            if value is not _ABSENT:
                return value
            return None if self._disk is None else self._disk.get_many([key])[0]

    def committed_items(self, start: bytes, stop: bytes, reverse: bool, most: int) -> list[Entry]:
        """Return the first committed entries of a range, reading them under the lock. `most` limits their number."""
        while True:
            with self.lock:
                if self._queried is not None:
                    keys = (self._queried.last if reverse else self._queried.first)(start, stop, most)
                    return self._committed_entries(keys, start, stop, reverse, most)
            self.prepare_ranges()

    def _committed_entries(self, keys: list[bytes], start: bytes, stop: bytes, reverse: bool, most: int) -> list[Entry]:
        """Merge the committed entries for the in-memory `keys` with those on disk.

        `most` limits the result's length.
        """
        entries = [(key, value) for key in keys if isinstance(value := self._committed(key), bytes)]
        if self._disk is None:
            return entries
        if keys and len(keys) == most:
            start, stop = (keys[-1], stop) if reverse else (start, keys[-1])
        spilled = (entry for entry in self._disk.scan(start, stop, reverse) if self._committed(entry[0]) is _ABSENT)
        return sorted([*entries, *islice(spilled, most)], reverse=reverse)[:most]

    def prepare_ranges(self) -> None:
        """Build the sorted index of committed keys for range queries, without blocking commits while it sorts.

        Queries cannot use `_sorted`, which belongs to the writing thread and includes uncommitted keys.
        """
        if self._queried is not None:
            return
        query = object()
        try:
            with self.lock:
                self._missed[query] = []
                # Read `_values` before `_before`, because a concurrent `put` writes them in the opposite order.
                values = self._values.copy()
                uncommitted = self._before | self._taken
            keys = [key for key, value in values.items() if value is not None and key not in uncommitted]
            del values
            keys += [key for key, old in uncommitted.items() if isinstance(old, bytes)]
            order = pl.Series(keys, dtype=pl.Binary).arg_sort().to_numpy()  # unlike `sorted`, it releases the GIL
            index = SortedKeys(map(keys.__getitem__, order))
            with self.lock:
                if query in self._missed and self._queried is None:
                    _update(index, self._missed[query])
                    self._queried = index
        finally:
            with self.lock:
                self._missed.pop(query, None)

    def _drop_query_index(self) -> None:
        with self.lock:
            self._queried = None
            self._missed.clear()

    def _committed(self, key: bytes) -> _Stored:
        """Return a key's in-memory value as of the last commit: bytes, None if deleted, or _ABSENT."""
        # Read `_values` before `_before`, because a concurrent `put` writes them in the opposite order.
        value = self._values.get(key, _ABSENT)
        return self._taken.get(key, self._before.get(key, value))

    def restore(self, records: Iterable[tuple[bytes | None, bytes | None]]) -> None:
        """Apply committed changes, and spill if the budget is exceeded."""
        self._sorted = None
        self._drop_query_index()
        values = self._values
        grown = 0
        for key, value in records:
            if key is None:
                continue
            if key in values:
                grown -= _ENTRY_BYTES + len(key) + len(values[key] or b"")
            if value is None and self._disk is None:
                values.pop(key, None)
            else:
                values[key] = value
                grown += _ENTRY_BYTES + len(key) + len(value or b"")
        self.memory_bytes += grown
        self._report_change()
        if self._budget is not None:
            self._budget.enforce()

    def open_disk(self, copied: str = "") -> DiskStore:
        if self._disk is None:
            assert self._budget is not None
            self._disk = self._budget.open_disk(self, copied)
            self.get = self._get_spilled
        return self._disk

    def _get_spilled(self, key: bytes) -> bytes | None:
        value = self._values.get(key, _ABSENT)
        return self._disk.get(key) if value is _ABSENT else value  # type: ignore[union-attr]

    def spill(self) -> None:
        values = self._values
        if values and not self._before and not self._taken:
            self._sorted = None
            self.open_disk().write((key, values[key]) for key in sorted(values))
            self._clear()

    def contents(self) -> tuple[Frames, DiskStore | None]:
        """Return a function that yields the committed entries in memory, and the disk store if there is one."""
        if self._disk is not None:
            self.spill()  # Spill first, because a copy of the entries would use memory beyond the budget.
        values = self._values.copy()
        for key, old in (self._before | self._taken).items():
            if old is _ABSENT:
                values.pop(key, None)
            else:
                values[key] = old
        return lambda: _frames(values), self._disk

    def close(self) -> None:
        if self._budget is not None:
            self._budget.remove(self)
        with self.lock:
            self._before = {}
            self._taken = {}
            self._disk = None
            self.get = self._values.get
            self._clear()

    def _clear(self) -> None:
        with self.lock:
            self._values.clear()
            self._drop_query_index()
        self._sorted = None
        self._skips.clear()
        self.memory_bytes = 0
        self._report_change()


def _frames(values: dict[bytes, bytes | None]) -> Iterator[pl.DataFrame]:
    """Yield store entries as key-value frames of bounded size, for a snapshot."""
    keys = iter(values)
    cells = iter(values.values())
    while page := list(islice(cells, SNAPSHOT_ROWS)):
        rows = max(1, _SNAPSHOT_BYTES // max(map(len, filter(None, page)), default=1))
        for start in range(0, len(page), rows):
            part = page[start : start + rows]
            yield pl.DataFrame([list(islice(keys, len(part))), part], _SNAPSHOT_COLUMNS, orient="col")


def _update(index: SortedKeys, changes: Iterable[_KeyChange]) -> None:
    for key, is_added in changes:
        (index.add if is_added else index.remove)(key)
    index.first(b"", b"", 1)  # This dummy read sorts the new keys now, so that a query does not have to.
