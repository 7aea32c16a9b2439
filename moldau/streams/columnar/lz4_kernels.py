"""Numba kernels that decompress LZ4 blocks (the `streams-fast` extra).

For most records they are faster than the general library, because they copy whole vectors and may write beyond the end
of the output. No array access is checked, so every size and distance of the input must be checked before its use.

A block is a series of sequences. Each has literals, which are copied from the input, and a match, which repeats earlier
output. The last sequence has no match.

    token (4 bits for each size) | more of the literals' size | literals | distance (u16) | more of the match's size
"""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.streams.columnar.jit import BLOCK, byte_at, copy_block, copy_bytes, prefetch, rarely, scanner

_OUTPUT_BYTES = 1 << 16  # the most that one block may expand to
_STRIDE = 3 * BLOCK
ROOM = _OUTPUT_BYTES + 2 * _STRIDE  # A block is decompressed only if the target has this much room.
_STORED = 1 << 31  # This bit in a block's size field marks the block as uncompressed.
_LONG, _LONGER = 15, 255  # A size continues in the next byte if the token or a further byte has this value.
_SHORTEST_MATCH = 4
_LAST_LITERALS = 5  # At least this many literals must follow the last match.
_AHEAD_BYTES = 1024  # how early data is prefetched


@scanner
def _continued_size(source: Any, at: int, end: int, size: int) -> Any:
    """Add the further bytes of a size to `size`. Return the sum and the next position."""
    while at < end:
        octet = byte_at(source, at)
        size, at = size + octet, at + 1
        if octet != _LONGER:
            break
    return size, at


@scanner
def _copy_strides(source: Any, at: int, target: Any, to: int, count: int) -> None:
    """Copy `count` bytes, and up to `_STRIDE` bytes more."""
    stop = to + count
    while to < stop:
        prefetch(source, at + _AHEAD_BYTES)
        prefetch(target, to + _AHEAD_BYTES)
        copy_block(source, at, target, to)
        copy_block(source, at + BLOCK, target, to + BLOCK)
        copy_block(source, at + 2 * BLOCK, target, to + 2 * BLOCK)
        at, to = at + _STRIDE, to + _STRIDE


@scanner
def _block(source: Any, at: int, end: int, target: Any, to: int) -> int:
    """Decompress `source[at:end]` to the position `to`. Return the end of the output, or -1 if the block is invalid."""
    first, limit = to, to + _OUTPUT_BYTES
    while at < end:
        token = byte_at(source, at)
        size, at = token >> 4, at + 1
        prefetch(target, to + _AHEAD_BYTES)
        if rarely(size == _LONG) or rarely(at + BLOCK > end):
            if size == _LONG:
                size, at = _continued_size(source, at, end, size)
            if rarely(at + size > end) or rarely(to + size > limit):
                return -1
            if rarely(at + size + _STRIDE > end):
                copy_bytes(source, at, target, to, size)
                if at + size + 3 > end:  # There is no room for a distance and a further token.
                    return to + size if at + size == end and (size >= _LAST_LITERALS or to == first) else -1
            else:
                _copy_strides(source, at, target, to, size)
        else:
            copy_block(source, at, target, to)
        at, to = at + size, to + size
        distance = byte_at(source, at) | byte_at(source, at + 1) << 8
        is_long = ((token & _LONG) + 1) >> 4  # A branch would often be mispredicted here.
        size, at = _SHORTEST_MATCH + (token & _LONG) + (byte_at(source, at + 2) & -is_long), at + 2 + is_long
        origin = to - distance
        if rarely(origin < first) or rarely(to + size > limit):
            return -1
        copy_block(target, origin, target, to)
        if not (rarely(size > BLOCK) or rarely(size > distance)):
            to += size
            continue
        if size == _SHORTEST_MATCH + _LONG + _LONGER:
            size, at = _continued_size(source, at, end, size)
        stop = to + size
        if rarely(distance == 0) or rarely(stop > limit):
            return -1
        while rarely(to - origin < BLOCK):  # The match repeats a short pattern. Double it until it fills a vector.
            to += to - origin
            copy_block(target, origin, target, to)
        _copy_strides(target, origin + BLOCK, target, to + BLOCK, stop - to - BLOCK)
        to = stop
    return -1


@scanner
def decompress_blocks(frame: Any, at: int, checksum_bytes: int, target: Any, to: int) -> Any:
    """Decompress a frame's independent blocks from `at` on, until the frame ends or the target has no more `ROOM`.

    Return the next positions in the frame and in the target. The second one is -1 if the frame is invalid.
    """
    while to >= 0 and at + 4 <= len(frame):
        if to + ROOM > len(target):
            return at, to
        field = 0
        for index in range(4):
            field |= byte_at(frame, at + index) << 8 * index
        size, at = field & _STORED - 1, at + 4
        if not field and at == len(frame):
            return at, to
        if not 0 < size <= min(len(frame) - at, _OUTPUT_BYTES):
            break
        if field & _STORED:
            copy_bytes(frame, at, target, to, size)
            to += size
        else:
            to = _block(frame, at, at + size, target, to)
        at += size + checksum_bytes
    return at, -1


# Compile together with the other kernels for records. The first LZ4 batch may come later, in an open transaction.
decompress_blocks(np.frombuffer(b"", np.uint8), 0, 0, np.empty(0, np.uint8), 0)
