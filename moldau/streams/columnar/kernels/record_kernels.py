"""Numba kernels that decode record batches into columns, and group rows (the `streams-fast` extra).

One pass finds each record's fields, without copying them and without a Python object per record. Numba caches the
compiled code beside this file or in the user's cache directory.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.core.protocol.batch import APPEND_TIME
from moldau.streams.columnar.kernels.jit import CACHE_LINE, byte_at, copy_bytes, prefetch, rarely, scanner

_LINE = 10
_AHEAD_BYTES, _AHEAD_PIECES = 4096, 16  # how early data is prefetched
_LINES_AT_ONCE = 16


@scanner
def _varint(data: Any, at: int, end: int) -> Any:
    """Read a zigzag varint, and return it with the next position. The position is -1 if the varint is invalid."""
    if not rarely(at + 2 > end):  # This is a fast path for varints of one or two bytes.
        short = byte_at(data, at)
        if short < 0x80:
            return short >> 1 ^ -(short & 1), at + 1
        short += (byte_at(data, at + 1) << 7) - 0x80
        if not rarely(short >= 1 << 14):
            return short >> 1 ^ -(short & 1), at + 2
    value = np.uint64(0)
    shift = np.uint64(0)
    while at < end and shift < 64:
        octet = byte_at(data, at)
        at += 1
        value |= np.uint64(octet & 0x7F) << shift
        if octet < 0x80:
            return np.int64(value >> np.uint64(1)) ^ -np.int64(value & np.uint64(1)), at
        shift += np.uint64(7)
    return np.int64(0), -1


@scanner
def read_records(
    data: Any, batches: Any, ends: Any, begins: Any, sizes: Any, timestamps: Any, offsets: Any, first_bytes: Any
) -> int:
    """Parse Kafka records into the output arrays. Return the index of the first corrupt batch, or -1.

    `batches` has the rows of a `BatchTable`, and `ends` has the end of each batch's records in `data`. `begins` and
    `sizes` have three rows: keys, values and headers. The size is -1 for null or for no headers. The first byte of the
    header count is moved to `first_bytes`, and replaced with a line feed, which then terminates the value.
    """
    at = 0
    record = np.uint64(0)
    loaded = 0
    for batch in range(len(batches)):
        end = ends[batch]
        base_offset = batches[batch, 1]
        base_time = batches[batch, 2]
        has_deltas = not batches[batch, 3] & APPEND_TIME
        if not 0 <= batches[batch, 0] <= len(offsets) - np.int64(record):
            return batch
        for _ in range(batches[batch, 0]):
            size, at = _varint(data, at, end)
            if at < 0 or size < 1 or size > end - at:
                return batch
            stop = at + size
            # Without prefetching, every record would wait for a cache miss, because its position depends on the
            # previous size.
            while loaded < stop + _AHEAD_BYTES:
                for line in range(_LINES_AT_ONCE):
                    prefetch(data, loaded + line * CACHE_LINE)
                loaded += _LINES_AT_ONCE * CACHE_LINE
            time, at = _varint(data, at + 1, stop)
            if at < 0:
                return batch
            offset, at = _varint(data, at, stop)
            if at < 0:
                return batch
            for field in range(2):
                length, at = _varint(data, at, stop)
                if at < 0 or max(length, 0) >= stop - at:  # At least one byte must remain for the header count.
                    return batch
                begins[field, record], sizes[field, record] = at, max(length, -1)
                at += max(length, 0)
            begins[2, record] = at
            sizes[2, record] = stop - at if stop - at > 1 else -1
            first_bytes[record] = byte_at(data, at)
            data[at] = _LINE
            offsets[record] = base_offset + offset
            timestamps[record] = base_time + has_deltas * time
            record = record + np.uint64(1)
            at = stop
        if at != end:
            return batch
    return -1


@scanner
def may_have_header(data: Any, begins: Any, sizes: Any, name: Any) -> bool:
    """Return whether a record has a header with this name, or invalid headers. Each header count must take one byte."""
    for record in range(len(begins)):
        prefetch(data, begins[min(record + _AHEAD_PIECES, len(begins) - 1)])
        at = begins[record] + 1
        end = begins[record] + sizes[record]
        while at < end:
            size, at = _varint(data, at, end)
            if at < 0 or not 0 <= size < end - at:
                return True
            if size == len(name):
                equal = 0
                while equal < size and byte_at(data, at + equal) == name[equal]:
                    equal += 1
                if equal == size:
                    return True
            size, at = _varint(data, at + size, end)
            if at < 0 or size > end - at:
                return True
            at += max(size, 0)
    return False


@scanner
def scatter(data: Any, begins: Any, sizes: Any, target: Any, places: Any) -> None:
    """Copy slices of `data` to the given places in `target`, in order. A slice may overlap its place."""
    for piece in range(len(begins)):
        if sizes[piece] > 0:
            copy_bytes(data, begins[piece], target, places[piece], sizes[piece])


@scanner
def concatenate(data: Any, begins: Any, sizes: Any, target: Any, ends: Any) -> None:
    """Copy slices of `data` one after another into `target`. Fill `ends` with 0 and the end of each slice."""
    to = ends[0] = 0
    for piece in range(len(begins)):
        later = min(piece + _AHEAD_PIECES, len(begins) - 1)
        prefetch(data, begins[later])
        prefetch(data, begins[later] + sizes[later])
        if sizes[piece] > 0:
            copy_bytes(data, begins[piece], target, to, sizes[piece])
            to += sizes[piece]
        ends[piece + 1] = to


@scanner
def count_lines(data: Any) -> int:
    count = 0
    for at in range(len(data)):
        count += byte_at(data, at) == _LINE
    return count


@scanner
def number_rows(keys: Any, multiplier: Any, bits: int, slots: Any, firsts: Any, numbers: Any) -> int:
    """Group rows with a hash table. Fill `firsts` and `numbers` as in `Groups`, and return the number of groups.

    `keys` has one row per key column. `slots` is a zeroed table of size `2**bits`, larger than the number of rows.
    """
    rows = keys.shape[1]
    for row in range(rows):
        hashed = np.uint64(0)
        for column in range(len(keys)):
            hashed = (hashed ^ np.uint64(keys[column, row])) * multiplier
            hashed ^= hashed >> np.uint64(32)
        numbers[row] = hashed * multiplier >> np.uint64(64 - bits)
    count = 0
    for row in range(rows):
        prefetch(slots, numbers[min(row + _AHEAD_PIECES, rows - 1)])  # A table of many keys does not fit the cache.
        slot = numbers[row]
        while slots[slot]:
            first = firsts[slots[slot] - 1]
            column = 0
            while column < len(keys) and keys[column, first] == keys[column, row]:
                column += 1
            if column == len(keys):
                break
            slot = (slot + 1) & (len(slots) - 1)
        if not slots[slot]:
            firsts[count] = row
            count += 1
            slots[slot] = count
        numbers[row] = slots[slot] - 1
    return count
