"""Keeps the values of a packed store in a temporary file, while its keys stay in memory.

The file is a sequence of values, each followed by its CRC-32 (u32, little-endian). A value's *pointer* is an integer
with the value's position in the upper bits, and its size in the lower `_SIZE_BITS`. A lookup thus takes one read, and
a lookup of an absent key takes none.

The file has no name. It disappears with its process, and a snapshot or the changelog replaces it.
"""

from __future__ import annotations

import ctypes
import os
import tempfile
import weakref
from collections.abc import Callable
from functools import cache
from itertools import repeat
from typing import cast
from zlib import crc32

import numpy as np

from moldau.streams.columnar.binary import fixed_size, zipped
from moldau.streams.columnar.decompression import Octets
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.records import Numbers, ValueSpans
from moldau.streams.state.checksums import checksums_of

_SIZE_BITS = 20
VALUE_BYTES_MAX = (1 << _SIZE_BITS) - 1
_CHECKSUM_BYTES = 4
_KERNEL_READS = 128  # Fewer reads than this are not worth loading the compiled code.
_READ_FACTOR_MAX = 4  # Neighbouring values are read with one call, if that reads at most this many times their size.


class ValueFile:
    """A temporary file of values in `directory`. It is deleted when nothing refers to this object any more.

    `failed` converts an error of the disk into the error to raise. Any thread may read, except during a `rewrite`.
    """

    def __init__(self, directory: str, failed: Callable[[Exception], Exception]) -> None:
        self.size = 0
        self.garbage_bytes = 0  # the size of the values that were discarded
        self._failed = failed
        try:
            with tempfile.TemporaryFile(dir=directory) as file:
                self._descriptor = os.dup(file.fileno())
        except OSError as error:
            raise failed(error) from error
        weakref.finalize(self, os.close, self._descriptor)

    def append(self, values: ValueSpans) -> Numbers:
        """Write values of up to `VALUE_BYTES_MAX` at the end of the file, and return their pointers."""
        data, begins, _ = zipped(values, fixed_size(checksums_of(values).astype("<u4")))
        pointers = (self.size + begins) << _SIZE_BITS | values.sizes
        unwritten = data.data
        try:
            while unwritten:
                written = os.pwrite(self._descriptor, unwritten, self.size)
                self.size += written
                unwritten = unwritten[written:]
        except OSError as error:
            raise self._failed(error) from error
        return pointers

    def read(self, pointer: int) -> bytes:
        """Return the value at a pointer."""
        size = pointer & VALUE_BYTES_MAX
        data = self._read([pointer >> _SIZE_BITS], [size + _CHECKSUM_BYTES])
        value = bytes(data[:size])
        if crc32(value) != int.from_bytes(data[size:], "little"):
            raise self._corrupt()
        return value

    def read_many(self, pointers: Numbers) -> ValueSpans:
        """Return the values at one or more pointers."""
        positions = pointers >> _SIZE_BITS
        sizes = pointers & VALUE_BYTES_MAX
        lengths = sizes + _CHECKSUM_BYTES
        first = int(positions.min())
        extent = int((positions + lengths).max()) - first
        if extent <= _READ_FACTOR_MAX * lengths.sum():
            data = np.frombuffer(self._read([first], [extent]), np.uint8)
            begins = positions - first
        else:
            data = self._read_scattered(positions, lengths)
            begins = lengths.cumsum() - lengths
        values = ValueSpans(data, begins, sizes)
        stored, _ = ValueSpans(data, begins + sizes, lengths - sizes).concatenated()
        if not np.array_equal(stored.view("<u4"), checksums_of(values)):
            raise self._corrupt()
        return values

    def discard(self, pointers: Numbers) -> None:
        """Note that the values at these pointers are no longer needed."""
        self.garbage_bytes += int((pointers & VALUE_BYTES_MAX).sum()) + len(pointers) * _CHECKSUM_BYTES

    def rewrite(self, move: Callable[[], None]) -> None:
        """Remove the discarded values in place.

        `move` must read each remaining value and append it again, in the order of their positions. No value then
        overwrites one that is still to be read.
        """
        self.size = 0
        self.garbage_bytes = 0
        move()
        try:
            os.ftruncate(self._descriptor, self.size)
        except OSError as error:
            raise self._failed(error) from error

    def _read_scattered(self, positions: Numbers, lengths: Numbers) -> Octets:
        """Do the same as `_read` for many ranges. After a failure, `_read` repeats the work and reports the reason."""
        if len(positions) >= _KERNEL_READS and (kernels := load_kernels("state_kernels")) is not None:
            data = np.empty(lengths.sum(), np.uint8)
            if kernels.read_ranges(_pread_address(), self._descriptor, data.ctypes.data, positions, lengths):
                return data
        return np.frombuffer(self._read(positions.tolist(), lengths.tolist()), np.uint8)

    def _read(self, positions: list[int], lengths: list[int]) -> bytearray:
        """Return the concatenation of several ranges of the file."""
        try:
            data = bytearray().join(map(os.pread, repeat(self._descriptor), lengths, positions))
        except OSError as error:
            raise self._failed(error) from error
        if len(data) != sum(lengths):
            raise self._corrupt()
        return data

    def _corrupt(self) -> Exception:
        return self._failed(Exception("Corruption: a value on disk does not match its checksum"))


@cache
def _pread_address() -> int:
    return cast(int, ctypes.cast(ctypes.CDLL(None).pread, ctypes.c_void_p).value)
