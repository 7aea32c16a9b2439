"""Wraps the part of Linux's inotify that reports which names in a folder have changed."""

from __future__ import annotations

import ctypes
import errno
import os
import struct

_EVENT = struct.Struct("iIII")  # watch, mask, cookie, length of the name
_MODIFY = 0x2
_ATTRIB = 0x4
_MOVED_FROM = 0x40
_MOVED_TO = 0x80
_CREATE = 0x100
_DELETE = 0x200
_DELETE_SELF = 0x400
_MOVE_SELF = 0x800
_UNMOUNT = 0x2000
_OVERFLOW = 0x4000
_IGNORED = 0x8000
_ONLY_FOLDER = 1 << 24
_MASK = _MODIFY | _ATTRIB | _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE | _DELETE_SELF | _MOVE_SELF | _ONLY_FOLDER
_READ_BYTES = 1 << 16
_MAX_READS = 64  # limits the system calls of one `read`, so that it returns even if events keep coming

# The statfs(2) types of shared file systems. inotify accepts a watch on them, but misses writes by other machines.
_SHARED = {
    0x6969: "NFS",
    0x517B: "SMB",
    0xFF534D42: "SMB",
    0xFE534D42: "SMB",
    0x65735546: "FUSE",
    0x01021997: "9P",
    0x00C36400: "CephFS",
    0x0BD00BD0: "Lustre",
    0x47504653: "GPFS",
    0x01161970: "GFS2",
    0x7461636F: "OCFS2",
    0x5346414F: "AFS",
    0x786F4256: "vboxsf",
}


class Inotify:
    """An inotify instance. Creating it raises OSError if inotify is missing or the user's limit is reached."""

    def __init__(self) -> None:
        self._libc = ctypes.CDLL(None, use_errno=True)
        if not hasattr(self._libc, "inotify_init1"):
            raise OSError(errno.ENOSYS, "this system has no inotify")
        self._handle = _checked(self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))

    def add(self, folder: str) -> int:
        """Watch a folder and return the watch descriptor. Raise OSError on failure.

        All paths that lead to the same folder get the same descriptor.
        """
        return _checked(self._libc.inotify_add_watch(self._handle, os.fsencode(folder), _MASK))

    def remove(self, watch: int) -> None:
        # Errors are ignored, because deleting a folder has already removed its watch.
        self._libc.inotify_rm_watch(self._handle, watch)

    def shared_file_system(self, folder: str) -> str | None:
        """Return the name of a folder's file system if it is a shared one such as NFS, and otherwise None."""
        # This buffer is large enough for any struct statfs. The first field is the file system type.
        buffer = (ctypes.c_long * 32)()
        return None if self._libc.statfs(os.fsencode(folder), buffer) else _SHARED.get(buffer[0] & 0xFFFFFFFF)

    def read(self) -> set[tuple[int, bytes]] | None:
        """Return the new changes as (watch descriptor, file name), or None if events were lost.

        The name is empty if the watched folder itself has changed.
        """
        changes: set[tuple[int, bytes]] = set()
        is_lost = False
        for _ in range(_MAX_READS):
            try:
                data = os.read(self._handle, _READ_BYTES)
            except BlockingIOError:
                break
            at = 0
            while at < len(data):
                watch, mask, _cookie, length = _EVENT.unpack_from(data, at)
                at += _EVENT.size + length
                is_lost |= bool(mask & (_OVERFLOW | _UNMOUNT))
                if not mask & _IGNORED:
                    changes.add((watch, data[at - length : at].rstrip(b"\0")))
        return None if is_lost else changes

    def close(self) -> None:
        os.close(self._handle)


def _checked(result: int) -> int:
    """Return the result of a libc call, or raise OSError if the call failed."""
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
