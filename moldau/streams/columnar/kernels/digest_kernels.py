"""A kernel that computes BLAKE2b (RFC 7693) with 16 bytes of output, for each value of a column."""

from __future__ import annotations

from math import isqrt
from typing import Any

import numpy as np

from moldau.streams.columnar.decompression import Octets
from moldau.streams.columnar.kernels.jit import copy_bytes, kernel, scanner, word_at
from moldau.streams.columnar.records import Numbers

_BLOCK_BYTES = 128
_PARAMETERS = np.uint64(0x01010010)  # sequential mode, no key, 16 bytes of output
_IV = np.array([isqrt(prime << 128) % (1 << 64) for prime in (2, 3, 5, 7, 11, 13, 17, 19)], np.uint64)
# The order in which each round reads the words of a block.
_ORDERS = (
    "0123456789abcdef",
    "ea489fd61c02b753",
    "b8c052fdae367194",
    "7931dcbe265a40f8",
    "905724afe1bc683d",
    "2c6a0b834d75fe19",
    "c51fed4a0763928b",
    "db7ec13950f4862a",
    "6fe9b308c2d714a5",
    "a2847615fb9e3cd0",
)
_OFFSETS = np.array([8 * int(digit, 16) for number in range(12) for digit in _ORDERS[number % 10]], np.int64)


@scanner
def _rotated(word: Any, bits: int) -> Any:
    return word >> np.uint64(bits) | word << np.uint64(64 - bits)


@scanner
def _mixed(a: Any, b: Any, c: Any, d: Any, block: Octets, step: int) -> Any:
    """Apply the RFC's function G to four words of the state."""
    a += b + word_at(block, _OFFSETS[step])
    d = _rotated(d ^ a, 32)
    c += d
    b = _rotated(b ^ c, 24)
    a += b + word_at(block, _OFFSETS[step + 1])
    d = _rotated(d ^ a, 16)
    c += d
    return a, _rotated(b ^ c, 63), c, d


@scanner
def _compress(state: Any, block: Octets, done: int, is_last: bool) -> None:
    """Add a block to the state. The words are variables, so that they stay in registers."""
    a0 = state[0]
    a1 = state[1]
    a2 = state[2]
    a3 = state[3]
    b0 = state[4]
    b1 = state[5]
    b2 = state[6]
    b3 = state[7]
    c0 = _IV[0]
    c1 = _IV[1]
    c2 = _IV[2]
    c3 = _IV[3]
    d0 = _IV[4]
    d1 = _IV[5]
    d2 = _IV[6]
    d3 = _IV[7]
    d0 ^= np.uint64(done)
    if is_last:
        d2 = ~d2
    for step in range(0, len(_OFFSETS), 16):
        a0, b0, c0, d0 = _mixed(a0, b0, c0, d0, block, step)
        a1, b1, c1, d1 = _mixed(a1, b1, c1, d1, block, step + 2)
        a2, b2, c2, d2 = _mixed(a2, b2, c2, d2, block, step + 4)
        a3, b3, c3, d3 = _mixed(a3, b3, c3, d3, block, step + 6)
        a0, b1, c2, d3 = _mixed(a0, b1, c2, d3, block, step + 8)
        a1, b2, c3, d0 = _mixed(a1, b2, c3, d0, block, step + 10)
        a2, b3, c0, d1 = _mixed(a2, b3, c0, d1, block, step + 12)
        a3, b0, c1, d2 = _mixed(a3, b0, c1, d2, block, step + 14)
    words = (a0 ^ c0, a1 ^ c1, a2 ^ c2, a3 ^ c3, b0 ^ d0, b1 ^ d1, b2 ^ d2, b3 ^ d3)
    for at in range(8):
        state[at] ^= words[at]


@kernel
def digests(data: Octets, begins: Numbers, sizes: Numbers, state: Any, block: Octets, words: Any) -> None:
    """Write the two words of each value's digest into a row of `words`. No value may be null.

    `state` (8 words) and `block` (128 bytes) are scratch space, because a kernel that allocates takes longer to load.
    """
    for row in range(len(sizes)):
        for at in range(8):
            state[at] = _IV[at]
        state[0] ^= _PARAMETERS
        for start in range(0, max(1, sizes[row]), _BLOCK_BYTES):
            done = min(start + _BLOCK_BYTES, sizes[row])
            for at in range(_BLOCK_BYTES):
                block[at] = 0
            copy_bytes(data, begins[row] + start, block, 0, done - start)
            _compress(state, block, done, done == sizes[row])
        words[row, 0] = state[0]
        words[row, 1] = state[1]
