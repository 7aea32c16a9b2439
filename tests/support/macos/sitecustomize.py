"""Removes from a Python process on Linux what macOS lacks, and imitates the calls that differ.

It changes only what Python code sees: C libraries still use Linux. `sys.platform` stays, because libraries would load
modules that exist only on a Mac.
"""

import errno
import fcntl
import os
import random
import resource
import select
import selectors
import signal
import socket
import sys
import time
from collections.abc import Callable
from typing import Any

# Prefixes of names.
MISSING = {
    os: "fdatasync posix_fa POSIX_FADV_ RWF_ eventfd EFD_ memfd_ copy_file_range splice pipe2 pidfd_ sched_getaffinity "
    "sched_setaffinity waitid O_PATH O_TMPFILE O_NOATIME getrandom getxattr setxattr listxattr",
    fcntl: "F_OFD_ F_SETPIPE_SZ F_GETPIPE_SZ",
    resource: "prlimit RUSAGE_THREAD",
    select: "epoll EPOLL POLLRDHUP",
    signal: "sigtimedwait sigwaitinfo pidfd_ SIGRT",
    socket: "SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED MSG_MORE TCP_CONGESTION TCP_CORK TCP_KEEPIDLE TCP_QUICKACK "
    "TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME pthread_getcpuclockid",
}
MISSING_IN_LIBC = ("prctl", "inotify_", "syncfs", "statx", "preadv2", "fallocate", "mallopt", "malloc_trim", "adjtimex")
MISSING_FOLDERS = ("/proc/", "/sys/", "/dev/shm/")
F_FULLFSYNC = 51
O_EXLOCK = 0x20
SOCKET_PATH_MAX = 103
OPEN_FILES_DEFAULT = 256
OPEN_FILES_MAX = 10240
EPHEMERAL_PORTS = range(61_000, 65_536)  # the part of macOS's ephemeral range that is above Linux's


def check_path(path: object) -> None:
    if isinstance(path, str | bytes | os.PathLike) and f"{os.fsdecode(path)}/".startswith(("\0", *MISSING_FOLDERS)):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir"):
        check_path(arguments[0])
    elif event in ("socket.bind", "socket.connect") and arguments[0].family == socket.AF_UNIX:
        check_path(arguments[1])
        if len(os.fsencode(arguments[1])) > SOCKET_PATH_MAX:
            raise OSError("AF_UNIX path too long")
    elif event == "ctypes.dlsym" and arguments[1].startswith(MISSING_IN_LIBC):
        raise AttributeError(arguments[1])
    elif event == "fcntl.lockf":  # it conflicts with any flock, also one of the same descriptor
        with open(f"/dev/fd/{arguments[0]}") as reopened:
            fcntl.flock(reopened, fcntl.LOCK_EX | fcntl.LOCK_NB)
    elif event == "resource.setrlimit" and arguments[0] == resource.RLIMIT_NOFILE and arguments[1][0] > OPEN_FILES_MAX:
        raise ValueError("current limit exceeds maximum limit")


def checking_path(call: Callable[..., Any]) -> Callable[..., Any]:
    def checked(path: object, **options: Any) -> Any:
        check_path(path)
        return call(path, **options)

    for supporting in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if call in supporting:
            supporting.add(checked)
    return checked


def require_full_syncs() -> None:
    real_fcntl = fcntl.fcntl
    real_fsync = os.fsync

    def control(handle: int, command: int, argument: Any = 0) -> Any:
        return real_fsync(handle) if command == F_FULLFSYNC else real_fcntl(handle, command, argument)

    def fsync(handle: int) -> None:
        raise AssertionError("fsync is not durable on macOS")

    fcntl.F_FULLFSYNC = F_FULLFSYNC
    fcntl.fcntl = control
    os.fsync = fsync


def keep_listeners_apart_from_connections() -> None:
    """Make port 0 select a port that Linux does not give to outgoing connections.

    On macOS, `moldau up` releases the port that it has chosen, and the server binds it later. macOS allows that even if
    a connection of the same user has taken the port meanwhile. Linux does not.
    """
    real_bind = socket.socket.bind

    def bind(self: socket.socket, address: Any) -> None:
        if self.family == socket.AF_UNIX or address[1]:
            return real_bind(self, address)
        for port in random.SystemRandom().sample(EPHEMERAL_PORTS, 100):
            try:
                return real_bind(self, (address[0], port, *address[2:]))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
        raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))

    socket.socket.bind = bind


def imitate_macos() -> None:
    for module, prefixes in MISSING.items():
        for name in dir(module):
            if name.startswith(tuple(prefixes.split())):
                delattr(module, name)
    selectors.DefaultSelector = selectors.PollSelector  # it has chosen epoll already
    os.O_EXLOCK = O_EXLOCK
    os.process_cpu_count = os.cpu_count  # it has chosen sched_getaffinity already
    os.stat, os.lstat, os.readlink = map(checking_path, (os.stat, os.lstat, os.readlink))
    require_full_syncs()
    keep_listeners_apart_from_connections()
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES_DEFAULT, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    sys.addaudithook(audit)


if __name__ == "sitecustomize":
    imitate_macos()
