"""Confines a query process with Linux's Landlock and seccomp. See landlock(7) and seccomp(2).

Both apply to the calling thread and to the threads that it starts later. A process must therefore confine itself before
it imports a library that starts threads. This module imports only the standard library.
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import site
import socket
import struct
import sys
import sysconfig
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446  # Landlock's system calls
_PATH_RULE = 1
_PORT_RULE = 2
_WRITE_FILE = 0x2
_READ_FILE = 0x4
_READ_DIR = 0x8
_REMOVE = 0x30
_CREATE = 0x180
_TRUNCATE = 0x4000
_BIND_TCP = 0x1
_CONNECT_TCP = 0x2
_SEND_UDP = 0x8
# These three tables map a version of Landlock to the rights that it added.
_FILE_RIGHTS = {1: 0x1FFF, 2: 0x2000, 3: _TRUNCATE, 5: 0x8000}
_PORT_RIGHTS = {4: _BIND_TCP | _CONNECT_TCP, 10: _SEND_UDP}
_SCOPES = {6: 0x3}  # abstract Unix sockets and signals
_SYSTEM_PATHS = (
    "/lib",
    "/lib64",
    "/usr/lib",
    "/usr/lib64",
    "/usr/local/lib",
    "/etc/ld.so.cache",
    "/etc/localtime",
    "/dev/null",
    "/dev/urandom",
    "/proc/self",
    "/proc/cpuinfo",
    "/sys/devices/system/cpu",
    "/sys/fs/cgroup",
)

_SET_SECCOMP = 22
_SET_NO_NEW_PRIVS = 38
_FILTER_MODE = 2
_LOAD, _IF_EQUAL, _IF_AT_LEAST, _RETURN = 0x20, 0x15, 0x35, 0x06  # BPF instructions
_NUMBER_AT, _ARCHITECTURE_AT, _FAMILY_AT, _PROTOCOL_AT = 0, 4, 16, 32  # offsets in struct seccomp_data
_ALLOW = (_RETURN, 0, 0, 0x7FFF0000)
_DENY = (_RETURN, 0, 0, 0x50000 | errno.EACCES)
_X32_CALLS = 0x40000000
# Each processor has its audit id, the number of the system call `socket`, and the numbers of the denied calls. These
# are execve, execveat, listen, socketpair, io_uring_setup, and the variants of chmod.
_PROCESSORS = {
    "x86_64": (0xC000003E, 41, (59, 322, 50, 53, 425, 90, 91, 268, 452)),
    "aarch64": (0xC00000B7, 198, (221, 281, 201, 199, 425, 52, 53, 452)),
}


class Access(NamedTuple):
    """The files that a confined process may read, and the ports to which it may connect.

    `files` maps each path to its inode. Landlock's rules refer to inodes, so a replaced file needs a new process.
    """

    files: dict[str, int]
    ports: list[int]


def landlock_version() -> int:
    """Return the kernel's version of Landlock, or 0 if a process cannot be confined on this machine."""
    if os.path.isdir("/proc/self/task") and platform.machine() in _PROCESSORS and sys.maxsize > 1 << 32:
        with suppress(OSError):
            return _call("syscall", _CREATE_RULESET, 0, 0, 1)
    return 0


def sandbox_gap() -> str:
    """Return a sentence about what the sandbox cannot do on this machine, or "" if it has no such gap."""
    if not (version := landlock_version()):
        return "SQL queries have no sandbox, which needs Linux with Landlock on x86-64 or ARM64"
    return "" if version >= max(_SCOPES) else "the sandbox of SQL queries is incomplete before Linux 6.12"


def confine(access: Access, directory: str) -> None:
    """Restrict this process to Python's libraries, `access` and one writable directory. Raise OSError on failure."""
    if len(os.listdir("/proc/self/task")) > 1:
        raise OSError("the sandbox cannot cover a thread that was started together with Python, as by sitecustomize")
    version = landlock_version()
    file_rights, port_rights, scopes = (
        sum(rights for since, rights in table.items() if since <= version)
        for table in (_FILE_RIGHTS, _PORT_RIGHTS, _SCOPES)
    )
    attributes = struct.pack("QQQ", file_rights, port_rights, scopes)
    ruleset = _call("syscall", _CREATE_RULESET, attributes, len(attributes), 0)
    for path in filter(os.path.exists, (*_library_paths(), *_SYSTEM_PATHS, *access.files, directory)):
        rights = _READ_FILE | (_READ_DIR if os.path.isdir(path) else 0)
        if path == directory:
            rights |= _WRITE_FILE | _REMOVE | _CREATE | _TRUNCATE
        descriptor = os.open(path, getattr(os, "O_PATH", os.O_RDONLY))
        _call("syscall", _ADD_RULE, ruleset, _PATH_RULE, struct.pack("=Qi", rights & file_rights, descriptor), 0)
        os.close(descriptor)
    for port in access.ports if port_rights else ():
        _call("syscall", _ADD_RULE, ruleset, _PORT_RULE, struct.pack("QQ", port_rights & ~_BIND_TCP, port), 0)
    _call("prctl", _SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    _call("syscall", _RESTRICT_SELF, ruleset, 0)
    os.close(ruleset)
    _filter_system_calls()


def _library_paths() -> list[str]:
    """Return the directories of Moldau, the standard library and the installed packages.

    Other entries of `sys.path` are left out, because they may be project folders with data and secrets.
    """
    packages = [path for path in sys.path if path in site.getsitepackages() or any(Path(path).glob("*.dist-info"))]
    return [str(Path(__file__).parents[2]), sysconfig.get_path("stdlib"), f"{sys.base_prefix}/lib", *packages]


def _filter_system_calls() -> None:
    """Install a seccomp filter for the actions that Landlock does not fully restrict.

    The filter denies running programs, listening, chmod, and all sockets other than TCP and UDP.
    """
    architecture, socket_call, denied_calls = _PROCESSORS[platform.machine()]

    def require(offset: int, *values: int) -> list[tuple[int, int, int, int]]:
        """Return the instructions that deny a system call unless the field at `offset` has one of the values."""
        tests = [(_IF_EQUAL, len(values) - index, 0, value) for index, value in enumerate(values)]
        return [(_LOAD, 0, 0, offset), *tests, _DENY]

    # An instruction has an operation, the number of instructions to skip if true and if false, and an operand.
    program = require(_ARCHITECTURE_AT, architecture)
    program += [(_LOAD, 0, 0, _NUMBER_AT), (_IF_AT_LEAST, 0, 1, _X32_CALLS), _DENY]
    for number in denied_calls:
        program += [(_IF_EQUAL, 0, 1, number), _DENY]
    program += [(_IF_EQUAL, 1, 0, socket_call), _ALLOW, *require(_FAMILY_AT, socket.AF_INET, socket.AF_INET6)]
    program += [*require(_PROTOCOL_AT, 0, socket.IPPROTO_TCP, socket.IPPROTO_UDP), _ALLOW]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    _call("prctl", _SET_SECCOMP, _FILTER_MODE, struct.pack("HP", len(program), ctypes.addressof(code)), 0, 0)


def _call(function: str, *arguments: int | bytes) -> int:
    """Call a function of the C library, and return its result. Raise OSError if it fails."""
    values = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    result: int = ctypes.CDLL(None, use_errno=True)[function](*values)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
