"""A disk that a test can fill, so that appends to segments fail."""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence

from moldau.core.base.files import Buffer, OsFiles
from moldau.embedded import UnsyncedFiles


class FullDisk(OsFiles):
    """The real disk, with `full` as a switch. Writes to existing files fail with ENOSPC while it is on."""

    full = False

    def writev(self, handle: int, buffers: Sequence[Buffer]) -> int:
        if self.full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return super().writev(handle, buffers)

    def space(self, path: str) -> tuple[int, int]:
        total, usable = super().space(path)
        return total, 0 if self.full else usable


class UnsyncedFullDisk(FullDisk, UnsyncedFiles):
    """The same for an ephemeral broker."""
