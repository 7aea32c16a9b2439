"""A file that reserves disk space and is deleted when the disk is full.

Starting a broker and deleting a topic both need to write metadata and checkpoints. On a full disk, the file is deleted
to make room for these writes. Producers would fill that space at once, so their records are rejected until there is
room to create the file again. The file is never read, so it does not matter if a crash leaves it incomplete.
"""

from __future__ import annotations

import errno
import logging

from moldau.core.base.files import Files, writing
from moldau.core.log.file_names import RESERVE_FILE

logger = logging.getLogger(__name__)

DISK_FULL = frozenset((errno.ENOSPC, errno.EDQUOT))

# The reserve takes at most 1/SHARE of the disk.
SHARE = 16


class DiskReserve:
    """The reserved disk space of one log directory. A `size` of 0 disables all handling of a full disk."""

    def __init__(self, files: Files, root: str, size: int) -> None:
        self._files = files
        self.root = root
        self._path = f"{root}/{RESERVE_FILE}"
        self._size = size
        self.released = False  # whether the reserve was given up because the disk is full
        self.kept = size == 0  # whether the file exists, or no reserve is wanted

    def open(self) -> None:
        """Check the reserve at startup, and release it if the disk is nearly full. May raise OSError."""
        exists = self._files.exists(self._path)
        if self._size == 0:
            if exists:
                self._files.unlink(self._path)
            return
        self.kept = exists
        wanted, free = self._measure()
        # A missing file means that the disk was full when the broker stopped, and it may still be.
        if free < wanted or not (exists or self._fits(wanted, free)):
            self.release()

    def opened(self) -> None:
        """After recovery, try to recreate a released reserve. Produced records are rejected until that succeeds."""
        if self.released and self.take():
            self.taken()

    def check_if_full(self) -> None:
        """Release the reserve after a write ran out of space, but only if the disk is really full.

        The write may instead have exceeded a quota.
        """
        if self._size and not self._fits(*self._measure()):
            self.release()

    def release(self) -> bool:
        """Delete the reserve file because the disk is full, and return whether space was freed. This is thread-safe."""
        if self._size == 0:
            return False
        self.released = True
        self.kept = False
        try:
            self._files.unlink(self._path)
        except OSError:
            return False  # the file was already deleted, or never created
        return True

    def take(self) -> bool:
        """Create the reserve file if the disk has enough room, and return whether it was created. This blocks."""
        wanted, free = self._measure()
        if not self._fits(wanted, free):
            return False
        try:
            with writing(self._files, self._path) as handle:
                self._files.allocate(handle, wanted)
        except OSError as error:
            logger.info("%s: disk space cannot be reserved: %s", self.root, error)
            if self._files.exists(self._path):
                self._files.unlink(self._path)
            return False
        return True

    def taken(self) -> None:
        """Note that `take()` has created the reserve file. Do nothing if the file no longer exists.

        Call this on the event loop.
        """
        if self._files.exists(self._path):
            self.released = False
            self.kept = True

    def missing(self) -> int:
        """Return how many more bytes must be free before records are accepted again."""
        wanted, free = self._measure()
        return max(wanted + wanted // 4 - free, 0)

    def _fits(self, wanted: int, free: int) -> bool:
        """Return whether `free` bytes are enough for a reserve of `wanted` bytes plus a margin of 25%."""
        return free >= wanted + wanted // 4

    def _measure(self) -> tuple[int, int]:
        """Return the size that the reserve should have, and the free bytes of the disk."""
        try:
            total, free = self._files.space(self.root)
        except OSError:
            return self._size, 0  # treat an unreadable disk as full
        return min(self._size, total // SHARE), free
