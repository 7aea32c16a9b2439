"""Asks macOS for the facts that Linux has in /proc. Each function returns an empty result on other systems."""

from __future__ import annotations

import ctypes
import os
import struct
import sys

_PROC_PIDTASKINFO = 4
_TASK_INFO = struct.Struct("=QQ80x")  # struct proc_taskinfo: pti_virtual_size and pti_resident_size
_RUSAGE_INFO_V2 = 2
_USAGE_INFO = struct.Struct("=144xQQ")  # struct rusage_info_v2: ri_diskio_bytesread and ri_diskio_byteswritten
_SYSCTL_BYTES_MAX = 64

_libc = ctypes.CDLL(None)


def boot_id() -> str:
    """Return an id that changes at each boot."""
    return _sysctl(b"kern.bootsessionuuid").rstrip(b"\0").decode()


def open_files_max() -> int | None:
    """Return the kernel's limit on the descriptors of one process, which applies regardless of RLIMIT_NOFILE."""
    return int.from_bytes(_sysctl(b"kern.maxfilesperproc"), sys.byteorder) or None


def process_memory(pid: int = 0) -> tuple[int, int] | None:
    """Return the virtual and resident bytes of a process, by default of this one."""
    if not hasattr(_libc, "proc_pidinfo"):
        return None
    info = ctypes.create_string_buffer(_TASK_INFO.size)
    size = _libc.proc_pidinfo(pid or os.getpid(), _PROC_PIDTASKINFO, ctypes.c_uint64(0), info, len(info))
    return _TASK_INFO.unpack(info.raw) if size == len(info) else None


def process_disk_bytes() -> tuple[int, int] | None:
    """Return the bytes that this process has read from disks and written to them."""
    if not hasattr(_libc, "proc_pid_rusage"):
        return None
    info = ctypes.create_string_buffer(_USAGE_INFO.size)
    return _USAGE_INFO.unpack(info.raw) if _libc.proc_pid_rusage(os.getpid(), _RUSAGE_INFO_V2, info) == 0 else None


def _sysctl(name: bytes) -> bytes:
    if not hasattr(_libc, "sysctlbyname"):
        return b""
    value = ctypes.create_string_buffer(_SYSCTL_BYTES_MAX)
    size = ctypes.c_size_t(_SYSCTL_BYTES_MAX)
    failed = _libc.sysctlbyname(name, value, ctypes.pointer(size), None, ctypes.c_size_t(0))
    return b"" if failed else value.raw[: size.value]
