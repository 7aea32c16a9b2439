"""A partition's files brought into another log directory: what a worker does of it.

Lives here: copying, and the renames at the end. When which is done is `moving.py`'s.

    <new root>/orders-0.4e1c...-future/     grows while the partition is served from its old place
    <old root>/orders-0.77a0...-moved/      the old place, from the moment on in which the new one is whole and synced

Crash story, each step is on the disk before the next:

    1  the future directory is whole          a start removes it; nothing else has changed
    2  orders-0 -> ...-moved, in the old root  a start finds the partition nowhere, and gives `-moved` its name back
    3  ...-future -> orders-0, in the new one  a start finds it there, and removes `-moved`

Nothing is written to the partition between 1 and 3, so both places hold the same.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from typing import NamedTuple

from moldau.core.base.errors import StorageError
from moldau.core.base.files import Files, OpenFile, unlink_all, write_all
from moldau.core.base.options import MIB
from moldau.core.log.fencing import FilesGone

BLOCK = MIB


class Piece(NamedTuple):
    """The bytes from `start` to `end` of an open file, for the same place in the file at `path`."""

    file: OpenFile
    path: str
    start: int
    end: int


class SmallFile(NamedTuple):
    """The first `size` bytes of a file, or all of them for -1."""

    source: str
    path: str
    size: int


class HalfMoved(StorageError):
    """A rename failed, and so did taking the one before it back."""


class Round(NamedTuple):
    """What is copied in one go. `gone`: files that the log no longer has."""

    pieces: Sequence[Piece]
    small: Sequence[SmallFile]
    gone: Sequence[str] = ()


class Arrival(NamedTuple):
    """The last step: the rest of the files, and the names. `contents`: files that are written anew."""

    rest: Round
    contents: Sequence[tuple[str, bytes]]
    future: str
    old: str
    moved: str
    new: str


def copy(files: Files, what: Round) -> None:
    """Copy and sync. A piece from 0 on replaces what its file held. Raises OSError."""
    unlink_all(files, what.gone)
    for piece in what.pieces:
        _write(files, piece.path, piece.start, piece)
    for source, path, size in what.small:
        content = files.read_file(source)
        _write(files, path, 0, content if size < 0 else content[:size])


def _write(files: Files, path: str, start: int, what: Piece | bytes) -> None:
    handle = files.open_write(path)
    try:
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
    finally:
        files.close(handle)


def arrive(files: Files, what: Arrival) -> None:
    """Make the copy whole, and give it the partition's name. Raises OSError, and all is as before; or HalfMoved.

    Raises FilesGone where the partition was deleted meanwhile: all three names are to be removed then.
    """
    copy(files, what.rest)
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
            raise HalfMoved(f"{what.old}: {error}; taking the move back: {second}") from error
        raise


def _root(path: str) -> str:
    return path[: path.rindex("/")]
