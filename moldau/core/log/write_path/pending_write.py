"""Writes one partition's buffered appends to its files, and rolls a failed write back.

The functions touch only files, so they can run on the loop or on the write thread.
"""

from __future__ import annotations

import errno
import os
from dataclasses import dataclass
from typing import NamedTuple

from moldau.core.base.errors import StorageError
from moldau.core.base.files import IOV_MAX, Buffer, Files
from moldau.core.base.options import KIB
from moldau.core.log.file_fencing import FencedFiles, ignore_files_gone
from moldau.core.log.file_names import LOCK_FILE, PARTITION_FILE
from moldau.core.log.producer_state.state_manager import ProducerUndo
from moldau.core.log.recovery.checkpoint_files import encode_partition_metadata, replace_unsynced
from moldau.core.log.segments.log_segment import LogSegment

# Joining many small buffers before a write is faster than passing them separately. For 200 buffers of about 85 bytes,
# the write took 16 us instead of 25 us.
JOIN_PIECES = 16
JOIN_BYTES = 128 * KIB


@dataclass(slots=True, eq=False, repr=False)
class SegmentWrite:
    """The buffers to append to one segment's file at `position`."""

    segment: LogSegment
    position: int
    pieces: list[Buffer]
    size: int


class WriteTarget(NamedTuple):
    """What a write needs to know about its log."""

    files: FencedFiles  # the file access that the write thread uses
    topic_id: bytes
    empty: bool  # the log was never written, so its directory may not exist yet


class PendingWrite:
    """The buffered appends of one log, with their undo data. `parts` has an entry for each segment written to."""

    __slots__ = ("batches", "end_offset", "mark", "parts", "size", "source", "undo")

    def __init__(
        self,
        source: WriteTarget,
        parts: list[SegmentWrite],
        end_offset: int,
        mark: tuple[int, int],
        undo: list[ProducerUndo],
    ) -> None:
        self.source = source
        self.parts = parts
        self.end_offset = end_offset
        self.mark = mark
        self.undo = undo
        self.size = sum(part.size for part in parts)
        self.batches = sum(len(part.pieces) for part in parts) // 2


class PausedWrite(PendingWrite):
    """An empty write that pauses a log's real writes, by making it look as if a write were in progress."""

    __slots__ = ()

    def __init__(self, source: WriteTarget, written_offset: int) -> None:
        super().__init__(source, [], written_offset, (-1, 0), [])


class WriteRollbackFailed(StorageError):
    """A write failed and could not be rolled back, so the log directory must go offline."""


def write_pending(files: Files, run: PendingWrite) -> None:
    """Write a log's buffered appends to its segment files. After an OSError, roll the files back and re-raise.

    Raise WriteRollbackFailed if the rollback fails too.
    """
    try:
        for part in run.parts:
            segment = part.segment
            if segment.file is None:
                _make_directory(files, run.source, segment, first=part is run.parts[0])
            handle = segment.opened(files).handle
            if segment.preallocation is not None:
                segment.preallocation.write(part.pieces, part.position)
            else:
                _write(files, handle, part.pieces, part.size)
    except OSError as error:
        roll_back_write(files, run, error)
        raise


def _make_directory(files: Files, source: WriteTarget, segment: LogSegment, *, first: bool) -> None:
    """Create the partition's directory and its topic id file, if this is the log's first write.

    Raise FileNotFoundError if the disk may have been unmounted. There are two signs of that: the directory is missing
    although the log was written before, or the lock file in its parent directory is missing.
    """
    path = f"{segment.directory}/{PARTITION_FILE}"
    if files.exists(path):
        return
    if not files.exists(segment.directory):
        root = segment.directory[: segment.directory.rindex("/")]
        if not (first and source.empty) or not files.exists(f"{root}/{LOCK_FILE}"):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), segment.directory)
        files.make_directory(segment.directory)
    replace_unsynced(files, path, encode_partition_metadata(source.topic_id))


def coalesce(pieces: list[Buffer], size: int) -> list[Buffer]:
    """Join many small buffers if that makes the write cheaper."""
    return [b"".join(pieces)] if len(pieces) > JOIN_PIECES and size < JOIN_BYTES else pieces


def _write(files: Files, handle: int, pieces: list[Buffer], size: int) -> None:
    """Append all of `pieces` to the file, continuing after partial writes."""
    pieces = coalesce(pieces, size)
    for start in range(0, len(pieces), IOV_MAX):
        group = pieces[start : start + IOV_MAX]
        _write_rest(files, handle, group, files.writev(handle, group))


def _write_rest(files: Files, handle: int, pieces: list[Buffer], written: int) -> None:
    """Write the rest of `pieces`, whose first `written` bytes are already in the file."""
    rest = list(pieces)
    while rest:
        while rest and written >= len(rest[0]):
            written -= len(rest.pop(0))
        if not rest:
            return
        if written:
            rest[0] = memoryview(rest[0])[written:]
        written = files.writev(handle, rest)


def roll_back_write(files: Files, run: PendingWrite, error: OSError) -> None:
    """Undo the partial write `run`, which failed with `error`. Raise WriteRollbackFailed if that fails too."""
    try:
        with ignore_files_gone:
            for part in reversed(run.parts):
                path = part.segment.path()
                if not files.exists(path):
                    continue
                if part.segment.file is not None:  # a file that could not be opened needs no truncation
                    files.truncate(part.segment.file.handle, part.position)
                # Delete the segments that this write created; the log drops them too.
                if part is not run.parts[0]:
                    files.unlink(path)
    except OSError as second:
        raise WriteRollbackFailed(
            f"{run.parts[0].segment.directory}: {error}; truncating the partial write failed too: {second}"
        ) from error
