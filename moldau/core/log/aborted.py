"""The aborted transactions of one segment: those whose marker lies in it. Kafka's `.txnindex` file.

Lives here: entries in memory (all of them: a transaction is rarely aborted), and what of them the file lacks. They
reach the file at a checkpoint, like the other indexes; recovery makes those behind the point again. The format is
`cleaning/transactions.py`'s.
"""

from __future__ import annotations

import logging
import struct
from bisect import bisect_left
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files
from moldau.core.log.index import OffsetIndex
from moldau.core.log.names import INDEX_SUFFIX, TRANSACTION_INDEX_SUFFIX

logger = logging.getLogger(__name__)

ENTRY = struct.Struct(">hqqqq")
VERSION = 0


class AbortedTransaction(NamedTuple):
    """One entry. `last_offset` is its marker's."""

    first_offset: int
    producer_id: int
    last_offset: int
    last_stable_offset: int


def encode_aborted(entries: Iterable[AbortedTransaction]) -> bytes:
    """The content of a .txnindex file."""
    return b"".join(
        ENTRY.pack(VERSION, each.producer_id, each.first_offset, each.last_offset, each.last_stable_offset)
        for each in entries
    )


def decode_aborted(content: bytes) -> list[AbortedTransaction]:
    """Raises CorruptData."""
    if len(content) % ENTRY.size:
        raise CorruptData("an index of aborted transactions does not end with an entry")
    found: list[AbortedTransaction] = []
    for version, producer_id, first, last, stable in ENTRY.iter_unpack(content):
        if version > VERSION:
            raise CorruptData(f"an index of aborted transactions has version {version}; only {VERSION} is known")
        found.append(AbortedTransaction(first, producer_id, last, stable))
    return found


_last_offset = attrgetter("last_offset")

# What nearly every segment has, once for all of them. Never changed.
_NONE: list[AbortedTransaction] = []


class AbortedIndex:
    """Entries in the order of their markers."""

    layout = ENTRY

    __slots__ = ("_beside", "_files", "entries", "flushed")

    def __init__(self, files: Files, beside: OffsetIndex) -> None:
        self._files = files
        self._beside = beside  # whose file has the same name but for its suffix: a thousand paths take memory
        self.entries = _NONE
        self.flushed = 0  # entries in the file

    @property
    def path(self) -> str:
        name, _, suffix = self._beside.path.rpartition(INDEX_SUFFIX)
        return f"{name}{TRANSACTION_INDEX_SUFFIX}{suffix}"

    def append(self, entry: AbortedTransaction) -> None:
        """One more; its marker is the newest."""
        if self.entries is _NONE:
            self.entries = []
        self.entries.append(entry)

    def since(self, offset: int) -> list[AbortedTransaction]:
        """Those that end at `offset` or behind it."""
        return self.entries[bisect_left(self.entries, offset, key=_last_offset) :]

    def unflushed(self, below: int) -> bytes:
        """Entries below `below` that the file lacks, as bytes for `flushed * layout.size`."""
        return encode_aborted(each for each in self.entries[self.flushed :] if each.last_offset < below)

    def mark_flushed(self, size: int) -> None:
        """`size` bytes of what `unflushed` gave are in the file."""
        self.flushed += size // self.layout.size

    def load(self) -> None:
        """Take what the file holds, as far as it can be read. Raises OSError.

        A crash may leave a part of an entry, or zeros, behind those that a checkpoint vouches for.
        """
        self.entries, self.flushed = _NONE, 0
        if not self._files.exists(self.path):
            return
        try:
            content = self._files.read_file(self.path)
            found = decode_aborted(content[: len(content) - len(content) % ENTRY.size])
        except CorruptData as error:
            logger.warning("%s is not used: %s", self.path, error)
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
        """Bring all entries to the disk. Raises OSError."""
        self._files.write_file(self.path, encode_aborted(self.entries))
        self.flushed = len(self.entries)

    def trim_file(self) -> None:
        """Cut from the file what does not belong to the index any more. Raises OSError.

        Synced at once: checkpoints leave a file alone to which nothing was added, and a power loss would bring it back.
        """
        if self._files.exists(self.path):
            handle = self._files.open_write(self.path)
            try:
                self._files.truncate(handle, self.flushed * self.layout.size)
                self._files.sync_data(handle)
            finally:
                self._files.close(handle)

    def cut(self, offset: int) -> None:
        """Keep those that end below `offset`, in memory and in the file. Raises OSError."""
        keep = bisect_left(self.entries, offset, key=_last_offset)
        self.entries = self.entries[:keep]
        if self.flushed > keep:
            self.flushed = keep
            self.trim_file()
