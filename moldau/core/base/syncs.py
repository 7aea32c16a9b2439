"""Makes writes durable. Use these functions instead of `os.fsync` and `os.fdatasync`.

On macOS, fsync only passes the data to the drive, which may lose or reorder it in a power failure. F_FULLFSYNC also
flushes the drive's cache.
"""

from __future__ import annotations

import errno
import fcntl
import os

# The errors from file systems that lack F_FULLFSYNC, such as some network shares.
_UNSUPPORTED = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL})


def sync_file(handle: int) -> None:
    """Make the content and the metadata of a file or directory durable. Raise OSError if that fails."""
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(handle, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # Do not fall back to fsync after a real error, because a second sync could succeed although pages were
            # lost.
            if error.errno not in _UNSUPPORTED:
                raise
    os.fsync(handle)


# This works like `sync_file`, but may skip timestamps. It is chosen at import, to keep acknowledgements fast.
sync_data = sync_file if hasattr(fcntl, "F_FULLFSYNC") else getattr(os, "fdatasync", sync_file)


def sync_each_file(path: str) -> None:
    """Make a file durable, or a directory and everything in it. Raise OSError if that fails."""
    if os.path.isdir(path):
        for entry in list(os.scandir(path)):
            if entry.is_file(follow_symlinks=False) or entry.is_dir(follow_symlinks=False):
                sync_each_file(entry.path)
    handle = os.open(path, os.O_RDONLY)
    try:
        sync_file(handle)
    finally:
        os.close(handle)
