"""Numba kernels that convert `ValueSpans` to and from Arrow's binary views, and encode them as Kafka records.

A view has four 32-bit integers, of which the first is the value's size. A value of up to 12 bytes follows in the view.
Otherwise the view has the value's first four bytes, the number of its buffer, and its position in that buffer.
"""

from __future__ import annotations

from typing import Any

from moldau.streams.columnar.jit import copy_bytes, prefetch, scanner

_VIEW_BYTES = 16
_INLINE_BYTES = 12
_AHEAD_VALUES = 8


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
def _position(views: Any, buffers: Any, sizes: Any, index: int) -> Any:
    """Return the position of a view's value, counted from the first view."""
    if sizes[index] > _INLINE_BYTES:
        return buffers[views[index, 2]] + views[index, 3]
    return index * _VIEW_BYTES + 4


@scanner
def read_views(
    views: Any, view_bytes: Any, buffers: Any, sizes: Any, prefix: Any, suffix: Any, target: Any, begins: Any
) -> None:
    """Copy the value of each view into `target`, between a prefix and a suffix. Fill `begins` with their positions.

    `buffers` has the distance of each buffer from `view_bytes`. `sizes` has -1 for null.
    """
    to = 0
    for index in range(len(sizes)):
        prefetch(view_bytes, _position(views, buffers, sizes, min(index + _AHEAD_VALUES, len(sizes) - 1)))
        begins[index] = to
        for at in range(len(prefix)):
            target[to + at] = prefix[at]
        to += len(prefix)
        if sizes[index] > 0:
            copy_bytes(view_bytes, _position(views, buffers, sizes, index), target, to, sizes[index])
            to += sizes[index]
        for at in range(len(suffix)):
            target[to + at] = suffix[at]
        to += len(suffix)


@scanner
def _varint_size(number: int) -> int:
    """Return the size of the zigzag varint of a number between -1 and 2**34."""
    return 1 + (number >= 1 << 6) + (number >= 1 << 13) + (number >= 1 << 20) + (number >= 1 << 27)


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
    keys: Any, key_begins: Any, key_sizes: Any, values: Any, value_begins: Any, value_sizes: Any, target: Any
) -> int:
    """Encode the records of one batch, with the batch's timestamp and without headers. Return their size."""
    to = 0
    for index in range(len(key_sizes)):
        key_size = max(key_sizes[index], 0)
        value_size = max(value_sizes[index], 0)
        lengths = _varint_size(index) + _varint_size(key_size) + _varint_size(value_size)
        to = _put_varint(target, to, 3 + lengths + key_size + value_size)
        target[to] = target[to + 1] = 0  # the attributes and the timestamp delta
        to = _put_varint(target, to + 2, index)
        to = _put_varint(target, to, key_sizes[index])
        copy_bytes(keys, key_begins[index], target, to, key_size)
        to = _put_varint(target, to + key_size, value_sizes[index])
        copy_bytes(values, value_begins[index], target, to, value_size)
        to += value_size
        target[to] = 0  # the number of headers
        to += 1
    return to
