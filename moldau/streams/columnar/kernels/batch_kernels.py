"""Numba kernels that find, verify and unpack small record batches (the `streams-fast` extra).

`moldau.core.protocol.batch` describes the format.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.core.protocol.batch import APPEND_TIME, CODEC_MASK, CRC_FROM, HEADER_SIZE, LENGTH_FROM, MAGIC
from moldau.core.protocol.compression import by_name
from moldau.streams.columnar.kernels.jit import byte_at, copy_bytes, scanner, word_at

VERIFIED_BYTES = 8192  # For larger batches, a call of the CRC library is faster, because it uses CPU instructions.

_LZ4 = by_name("lz4").number
CODECS = (0, _LZ4)  # the codecs that `unpack` knows
# Kafka's clients write these frame headers, for independent blocks of 64 KiB. With the second, a checksum follows each
# block. It is skipped, because the batch has its own.
_LZ4_START = 0x04224D18_6040
_LZ4_CHECKED_START = 0x04224D18_7040
_LZ4_BLOCK_BYTES = 1 << 16
_LZ4_STORED = 1 << 31  # This bit in a block's size field marks the block as uncompressed.

_POLYNOMIAL = 0x82F63B78  # CRC-32C, with reversed bits
_ALL_BITS = 0xFFFF_FFFF

# These are the positions of fields in a batch's header.
_LENGTH_AT = 8
_MAGIC_AT = 16
_CRC_AT = 17
_ATTRIBUTES_AT = 21
_BASE_TIMESTAMP_AT = 27
_MAX_TIMESTAMP_AT = 35
_COUNT_AT = 57


def _crc_tables() -> Any:
    """Return eight tables. Table N has the remainder of each byte that is followed by N zero bytes."""
    remainders = np.arange(256)
    tables = []
    for _ in range(8):
        for _ in range(8):
            remainders = remainders >> 1 ^ (remainders & 1) * _POLYNOMIAL
        tables.append(remainders)
    return np.array(tables, np.uint32)


_CRC_TABLES = _crc_tables()


@scanner
def _checksum(data: Any, at: int, end: int) -> Any:
    """Return the CRC-32C of `data[at:end]`."""
    crc = np.int64(_ALL_BITS)
    while at + 8 <= end:
        word = np.int64(word_at(data, at)) ^ crc
        crc = np.int64(0)
        for index in range(8):
            crc ^= _CRC_TABLES[7 - index, word >> 8 * index & 0xFF]
        at += 8
    for index in range(at, end):
        crc = crc >> 8 ^ _CRC_TABLES[0, (crc ^ byte_at(data, index)) & 0xFF]
    return crc ^ _ALL_BITS


@scanner
def _big_endian(data: Any, at: int, end: int) -> int:
    number = 0
    for index in range(at, end):
        number = number << 8 | byte_at(data, index)
    return number


@scanner
def index_batches(data: Any, rows: Any) -> int:
    """Fill a row of a `BatchTable` for each complete batch. Return their number, or -1 if a batch is corrupt.

    The caller must verify the checksum of each batch whose records take more than `VERIFIED_BYTES`.
    """
    at: Any = np.int64(0)
    count = 0
    while at + HEADER_SIZE <= len(data):
        size = LENGTH_FROM + np.int32(_big_endian(data, at + _LENGTH_AT, at + LENGTH_FROM))
        if at + size > len(data):
            break
        if size < HEADER_SIZE or byte_at(data, at + _MAGIC_AT) != MAGIC:
            return -1
        crc = _big_endian(data, at + _CRC_AT, at + CRC_FROM)
        if size - HEADER_SIZE <= VERIFIED_BYTES and _checksum(data, at + CRC_FROM, at + size) != crc:
            return -1
        attributes = byte_at(data, at + _ATTRIBUTES_AT + 1)
        time_at = at + (_MAX_TIMESTAMP_AT if attributes & APPEND_TIME else _BASE_TIMESTAMP_AT)
        rows[count, 0] = np.int32(_big_endian(data, at + _COUNT_AT, at + HEADER_SIZE))
        rows[count, 1] = _big_endian(data, at, at + _LENGTH_AT)
        rows[count, 2] = _big_endian(data, time_at, time_at + 8)
        rows[count, 3] = attributes
        rows[count, 4] = at + HEADER_SIZE
        rows[count, 5] = size - HEADER_SIZE
        at += size
        count += 1
    return count


@scanner
def _lz4_length(data: Any, at: int, end: int, length: int) -> Any:
    """Complete a length from an lz4 token with its further bytes. Return it with the next position."""
    has_more = length == 15
    while has_more and at < end:
        length += byte_at(data, at)
        has_more = byte_at(data, at) == 255
        at += 1
    return length, at


@scanner
def _lz4_block(data: Any, at: int, end: int, target: Any, start: int) -> int:
    """Decompress an lz4 block to `target[start:]`. Return the end, or -1 if the block is invalid or does not fit."""
    to = start
    limit = min(len(target), start + _LZ4_BLOCK_BYTES)
    while at < end:
        token = byte_at(data, at)
        length, at = _lz4_length(data, at + 1, end, token >> 4)
        if length > min(end - at, limit - to):
            return -1
        copy_bytes(data, at, target, to, length)
        at += length
        to += length
        if at + 2 > end:
            return to if at == end and length >= 5 else -1  # A block ends with at least five literals.
        distance = byte_at(data, at) | byte_at(data, at + 1) << 8
        length, at = _lz4_length(data, at + 2, end, token & 15)
        length += 4
        if not 0 < distance <= to - start or length > limit - to:
            return -1
        while length:  # A match may overlap its own output.
            step = min(length, distance)
            copy_bytes(target, to - distance, target, to, step)
            to += step
            length -= step
            distance += step
    return -1


@scanner
def unpack(data: Any, rows: Any, target: Any, to: int, ends: Any) -> Any:
    """Write the records of a `BatchTable` to `target[to:]`, and fill `ends` with the end of each batch.

    Stop at a batch that does not fit, or that is compressed as anything but one small, valid lz4 block. Return the
    number of batches written, and their end.
    """
    for batch in range(len(rows)):
        at = rows[batch, 4]
        size = rows[batch, 5]
        codec = rows[batch, 3] & CODEC_MASK
        if codec:
            # A frame has a header of 7 bytes, the block's size in 4 bytes, the block, and 4 zero bytes.
            start = _big_endian(data, at, at + 6) if codec == _LZ4 and 19 < size <= VERIFIED_BYTES else 0
            if start not in (_LZ4_START, _LZ4_CHECKED_START) or _big_endian(data, at + size - 4, at + size):
                return batch, to
            block = np.int64(word_at(data, at + 7)) & _ALL_BITS
            at += 11
            size -= 15 if start == _LZ4_START else 19
            if block % _LZ4_STORED != size:
                return batch, to
            codec *= block < _LZ4_STORED
        end = _lz4_block(data, at, at + size, target, to) if codec else to + size
        if not 0 <= end <= len(target):
            return batch, to
        if not codec:
            copy_bytes(data, at, target, to, size)
        ends[batch] = to = end
    return len(rows), to
