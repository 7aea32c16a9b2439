"""Reads gzip files as if they were uncompressed.

Reading is sequential: seeking backwards decompresses from the first byte again.
"""

from __future__ import annotations

import errno
import struct
import zlib
from contextlib import suppress
from typing import NamedTuple

from moldau.connect.files.birth_times import birth_time_us
from moldau.connect.files.file_system import COMPRESSED_NAMES, FileStat, LogFiles, open_file

GZIP = ".gz"
INCOMPLETE = "not a complete gzip file"
LENGTH_MODULUS = 1 << 32

_WINDOW = 31  # the `wbits` value that selects the gzip format in zlib
_READ = 1 << 16
_PIECE = 1 << 20
_HEAD = 4096
_SHORTEST = 18


class GzipSummary(NamedTuple):
    """The first uncompressed bytes of a gzip file, and the CRC and length (modulo 2**32) in its trailer."""

    head: bytes
    crc: int
    length: int


def has_other_compression(path: str) -> bool:
    """Return whether a file's extension shows a compression other than gzip, which the source cannot read."""
    return path.endswith(COMPRESSED_NAMES) and not path.endswith(GZIP)


def peek_gzip(files: LogFiles, path: str) -> GzipSummary:
    """Return a gzip file's first bytes, CRC and length without decompressing all of it.

    Raise OSError if the file is unreadable or obviously incomplete.
    """
    with open_file(files, path) as handle:
        size = files.fstat(handle).size
        if size < _SHORTEST:
            raise _broken(path)
        head = _decompress(zlib.decompressobj(_WINDOW), files.pread(handle, _READ, 0), path, _HEAD)
        return GzipSummary(head, *struct.unpack("<II", files.pread(handle, 8, size - 8).ljust(8)))


def copied_ns(files: LogFiles, path: str, stat: FileStat) -> int:
    """Return the time in nanoseconds at which a rotated copy of a log was made.

    The modification time is not enough, because logrotate gives a compressed copy the time of the original. The time in
    the gzip header is used if it is later. The header stores only whole seconds, so the file's creation time supplies
    the fraction.
    """
    if path.endswith(GZIP):
        with suppress(OSError), open_file(files, path) as handle:
            second = int.from_bytes(files.pread(handle, 4, 4), "little")
            birth_us = birth_time_us(path) or 0
            return max(stat.modified_ns, birth_us * 1000 if birth_us // 10**6 == second else second * 10**9)
    return stat.modified_ns


class GzipFiles:
    """A view of a file system in which open .gz files appear uncompressed."""

    def __init__(self, files: LogFiles) -> None:
        self._files = files
        self._contents: dict[int, _GzipReader] = {}
        self.list = files.list
        self.stat = files.stat
        self._fstat = files.fstat
        self._pread = files.pread

    def open(self, path: str) -> int:
        handle = self._files.open(path)
        if path.endswith(GZIP):
            self._contents[handle] = _GzipReader(self._files, handle, path)
        return handle

    def fstat(self, handle: int) -> FileStat:
        """Return an open file's stat, with the uncompressed size for a gzip file.

        A gzip file is decompressed once to find that size. Raise OSError if it is incomplete.
        """
        stat = self._fstat(handle)
        content = self._contents.get(handle)
        return stat if content is None else stat._replace(size=content.size())

    def pread(self, handle: int, size: int, position: int) -> bytes:
        content = self._contents.get(handle)
        return self._pread(handle, size, position) if content is None else content.pread(size, position)

    def close(self, handle: int) -> None:
        self._contents.pop(handle, None)
        self._files.close(handle)


class _GzipReader:
    """Reads the uncompressed content of one open gzip file at any offset."""

    def __init__(self, files: LogFiles, handle: int, path: str) -> None:
        """Prepare to read the uncompressed content of an open gzip file."""
        self._files = files
        self._handle = handle
        self._path = path
        self._size: int | None = None
        self._rewind()

    def size(self) -> int:
        """Return the uncompressed size. The first call decompresses the whole file."""
        if self._size is None:
            self._rewind()
            while self._advance(keep_from=self._start + len(self._kept)):
                pass
            self._size = self._start + len(self._kept)
        return self._size

    def pread(self, size: int, position: int) -> bytes:
        """Return up to `size` uncompressed bytes from the offset `position`."""
        if position < self._start:
            self._rewind()
        while self._start + len(self._kept) < position + size and self._advance(keep_from=position):
            pass
        first = position - self._start
        return self._kept[first : first + size] if first >= 0 else b""

    def _rewind(self) -> None:
        """Restart decompression at the beginning of the file."""
        self._read = 0  # the number of compressed bytes read so far
        self._start = 0  # the uncompressed offset at which `_kept` begins
        self._kept = b""
        self._input = b""
        self._more = False  # whether the decoder may have output left from its last input
        self._decoder = zlib.decompressobj(_WINDOW)

    def _advance(self, keep_from: int) -> bool:
        """Decompress the next piece into the buffer, and drop the buffered bytes before offset `keep_from`.

        Return False at the end of the file. Raise OSError if the file is damaged or incomplete.
        """
        if not self._input and not self._more:
            self._input = self._files.pread(self._handle, _READ, self._read)
            self._read += len(self._input)
        if not self._input and not self._more:
            if not self._decoder.eof:
                raise _broken(self._path)
            return False
        if self._decoder.eof:  # another gzip member follows, as in concatenated files
            self._decoder = zlib.decompressobj(_WINDOW)
        piece = _decompress(self._decoder, self._input, self._path, _PIECE)
        self._more = len(piece) == _PIECE and not self._decoder.eof
        self._input = self._decoder.unused_data if self._decoder.eof else self._decoder.unconsumed_tail
        gone = max(0, min(keep_from - self._start, len(self._kept)))
        self._kept = self._kept[gone:] + piece
        self._start += gone
        return True


def _decompress(decoder: zlib._Decompress, data: bytes, path: str, most: int) -> bytes:
    try:
        return decoder.decompress(data, most)
    except zlib.error:
        raise _broken(path) from None


def _broken(path: str) -> OSError:
    """Return the error for a damaged or incomplete gzip file."""
    return OSError(errno.EIO, INCOMPLETE, path)
