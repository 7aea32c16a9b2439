"""Numba kernels that copy, group, hash, parse and encode byte strings, which are `ValueSpans` or Arrow's binary views.

A view has four 32-bit integers, of which the first is the value's size. A value of up to 12 bytes follows in the view,
padded with zeros. Otherwise the view has the value's first four bytes, its buffer, and its position in that buffer.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.streams.columnar.kernels.jit import (
    BLOCK,
    CACHE_LINE,
    byte_at,
    bytes_between,
    copy_bytes,
    prefetch,
    scanner,
    word_at,
)

_VIEW_BYTES = 16
_INLINE_BYTES = 12
_AHEAD_VALUES = 8
_AHEAD_BYTES = 1024
_UINT32 = (1 << 32) - 1
_MURMUR_SEED = 0x9747B28C
_MURMUR_FACTOR = 0x5BD1E995
UUID_BYTES = 36
_UUID_HYPHENS = 1 << 8 | 1 << 13 | 1 << 18 | 1 << 23
_UUID_DIGITS = (1 << UUID_BYTES) - 1 ^ _UUID_HYPHENS
_HYPHEN, _POINT, _ZERO, _NINE, _A, _F = b"-.09af"
_DIGITS_MAX = 18  # Any number with this many digits fits into 64 bits.
_POWERS = 10 ** np.arange(_DIGITS_MAX + 1)


@scanner
def write_views(data: Any, begins: Any, sizes: Any, views: Any, view_bytes: Any) -> None:
    """Fill zeroed views whose only buffer is `data`. `view_bytes` is the memory of `views`."""
    for index in range(len(begins)):
        size = sizes[index]
        if size > _INLINE_BYTES:
            views[index, 0] = size
            copy_bytes(data, begins[index], view_bytes, index * _VIEW_BYTES + 4, 4)
            views[index, 3] = begins[index]
        elif size > 0:
            views[index, 0] = size
            copy_bytes(data, begins[index], view_bytes, index * _VIEW_BYTES + 4, size)


@scanner
def view_position(views: Any, buffers: Any, sizes: Any, index: int) -> Any:
    """Return the position of a view's value, counted from the first view."""
    if sizes[index] > _INLINE_BYTES:
        return buffers[views[index, 2]] + views[index, 3]
    return index * _VIEW_BYTES + 4


@scanner
def scatter_views(views: Any, view_bytes: Any, buffers: Any, sizes: Any, target: Any, places: Any) -> None:
    """Copy the value of each view to its place in `target`."""
    for index in range(len(sizes)):
        later = min(index + _AHEAD_VALUES, len(sizes) - 1)
        position = view_position(views, buffers, sizes, later)
        for ahead in range(0, min(sizes[later], _AHEAD_BYTES), CACHE_LINE):
            prefetch(view_bytes, position + ahead)
        if sizes[index] > 0:
            copy_bytes(view_bytes, view_position(views, buffers, sizes, index), target, places[index], sizes[index])


@scanner
def write_affixes(sizes: Any, prefix: Any, suffix: Any, target: Any, begins: Any) -> None:
    """Write a prefix and a suffix around a gap for each value. Fill `begins` with the positions of the prefixes."""
    to = 0
    for index in range(len(sizes)):
        begins[index] = to
        for at in range(len(prefix)):
            target[to + at] = prefix[at]
        to += len(prefix) + max(sizes[index], 0)
        for at in range(len(suffix)):
            target[to + at] = suffix[at]
        to += len(suffix)


@scanner
def are_equal(ours: Any, at: int, theirs: Any, other: int, size: int) -> bool:
    """Compare `size` bytes of two buffers, from the end, where similar rows and keys tend to differ."""
    if size >= 8:
        while size > 8 and word_at(ours, at + size - 8) == word_at(theirs, other + size - 8):
            size -= 8
        return size <= 8 and word_at(ours, at) == word_at(theirs, other)
    while size > 0 and byte_at(ours, at + size - 1) == byte_at(theirs, other + size - 1):
        size -= 1
    return size == 0


@scanner
def mark_changes(data: Any, begins: Any, sizes: Any, is_new: Any) -> None:
    """Set the flag of each value that differs from the value before it."""
    for index in range(1, len(sizes)):
        for ahead in range(0, sizes[index], CACHE_LINE):
            prefetch(data, begins[min(index + _AHEAD_VALUES, len(sizes) - 1)] + ahead)
        size = sizes[index]
        if size != sizes[index - 1] or not are_equal(data, begins[index], data, begins[index - 1], max(size, 0)):
            is_new[index] = True


@scanner
def _mixed(hashed: Any, word: Any, multiplier: Any) -> Any:
    hashed = (hashed ^ word) * multiplier
    return hashed ^ hashed >> np.uint64(32)


@scanner
def _compared_span(views: Any, buffers: Any, sizes: Any, index: int) -> Any:
    """Return the position and the size of a value. A short value includes its padding, and null is empty."""
    return view_position(views, buffers, sizes, index), max(sizes[index], _INLINE_BYTES) if sizes[index] > 0 else 0


