"""The transaction index of a segment (`.txnindex`): the aborted transactions whose marker is in that segment.

All entries are kept in memory, as aborts are rare. They are written at checkpoints, like the other indexes, and
recovery rebuilds those after the checkpoint. Entries are ordered by last offset:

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
    """One entry. `last_offset` is the offset of the abort marker."""

    first_offset: int
    producer_id: int
    last_offset: int
    last_stable_offset: int


def encode_aborted(entries: Iterable[AbortedTransaction]) -> bytes:
    return b"".join(
        ENTRY.pack(VERSION, each.producer_id, each.first_offset, each.last_offset, each.last_stable_offset)
        for each in entries
    )


def decode_aborted(content: bytes) -> list[AbortedTransaction]:
    """Raises CorruptData."""
    if len(content) % ENTRY.size:
        raise CorruptData("a transaction index ends with a partial entry")
    found: list[AbortedTransaction] = []
    for version, producer_id, first, last, stable in ENTRY.iter_unpack(content):
        if version > VERSION:
            raise CorruptData(f"a transaction index has version {version}; only {VERSION} is known")
        found.append(AbortedTransaction(first, producer_id, last, stable))
    return found


_last_offset = attrgetter("last_offset")

# Shared by all segments without aborts. Never modified.
_NONE: list[AbortedTransaction] = []


class TransactionIndex:
    """Entries in the order of their markers."""

    layout = ENTRY

    __slots__ = ("_beside", "_files", "entries", "flushed")

    def __init__(self, files: Files, beside: OffsetIndex) -> None:
        self._files = files
        self._beside = beside  # the path is derived from its path, to save memory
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
        """The entries whose marker is at or after `offset`."""
        return self.entries[bisect_left(self.entries, offset, key=_last_offset) :]

    def limit_stable_offsets(self, limit: int) -> int:
        """Lower each last stable offset to `limit` and to the first offsets of later entries. Returns the next limit.

        Intact entries are within these limits. A raised offset would end a search before it has found all entries.
        """
        for at in reversed(range(len(self.entries))):
            entry = self.entries[at]
            if entry.last_stable_offset > limit:
                self.entries[at] = entry._replace(last_stable_offset=limit)
            limit = min(limit, entry.first_offset)
        return limit

    def unflushed(self, below: int) -> bytes:
        """The encoded unwritten entries below the offset `below`; they belong at `flushed * layout.size`."""
        return encode_aborted(each for each in self.entries[self.flushed :] if each.last_offset < below)

    def mark_flushed(self, size: int) -> None:
        """Record that `size` bytes from `unflushed` were written."""
        self.flushed += size // self.layout.size

    def load(self) -> None:
        """Load the valid entries. A crash may leave a partial entry or zeros after the checkpointed ones.

        Raises OSError.
        """
        self.entries, self.flushed = _NONE, 0
        if not self._files.exists(self.path):
            return
        try:
            content = self._files.read_file(self.path)
            found = decode_aborted(content[: len(content) - len(content) % ENTRY.size])
        except CorruptData as error:
            logger.warning("ignoring %s: %s", self.path, error)
            return
        newest = 0
        for entry in found:
            if entry.last_offset <= newest:
                break
            newest = entry.last_offset
            self.append(entry)
        self.flushed = len(self.entries)
        if self.flushed * ENTRY.size < len(content):
            self.trim_file()

    def save(self) -> None:
        """Write and sync all entries. Raises OSError."""
        self._files.write_file(self.path, encode_aborted(self.entries))
        self.flushed = len(self.entries)

    def trim_file(self) -> None:
        """Truncate the file to the valid entries. Raises OSError.

        It syncs at once: checkpoints skip a file without new entries, so a power loss could undo the truncation.
        """
        if self._files.exists(self.path):
            with writing(self._files, self.path) as handle:
                self._files.truncate(handle, self.flushed * self.layout.size)
                self._files.sync_data(handle)

    def truncate(self, offset: int) -> None:
        """Keep only the entries that end below `offset`, in memory and in the file. Raises OSError."""
        keep = bisect_left(self.entries, offset, key=_last_offset)
        self.entries = self.entries[:keep]
        if self.flushed > keep:
            self.flushed = keep
            self.trim_file()
