"""The file operations that move a partition to another log directory. They run on a thread.

    <new root>/orders-0.4e1c...-future/     grows while the partition is served from the old directory
    <old root>/orders-0.77a0...-moved/      the old directory, once the copy is complete and synced

A move ends with three steps, and each step is synced before the next:

1. Complete the `-future` directory. After a crash here, startup deletes that directory.
2. Rename the old directory to `-moved`. After a crash here, startup finds no partition and undoes the rename.
3. Rename the `-future` directory to `orders-0`. After a crash here, startup deletes the `-moved` directory.

The partition is not written between steps 1 and 3, so both copies are identical.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from typing import NamedTuple

from moldau.core.base.errors import StorageError
from moldau.core.base.files import Files, OpenFile, unlink_all, write_all, writing
from moldau.core.base.options import MIB
from moldau.core.log.file_fencing import FilesGone

BLOCK = MIB


class FileRange(NamedTuple):
    """The range [start, end) of an open file, to be copied to the same position in `path`."""

    file: OpenFile
    path: str
    start: int
    end: int


class SmallFile(NamedTuple):
    """The first `size` bytes of a file, or all of them for -1."""

    source: str
    path: str
    size: int


class MoveRollbackFailed(StorageError):
    """A move failed halfway, and its renames could not be undone."""


class CopyRound(NamedTuple):
    """The files to copy in one pass of moving a partition to another log directory.

    `gone` lists the files from earlier passes that must be removed, because their originals were deleted.
    """

    pieces: Sequence[FileRange]
    small: Sequence[SmallFile]
    gone: Sequence[str] = ()


class FinalCopy(NamedTuple):
    """The work that ends a partition's move: the remaining files to copy, and the directories to rename.

    `contents` lists files to write from scratch.
    """

    rest: CopyRound
    contents: Sequence[tuple[str, bytes]]
    future: str
    old: str
    moved: str
    new: str


def copy_round(files: Files, what: CopyRound) -> None:
    """Copy and sync a set of a partition's files. May raise OSError.

    A byte range that starts at 0 replaces the target file.
    """
    unlink_all(files, what.gone)
    for piece in what.pieces:
        _write(files, piece.path, piece.start, piece)
    for source, path, size in what.small:
        content = files.read_file(source)
        _write(files, path, 0, content if size < 0 else content[:size])


def _write(files: Files, path: str, start: int, what: FileRange | bytes) -> None:
    """Write bytes or a range of another file to `path` at `start`, cut the file after them, and sync it."""
    with writing(files, path) as handle:
        if isinstance(what, bytes):
            end = write_all(files, handle, what, start)
        else:
            end = start
            while end < what.end:
                block = files.pread(what.file.handle, min(BLOCK, what.end - end), end)
                if not block:
                    raise OSError(errno.EIO, os.strerror(errno.EIO), path)
                end = write_all(files, handle, block, end)
        files.truncate(handle, end)
        files.sync_data(handle)


def complete_move(files: Files, what: FinalCopy) -> None:
    """Finish copying a partition to another log directory, and give the copy the partition's name.

    Raise OSError if the move failed and was undone, and MoveRollbackFailed if it could not be undone.

    Raise FilesGone if the partition was deleted meanwhile. The caller must then delete the directories that the move
    may have left behind: `what.future`, `what.moved` and `what.new`.
    """
    copy_round(files, what.rest)
    for path, content in what.contents:
        _write(files, path, 0, content)
    files.sync_directory(what.future)
    files.rename(what.old, what.moved)
    try:
        files.sync_directory(_root(what.old))
        files.rename(what.future, what.new)
        files.sync_directory(_root(what.new))
    except FilesGone:
        raise
    except OSError as error:
        try:
            if files.exists(what.new):
                files.rename(what.new, what.future)
            files.rename(what.moved, what.old)
        except OSError as second:
            raise MoveRollbackFailed(f"{what.old}: {error}; undoing the move failed too: {second}") from error
        raise


def _root(path: str) -> str:
    """Return the log directory that contains the partition directory `path`."""
    return path[: path.rindex("/")]
