"""Caches a chunk (a downloaded part of a remote segment) on disk, and indexes it like a local segment."""

from __future__ import annotations

import os
from typing import NamedTuple

import google_crc32c

from moldau.core.base.files import Buffer, Files, write_all, writing
from moldau.core.base.options import KIB
from moldau.core.log.segments.batch_scan import BASE_OFFSET, LAST_OFFSET_DELTA, LENGTH, MAX_TIMESTAMP
from moldau.core.protocol.batch import HEADER, LENGTH_FROM, NO_TIMESTAMP

INDEX_INTERVAL_BYTES = 16 * KIB
# Downloads are checked and written in pieces that fit into the processor's cache, because both steps pass over their
# memory twice: the checksum reads a copy, and the kernel may clear the file's new pages before it fills them.
PIECE_BYTES = 256 * KIB


class ChunkFile(NamedTuple):
    """The first offset of a downloaded chunk, and the entries of its offset index and time index."""

    first_offset: int
    offsets: list[tuple[int, int]]
    times: list[tuple[int, int]]


def checksum_of(content: Buffer) -> int:
    """Return the CRC-32C of any buffer. google_crc32c itself accepts only bytes."""
    view = memoryview(content)
    checksum = 0
    for start in range(0, len(view), PIECE_BYTES):
        checksum = google_crc32c.extend(checksum, bytes(view[start : start + PIECE_BYTES]))
    return checksum


def store_chunk(files: Files, content: Buffer, target: str) -> ChunkFile:
    """Write a verified chunk to the file `target`, and return its index entries.

    The file is not synced, because the cache is emptied at startup. This blocks and may raise OSError.
    """
    files.make_directory(os.path.dirname(target))
    with writing(files, target) as handle:
        for start in range(0, len(content), PIECE_BYTES):
            write_all(files, handle, memoryview(content)[start : start + PIECE_BYTES], start)
    stored = ChunkFile(HEADER.unpack_from(content)[BASE_OFFSET], [], [])
    position = indexed = 0
    newest = (NO_TIMESTAMP, stored.first_offset)
    while position < len(content):
        header = HEADER.unpack_from(content, position)
        last_offset = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]
        if header[MAX_TIMESTAMP] > newest[0]:
            newest = (header[MAX_TIMESTAMP], last_offset)
        if position - indexed > INDEX_INTERVAL_BYTES:
            stored.offsets.append((last_offset, position))
            stored.times.append(newest)
            indexed = position
        position += header[LENGTH] + LENGTH_FROM
    stored.times.append(newest)
    return stored
