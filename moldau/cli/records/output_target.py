"""Inspects an output stream: whether it is a regular file, and how much data waits in a pipe."""

from __future__ import annotations

import fcntl
import os
import stat
import sys
import termios
from contextlib import suppress
from typing import IO, Any


def is_regular_file(output: IO[Any]) -> bool:
    """Return whether the output is a regular file. Unlike a pipe, a file has no reader that could stop or be slow."""
    with suppress(OSError):  # an in-memory stream has no file descriptor
        return stat.S_ISREG(os.fstat(output.fileno()).st_mode)
    return False


def unread_bytes(output: IO[Any]) -> int:
    """Return the number of bytes in a pipe that its reader has not read. Return 0 if unknown or not a pipe."""
    with suppress(OSError):
        if stat.S_ISFIFO(os.fstat(output.fileno()).st_mode):
            return int.from_bytes(fcntl.ioctl(output.fileno(), termios.FIONREAD, bytes(4)), sys.byteorder)
    return 0
