"""Linux's inotify, as far as it is needed to learn which names in a folder have changed."""

from __future__ import annotations

import ctypes
import errno
import os
import struct

_EVENT = struct.Struct("iIII")  # watch, mask, cookie, length of the name
_MODIFY, _ATTRIB, _MOVED_FROM, _MOVED_TO, _CREATE, _DELETE = 0x2, 0x4, 0x40, 0x80, 0x100, 0x200
_DELETE_SELF, _MOVE_SELF, _UNMOUNT, _OVERFLOW, _IGNORED, _ONLY_FOLDER = 0x400, 0x800, 0x2000, 0x4000, 0x8000, 1 << 24
_MASK = _MODIFY | _ATTRIB | _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE | _DELETE_SELF | _MOVE_SELF | _ONLY_FOLDER
_READ_BYTES = 1 << 16
_MAX_READS = 64  # of one call, so that busy writers cannot keep it from returning

# statfs(2) types of file systems that other machines write to. A watch on them succeeds and reports nothing of that.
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
    """One instance. Raises OSError on other systems, and if the user has no instance left."""

    def __init__(self) -> None:
        self._libc = ctypes.CDLL(None, use_errno=True)
        if not hasattr(self._libc, "inotify_init1"):
            raise OSError(errno.ENOSYS, "this system has no inotify")
        self._handle = _checked(self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))

    def add(self, folder: str) -> int:
        """The watch of a folder, which is the same for all its names. Raises OSError."""
        return _checked(self._libc.inotify_add_watch(self._handle, os.fsencode(folder), _MASK))

    def remove(self, watch: int) -> None:
        self._libc.inotify_rm_watch(self._handle, watch)  # fails if the folder is gone, which removes it too

    def shared_file_system(self, folder: str) -> str | None:
        """The name of the folder's file system, if changes to it may go unreported."""
        found = (ctypes.c_long * 32)()  # larger than any struct statfs, which begins with the type
        return None if self._libc.statfs(os.fsencode(folder), found) else _SHARED.get(found[0] & 0xFFFFFFFF)

    def read(self) -> set[tuple[int, bytes]] | None:
        """The new changes as (watch, name), with no name for the folder itself. None if some were lost."""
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
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
