"""Scans the batches of a file by their 61-byte headers, without decoding records."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

import google_crc32c

from moldau.core.base.files import Files
from moldau.core.base.options import KIB, LONG_MAX, MIB
from moldau.core.protocol.batch import CRC_FROM, HEADER, HEADER_SIZE, LENGTH_FROM, MAGIC

HEAD = struct.Struct(">qiibI")  # the fields before the CRC-covered part; the broker rewrites them
PREFIX = struct.Struct(">qi")

CODEC_LAST: Final = 4

BatchHeader = tuple[int, int, int, int, int, int, int, int, int, int, int, int, int]

# The indexes of the fields in a BatchHeader. It is a plain tuple, because a named tuple would slow down the scan.
BASE_OFFSET, LENGTH, LEADER_EPOCH, MAGIC_BYTE, CHECKSUM, ATTRIBUTES, LAST_OFFSET_DELTA = range(7)
BASE_TIMESTAMP, MAX_TIMESTAMP, PRODUCER_ID, PRODUCER_EPOCH, BASE_SEQUENCE, RECORD_COUNT = range(7, 13)

# The sizes of file reads. Verification needs all bytes, so it uses the large size. A lookup needs only the bytes
# between two index entries, so it uses the small size.
SCAN_CHUNK = MIB
HOP_CHUNK = 16 * KIB

# `anchor_of` uses only the header fields that the cleaner preserves: base offset, leader epoch, last offset delta, base
# timestamp, producer and sequence.
_ANCHOR_FIELDS = (slice(0, 8), slice(12, 16), slice(23, 35), slice(43, 57))


def anchor_of(header: bytes) -> int:
    """Return a checksum of a batch header that distinguishes it from other batches at the same offset."""
    return int(google_crc32c.value(b"".join(header[field] for field in _ANCHOR_FIELDS)))


class BatchScan:
    """Iterates over (position, size, header) of the complete batches between two file positions.

    The scan stops at the first invalid or incomplete batch. `position` is then the start of that batch, and `problem`
    is the reason. After a normal end, `problem` is None. `check` also verifies CRCs and offset order. `chunk` is the
    read size. Batches at or after the offset `below` are not scanned.
    """

    def __init__(
        self,
        files: Files,
        handle: int,
        start: int,
        end: int,
        *,
        check: bool,
        next_offset: int = 0,
        below: int = LONG_MAX,
    ) -> None:
        self._files = files
        self._handle = handle
        self._end = end
        self._check = check
        self._below = below
        self.chunk = SCAN_CHUNK if check else HOP_CHUNK
        self.offsets = range(-LONG_MAX - 1, 2 * LONG_MAX)  # a batch with offsets outside this range is invalid
        self.position = start
        self.next_offset = next_offset
        self.problem: str | None = None

    def __iter__(self) -> Iterator[tuple[int, int, BatchHeader]]:
        """Yield the position, size and header of each batch. Stop and set `problem` at an invalid batch."""
        unpack = HEADER.unpack_from
        crc32c = google_crc32c.value
        check = self._check
        below = self._below
        lowest = self.offsets.start
        beyond = self.offsets.stop
        chunk = b""
        chunk_start = self.position
        position = self.position
        end = self._end
        while position < end:
            begin = position - chunk_start
            available = len(chunk) - begin
            if available < HEADER_SIZE:
                chunk = self._read(position, self.chunk)
                chunk_start = position
                begin = 0
                available = len(chunk)
                if available < HEADER_SIZE:
                    self.problem = "the file ends within a batch's header"
                    return
            header: BatchHeader = unpack(chunk, begin)
            base_offset, length, _, magic, crc, _, delta, _, _, _, _, _, _ = header
            size = length + LENGTH_FROM
            if magic != MAGIC or size < HEADER_SIZE or delta < 0 or not lowest <= base_offset < beyond - delta:
                self.problem = "the batch header is invalid"
                return
            if base_offset >= below:
                return
            if position + size > end:
                self.problem = "the file ends within a batch"
                return
            if check:
                if base_offset < self.next_offset:
                    self.problem = f"offset {base_offset} follows offset {self.next_offset - 1}"
                    return
                if available < size:
                    chunk = self._read(position, max(size, self.chunk))
                    chunk_start = position
                    begin = 0
                if crc32c(chunk[begin + CRC_FROM : begin + size]) != crc:
                    self.problem = "the batch does not match its checksum"
                    return
            self.next_offset = base_offset + delta + 1
            yield position, size, header
            position += size
            self.position = position

    def _read(self, position: int, size: int) -> bytes:
        return self._files.pread(self._handle, min(size, self._end - position), position)
