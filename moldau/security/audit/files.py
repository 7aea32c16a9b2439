"""Writes the audit log's files, in the layout that `journal.py` defines. All file operations here are blocking."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.core.base.files import IOV_MAX, Files, reading
from moldau.security.audit.journal import LINE_MAX, AuditFileEnd, AuditWrite, end_of, first_sequence


class AuditFiles:
    """Appends to the audit files in one directory, and deletes the oldest files when they exceed `bytes_max`."""

    def __init__(self, files: Files, directory: str, bytes_max: int) -> None:
        self._files = files
        self._directory = directory
        self._bytes_max = bytes_max
        self._name = ""
        self._handle = -1

    def end(self) -> AuditFileEnd:
        """Return how the newest audit file ends, so that the log can continue.

        Create the directory if it is missing. Raise OSError if a file operation fails.
        """
        self._files.make_directory(self._directory)
        for name in reversed(self._names()):
            with reading(self._files, self._path(name)) as handle:
                size = self._files.size(handle)
                tail = self._files.pread(handle, LINE_MAX, max(0, size - LINE_MAX))
            if b"\n" in tail or size > LINE_MAX:
                return end_of(name, size, tail)
            # Skip a file without a complete line. The next write reuses its name and overwrites the partial line.
        return AuditFileEnd()

    def write(self, writes: Sequence[AuditWrite]) -> None:
        """Write the lines and sync them. After an OSError, the same writes can safely be retried."""
        for write in writes:
            if write.name != self._name:
                self._open(write.name)
            if self._files.size(self._handle) > write.position:  # remove what a failed attempt has written
                self._files.truncate(self._handle, write.position)
            for start in range(0, len(write.lines), IOV_MAX):
                self._append(b"".join(write.lines[start : start + IOV_MAX]))
            self._files.sync_data(self._handle)

    def close(self) -> None:
        if self._handle >= 0:
            self._files.close(self._handle)
        self._name = ""
        self._handle = -1

    def _append(self, data: bytes) -> None:
        left = memoryview(data)
        while left:
            left = left[self._files.writev(self._handle, [left]) :]

    def _open(self, name: str) -> None:
        self.close()
        self._handle = self._files.open_append(self._path(name))
        self._name = name
        self._files.sync_directory(self._directory)
        self._remove_oldest()

    def _remove_oldest(self) -> None:
        sizes = {name: self._size(name) for name in self._names()}
        total = sum(sizes.values())
        for name, size in sizes.items():
            if total <= self._bytes_max or name == self._name:
                return
            self._files.unlink(self._path(name))
            total -= size

    def _size(self, name: str) -> int:
        with reading(self._files, self._path(name)) as handle:
            return self._files.size(handle)

    def _names(self) -> list[str]:
        """Return the names of the audit files, oldest first."""
        return [name for name in self._files.list(self._directory) if first_sequence(name) is not None]

    def _path(self, name: str) -> str:
        return f"{self._directory}/{name}"
