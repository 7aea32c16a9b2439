"""Defines the entries of the stream index, and the memtable that holds the newest entries in memory.

    name (16 bytes) | offset (int64) | last version (int64) | count (int32)

Each batch adds one entry for each of its record keys. The field `name` is the hash of the key. The entry describes
`count` records of that key. The last of these records has the version `last version`, and is at `offset`.

There are also four kinds of auxiliary entries, which have the same fields but a negative count:

- An id entry locates the records of a key that have a certain id. Its name is a hash of the key and the id.
- A restart entry records that a key started again at version 1. The key's records below `offset` are ignored.
- An aborted entry locates an aborted batch that has records of a key.
- A marker entry locates a deletion marker, which may have been aborted. All marker entries have the same name.

Entries sort as bytes: by name, then by offset. After a key's last restart, its versions rise with the offset.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from struct import Struct
from typing import Protocol

from moldau.core.log.conditional_append.stream_location import VersionRange

ENTRY = Struct(">16sqqi")
ENTRY_BYTES = ENTRY.size
NAME_BYTES = 16
OFFSET = slice(16, 24)
VERSION = slice(24, 32)
SIGN = 32  # the position of the count's first byte, which holds the sign bit
NEGATIVE = 0x80

SearchKey = tuple[bytes, bool, bytes]


class EntrySource(Protocol):
    """A set of index entries: a memtable, or a sorted file (a run). Reading a run may raise DamagedIndex."""

    keys: int  # How many keys are new here. Keys that an older memtable or file also has are not counted.

    def newest(self, name: bytes) -> bytes | None:
        """Return the entry with the highest offset for the hash `name`, or None."""

    def ranges(self, name: bytes, floor: int, after: int) -> Iterator[VersionRange]:
        """Yield the entries of a key that have versions above `after`, from offset `floor` on, oldest first."""


def range_of(entry: bytes) -> VersionRange:
    """Decode an index entry into its first version, last version and offset."""
    _, offset, last, count = ENTRY.unpack(entry)
    return VersionRange(last - abs(count) + 1, last, offset)


def search_for(name: bytes, floor: int, after: int) -> tuple[SearchKey, Callable[[bytes], SearchKey]]:
    """Return the target and the key function for a binary search in sorted index entries.

    The search finds the first entry of `name` with an offset of at least `floor` and a version above `after`.
    """
    lowest = floor.to_bytes(8, "big")
    target = (name, True, (after + 1).to_bytes(8, "big"))
    return target, lambda entry: (entry[:NAME_BYTES], entry[OFFSET] >= lowest, entry[VERSION])


def entries_from(data: bytes | bytearray, target: SearchKey, key: Callable[[bytes], SearchKey]) -> Iterator[bytes]:
    """Yield the sorted entries in `data`, starting with the first entry that is not below `target`."""
    positions = range(0, len(data), ENTRY_BYTES)
    first = bisect_left(positions, target, key=lambda at: key(bytes(data[at : at + ENTRY_BYTES])))
    return (bytes(data[at : at + ENTRY_BYTES]) for at in positions[first:])


def find_last(data: bytes | bytearray, prefix: bytes) -> int:
    """Return the position of the last entry in `data` that starts with `prefix`, or -1."""
    at = data.rfind(prefix)
    while at > 0 and at % ENTRY_BYTES:
        at = data.rfind(prefix, 0, at + len(prefix) - 1)
    return at


class Memtable:
    """Holds index entries in memory.

    Entries with the same name share one bytearray, which the garbage collector does not have to visit.
    """

    __slots__ = ("by_name", "count", "keys")

    def __init__(self) -> None:
        self.by_name: dict[bytes, bytearray] = {}
        self.count = 0
        self.keys = 0

    def add(self, entries: list[bytes]) -> None:
        """Add `entries`. Each must be newer than the existing entries with the same name."""
        by_name = self.by_name
        for entry in entries:
            name = entry[:NAME_BYTES]
            data = by_name.get(name)
            if data is None:
                by_name[name] = bytearray(entry)
            else:
                data += entry
        self.count += len(entries)

    def remove(self, entries: list[bytes]) -> None:
        """Remove entries from the in-memory part of the event stream index."""
        for entry in reversed(entries):
            name = entry[:NAME_BYTES]
            data = self.by_name[name]
            at = find_last(data, entry)
            del data[at : at + ENTRY_BYTES]
            if not data:
                del self.by_name[name]
        self.count -= len(entries)

    def newest(self, name: bytes) -> bytes | None:
        data = self.by_name.get(name)
        return None if data is None else bytes(data[-ENTRY_BYTES:])

    def ranges(self, name: bytes, floor: int, after: int) -> Iterator[VersionRange]:
        return map(range_of, entries_from(self.by_name.get(name, b""), *search_for(name, floor, after)))
