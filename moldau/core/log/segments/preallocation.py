"""Preallocates space at the end of a segment, to speed up the syncs of small appends.

If a file has grown, `fdatasync` also waits for the file system's journal, and takes 210 us instead of 125 us on ext4.
To avoid this, the active segment of a durable log is extended with zeros in advance. The zeros are trimmed when the log
is rolled, paused or closed, or has been idle for a short time. After a crash, recovery trims them.

The space is a hole at first, so a sync that reaches a new block must also store that block's allocation. Once a log has
used up its space with small writes, the zeros are therefore really written, which allocates all blocks at once.

An ordinary append would land after the zeros, so all writes must use `Preallocation.write` until the zeros are trimmed.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.core.base.files import Buffer, Files, OpenFile
from moldau.core.base.options import KIB
from moldau.core.log.log_dirs.disk_reserve import DISK_FULL

PREALLOCATE_BYTES = 256 * KIB
SMALL_BYTES = 16 * KIB  # preallocation does not speed up larger writes
# Written zeros double the bytes that reach the disk. They are used only if the previous space took this many writes.
FILL_AFTER_WRITES = 32


def is_preallocated(files: Files, handle: int, position: int, size: int) -> bool:
    """Return whether a file of `size` bytes holds only preallocated zeros from `position` on."""
    length = size - position
    return length <= PREALLOCATE_BYTES and not files.pread(handle, length, position).strip(b"\0")


class Preallocation:
    """The preallocated space of one file, and a handle for positional writes into it."""

    __slots__ = ("_end", "_files", "_writes", "file")

    def __init__(self, files: Files, path: str, size: int) -> None:
        """Open the file and preallocate space after its `size` bytes. May raise OSError."""
        self._files = files
        self.file = OpenFile(files, files.open_write(path))
        self._end = size
        self._writes = 0  # the small writes in a row since the space was last extended
        try:
            self._keep_ahead_of(size)
        except OSError:
            self.close()
            raise

    def write(self, pieces: Sequence[Buffer], position: int) -> None:
        """Write `pieces` at `position`, and preallocate more if needed. An OSError may leave a partial write."""
        data = b"".join(pieces)
        size = len(data)
        written = self._files.pwrite(self.file.handle, data, position)
        while written < size:
            written += self._files.pwrite(self.file.handle, memoryview(data)[written:], position + written)
        position += size
        if size > SMALL_BYTES:
            self._writes = 0
            return
        self._writes += 1
        if position > self._end:
            self._keep_ahead_of(position)

    def _keep_ahead_of(self, position: int) -> None:
        """Extend the file with zeros to a fixed distance beyond `position`."""
        self._files.truncate(self.file.handle, position + PREALLOCATE_BYTES)
        self._end = position + PREALLOCATE_BYTES
        if self._writes >= FILL_AFTER_WRITES:
            self._fill(position)
        self._writes = 0

    def _fill(self, position: int) -> None:
        """Write zeros into the hole at `position`. On a full disk the hole stays, and reads as zeros too."""
        try:
            self._files.pwrite(self.file.handle, bytes(PREALLOCATE_BYTES), position)
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise

    def trim(self, size: int) -> None:
        """Trim the file to `size` and close it. After an OSError, the space stays preallocated."""
        self._files.truncate(self.file.handle, size)
        self.close()

    def close(self) -> None:
        """Release the handle; a running write keeps it open."""
        self.file.release()