@scanner
def number_views(
    views: Any,
    view_bytes: Any,
    buffers: Any,
    sizes: Any,
    earlier: Any,
    multiplier: Any,
    bits: int,
    slots: Any,
    firsts: Any,
    numbers: Any,
) -> int:
    """Group the rows that have equal values and equal numbers in `earlier`. The rest is as in `number_rows`."""
    for row in range(len(sizes)):
        prefetch(view_bytes, view_position(views, buffers, sizes, min(row + _AHEAD_VALUES, len(sizes) - 1)))
        begin, size = _compared_span(views, buffers, sizes, row)
        hashed = _mixed(np.uint64(earlier[row]) * multiplier, np.uint64(sizes[row]), multiplier)
        for at in range(0, size, 8):
            hashed = _mixed(hashed, word_at(view_bytes, begin + min(at, size - 8)), multiplier)
        numbers[row] = hashed * multiplier >> np.uint64(64 - bits)
    count = 0
    for row in range(len(sizes)):
        slot = numbers[row]
        while slots[slot]:
            first = firsts[slots[slot] - 1]
            if earlier[first] == earlier[row] and sizes[first] == sizes[row]:
                begin, size = _compared_span(views, buffers, sizes, row)
                if are_equal(view_bytes, begin, view_bytes, view_position(views, buffers, sizes, first), size):
                    break
            slot = slot + 1 & len(slots) - 1
        if not slots[slot]:
            firsts[count] = row
            count += 1
            slots[slot] = count
        numbers[row] = slots[slot] - 1
    return count


@scanner
def is_uuid(data: Any, at: int) -> bool:
    """Return whether the `UUID_BYTES` at a position are a UUID with hyphens and in lower case."""
    digits = 0
    for shift in 0, UUID_BYTES - BLOCK:
        digits |= (bytes_between(data, at + shift, _ZERO, _NINE) | bytes_between(data, at + shift, _A, _F)) << shift
    return digits == _UUID_DIGITS and bytes_between(data, at, _HYPHEN, _HYPHEN) == _UUID_HYPHENS


@scanner
def are_uuids(views: Any, view_bytes: Any, buffers: Any, sizes: Any) -> bool:
    """Return whether each value is null, or a UUID with hyphens and in lower case."""
    for row in range(len(sizes)):
        if sizes[row] < 0:
            continue
        if sizes[row] != UUID_BYTES or not is_uuid(view_bytes, view_position(views, buffers, sizes, row)):
            return False
    return True


@scanner
def parse_decimals(views: Any, view_bytes: Any, buffers: Any, sizes: Any, scale: int, words: Any) -> bool:
    """Parse numbers such as -1.50 into Arrow's 128-bit decimals, which are the rows of the zeroed matrix `words`.

    Return False if a value has another notation or more than `scale` places, or if it would need more than 64 bits.
    """
    for row in range(len(sizes)):
        if sizes[row] < 0:
            continue
        begin = view_position(views, buffers, sizes, row)
        end = begin + sizes[row]
        is_negative = byte_at(view_bytes, begin) == _HYPHEN
        begin += is_negative
        point = end
        number = 0
        for at in range(begin, end):
            octet = byte_at(view_bytes, at)
            if _ZERO <= octet <= _NINE:
                number = number * 10 + octet - _ZERO
            elif octet == _POINT and point == end and at < end - 1:
                point = at
            else:
                return False
        places = max(end - point - 1, 0)
        if places > scale or not 0 < point - begin <= _DIGITS_MAX - scale:
            return False
        number *= -_POWERS[scale - places] if is_negative else _POWERS[scale - places]
        words[row, 0] = number
        words[row, 1] = number >> 63
    return True


@scanner
def partition_keys(data: Any, begins: Any, sizes: Any, partitions: int, result: Any) -> None:
    """Compute the partition of each key with Kafka's murmur2 hash."""
    factor = _MURMUR_FACTOR
    for index in range(len(sizes)):
        hashed = _MURMUR_SEED ^ sizes[index]
        for start in range(0, sizes[index], 4):
            count = min(4, sizes[index] - start)
            block = 0
            for at in range(count):
                block |= byte_at(data, begins[index] + start + at) << 8 * at
            if count == 4:
                block = block * factor & _UINT32
                hashed = (hashed * factor ^ (block ^ block >> 24) * factor) & _UINT32
            else:
                hashed = (hashed ^ block) * factor & _UINT32
        hashed = (hashed ^ hashed >> 13) * factor & _UINT32
        result[index] = ((hashed ^ hashed >> 15) & _UINT32 >> 1) % partitions


@scanner
def _varint_size(number: int) -> int:
    """Return the size of the zigzag varint of a number between -1 and 2**62."""
    size = 1
    while number >= 1 << 6:
        number >>= 7
        size += 1
    return size


@scanner
def _put_varint(target: Any, to: int, number: int) -> int:
    """Write a zigzag varint, and return the next position."""
    rest = number << 1 ^ number >> 63
    while rest >= 0x80:
        target[to] = rest & 0x7F | 0x80
        rest >>= 7
        to += 1
    target[to] = rest
    return to + 1


@scanner
def write_records(
    keys: Any,
    key_begins: Any,
    key_sizes: Any,
    values: Any,
    value_begins: Any,
    value_sizes: Any,
    deltas: Any,
    target: Any,
) -> int:
    """Encode the records of one batch without headers, and return their size. No timestamp delta may be negative."""
    to = 0
    for index in range(len(key_sizes)):
        key_size = max(key_sizes[index], 0)
        value_size = max(value_sizes[index], 0)
        lengths = _varint_size(index) + _varint_size(key_size) + _varint_size(value_size)
        to = _put_varint(target, to, 2 + _varint_size(deltas[index]) + lengths + key_size + value_size)
        target[to] = 0  # the attributes
        to = _put_varint(target, to + 1, deltas[index])
        to = _put_varint(target, to, index)
        to = _put_varint(target, to, key_sizes[index])
        copy_bytes(keys, key_begins[index], target, to, key_size)
        to = _put_varint(target, to + key_size, value_sizes[index])
        copy_bytes(values, value_begins[index], target, to, value_size)
        to += value_size
        target[to] = 0  # the number of headers
        to += 1
    return to
