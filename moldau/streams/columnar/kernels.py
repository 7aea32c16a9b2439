"""Numba kernels that decode a record batch into columns (the `streams-fast` extra).

One pass copies keys and values into contiguous buffers, one value per line, without a Python object per record. Numba
caches the compiled code beside this file or in the user's cache directory.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

from moldau.streams.columnar.jit import kernel

Numbers = npt.NDArray[np.int64]

NULL = -1
_LINE = 10


@kernel
def _varint(data: Any, at: int, end: int) -> Any:
    """(value, next position); the position is -1 where the data ends early or the number is too long."""
    value, shift = np.uint64(0), np.uint64(0)
    while at < end and shift < 64:
        octet = data[at]
        at += 1
        value |= np.uint64(octet & 0x7F) << shift
        if octet < 0x80:
            return np.int64(value >> np.uint64(1)) ^ -np.int64(value & np.uint64(1)), at
        shift += np.uint64(7)
    return np.int64(0), -1


@kernel
def read_records(
    data: Any,
    count: int,
    place: Any,  # indexes of the next record, key byte, value byte and header byte
    keys: Any,
    key_ends: Any,
    key_there: Any,
    values: Any,
    value_ends: Any,
    value_there: Any,
    timestamps: Any,
    offsets: Any,
    headers: Any,
    header_ends: Any,
) -> int:
    """Append `count` records to the columns. Returns how many values contain a line feed, or -1 for corrupt data.

    Timestamps and offsets are the batch's deltas.
    """
    at, end, broken_lines = 0, len(data), 0
    record, key_at, value_at, header_at = place[0], place[1], place[2], place[3]
    for _ in range(count):
        size, at = _varint(data, at, end)
        stop = at + size
        if at < 0 or size < 1 or stop > end:
            return -1
        time, at = _varint(data, at + 1, stop)
        if at < 0:
            return -1
        offset, at = _varint(data, at, stop)
        if at < 0:
            return -1
        length, at = _varint(data, at, stop)
        if at < 0 or length > stop - at:
            return -1
        key_there[record] = length >= 0
        for _ in range(length):
            keys[key_at] = data[at]
            key_at += 1
            at += 1
        length, at = _varint(data, at, stop)
        if at < 0 or length > stop - at:
            return -1
        value_there[record] = length >= 0
        length, has_line = max(length, 0), False
        source, target = np.uint64(at), np.uint64(value_at)  # only a loop with unsigned indexes is vectorized
        for step in range(np.uint64(length)):
            octet = data[source + np.uint64(step)]
            values[target + np.uint64(step)] = octet
            has_line |= octet == _LINE
        at, value_at = at + length, value_at + length
        broken_lines += has_line
        values[value_at] = _LINE
        value_at += 1
        key_ends[record + 1] = key_at
        value_ends[record + 1] = value_at
        timestamps[record] = time
        offsets[record] = offset
        if stop - at > 1:  # more than a count of zero
            for index in range(at, stop):
                headers[header_at] = data[index]
                header_at += 1
        header_ends[record + 1] = header_at
        record += 1
        at = stop
    place[0], place[1], place[2], place[3] = record, key_at, value_at, header_at
    return broken_lines if at == end else -1
