"""Backup targets: a folder or a tar stream.

A backup into a folder uses hard links for closed segments where possible, either to the log directory or to an earlier
backup. The manifest is always written last. In a folder, all other files are synced before it.
"""

from __future__ import annotations

import errno
import io
import os
import shutil
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from typing import IO, Protocol, cast

from moldau.core.base.errors import StorageError
from moldau.core.base.files import OsFiles
from moldau.core.offline.backup.staging_area import BackupFile

MANIFEST = "moldau-backup.json"

CHUNK = 1 << 20

# Errors that mean copy_file_range is not available here.
_NO_RANGES = frozenset((errno.EXDEV, errno.ENOSYS, errno.EINVAL, errno.EOPNOTSUPP, errno.EPERM, errno.EBADF))


class BackupTarget(Protocol):
    """Receives a backup's files by their relative names. Any method may raise OSError."""

    def add(self, piece: BackupFile) -> int:
        """Add a file and return its size."""

    def write(self, name: str, content: bytes) -> None:
        """Add a file with this content."""

    def finish(self, manifest: bytes) -> None:
        """Write the manifest, which completes the backup."""


class FolderTarget:
    """Writes a backup into a new or empty folder.

    Unchanged segments can be hard-linked from `previous`, an earlier backup of the same node.
    """

    def __init__(self, path: str, previous: str | None = None) -> None:
        """Prepare an empty folder for a backup. Unchanged segments can be linked from the `previous` backup."""
        self.path = path
        self.copied = 0  # bytes copied rather than linked
        self._previous = previous
        if previous is not None and not os.path.exists(f"{previous}/{MANIFEST}"):
            raise StorageError(f"{previous} is not a backup: it has no {MANIFEST}")
        self._made = not os.path.isdir(path)
        names = [] if self._made else os.listdir(path)
        if MANIFEST in names:
            raise StorageError(f"{path} has a backup already: choose a new folder")
        if names:
            raise StorageError(f"{path} is not empty: choose a new folder, or delete it if it holds a failed backup")
        try:
            os.makedirs(path, mode=0o700, exist_ok=True)
        except OSError as error:
            raise StorageError(f"{path} cannot be created: {error.strerror}") from error

    def add(self, piece: BackupFile) -> int:
        """Add a file to the backup and return its size. An immutable file is hard-linked if possible."""
        target = self._place(piece.name)
        state = os.stat(piece.path)
        size = state.st_size if piece.size is None else piece.size
        if piece.settled:
            for source in filter(None, (piece.path, self._earlier(piece, state))):
                with suppress(OSError):  # linking fails across file systems; the file is then copied
                    os.link(source, target)
                    return size
        copy_file(piece.path, target, size)
        # Keep the modification time, so that the next backup can tell that the file is unchanged.
        os.utime(target, ns=(state.st_atime_ns, state.st_mtime_ns))
        self.copied += size
        return size

    def write(self, name: str, content: bytes) -> None:
        with open(self._place(name), "wb") as file:
            file.write(content)

    def finish(self, manifest: bytes) -> None:
        """Sync the backup's files, then write the manifest, which marks the backup as complete."""
        files = OsFiles()
        files.sync_tree(self.path)
        files.write_file(f"{self.path}/{MANIFEST}", manifest)

    def discard(self) -> None:
        """Delete an incomplete backup."""
        for name in os.listdir(self.path):
            path = f"{self.path}/{name}"
            shutil.rmtree(path, ignore_errors=True) if os.path.isdir(path) else os.unlink(path)
        if self._made:
            os.rmdir(self.path)

    def _place(self, name: str) -> str:
        """Return the full path for a file of the backup, and create its parent folders."""
        path = f"{self.path}/{name}"
        os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
        return path

    def _earlier(self, piece: BackupFile, state: os.stat_result) -> str | None:
        """Return the path of this file in the previous backup, if its size and modification time are the same."""
        if self._previous is None:
            return None
        path = f"{self._previous}/{piece.name}"
        try:
            previous = os.stat(path)
        except FileNotFoundError:
            return None
        return path if (previous.st_size, previous.st_mtime_ns) == (state.st_size, state.st_mtime_ns) else None


class _FailOnceStream:
    """Wraps a stream, and ignores all writes after one has failed.

    Otherwise, tarfile would raise the error again when it is garbage-collected and flushes its buffer.
    """

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream: IO[bytes] | None = stream

    def write(self, content: bytes) -> int:
        """Write to the stream. After one failure, ignore further writes, so that tarfile raises only once."""
        if self._stream is None:
            return len(content)
        try:
            written: int = self._stream.write(content)
        except BaseException:
            self._stream = None
            raise
        return written


class TarTarget:
    """A tar stream whose last member is the manifest."""

    def __init__(self, stream: IO[bytes]) -> None:
        place = cast(IO[bytes], _FailOnceStream(stream))
        self._tar = tarfile.open(fileobj=place, mode="w|", format=tarfile.PAX_FORMAT)  # noqa: SIM115

    def add(self, piece: BackupFile) -> int:
        with open(piece.path, "rb") as file:
            info = self._tar.gettarinfo(arcname=piece.name, fileobj=file)
            # Always store a regular file. The staged file is a hard link, but the file's other names are not in the
            # archive.
            info.type = tarfile.REGTYPE
            info.linkname = ""
            if piece.size is not None:
                info.size = piece.size
            self._tar.addfile(info, file)
        return info.size

    def write(self, name: str, content: bytes) -> None:
        info = tarfile.TarInfo(name)
        info.size = len(content)
        info.mode = 0o600
        self._tar.addfile(info, io.BytesIO(content))

    def finish(self, manifest: bytes) -> None:
        self.write(MANIFEST, manifest)
        self._tar.close()


def copy_file(source: str, target: str, size: int) -> None:
    """Copy the first `size` bytes of a file, sharing its blocks if the file system supports that."""
    with open(source, "rb") as reading, open(target, "xb") as writing:
        left = size
        while left:
            copied = _copy_range(reading.fileno(), writing.fileno(), left)
            if copied == 0:
                raise StorageError(
                    f"{source} has only {size - left} of {size} bytes: it was truncated during the backup"
                )
            left -= copied


def _copy_range(source: int, target: int, size: int) -> int:
    """Copy up to `size` bytes between two descriptors, and return how many were copied."""
    if hasattr(os, "copy_file_range"):
        try:
            return int(os.copy_file_range(source, target, min(size, 64 * CHUNK)))
        except OSError as error:
            if error.errno not in _NO_RANGES:
                raise
    content = os.read(source, min(size, CHUNK))
    view = memoryview(content)
    while view:
        view = view[os.write(target, view) :]
    return len(content)


def tar_files(stream: IO[bytes]) -> Iterator[tuple[str, IO[bytes]]]:
    """Yield the name and content of each file in a tar stream.

    Raise StorageError if the archive is incomplete. Also raise it for a link, or a path that leads outside the backup.
    """
    try:
        with tarfile.open(fileobj=stream, mode="r|*") as tar:
            for info in tar:
                parts = info.name.split("/")
                if info.isdir():
                    continue
                file = tar.extractfile(info) if info.isreg() else None
                if file is None or info.name.startswith("/") or ".." in parts:
                    raise StorageError(f"{info.name!r} does not belong in a backup")
                yield "/".join(part for part in parts if part != "."), file
    except tarfile.TarError as error:
        raise StorageError(f"Not a complete tar archive: {error}") from error
