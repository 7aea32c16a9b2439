r"""The snapshot file: the state of one partition of a table or of a join's table, on local disk.

A restart then reads the changelog from the snapshot's offset instead of from the beginning.

    magic     8 bytes
    blocks    each: its length (u64) and the CRC-32C of its data (u32), both big-endian, then the data
      first   the `SnapshotFileHeader`, in msgpack
      others  the rows, each block an Arrow file
    end       a block of length 0

If the store has spilled to disk, the header names a directory next to the file, which holds hard links to the store's
database. The magic is then MOLDSNP2 instead of MOLDSNP1. Older releases reject that magic, and so cannot mistake the
rows in the file for the whole state.

A snapshot is written to a temporary file, synced and renamed, so a crash leaves the old or the new one intact.
Checksums detect later corruption.
"""

from __future__ import annotations

import io
import os
import struct
from collections.abc import Callable, Iterable, Iterator
from threading import get_ident
from typing import NamedTuple

import google_crc32c
import msgspec
import polars as pl

from moldau.core.base.files import Buffer, Files, reading, write_all
from moldau.streams.state.disk_store import DiskStore
from moldau.streams.state.state_dir import TEMPORARY

_MAGIC = b"MOLDSNP1"
_SPILLED_MAGIC = b"MOLDSNP2"
_BLOCK = struct.Struct(">QI")
_BLOCK_BYTES = 2 << 20  # The approximate size of a block. It limits the memory that is needed to write a snapshot.


class SnapshotFileHeader(msgspec.Struct, frozen=True, omit_defaults=True):
    """Describes the state in a snapshot file.

    `offset` is where to resume reading the changelog. `times` is the table's encoded checkpoint (its state other than
    rows), or empty. `last_record` is a fingerprint of the changelog record before `offset`. The fingerprint is empty if
    that record was removed, or if an older release wrote the file.
    """

    topic: str
    partition: int
    topic_id: bytes
    offset: int
    shape: str
    times: bytes
    taken_ms: int
    spilled: str = ""
    last_record: str = ""
    epoch: int = -1  # the leader epoch of the record before `offset`, if known


class PendingSnapshot(NamedTuple):
    """State that is about to be saved.

    `frames` returns the rows in memory, and may be called on another thread. `disk` holds the rows that were spilled to
    disk. If both have a key, the row from `frames` is used.
    """

    offset: int
    shape: str
    times: bytes
    frames: Callable[[], Iterable[pl.DataFrame]]
    disk: DiskStore | None = None


class LoadedSnapshot(NamedTuple):
    """A snapshot that can be restored.

    `frames` yields the rows. Each loop over it may read the file again. `spilled` is the directory with the rows that
    were spilled to disk, if any.
    """

    offset: int
    times: bytes
    frames: Iterable[pl.DataFrame]
    spilled: str = ""


class CorruptStateSnapshot(Exception):
    """A snapshot file is corrupt or incomplete."""


_header = msgspec.msgpack.Decoder(SnapshotFileHeader)


def save(files: Files, path: str, header: SnapshotFileHeader, frames: Iterable[pl.DataFrame]) -> None:
    """Replace the snapshot at `path`. On OSError the old one stays and no temporary file is left."""
    # The name is unique, because another process may be saving the same snapshot.
    temporary = f"{path}.{os.getpid()}-{get_ident()}{TEMPORARY}"
    handle = files.open_write(temporary)
    try:
        try:
            files.truncate(handle, 0)
            position = write_all(files, handle, _SPILLED_MAGIC if header.spilled else _MAGIC, 0)
            position = _write_block(files, handle, msgspec.msgpack.encode(header), position)
            for frame in pieces(frames):
                position = _write_block(files, handle, frame.write_ipc(None, compression="lz4").getbuffer(), position)
            write_all(files, handle, _BLOCK.pack(0, 0), position)
            files.sync_data(handle)
        finally:
            files.close(handle)
        files.rename(temporary, path)
    except BaseException:
        files.unlink(temporary)
        raise
    files.sync_directory(os.path.dirname(path))


def load(files: Files, path: str) -> tuple[SnapshotFileHeader, Iterator[pl.DataFrame]]:
    """Return a snapshot's header and a lazy iterator over its rows.

    Both this call and the iterator may raise CorruptStateSnapshot or OSError.
    """
    blocks = _blocks(files, path)
    try:
        header = _header.decode(next(blocks))
    except (StopIteration, msgspec.MsgspecError) as error:
        raise CorruptStateSnapshot(f"its header is invalid: {error}") from None
    return header, (pl.read_ipc(io.BytesIO(block)) for block in blocks)


def verify(files: Files, path: str) -> None:
    """Check all checksums of a snapshot.

    Raise CorruptStateSnapshot if the file is damaged, and OSError if it cannot be read.
    """
    for _ in _blocks(files, path):
        pass


def pieces(frames: Iterable[pl.DataFrame]) -> Iterator[pl.DataFrame]:
    """Split and combine frames, so that each has about _BLOCK_BYTES. The row order may change."""
    small: list[pl.DataFrame] = []
    gathered = 0
    for frame in frames:
        size = int(frame.estimated_size())
        if size > _BLOCK_BYTES:
            yield from frame.iter_slices(max(1, frame.height * _BLOCK_BYTES // size))
        elif frame.height:
            small.append(frame)
            gathered += size
        if gathered > _BLOCK_BYTES:
            yield pl.concat(small)
            small = []
            gathered = 0
    if small:
        yield pl.concat(small)


def _write_block(files: Files, handle: int, data: Buffer, position: int) -> int:
    position = write_all(files, handle, _BLOCK.pack(len(data), google_crc32c.value(bytes(data))), position)
    return write_all(files, handle, data, position)


def _blocks(files: Files, path: str) -> Iterator[bytes]:
    """Yield the data blocks of a snapshot file. Raise CorruptStateSnapshot if one is damaged or truncated."""
    with reading(files, path) as handle:
        if files.pread(handle, len(_MAGIC), 0) not in (_MAGIC, _SPILLED_MAGIC):
            raise CorruptStateSnapshot("its magic bytes are wrong")
        position, size = len(_MAGIC), files.size(handle)
        while True:
            head = files.pread(handle, _BLOCK.size, position)
            position += _BLOCK.size
            length, checksum = _BLOCK.unpack(head) if len(head) == _BLOCK.size else (size, 0)
            if position + length > size:
                raise CorruptStateSnapshot("it is truncated")
            if not length and not checksum:
                return
            data = files.pread(handle, length, position)
            if google_crc32c.value(data) != checksum:
                raise CorruptStateSnapshot(f"the checksum at byte {position} does not match")
            yield data
            position += length
