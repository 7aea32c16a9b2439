"""The sparse offset and time indexes of a segment, in Kafka's formats.

New entries stay in memory until they are flushed. A file is opened for each lookup, so that segments hold no
descriptors for their indexes.

    .index      int32 last offset of a batch, relative to the segment's base | int32 position of that batch
    .timeindex  int64 largest timestamp so far | int32 relative last offset of the batch that has it

Entries are written before the checkpoint that covers them. After a crash, the entries beyond the last checkpoint are
dropped and rebuilt from the log.
"""

from __future__ import annotations

import struct
from abc import ABC, abstractmethod
from bisect import bisect_left, bisect_right
from operator import itemgetter
from typing import ClassVar

from moldau.core.base.files import Files, reading, writing

IndexEntry = tuple[int, int]

# Ranges up to this size are read at once; larger ones are narrowed by binary search.
_READ_WHOLE = 4096

# Shared by all indexes that nothing was appended to. It stays empty.
_NO_ENTRIES: list[IndexEntry] = []


class SparseIndex(ABC):
    """An index file whose entries are pairs of ascending numbers. New entries stay in memory until flushed."""

    layout: ClassVar[struct.Struct]

    __slots__ = ("_base", "_directory", "_files", "_name", "_tail", "flushed", "last")

    def __init__(self, files: Files, directory: str, name: str, base_offset: int) -> None:
        self._files = files
        self._base = base_offset
        self._tail = _NO_ENTRIES
        self._directory = directory
        self._name = name
        self.flushed = 0  # entries in the file
        self.last: IndexEntry | None = None

    @property
    def path(self) -> str:
        """The file's path. It is not stored, because it would be the largest part of an idle index."""
        return f"{self._directory}/{self._name}"

    def relocate(self, directory: str, name: str) -> None:
        """Point the index at its file, after the file was moved or renamed."""
        self._directory = directory
        self._name = name

    def __len__(self) -> int:
        return self.flushed + len(self._tail)

    def unflushed(self, below: int) -> bytes:
        """Encode the unwritten entries below the offset `below`, for appending to the file."""
        pack = self.layout.pack
        field = self._offset_field
        return b"".join([pack(*self._relative(entry)) for entry in self._tail if entry[field] < below])

    def mark_flushed(self, size: int) -> None:
        """Record that `size` bytes from `unflushed` were written."""
        count = size // self.layout.size
        self.flushed += count
        del self._tail[:count]

    def entries(self) -> list[IndexEntry]:
        """Return all entries, from the file and from memory."""
        return self._read_entries(0, self.flushed) + self._tail

    def floor(self, key: int) -> IndexEntry | None:
        """Return the last entry whose first number is at most `key`, or None."""
        tail = self._tail
        if tail and tail[0][0] <= key:
            return tail[bisect_right(tail, key, key=itemgetter(0)) - 1]
        return self._search_file(key + 1, 0)[1]

    def load(self) -> bool:
        """Load the index file. Return False if it is missing or malformed and must be rebuilt."""
        self._tail.clear()
        self.flushed = 0
        self.last = None
        if not self._files.exists(self.path):
            return False
        with reading(self._files, self.path) as handle:
            size = self._files.size(handle)
            count = size // self.layout.size
            if size % self.layout.size:
                return False
            if count and not any(self._files.pread(handle, self.layout.size, (count - 1) * self.layout.size)):
                # Kafka preallocates index files and trims them on close or roll, so a crash leaves zeros.
                count = self._count_before_zeros(handle, count)
            self.flushed = count
            if count:
                self.last = self._read_at(handle, count - 1)
                first = self._read_at(handle, 0)
                field = self._offset_field
                return self._base <= first[field] <= self.last[field] and first <= self.last
        return True

    def truncate(self, count: int) -> None:
        """Keep the first `count` entries, in memory and in the file."""
        flushed = self.flushed
        self.keep(count)
        if self.flushed < flushed:
            self._truncate_file(count)

    def keep(self, count: int) -> None:
        """Keep the first `count` entries, leaving the file to be truncated at its next write.

        This saves truncating thousands of files at startup. Use it only if the next checkpoint is certain to write this
        index.
        """
        if count >= len(self):
            return
        if count >= self.flushed:
            del self._tail[count - self.flushed :]
        else:
            self._tail.clear()
            self.flushed = count
        self.last = self._tail[-1] if self._tail else self._last_in_file()

    def clear(self) -> None:
        """Forget every entry, and empty the file if there is one."""
        self._tail.clear()
        self.flushed = 0
        self.last = None
        self.trim_file()

    def trim_file(self) -> None:
        """Truncate the file to the valid entries."""
        if self._files.exists(self.path):
            self._truncate_file(self.flushed)

    def count_while(self, keep: int, field: int) -> int:
        """Return the number of entries for which `entry[field] < keep`."""
        tail = self._tail
        if tail and tail[0][field] < keep:
            return self.flushed + bisect_left(tail, keep, key=itemgetter(field))
        return self._search_file(keep, field)[0]

    def last_below(self, keep: int, field: int) -> IndexEntry | None:
        """Return the last entry for which `entry[field] < keep`, or None."""
        tail = self._tail
        if tail and tail[0][field] < keep:
            return tail[bisect_left(tail, keep, key=itemgetter(field)) - 1]
        return self._search_file(keep, field)[1]

    # Which of the two numbers is an offset (kept absolute in memory, relative in the file).
    _offset_field: ClassVar[int]

    @abstractmethod
    def _relative(self, entry: IndexEntry) -> IndexEntry:
        """Convert an entry to its stored form, whose offset is relative to the segment's base offset."""

    @abstractmethod
    def _absolute(self, entry: IndexEntry) -> IndexEntry:
        """Convert a stored entry to an entry with an absolute offset."""

    def _append(self, entry: IndexEntry) -> None:
        if self._tail is _NO_ENTRIES:
            self._tail = []
        self._tail.append(entry)
        self.last = entry

    def _read_at(self, handle: int, index: int) -> IndexEntry:
        size = self.layout.size
        first, second = self.layout.unpack(self._files.pread(handle, size, index * size))
        return self._absolute((first, second))

    def _count_before_zeros(self, handle: int, count: int) -> int:
        """Return the number of entries before the zeros that pad the end of the index file.

        A binary search is possible, because no valid entry after the first consists only of zeros.
        """
        size = self.layout.size
        return bisect_left(range(count), True, key=lambda index: not any(self._files.pread(handle, size, index * size)))

    def _read_entries(self, start: int, end: int) -> list[IndexEntry]:
        if start >= end:
            return []
        with reading(self._files, self.path) as handle:
            content = self._files.pread(handle, (end - start) * self.layout.size, start * self.layout.size)
        content = content[: len(content) // self.layout.size * self.layout.size]
        return [self._absolute((first, second)) for first, second in self.layout.iter_unpack(content)]

    def _last_in_file(self) -> IndexEntry | None:
        entries = self._read_entries(self.flushed - 1, self.flushed) if self.flushed else []
        return entries[0] if entries else None

    def _search_file(self, keep: int, field: int) -> tuple[int, IndexEntry | None]:
        """Return how many entries in the file have `entry[field] < keep`, and the last such entry.

        This runs for every Fetch at an uncached offset, so the binary search decodes only the entries that it compares.
        """
        low, high = 0, self.flushed  # the result is in [low, high]
        if not high:
            return 0, None
        size = self.layout.size
        before = None
        with reading(self._files, self.path) as handle:
            while high - low > _READ_WHOLE // size:
                middle = (low + high) // 2
                entry = self._read_at(handle, middle)
                if entry[field] < keep:
                    low = middle + 1
                    before = entry
                else:
                    high = middle
            content = self._files.pread(handle, (high - low) * size, low * size)

        def entry_at(index: int) -> IndexEntry:
            first, second = self.layout.unpack_from(content, index * size)
            return self._absolute((first, second))

        count = bisect_left(range(len(content) // size), keep, key=lambda index: entry_at(index)[field])
        return low + count, entry_at(count - 1) if count else before

    def _truncate_file(self, count: int) -> None:
        with writing(self._files, self.path) as handle:
            self._files.truncate(handle, count * self.layout.size)


class OffsetIndex(SparseIndex):
    """Maps the last offset of a batch to the batch's position in the segment file."""

    layout = struct.Struct(">ii")
    _offset_field = 0
    __slots__ = ()

    def append(self, last_offset: int, position: int) -> None:
        self._append((last_offset, position))

    def _relative(self, entry: IndexEntry) -> IndexEntry:
        return entry[0] - self._base, entry[1]

    def _absolute(self, entry: IndexEntry) -> IndexEntry:
        return entry[0] + self._base, entry[1]


class TimeIndex(SparseIndex):
    """Maps the largest timestamp so far to the last offset of the batch that has it. Both rise strictly."""

    layout = struct.Struct(">qi")
    _offset_field = 1
    __slots__ = ()

    def append(self, timestamp: int, offset: int) -> None:
        """Add an entry if its timestamp is larger than the last."""
        last = self.last
        if last is None or timestamp > last[0]:
            self._append((timestamp, offset))

    def _relative(self, entry: IndexEntry) -> IndexEntry:
        return entry[0], entry[1] - self._base

    def _absolute(self, entry: IndexEntry) -> IndexEntry:
        return entry[0], entry[1] + self._base
