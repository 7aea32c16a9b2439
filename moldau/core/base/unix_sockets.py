"""Provides Unix socket addresses that fit the system's length limit, and detects support for abstract addresses."""

from __future__ import annotations

import os
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from moldau.core.base.files import opened_directory

ADDRESS_MAX = 100  # bytes; the limit is 104 on macOS and 108 on Linux
_TMPDIR_MAX = 60  # the longest $TMPDIR that leaves room for a subdirectory and the socket's name


def has_abstract_addresses() -> bool:
    """Return whether the system supports abstract Unix sockets, which need no file. Only Linux does."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind(f"\0moldau-{os.urandom(16).hex()}")
        except OSError:
            return False
    return True


def socket_directory() -> tempfile.TemporaryDirectory[str]:
    """Create a private temporary directory whose path is short enough for sockets, even if $TMPDIR is long."""
    is_short = len(os.fsencode(tempfile.gettempdir())) <= _TMPDIR_MAX
    return tempfile.TemporaryDirectory(prefix="moldau-", dir=None if is_short else "/tmp")


@contextmanager
def socket_address(path: str) -> Iterator[str]:
    """Provide an address for the socket at `path`. A long path is reached through a link to its directory."""
    directory, name = os.path.split(path)
    if len(os.fsencode(path)) <= ADDRESS_MAX:
        yield path
    elif os.path.isdir("/proc/self/fd"):
        with opened_directory(directory) as handle:
            yield f"/proc/self/fd/{handle}/{name}"
    else:
        with socket_directory() as short:
            os.symlink(os.path.abspath(directory), f"{short}/d")
            yield f"{short}/d/{name}"
