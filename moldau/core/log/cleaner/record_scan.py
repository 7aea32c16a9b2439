"""Finds the keys and boundaries of the records in a decompressed batch.

This loop visits every record of a compacted log, so it avoids calls and allocates only the key.

    length | attributes 1 byte | timestamp delta | offset delta | key length | key | value length | value | headers

Every number is a zig-zag varint. A null key or value has length -1, which is the byte 1.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.protocol.primitives import read_zigzag, read_zigzag64

# Records are scanned in chunks to limit memory, because a small batch may decompress to millions of records.
CHUNK_RECORDS = 20_000

_BROKEN = "a record exceeds its batch or its declared length"


class RecordSpans(NamedTuple):
    """Keys, offset deltas and boundaries of consecutive records.

    Record `n` ends at `ends[n]` and starts where the previous one ends; the first starts at `begin`.
    """

    begin: int
    keys: list[bytes | None]
    deltas: list[int]
    ends: list[int]
    tombstones: list[int]  # indexes of the records with a null value


def scan_records(data: bytes, count: int, most: int = CHUNK_RECORDS) -> Iterator[RecordSpans]:
    """Yield the records in `data` in chunks. Raise CorruptData at a malformed record.

    The parameter `most` limits the number of records per chunk.
    """
    end = 0
    for start in range(0, count, most):
        records = _scan_chunk(data, end, min(most, count - start))
        end = records.ends[-1]
        yield records
    if end != len(data):
        raise CorruptData("a batch does not end with its last record")


def _scan_chunk(data: bytes, begin: int, count: int) -> RecordSpans:
    """Return the keys, offset deltas and boundaries of `count` records, starting at position `begin`.

    Short varints are decoded inline for speed. Raise CorruptData at a malformed record.
    """
    keys: list[bytes | None] = []
    deltas: list[int] = []
    ends: list[int] = []
    tombstones: list[int] = []
    add_key = keys.append
    add_delta = deltas.append
    add_end = ends.append
    end = begin
    try:
        for number in range(count):
            byte = data[end]
            if byte < 0x80:
                position = end + 1
                end = position + (byte >> 1)
            elif (second := data[end + 1]) < 0x80:
                position = end + 2
                end = position + ((byte & 0x7F | second << 7) >> 1)
            else:
                length, position = read_zigzag(data, end)
                end = position + length
            position += 1
            while data[position] > 0x7F:
                position += 1
            byte = data[position + 1]
            if byte < 0x80:
                delta = byte >> 1
                position += 2
            elif (second := data[position + 2]) < 0x80:
                delta = (byte & 0x7F | second << 7) >> 1
                position += 3
            else:
                delta, position = read_zigzag(data, position + 1)
            byte = data[position]
            if byte < 0x80 and not byte & 1:
                position += 1
                key: bytes | None = data[position : (position := position + (byte >> 1))]
            else:
                length, position = read_zigzag(data, position)
                key = data[position : (position := position + length)] if length >= 0 else None
            if data[position] == 1:
                tombstones.append(number)
            if position >= end:
                raise CorruptData(_BROKEN)
            add_key(key)
            add_delta(delta)
            add_end(end)
    except IndexError:
        raise CorruptData(_BROKEN) from None
    return RecordSpans(begin, keys, deltas, ends, tombstones)


def timestamp_delta(data: bytes, start: int) -> tuple[int, int, int]:
    """Return the timestamp delta of the record at `start`, and the positions where the delta begins and ends.

    Raise CorruptData if the record is cut off.
    """
    try:
        _, position = read_zigzag(data, start)
        begin = position + 1
        delta, stop = read_zigzag64(data, begin)
    except IndexError:
        raise CorruptData(_BROKEN) from None
    return delta, begin, stop
