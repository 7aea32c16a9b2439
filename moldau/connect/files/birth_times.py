"""Reads the birth (creation) time of a file.

The birth time distinguishes a new file from a deleted file that had the same inode number.
"""

from __future__ import annotations

import ctypes
import os
import struct
from contextlib import suppress

_AT_FDCWD = -100
_AT_EMPTY_PATH = 0x1000
_STATX_BTIME = 0x800
_STATX = struct.Struct("=I76xqI164x")  # struct statx: stx_mask, and the seconds and nanoseconds of stx_btime

# Call statx directly, because Python's os.stat has no birth time on Linux.
_statx = getattr(ctypes.CDLL(None), "statx", None)


def birth_time_us(file: int | str) -> int | None:
    """Return a file's creation time in microseconds, given its descriptor or path.

    Return None if the file is missing or its file system does not record that time.
    """
    if _statx is None:
        with suppress(OSError):
            return int(getattr(os.stat(file), "st_birthtime", 0) * 1_000_000) or None
        return None
    target = (file, b"", _AT_EMPTY_PATH) if isinstance(file, int) else (_AT_FDCWD, os.fsencode(file), 0)
    result = ctypes.create_string_buffer(_STATX.size)
    if _statx(*target, _STATX_BTIME, result) != 0:
        return None
    mask, seconds, nanoseconds = _STATX.unpack(result.raw)
    return int(seconds * 1_000_000 + nanoseconds // 1000) if mask & _STATX_BTIME else None
