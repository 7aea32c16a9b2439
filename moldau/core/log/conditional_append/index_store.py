"""Loads and incrementally saves the version index of a partition.

A round appends the keys that changed since the last one, a chunk at a time. A start replays only the log after the last
round, a few megabytes even after a crash. Occasionally a round writes all keys to a new file, so that the file stays
within a few times the size of the index.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial

from moldau.core.base.errors import Refusal
from moldau.core.base.executors import DoneCallback, Work
from moldau.core.base.files import Files
from moldau.core.base.options import KIB, MIB
from moldau.core.log.cleaner.transaction_metadata import COMMIT, marker_type
from moldau.core.log.conditional_append.claims import claims_of
from moldau.core.log.conditional_append.index_file import IndexChunk, encode_chunk, read_chunks
from moldau.core.log.conditional_append.version_index import NO_PRODUCER, VersionIndex
from moldau.core.log.file_names import TEMPORARY_SUFFIX, VERSIONS_FILE
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import write_at
from moldau.core.log.segments.batch_scan import BASE_OFFSET, LAST_OFFSET_DELTA
from moldau.core.protocol.batch import CONTROL, HEADER, HEADER_SIZE, TRANSACTIONAL

logger = logging.getLogger(__name__)

ROUND_BYTES = 8 * MIB  # of the log, since the last round
ROUND_KEYS = 16_384
CHUNK_KEYS = 2_048  # about a millisecond
SPARE_ENTRIES = 65_536  # of a file, beyond twice the index

SLICE_BYTES = 64 * KIB  # of the log, replayed at once
RECORD_BYTES = 64  # minimum size counted per record: compression does not make it faster
WINDOW_BYTES = MIB  # of the file, read at once

UNREAD = -1  # the file has not been read yet

InBackground = Callable[[Work, DoneCallback], None]


def apply_batch(index: VersionIndex, batch: bytes) -> None:
    """Apply a stored batch to the index. Raises CorruptData."""
    header = HEADER.unpack_from(batch)
    base_offset, _, _, _, _, attributes, delta, _, _, producer_id, _, _, _ = header
    if attributes & CONTROL:
        kind = marker_type(batch[HEADER_SIZE:])
        index.end(producer_id, base_offset + delta, commit=kind == COMMIT)
        return
    claims = claims_of(batch)
    if isinstance(claims, Refusal):  # written by a broker that does not know of versions
        logger.warning("the batch at offset %d has no versions: %s", base_offset, claims.message)
        return
    index.take(claims, base_offset, producer_id if attributes & TRANSACTIONAL else NO_PRODUCER)


class VersionIndexStore:
    """Persists one index. `in_background` runs file operations in order."""

    __slots__ = (
        "_anew",
        "_busy",
        "_directory",
        "_in_background",
        "_index",
        "_keys",
        "_left",
        "_log",
        "_position",
        "_replay_from",
        "_round_from",
        "_saved_bytes",
        "_stored",
        "_whole",
        "follows",
        "offset",
        "replayed",
    )

    def __init__(self, log: PartitionLog, index: VersionIndex, in_background: InBackground) -> None:
        self._log = log
        self._index = index
        self._in_background = in_background
        self._directory = log.directory  # where the file is
        self._position = 0  # in the file
        self._stored = 0  # entries in it
        self._replay_from = 0
        self.offset = UNREAD  # the offset up to which the index is loaded
        self.follows = False  # another broker leads, and the index may lack the newest records
        self.replayed = 0  # records, by `load`
        self._saved_bytes = log.appended_bytes
        self._busy = False
        self._keys: list[bytes] = []  # of this round
        self._left = 0  # how many of them are not saved yet
        self._round_from = 0
        self._whole = self._anew = False  # this round writes a new file, or the next one has to

    def load(self) -> int:
        """Load the index and return the number of replayed records. Blocks. Raises CorruptData, OSError."""
        for _ in self.load_slices():
            pass
        return self.replayed

    def load_slices(self) -> Iterator[None]:
        """Load the index, yielding every few milliseconds. Nothing may be appended meanwhile. Raises like `load`."""
        yield from self.read_slices()
        yield from self.replay_slices()

    def read_slices(self) -> Iterator[None]:
        """Load the saved entries. Raises like `load`."""
        log, index = self._log, self._index
        path = f"{log.directory}/{VERSIONS_FILE}"
        if log.files.exists(path):
            handle = log.files.open_read(path)
            try:
                size, window = log.files.size(handle), WINDOW_BYTES
                while self._position < size:
                    begin = self._position
                    for chunk in read_chunks(log.files.pread(handle, window, begin), log.end_offset):
                        index.load(chunk.entries)
                        self._position, self._replay_from = begin + chunk.end, chunk.replay_from
                        self._stored += len(chunk.entries)
                        yield
                    if self._position == begin:  # no more valid chunks, or one larger than the window
                        if window >= size - begin:
                            break
                        window = size - begin
            finally:
                log.files.close(handle)
            if self._position < size:
                _truncate(log.files, path, self._position)
        self.offset = self._replay_from

    def replay_slices(self, upto: int | None = None) -> Iterator[None]:
        """Replay the later records: all of them, or those below the written offset `upto`."""
        log, index = self._log, self._index
        index.start_offset = log.start_offset
        self.offset = max(self.offset, log.start_offset)
        left = SLICE_BYTES
        while self.offset < (log.end_offset if upto is None else upto):
            written = log.written_offset if upto is None else upto
            for batch in log.batches(self.offset, written):
                header = HEADER.unpack_from(batch)
                apply_batch(index, batch)
                following = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] + 1
                self.replayed += following - self.offset
                self.offset = following
                index.settle(following)
                left -= max(len(batch), RECORD_BYTES * (header[LAST_OFFSET_DELTA] + 1))
                if left <= 0:
                    left = SLICE_BYTES
                    yield
            if upto is None and log.written_offset < log.end_offset:
                yield  # the previous leader's last records are not written yet
            elif self.offset < written:
                return  # compaction took the newest records

    def file_deleted(self) -> None:
        """A truncation deleted the file, so the next round must write all keys."""
        self._left = 0
        self._index.changed.update(dict.fromkeys(self._keys))
        self._anew = True

    def save_some(self) -> None:
        """Save a chunk of the changes if a round is due. It is cheap; call it for each append."""
        if self._busy:
            return
        log, index = self._log, self._index
        if not self._left:
            little = log.appended_bytes - self._saved_bytes < ROUND_BYTES and len(index.changed) < ROUND_KEYS
            if little and self._directory == log.directory:  # the file is not moved with its partition
                return
            self._begin_round()
        self._save_chunk()

    def _begin_round(self) -> None:
        log, index = self._log, self._index
        self._saved_bytes = log.appended_bytes
        self._round_from = index.replay_from(self.offset if self.follows else log.written_offset)
        moved = self._directory != log.directory
        self._whole = moved or self._anew or self._stored > 2 * len(index) + SPARE_ENTRIES
        self._anew = False
        if self._whole:
            self._directory = log.directory
            self._position = self._stored = 0
        self._keys = index.take_changed(whole=self._whole)
        self._left = len(self._keys)

    def _save_chunk(self) -> None:
        log, index = self._log, self._index
        start = len(self._keys) - self._left
        keys = self._keys[start : start + CHUNK_KEYS]
        entries = index.to_save(keys)
        self._left -= len(keys)
        replay_from = self._replay_from if self._left else self._round_from
        content = encode_chunk(IndexChunk(log.written_offset, replay_from, entries))
        path = f"{self._directory}/{VERSIONS_FILE}"
        target = path + TEMPORARY_SUFFIX if self._whole else path
        name = path if self._whole and not self._left else None
        self._busy = True
        self._stored += len(entries)
        work = partial(_write, log, target, self._position, content, name)
        self._in_background(work, partial(self._saved, replay_from, len(content)))

    def _saved(self, replay_from: int, size: int, _: object, failure: BaseException | None) -> None:
        self._busy = False
        if failure is None:
            self._position += size
            self._replay_from = replay_from
            if not self._left:
                self._keys = []
            elif not self._log.offline:
                self._save_chunk()
            return
        if not self._log.deleted:
            logger.warning("%s: saving the key versions is postponed: %s", self._log.directory, failure)
        self._left = 0
        self._index.changed.update(dict.fromkeys(self._keys))
        self._anew = self._whole  # an unfinished new file starts over


def _truncate(files: Files, path: str, size: int) -> None:
    """Drop the chunks that refer to lost records, whose offsets may be reused."""
    handle = files.open_write(path)
    try:
        files.truncate(handle, size)
        files.sync_data(handle)
    finally:
        files.close(handle)


def _write(log: PartitionLog, path: str, position: int, content: bytes, name: str | None) -> None:
    """Write a chunk, and rename the file to `name` once it is complete. Runs on a thread."""
    files: Files = log.files
    if log.deleted:  # a directory with its old name is another log's
        raise FileNotFoundError(path)
    write_at(files, path, position, content)
    if name is not None:
        files.rename(path, name)
