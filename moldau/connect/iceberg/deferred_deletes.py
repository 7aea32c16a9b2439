"""Keeps pyiceberg from deleting files during a commit.

pyiceberg deletes the manifests of a commit that the catalog rejects. But a gateway may have repeated the request, and
the catalog then rejects the repetition of a commit that it has applied. Those manifests are part of the table.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from pyiceberg.io import FileIO, InputFile, OutputFile
from pyiceberg.table import Table


@contextmanager
def deferred_deletes(table: Table, paths: set[str]) -> Iterator[None]:
    """Add each file that pyiceberg wants to delete to `paths`, and keep the file."""
    files = table.io
    table.io = _KeepingFileIO(files, paths)
    try:
        yield
    finally:
        table.io = files


class _KeepingFileIO(FileIO):
    """Reads and writes through another FileIO, and only records deletions."""

    def __init__(self, files: FileIO, paths: set[str]) -> None:
        super().__init__(files.properties)
        self._files = files
        self._paths = paths

    def new_input(self, location: str) -> InputFile:
        return self._files.new_input(location)

    def new_output(self, location: str) -> OutputFile:
        return self._files.new_output(location)

    def delete(self, location: str | InputFile | OutputFile) -> None:
        self._paths.add(location if isinstance(location, str) else location.location)
