"""The transaction index of a segment (`.txnindex`): the aborted transactions whose marker is in that segment.

All entries are kept in memory, because aborts are rare. Like the other indexes, the file is written at checkpoints.
After a crash, recovery rebuilds the entries that were added after the last checkpoint. Entries are ordered by last
offset:

    version int16 = 0 | producer id int64 | first offset int64 | last offset int64 | last stable offset int64
"""

from __future__ import annotations

import logging
import struct
from bisect import bisect_left
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files, writing
from moldau.core.log.file_names import INDEX_SUFFIX, TRANSACTION_INDEX_SUFFIX
from moldau.core.log.segments.indexes import OffsetIndex

logger = logging.getLogger(__name__)

ENTRY = struct.Struct(">hqqqq")
VERSION = 0


class AbortedTransaction(NamedTuple):
    """An entry of the transaction index. `last_offset` is the offset of the abort marker."""

    first_offset: int
    producer_id: int
    last_offset: int
    last_stable_offset: int


def encode_aborted(entries: Iterable[AbortedTransaction]) -> bytes:
    return b"".join(
        ENTRY.pack(VERSION, entry.producer_id, entry.first_offset, entry.last_offset, entry.last_stable_offset)
        for entry in entries
    )


def decode_aborted(content: bytes) -> list[AbortedTransaction]:
    """Decode the entries of a transaction index file. Raise CorruptData if it is malformed."""
    if len(content) % ENTRY.size:
        raise CorruptData("a transaction index ends with a partial entry")
    entries: list[AbortedTransaction] = []
    for version, producer_id, first, last, stable in ENTRY.iter_unpack(content):
        if version > VERSION:
            raise CorruptData(f"a transaction index has version {version}; only {VERSION} is known")
        entries.append(AbortedTransaction(first, producer_id, last, stable))
    return entries


_last_offset = attrgetter("last_offset")

# Shared by all segments without aborts. Never modified.
_NONE: list[AbortedTransaction] = []


class TransactionIndex:
    """The aborted transactions of one segment, in the order of their markers."""

    layout = ENTRY

    __slots__ = ("_beside", "_files", "entries", "flushed")

    def __init__(self, files: Files, beside: OffsetIndex) -> None:
        self._files = files
        self._beside = beside  # `path` is derived from the offset index, to save memory
        self.entries = _NONE
        self.flushed = 0  # entries in the file

    @property
    def path(self) -> str:
        name, _, suffix = self._beside.path.rpartition(INDEX_SUFFIX)
        return f"{name}{TRANSACTION_INDEX_SUFFIX}{suffix}"

    def append(self, entry: AbortedTransaction) -> None:
        """Add an entry whose marker is newer than all others."""
        if self.entries is _NONE:
            self.entries = []
        self.entries.append(entry)

    def since(self, offset: int) -> list[AbortedTransaction]:
        """Return the entries whose marker is at or after `offset`."""
        return self.entries[bisect_left(self.entries, offset, key=_last_offset) :]

    def limit_stable_offsets(self, limit: int) -> int:
        """Repair entries whose last stable offset is too high. They would end a search for aborts too early.

        An entry's last stable offset may exceed neither `limit` nor the first offset of any later entry. Return the
        `limit` to use for the previous segment.
        """
        for at in reversed(range(len(self.entries))):
            entry = self.entries[at]
            if entry.last_stable_offset > limit:
                self.entries[at] = entry._replace(last_stable_offset=limit)
            limit = min(limit, entry.first_offset)
        return limit

    def unflushed(self, below: int) -> bytes:
        """Encode the unwritten entries that end below the offset `below`, for appending to the file."""
        return encode_aborted(entry for entry in self.entries[self.flushed :] if entry.last_offset < below)

    def mark_flushed(self, size: int) -> None:
        """Record that `size` bytes from `unflushed` were written."""
        self.flushed += size // self.layout.size

    def load(self) -> None:
        """Load the valid entries, and cut off any partial entry or zeros that a crash left after them.

        May raise OSError.
        """
        self.entries = _NONE
        self.flushed = 0
        if not self._files.exists(self.path):
            return
        try:
            content = self._files.read_file(self.path)
            entries = decode_aborted(content[: len(content) - len(content) % ENTRY.size])
        except CorruptData as error:
            logger.warning("ignoring %s: %s", self.path, error)
            return
        newest = 0
        for entry in entries:
            if entry.last_offset <= newest:
                break
            newest = entry.last_offset
            self.append(entry)
        self.flushed = len(self.entries)
        if self.flushed * ENTRY.size < len(content):
            self.trim_file()

    def save(self) -> None:
        """Write all entries to the file and sync it. May raise OSError."""
        self._files.write_file(self.path, encode_aborted(self.entries))
        self.flushed = len(self.entries)

    def trim_file(self) -> None:
        """Truncate the file to the valid entries, and sync it. May raise OSError.

        Without this sync, a power loss could undo the truncation. A checkpoint syncs only files that have new entries.
        """
        if self._files.exists(self.path):
            with writing(self._files, self.path) as handle:
                self._files.truncate(handle, self.flushed * self.layout.size)
                self._files.sync_data(handle)

    def truncate(self, offset: int) -> None:
        """Keep only the entries that end below `offset`, in memory and in the file. May raise OSError."""
        keep = bisect_left(self.entries, offset, key=_last_offset)
        self.entries = self.entries[:keep]
        if self.flushed > keep:
            self.flushed = keep
            self.trim_file()
