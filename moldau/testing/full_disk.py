"""A disk that a test can fill, so that appends to segments fail."""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence

from moldau.core.base.files import Buffer, OsFiles
from moldau.embedded import UnsyncedFiles


class FullDisk(OsFiles):
    """A broker's access to the real disk, with a switch to simulate a full disk.

    Pass it to `moldau.Broker` as `files`, so that `Faults.fill_disk` works. A `ThreadedBroker` already has one.

    Attributes:
        full: While it is true, appends to files fail with ENOSPC, and no free space is reported.
    """

    full = False

    def writev(self, handle: int, buffers: Sequence[Buffer]) -> int:
        """Write buffers to an open file, unless the disk is full.

        For internal use.

        Args:
            handle: The file descriptor.
            buffers: The data to write.

        Returns:
            The number of bytes written.

        Raises:
            OSError: The disk is full, or the write failed.
        """
        if self.full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return super().writev(handle, buffers)

    def space(self, path: str) -> tuple[int, int]:
        """Return the total and the usable bytes of a file system. None are usable while `full` is true.

        For internal use.

        Args:
            path: A path in the file system.
        """
        total, usable = super().space(path)
        return total, 0 if self.full else usable


class UnsyncedFullDisk(FullDisk, UnsyncedFiles):
    """A `FullDisk` that skips syncs, for an ephemeral broker."""
