"""What the output is connected to: a regular file, or a pipe whose reader may be slow."""

from __future__ import annotations

import fcntl
import os
import stat
import sys
import termios
from contextlib import suppress
from typing import IO, Any


def is_regular_file(output: IO[Any]) -> bool:
    """Whether what is written stays, without a reader that could stop."""
    with suppress(OSError):  # not backed by a file descriptor
        return stat.S_ISREG(os.fstat(output.fileno()).st_mode)
    return False


def unread_bytes(output: IO[Any]) -> int:
    """The bytes that wait in a pipe for its reader. 0 for other outputs, and if the system does not report them."""
    with suppress(OSError):
        if stat.S_ISFIFO(os.fstat(output.fileno()).st_mode):
            return int.from_bytes(fcntl.ioctl(output.fileno(), termios.FIONREAD, bytes(4)), sys.byteorder)
    return 0
