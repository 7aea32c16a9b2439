"""Room ahead of a file that many small appends go to, so that their syncs find its size already on the disk.

When a file has grown, `fdatasync` waits for the file system's journal as well: 210 us on ext4, and 125 us where only
the bytes are new. So the newest file of a log whose appends wait for the disk is made longer than what it holds, by
zeros that take no space. They go when the log is rolled, held, closed, or idle for a moment; after a crash, recovery
cuts them off.

Invariant: an append goes behind the end of the file. So while there is room, everything is written by `write` here.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.core.base.files import Buffer, Files, OpenFile
from moldau.core.base.options import KIB

ROOM_BYTES = 256 * KIB
SMALL_BYTES = 16 * KIB  # a larger write takes longer than what is won


def is_room(files: Files, handle: int, position: int, size: int) -> bool:
    """Whether a file of `size` bytes has nothing from `position` on but room. Raises OSError."""
    length = size - position
    return length <= ROOM_BYTES and not files.pread(handle, length, position).strip(b"\0")


class Room:
    """The zeros behind one file, and a handle that writes into them."""

    __slots__ = ("_end", "_files", "file")

    def __init__(self, files: Files, path: str, size: int) -> None:
        """Make room behind the `size` bytes that the file holds. Raises OSError."""
        self._files = files
        self.file = OpenFile(files, files.open_write(path))
        self._end = size
        try:
            self._keep_ahead_of(size)
        except OSError:
            self.close()
            raise

    def write(self, pieces: Sequence[Buffer], position: int) -> None:
        """Write all of it. Raises OSError; some bytes may be there then."""
        rest = memoryview(b"".join(pieces))
        small = len(rest) <= SMALL_BYTES
        while rest:
            written = self._files.pwrite(self.file.handle, rest, position)
            rest, position = rest[written:], position + written
        if small and position > self._end:
            self._keep_ahead_of(position)

    def _keep_ahead_of(self, position: int) -> None:
        self._files.truncate(self.file.handle, position + ROOM_BYTES)
        self._end = position + ROOM_BYTES

    def give_up(self, size: int) -> None:
        """The file ends behind its `size` bytes again. Raises OSError; then there is still room."""
        self._files.truncate(self.file.handle, size)
        self.close()

    def close(self) -> None:
        """Give the handle back; a worker that writes keeps it open."""
        self.file.release()
