"""A checksum of all that was read shows whether any row of a plain data file has changed.

A changed file is read again from its beginning, unless it only has further rows. While a file above 1 MiB keeps
growing, the source waits 20 ms for each MB of the file between two comparisons.

Implementation:
A log only grows, so its head and its last line identify it. An export can differ from the previous one in any row.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from typing import NamedTuple

from moldau.connect.files.file_system import FileStat, LogFiles
from moldau.connect.files.positions import LineBlock

_READ_BYTES = 1 << 20
# Comparing a larger file each time that it grows would take quadratic time. The pause is some twenty comparisons long.
_SMALL_BYTES, _PAUSE_NS_PER_BYTE = 1 << 20, 20


class Checksum(NamedTuple):
    """The CRC of a generation's first `length` bytes. They may reach beyond its stored position."""

    length: int
    crc: int


class ContentChecksums:
    """The checksums by generation. Methods that take a descriptor raise OSError."""

    def __init__(self, stored: Mapping[str, Checksum]) -> None:
        self.by_generation = dict(stored)
        self._verified: dict[str, FileStat] = {}

    def add(self, block: LineBlock, files: LogFiles, handle: int) -> None:
        """Extend the checksum to the end of a block that was just read."""
        checksum, end = self.by_generation.get(block.generation, Checksum(0, 0)), block.start + len(block.data)
        if checksum.length < end:
            crc = crc_up_to(files, handle, checksum, block.start)  # of the bytes that were skipped
            unsummed = block.data[max(0, checksum.length - block.start) :]
            self.by_generation[block.generation] = Checksum(end, zlib.crc32(unsummed, crc))

    def matches(self, generation: str, files: LogFiles, handle: int, stat: FileStat) -> bool:
        """Return whether a file begins with all that was read from the generation, as far as that is known."""
        checksum, verified = self.by_generation.get(generation), self._verified.get(generation)
        if checksum is None or stat == verified or stat.size < checksum.length:
            return True
        if verified is not None and _has_just_grown(stat, verified):
            return True
        if crc_up_to(files, handle, Checksum(0, 0), checksum.length) != checksum.crc:
            return False
        self._verified[generation] = stat
        return True

    def forget(self, generation: str) -> None:
        self.by_generation.pop(generation, None)
        self._verified.pop(generation, None)


def _has_just_grown(stat: FileStat, verified: FileStat) -> bool:
    is_recent = 0 <= stat.modified_ns - verified.modified_ns < verified.size * _PAUSE_NS_PER_BYTE
    return is_recent and verified.id == stat.id and stat.size > verified.size > _SMALL_BYTES


def crc_up_to(files: LogFiles, handle: int, checksum: Checksum, end: int) -> int:
    """Return the CRC of a file's first `end` bytes, given the checksum of fewer."""
    crc = checksum.crc
    for start in range(checksum.length, end, _READ_BYTES):
        crc = zlib.crc32(files.pread(handle, min(_READ_BYTES, end - start), start), crc)
    return crc
