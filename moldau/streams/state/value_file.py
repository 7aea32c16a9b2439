"""Keeps the values of a packed store in a temporary file, while its keys stay in memory.

The file is a sequence of values, each followed by its CRC-32 (u32, little-endian). A value's *pointer* is an integer
with the value's position in the upper bits, and its size in the lower `_SIZE_BITS`. A lookup thus takes one read, and
a lookup of an absent key takes none.

The file has no name. It disappears with its process, and a snapshot or the changelog replaces it.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import tempfile
import weakref
from collections.abc import Callable
from contextlib import suppress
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
        with suppress(OSError):  # Checking the access time would be a tenth of the cost of each read.
            fcntl.fcntl(self._descriptor, fcntl.F_SETFL, getattr(os, "O_NOATIME", 0))

    def append(self, values: ValueSpans) -> Numbers:
        """Write values of up to `VALUE_BYTES_MAX` at the end of the file, and return their pointers."""
        return self._write(zipped(values, fixed_size(checksums_of(values).astype("<u4"))))

    def append_again(self, pointers: Numbers) -> Numbers:
        """Copy the values at one or more pointers to the end of the file, and return their new pointers.

        Their checksums are copied too, so the next read of a damaged value still fails.
        """
        return self._write(zipped(self._read_cells(pointers)))

    def _write(self, cells: ValueSpans) -> Numbers:
        """Append a buffer of values that are each followed by their checksum. Return their pointers."""
        pointers = (self.size + cells.begins) << _SIZE_BITS | cells.sizes - _CHECKSUM_BYTES
        unwritten = cells.data.data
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
        data, begins, lengths = self._read_cells(pointers)
        values = ValueSpans(data, begins, lengths - _CHECKSUM_BYTES)
        stored, _ = ValueSpans(data, begins + values.sizes, lengths - values.sizes).concatenated()
        if not np.array_equal(stored.view("<u4"), checksums_of(values)):
            raise self._corrupt()
        return values

    def _read_cells(self, pointers: Numbers) -> ValueSpans:
        """Return the value at each pointer together with its checksum."""
        positions = pointers >> _SIZE_BITS
        lengths = (pointers & VALUE_BYTES_MAX) + _CHECKSUM_BYTES
        first = int(positions.min())
        extent = int((positions + lengths).max()) - first
        if extent > _READ_FACTOR_MAX * lengths.sum():
            return ValueSpans(self._read_scattered(positions, lengths), lengths.cumsum() - lengths, lengths)
        return ValueSpans(self._read_range(first, extent), positions - first, lengths)

    def discard(self, pointers: Numbers) -> None:
        """Note that the values at these pointers are no longer needed."""
        self.garbage_bytes += int((pointers & VALUE_BYTES_MAX).sum()) + len(pointers) * _CHECKSUM_BYTES

    def rewrite(self, move: Callable[[], None]) -> None:
        """Remove the discarded values in place.

        `move` must call `append_again` for the remaining values, in the order of their positions. No value then
        overwrites one that is still to be read.
        """
        self.size = 0
        self.garbage_bytes = 0
        move()
        try:
            os.ftruncate(self._descriptor, self.size)
        except OSError as error:
            raise self._failed(error) from error

    def _read_range(self, position: int, length: int) -> Octets:
        """Do the same as `_read` for one large range, without a second copy."""
        data = np.empty(length, np.uint8)
        with suppress(OSError):
            if os.preadv(self._descriptor, [data.data], position) == length:
                return data
        return np.frombuffer(self._read([position], [length]), np.uint8)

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
