"""The files of one partition in the hands of workers, until the partition is deleted, moved or cut.

A worker names files by their paths. While its job waits or runs, the loop may rename the partition's directory, give
the name to a new partition, or cut the files. So each job gets the partition's `FencedFiles` of the moment in which it
was submitted, and the loop calls `fence` before it changes anything. From then on whatever an older job does to a path
raises `FilesGone`: that is no failure of the disk, and the job cannot reach what has the same path by now.

Lives here: the fence, and which errors mean that the disk is lost. What a partition that went means for a job is the
job's business: where it is about several partitions, it goes on with the others (`unless_gone`).
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from threading import Lock
from typing import ParamSpec, TypeVar

from moldau.core.base.files import Buffer, Files, write_all
from moldau.core.log.names import TEMPORARY_SUFFIX

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")

# What may be over soon; any other error means that the disk, or what we had on it, is lost.
PASSING = frozenset(
    (errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EINTR, errno.EAGAIN)
)


class FilesGone(FileNotFoundError):
    """The files were deleted, moved or cut after the job was submitted."""


unless_gone = suppress(FilesGone)


def disk_is_lost(error: BaseException) -> bool:
    """Whether a worker's error means that the log directory cannot be used any more."""
    if isinstance(error, FilesGone):
        return False
    return not isinstance(error, OSError) or error.errno not in PASSING


class FencedFiles:
    """`Files` whose calls that name a path end with `fence`. Handles that are open stay usable.

    The lock makes a call and `fence` follow each other. It is never held during a sync, so the loop waits for one
    short call at most.
    """

    __slots__ = ("_files", "_lock", "gone")

    def __init__(self, files: Files) -> None:
        self._files = files
        self._lock = Lock()
        self.gone = False

    def fence(self) -> None:
        """Once this returns, no call reaches a path."""
        with self._lock:
            self.gone = True

    def _reach(
        self, call: Callable[Arguments, Result], *arguments: Arguments.args, **options: Arguments.kwargs
    ) -> Result:
        with self._lock:
            self._check()
            return call(*arguments, **options)

    def _check(self) -> None:
        if self.gone:
            raise FilesGone(errno.ENOENT, "the files were deleted, moved or cut meanwhile")

    # Calls that name a path.

    def open_append(self, path: str) -> int:
        return self._reach(self._files.open_append, path)

    def open_read(self, path: str) -> int:
        return self._reach(self._files.open_read, path)

    def open_write(self, path: str) -> int:
        return self._reach(self._files.open_write, path)

    def rename(self, source: str, target: str) -> None:
        self._reach(self._files.rename, source, target)

    def unlink(self, path: str) -> None:
        self._reach(self._files.unlink, path)

    def make_directory(self, path: str) -> None:
        self._reach(self._files.make_directory, path)

    def remove_directory(self, path: str) -> None:
        self._reach(self._files.remove_directory, path)

    def list(self, path: str) -> list[str]:
        return self._reach(self._files.list, path)

    def exists(self, path: str) -> bool:
        return self._reach(self._files.exists, path)

    def is_directory(self, path: str) -> bool:
        return self._reach(self._files.is_directory, path)

    def modified_ms(self, path: str) -> int:
        return self._reach(self._files.modified_ms, path)

    def space(self, path: str) -> tuple[int, int]:
        return self._reach(self._files.space, path)

    def filesystem_type(self, path: str) -> str:
        return self._reach(self._files.filesystem_type, path)

    def lock(self, path: str) -> int:
        return self._reach(self._files.lock, path)

    def read_file(self, path: str) -> bytes:
        handle = self.open_read(path)
        try:
            return self._files.pread(handle, self._files.size(handle), 0)
        finally:
            self._files.close(handle)

    def write_file(self, path: str, content: bytes) -> None:
        temporary = path + TEMPORARY_SUFFIX
        handle = self.open_write(temporary)
        try:
            self._files.truncate(handle, 0)
            write_all(self._files, handle, content, 0)
            self._files.sync_data(handle)
        finally:
            self._files.close(handle)
        self.rename(temporary, path)
        self.sync_directory(os.path.dirname(path))

    def sync_directory(self, path: str) -> None:
        self._check()
        try:
            self._files.sync_directory(path)
        except FileNotFoundError:
            self._check()  # it went during the call
            raise

    # Calls on open handles, and those about the machine.

    def close(self, handle: int) -> None:
        self._files.close(handle)

    def writev(self, handle: int, buffers: Sequence[Buffer]) -> int:
        return self._files.writev(handle, buffers)

    def pwrite(self, handle: int, data: Buffer, position: int) -> int:
        return self._files.pwrite(handle, data, position)

    def pread(self, handle: int, size: int, position: int) -> bytes:
        return self._files.pread(handle, size, position)

    def size(self, handle: int) -> int:
        return self._files.size(handle)

    def truncate(self, handle: int, size: int) -> None:
        self._files.truncate(handle, size)

    def preallocate(self, handle: int, size: int) -> None:
        self._files.preallocate(handle, size)

    def allocate(self, handle: int, size: int) -> None:
        self._files.allocate(handle, size)

    def sync_data(self, handle: int) -> None:
        self._files.sync_data(handle)

    def sync_filesystem(self, handle: int) -> None:
        self._files.sync_filesystem(handle)

    def drop_cached(self, handle: int) -> None:
        self._files.drop_cached(handle)

    def read_ahead(self, handle: int, size: int, position: int) -> None:
        self._files.read_ahead(handle, size, position)

    def boot_id(self) -> str:
        return self._files.boot_id()

    def filesystem_sync_reports_errors(self) -> bool:
        return self._files.filesystem_sync_reports_errors()
