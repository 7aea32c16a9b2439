"""Defines the file system interface for following files, implements it, and detects non-text files."""

from __future__ import annotations

import codecs
import errno
import os
import re
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple, Protocol

FileId = tuple[int, int]

COMPRESSED_NAMES = (".gz", ".xz", ".zst", ".bz2", ".lz4", ".lzma", ".zip", ".Z", ".tgz", ".7z")
_COMPRESSED_HEADS = (
    b"\x1f\x8b",
    b"\x1f\x9d",
    b"\xfd7zXZ\0",
    b"\x28\xb5\x2f\xfd",
    b"BZh",
    b"\x04\x22\x4d\x18",
    b"PK\x03\x04",
)
UTF_16 = {codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}
SAMPLE_BYTES = 4096
_CONTROLS = bytes(set(range(32)) - set(b"\a\b\t\n\v\f\r\x1b"))
_NULS = re.compile(rb"\0+")


class FileStat(NamedTuple):
    device: int
    inode: int
    size: int
    modified_ns: int
    kind: str  # "file", "directory" or "other"

    @property
    def id(self) -> FileId:
        return (self.device, self.inode)


class LogFiles(Protocol):
    """The file system calls for following files. They raise OSError if a file is missing or unreadable."""

    def list(self, path: str) -> list[str]:
        """Return the sorted names of a folder's entries."""

    def stat(self, path: str) -> FileStat: ...
    def open(self, path: str) -> int:
        """Open a file for reading, and return its descriptor."""

    def fstat(self, handle: int) -> FileStat: ...
    def pread(self, handle: int, size: int, position: int) -> bytes: ...
    def close(self, handle: int) -> None: ...


class OsLogFiles:
    """Implements `LogFiles` with the operating system's calls."""

    def list(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def stat(self, path: str) -> FileStat:
        status = file_stat(os.stat(path))
        # Follow links to files, but not links to directories, which could form a cycle.
        return status._replace(kind="other") if status.kind == "directory" and os.path.islink(path) else status

    def open(self, path: str) -> int:
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)

    def fstat(self, handle: int) -> FileStat:
        return file_stat(os.fstat(handle))

    def pread(self, handle: int, size: int, position: int) -> bytes:
        return os.pread(handle, size, position)

    def close(self, handle: int) -> None:
        os.close(handle)

    def resolve(self, path: str) -> str:
        """Return the path with all symbolic links resolved."""
        return os.path.realpath(path)

    def is_deleted(self, handle: int) -> bool:
        """Return whether an open file has been deleted."""
        return os.fstat(handle).st_nlink == 0

    def data_start(self, handle: int) -> int:
        """Return the offset after the hole at the start of a sparse file, or 0 if it cannot be determined."""
        try:
            return os.lseek(handle, 0, os.SEEK_DATA)
        except OSError as error:
            return os.fstat(handle).st_size if error.errno == errno.ENXIO else 0


@contextmanager
def open_file(files: LogFiles, path: str) -> Iterator[int]:
    """Yield a descriptor for reading a file, and close it afterwards."""
    handle = files.open(path)
    try:
        yield handle
    finally:
        files.close(handle)


def resolved(files: LogFiles, path: str) -> str:
    """Return the path with symbolic links resolved. In a simulated file system, return it unchanged."""
    return files.resolve(path) if isinstance(files, OsLogFiles) else path


def is_folder(files: LogFiles, path: str) -> bool:
    """Return whether a path is a folder or a symbolic link to a folder."""
    try:
        return files.stat(resolved(files, path)).kind == "directory"
    except OSError:
        return False


def why_not_text(data: bytes) -> str | None:
    """Classify a file by its first bytes, `data`. Return "compressed", "binary", or None for text."""
    if data.startswith(_COMPRESSED_HEADS):
        return "compressed"
    if b"\0" not in data[:SAMPLE_BYTES]:
        return None
    # A NUL does not prove that a file is binary: a log can have many after a crash or truncation. Count each run of
    # NULs as one control character.
    sample = _NULS.sub(b"\0", data.lstrip(b"\0")[:SAMPLE_BYTES])
    controls = len(sample) - len(sample.translate(None, _CONTROLS))
    return "binary" if controls > sample.count(b"\n") and controls * 20 > len(sample) else None


def file_stat(status: os.stat_result) -> FileStat:
    if stat.S_ISREG(status.st_mode):
        kind = "file"
    elif stat.S_ISDIR(status.st_mode):
        kind = "directory"
    else:
        kind = "other"
    return FileStat(status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, kind)
