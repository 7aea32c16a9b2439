"""The file format of the version index, which saves a start from replaying the whole log.

Each partition has one file, to which chunks are appended:

    size (uint32) | crc32c of all that follows (uint32)
    log end (int64) | replay from (int64) | count (int32), then of each key:
    key size (uint32) | key | version (int64) | offset (int64) | digest (uint64)

A key's later entry overrides earlier ones. A chunk whose `log end` exceeds the log (after a power loss) is invalid, and
so are all later chunks. After reading, the log is replayed from the last `replay from`. Newer entries are harmless, as
the replay sets them again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from struct import Struct, error
from typing import NamedTuple

import google_crc32c

from moldau.core.log.conditional_append.version_index import ENTRY, VersionEntry

_PRELUDE = Struct(">II")
_HEAD = Struct(">qqi")
_KEY_SIZE = Struct(">I")


class IndexChunk(NamedTuple):
    """Entries with the offsets that they cover. `end` is the chunk's end position in the file."""

    log_end: int
    replay_from: int
    entries: Sequence[tuple[bytes, VersionEntry]]
    end: int = 0


def encode_chunk(chunk: IndexChunk) -> bytes:
    parts = [_HEAD.pack(chunk.log_end, chunk.replay_from, len(chunk.entries))]
    for key, entry in chunk.entries:
        parts += (_KEY_SIZE.pack(len(key)), key, entry)
    body = b"".join(parts)
    return _PRELUDE.pack(len(body), google_crc32c.value(body)) + body


def read_chunks(content: bytes, log_end: int) -> Iterator[IndexChunk]:
    """The valid chunks for a log that ends at `log_end`."""
    position = 0
    while len(content) - position >= _PRELUDE.size:
        size, crc = _PRELUDE.unpack_from(content, position)
        position += _PRELUDE.size
        body = content[position : position + size]
        position += size
        if len(body) != size or google_crc32c.value(body) != crc:
            return
        try:
            known_end, replay_from, count = _HEAD.unpack_from(body)
            entries = _entries(body, count)
        except error:
            return
        if known_end > log_end:
            return
        yield IndexChunk(known_end, replay_from, entries, position)


def _entries(body: bytes, count: int) -> list[tuple[bytes, VersionEntry]]:
    entries: list[tuple[bytes, VersionEntry]] = []
    position = _HEAD.size
    for _ in range(count):
        (size,) = _KEY_SIZE.unpack_from(body, position)
        start = position + _KEY_SIZE.size
        position = start + size + ENTRY.size
        entries.append((body[start : start + size], body[start + size : position]))
    return entries
