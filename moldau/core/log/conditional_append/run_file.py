"""Reads and encodes runs: the sorted, immutable files of the stream index.

A run has the index entries that were committed between two offsets of a partition. Entries are looked up by a name,
such as the hash of a stream's key. Entries are grouped into blocks, and blocks into sections. Each section ends with a
page, which is a lookup table for its blocks. `RunScope` explains the footer's fields. The layout is:

    file      section* | footer | footer size (uint32) | crc32c of the footer (uint32)
    section   up to 32 blocks of up to 128 entries | page
    page      for each block: its first entry and its crc32c (uint32)
              | for each entry: the last two bytes of its name
    footer    "MSI1" | topic id | begin, end, floor, entries, keys (int64) | anchor, open transactions (uint32)
              | for each open transaction: producer id, first offset (int64)
              | for each section: first entry, crc32c of its page (uint32)

Only the last section and its last block may have fewer entries. The footer stays in memory, and pages are cached. A
lookup reads at most one block. Before reading, it checks that the page lists the last two bytes of the wanted name for
that block. As a result, only 0.4% of the lookups for absent names read a block.

A run is synced under a temporary name and then renamed, so a crash leaves all of it or nothing. Every byte is checked
when it is read.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping
from copy import copy
from struct import Struct, error
from typing import NamedTuple

from google_crc32c import value as crc32c

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files, OpenFile
from moldau.core.log.conditional_append.entries import (
    ENTRY_BYTES,
    NAME_BYTES,
    entries_from,
    find_last,
    range_of,
    search_for,
)
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.conditional_append.stream_location import VersionRange

MAGIC = b"MSI1"
BLOCK_ENTRIES = 128
BLOCK_BYTES = BLOCK_ENTRIES * ENTRY_BYTES
SECTION_BLOCKS = 32
SECTION_ENTRIES = SECTION_BLOCKS * BLOCK_ENTRIES
SECTION_BYTES = SECTION_ENTRIES * ENTRY_BYTES

_HEAD = Struct(">4s16sqqqqqII")
_TRANSACTION = Struct(">qq")
_FENCE = Struct(f">{ENTRY_BYTES}sI")
_TRAILER = Struct(">II")
_FINGERPRINT = slice(NAME_BYTES - 2, NAME_BYTES)
_BLOCK_FINGERPRINTS = 2 * BLOCK_ENTRIES
_SECTION_STRIDE = SECTION_BYTES + SECTION_BLOCKS * _FENCE.size + 2 * SECTION_ENTRIES
_split_block = Struct(f"{ENTRY_BYTES}s" * BLOCK_ENTRIES).unpack


class DamagedIndex(CorruptData):
    """The index file at `path` cannot be read. The log is not affected."""

    def __init__(self, path: str, reason: object) -> None:
        super().__init__(f"{path}: {reason}")
        self.path = path


class ColdIndex(Exception):
    """Raised if a non-blocking index lookup needs bytes that are not in the page cache."""


class RunScope(NamedTuple):
    """Describes which part of a log a run (a file of the stream index) covers: the offsets [begin, end).

    `floor` is the log start offset at the time when the run was written. Entries below `floor` may be missing.

    `anchor` is a checksum of the header of the batch before `end`. The header includes the leader epoch, so two logs
    with the same anchor are equal up to `end`.

    `transactions` has the first offset of each transaction that was open at `end`, by producer id. The entries of these
    transactions belong to a later run.
    """

    topic_id: bytes
    begin: int
    end: int
    floor: int
    anchor: int
    transactions: Mapping[int, int]


class RunEncoder:
    """Turns sorted entries into the bytes of a file, piece by piece."""

    def __init__(self, scope: RunScope) -> None:
        self._scope = scope
        self._rest = b""
        self._count = 0
        self._fences: list[bytes] = []

    def add(self, entries: bytes) -> bytes:
        """Add sorted entries, and return the bytes of the sections that are now complete."""
        data = self._rest + entries
        whole = len(data) - len(data) % SECTION_BYTES
        self._rest = data[whole:]
        return b"".join(self._section(data[at : at + SECTION_BYTES]) for at in range(0, whole, SECTION_BYTES))

    def finish(self, keys: int) -> bytes:
        """Return the remaining bytes of the file: the last section and the footer."""
        last = self._section(self._rest) if self._rest else b""
        topic_id, begin, end, floor, anchor, transactions = self._scope
        head = _HEAD.pack(MAGIC, topic_id, begin, end, floor, self._count, keys, anchor, len(transactions))
        footer = b"".join([head, *(_TRANSACTION.pack(*pair) for pair in sorted(transactions.items())), *self._fences])
        return last + footer + _TRAILER.pack(len(footer), crc32c(footer))

    def _section(self, data: bytes) -> bytes:
        """Return the entries in `data` followed by their lookup page, and record the section for the footer."""
        blocks = (data[at : at + BLOCK_BYTES] for at in range(0, len(data), BLOCK_BYTES))
        fingerprints = memoryview(data).cast("H")[_FINGERPRINT.start // 2 :: ENTRY_BYTES // 2].tobytes()
        page = b"".join(_FENCE.pack(block[:ENTRY_BYTES], crc32c(block)) for block in blocks) + fingerprints
        self._fences.append(_FENCE.pack(data[:ENTRY_BYTES], crc32c(page)))
        self._count += len(data) // ENTRY_BYTES
        return data + page


class _Page(NamedTuple):
    """The lookup data for one section of an index file.

    It has each block's first entry and checksum, and the last two bytes of each entry's name as a filter.
    """

    fences: tuple[bytes, ...]
    checksums: tuple[int, ...]
    fingerprints: bytes


class Run:
    """An open file of the stream index, which serves as an `EntrySource`.

    The caller owns `file`. The constructor and all reads raise DamagedIndex if the file cannot be read.
    """

    __slots__ = ("_checksums", "_fences", "_files", "_memory", "_pages", "count", "file", "keys", "path", "scope")

    def __init__(self, files: Files, file: OpenFile, path: str, memory: IndexMemory) -> None:
        """Read the footer of an event stream index file. Raise DamagedIndex if it is invalid."""
        self._files = files
        self.file = file
        self.path = path
        self._memory = memory
        try:
            footer = self._read_footer()
            magic, topic_id, begin, end, floor, count, keys, anchor, open_count = _HEAD.unpack_from(footer)
            fences_at = _HEAD.size + open_count * _TRANSACTION.size
            transactions = dict(_TRANSACTION.iter_unpack(footer[_HEAD.size : fences_at]))
            fences = list(_FENCE.iter_unpack(footer[fences_at:]))
        except (OSError, error) as problem:
            raise DamagedIndex(path, problem) from problem
        if magic != MAGIC or len(fences) != -(-count // SECTION_ENTRIES):
            raise DamagedIndex(path, "unknown format")
        self.scope = RunScope(topic_id, begin, end, floor, anchor, transactions)
        self.count: int = count
        self.keys: int = keys
        self._fences: list[bytes] = [fence for fence, _ in fences]
        self._checksums: list[int] = [checksum for _, checksum in fences]
        self._pages: dict[int, _Page] = {}

    def for_thread(self, memory: IndexMemory) -> Run:
        """Return a copy with its own page cache, for use on another thread. The caller must retain `file`."""
        private = copy(self)
        private._memory, private._pages = memory, dict(self._pages)
        return private

    def _read_footer(self) -> bytes:
        end = self._files.size(self.file.handle) - _TRAILER.size
        size, checksum = _TRAILER.unpack(self._read(_TRAILER.size, max(end, 0)))
        if size > end:
            raise DamagedIndex(self.path, "the file is incomplete")
        return self._checked(self._read(size, end - size), checksum)

    @property
    def sections(self) -> int:
        return len(self._fences)

    def newest(self, name: bytes) -> bytes | None:
        """Return the entry of `name` with the highest offset, or None. This reads at most one block."""
        above = name + b"\xff"
        section = bisect_right(self._fences, above) - 1
        if section < 0:
            return None
        page = self._pages.get(section) or self._load_page(section)
        block = bisect_right(page[0], above) - 1
        at = block * _BLOCK_FINGERPRINTS
        if page[2].find(name[_FINGERPRINT], at, at + _BLOCK_FINGERPRINTS) < 0:
            return None
        data = self._read_block(section, page, block)
        at = find_last(data, name)
        return None if at < 0 else data[at : at + ENTRY_BYTES]

    def ranges(self, name: bytes, floor: int, after: int) -> Iterator[VersionRange]:
        """Yield the entries of a key that have versions above `after`, from offset `floor` on, oldest first."""
        target, key = search_for(name, floor, after)
        for section in range(max(bisect_left(self._fences, target, key=key) - 1, 0), self.sections):
            page = self._pages.get(section) or self._load_page(section)
            for block in range(max(bisect_left(page.fences, target, key=key) - 1, 0), len(page.fences)):
                for entry in entries_from(self._read_block(section, page, block), target, key):
                    if not entry.startswith(name):
                        return
                    yield range_of(entry)

    def read_section(self, section: int) -> bytes:
        """Return the unverified bytes of a section, to be passed to `split_section`. This may run on a thread."""
        return self._read(self._entry_bytes(section) + self._page_bytes(section), section * _SECTION_STRIDE)

    def split_section(self, section: int, content: bytes) -> list[bytes]:
        """Verify the checksums of a section's `content`, and return its entries."""
        size = self._entry_bytes(section)
        entries: list[bytes] = []
        for number, checksum in enumerate(self._parse_page(section, content[size:]).checksums):
            block = self._checked(content[number * BLOCK_BYTES : min((number + 1) * BLOCK_BYTES, size)], checksum)
            if len(block) == BLOCK_BYTES:
                entries += _split_block(block)
            else:
                entries += (block[at : at + ENTRY_BYTES] for at in range(0, len(block), ENTRY_BYTES))
        return entries

    def evict(self, section: int) -> None:
        """Remove the lookup page of `section` from this file's cache."""
        del self._pages[section]

    def drop_pages(self) -> None:
        for section in self._pages:
            self._memory.remove_page(self, section)
        self._pages.clear()

    def _entry_bytes(self, section: int) -> int:
        """Return the size of the entries in `section`. The last section may be smaller than the others."""
        return min(SECTION_ENTRIES, self.count - section * SECTION_ENTRIES) * ENTRY_BYTES

    def _page_bytes(self, section: int) -> int:
        """Return the size of the lookup page of `section`."""
        size = self._entry_bytes(section)
        return -(-size // BLOCK_BYTES) * _FENCE.size + 2 * (size // ENTRY_BYTES)

    def _load_page(self, section: int) -> _Page:
        """Read, parse and cache the lookup page of `section`."""
        content = self._read_for_lookup(
            self._page_bytes(section), section * _SECTION_STRIDE + self._entry_bytes(section)
        )
        page = self._parse_page(section, content)
        self._memory.add_page(self, section)
        self._pages[section] = page
        return page

    def _parse_page(self, section: int, content: bytes) -> _Page:
        """Verify and parse the page that describes the blocks in one section of an index file."""
        self._checked(content, self._checksums[section])
        size = -(-self._entry_bytes(section) // BLOCK_BYTES) * _FENCE.size
        fences, checksums = zip(*_FENCE.iter_unpack(content[:size]), strict=True)
        return _Page(fences, checksums, content[size:])

    def _read_block(self, section: int, page: _Page, block: int) -> bytes:
        """Read one block of entries from the index file, and verify its checksum."""
        at = block * BLOCK_BYTES
        size = min(BLOCK_BYTES, self._entry_bytes(section) - at)
        return self._checked(self._read_for_lookup(size, section * _SECTION_STRIDE + at), page.checksums[block])

    def _read_for_lookup(self, size: int, position: int) -> bytes:
        """Read bytes of the file. Raise ColdIndex if blocking is not allowed and they are not in the page cache."""
        if self._memory.may_block:
            return self._read(size, position)
        try:
            content = self._files.pread_cached(self.file.handle, size, position)
        except OSError as problem:
            raise DamagedIndex(self.path, problem) from problem
        if content is None:
            raise ColdIndex
        return content

    def _read(self, size: int, position: int) -> bytes:
        try:
            return self._files.pread(self.file.handle, size, position)
        except OSError as problem:
            raise DamagedIndex(self.path, problem) from problem

    def _checked(self, content: bytes, checksum: int) -> bytes:
        if crc32c(content) != checksum:
            raise DamagedIndex(self.path, "a checksum does not match")
        return content
