"""Numba kernels that cut one member out of stored JSON objects, without parsing the other members.

The objects must come from our own encoders, which never repeat a name. Outside nested objects, a quoted name after a
comma and before a colon can then only be that member, because a string escapes its quotes. The kernels read nothing
outside a row, whatever it holds.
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
    lowest_bit,
    prefetch,
    scanner,
    special_bytes,
)
from moldau.streams.columnar.kernels.span_kernels import are_equal, view_position

_OPEN, _CLOSE, _COMMA, _COLON, _QUOTE, _BACKSLASH, _LINE = b'{},:"\\\n'
_AHEAD_ROWS = 8
_AHEAD_BYTES = 1024
_ADDED_BYTES = len("{}\n")


@scanner
def _value_begin(data: Any, begin: int, end: int, name: Any) -> Any:
    """Return the position after `name`, which includes its quotes and its colon.

    Return `begin` if the name is missing or may belong to a nested object, or if the row is too short for a block.
    """
    if end - begin <= BLOCK or byte_at(data, begin) != _OPEN:
        return begin
    for start in range(begin + 1, end, BLOCK):
        block = min(start, end - BLOCK)
        marks = bytes_between(data, block, _COLON, _COLON) | bytes_between(data, block, _OPEN, _OPEN)
        while marks:
            at = block + lowest_bit(marks)
            marks &= marks - 1
            if byte_at(data, at) == _OPEN:
                return begin
            before = at - len(name)
            may_match = before == begin or (before > begin and byte_at(data, before) == _COMMA)
            if may_match and are_equal(data, before + 1, name, np.int64(0), len(name)):  # type: ignore[arg-type]
                return at + 1
    return begin


@scanner
def _scalar_end(data: Any, at: int, end: int) -> int:
    """Return the position after the string, number or literal at `at`, but at most `end`. Nothing is validated."""
    if at < end and byte_at(data, at) == _QUOTE:
        at += 1
        while at < end and byte_at(data, at) != _QUOTE:
            at += 2 if byte_at(data, at) == _BACKSLASH else 1
            if at + BLOCK <= end:
                at += lowest_bit(np.int64(special_bytes(data, at)) | 1 << BLOCK)
        return min(at + 1, end)
    while at < end and byte_at(data, at) != _COMMA and byte_at(data, at) != _CLOSE:
        at += 1
    return at


@scanner
def cut_members(
    views: Any, view_bytes: Any, buffers: Any, sizes: Any, name: Any, first: int, lines: Any, bounds: Any
) -> int:
    """Write a line with an object that has only the member `name`, for each row from the index `first` on.

    `bounds` gets the boundaries of the lines. Return the index of the first row that does not fit into `lines`, or
    else the number of rows. Return -1 if the member was not found in a row.
    """
    reach = 0  # how much of the previous row was read
    for row in range(first, len(sizes)):
        later = view_position(views, buffers, sizes, min(row + _AHEAD_ROWS, len(sizes) - 1))
        for ahead in range(0, min(reach, _AHEAD_BYTES) + CACHE_LINE + BLOCK, CACHE_LINE):
            prefetch(view_bytes, later + ahead)
        begin = view_position(views, buffers, sizes, row)
        at = _value_begin(view_bytes, begin, begin + sizes[row], name)
        if at == begin:
            return -1
        reach = _scalar_end(view_bytes, at, begin + sizes[row]) - begin
        size = begin + reach - at + len(name)
        to = bounds[row]
        if to + size + _ADDED_BYTES > len(lines):
            return row
        lines[to] = _OPEN
        copy_bytes(view_bytes, at - len(name), lines, to + 1, size)
        lines[to + size + 1] = _CLOSE
        lines[to + size + 2] = _LINE
        bounds[row + 1] = to + size + _ADDED_BYTES
    return len(sizes)
