"""Writes a compacted segment and its indexes as `.cleaned` files next to the originals.

Nothing reads these files before `SegmentSwap` renames them, and a starting broker deletes any that are left. The files
and their directory entries are synced when `finish` returns.
"""

from __future__ import annotations

from moldau.core.base.files import Files, write_all, writing
from moldau.core.base.options import MIB
from moldau.core.log.file_names import (
    CLEANED_SUFFIX,
    INDEX_SUFFIX,
    LOG_SUFFIX,
    TIME_INDEX_SUFFIX,
    TRANSACTION_INDEX_SUFFIX,
    segment_file,
)
from moldau.core.log.producer_state.transaction_index import AbortedTransaction, encode_aborted
from moldau.core.log.segments.indexes import OffsetIndex, TimeIndex
from moldau.core.protocol.batch import NO_TIMESTAMP

# Sync in small steps: one large sync at the end would delay all other syncs.
SYNC_BYTES = MIB // 2


class CleanedSegment:
    """A compacted segment that is being written. All methods may raise OSError."""

    def __init__(self, files: Files, directory: str, base_offset: int, index_interval_bytes: int, buffer: int) -> None:
        """Prepare to write the compacted segment that starts at `base_offset`."""
        self._files = files
        self._directory = directory
        self._base_offset = base_offset
        self._interval = index_interval_bytes
        self._buffer_bytes = buffer
        self._pieces: list[bytes] = []
        self._pending = 0
        self._unsynced = 0
        self._indexed = 0
        self._index = bytearray()
        self._times = bytearray()
        self._last_timestamp = NO_TIMESTAMP
        self.size = 0
        self.max_timestamp = NO_TIMESTAMP
        self.max_timestamp_offset = base_offset
        self._handle = -1
        self.discard()  # an earlier attempt may have left files behind
        self._handle = self._files.open_write(self._path(LOG_SUFFIX))

    def add(self, batch: bytes, last_offset: int, max_timestamp: int) -> int:
        """Buffer and index one batch. Return the number of bytes written if the buffer was flushed, otherwise 0."""
        position = self.size
        if max_timestamp > self.max_timestamp:
            self.max_timestamp = max_timestamp
            self.max_timestamp_offset = last_offset
        if position - self._indexed > self._interval:
            self._index += OffsetIndex.layout.pack(last_offset - self._base_offset, position)
            self._add_time()
            self._indexed = position
        self._pieces.append(batch)
        self._pending += len(batch)
        self.size = position + len(batch)
        return self._write() if self._pending >= self._buffer_bytes else 0

    def finish(self, aborted: list[AbortedTransaction]) -> int:
        """Write the rest and the indexes, sync everything, and return the bytes written."""
        written = self._write()
        self._files.sync_data(self._handle)
        self._files.close(self._handle)
        self._handle = -1
        if self.max_timestamp != NO_TIMESTAMP:
            self._add_time()
        self._write_small(INDEX_SUFFIX, bytes(self._index))
        self._write_small(TIME_INDEX_SUFFIX, bytes(self._times))
        if aborted:
            self._write_small(TRANSACTION_INDEX_SUFFIX, encode_aborted(aborted))
        self._files.sync_directory(self._directory)
        return written + len(self._index) + len(self._times)

    def discard(self) -> None:
        """Close the file and remove what was written."""
        if self._handle >= 0:
            self._files.close(self._handle)
            self._handle = -1
        for suffix in (LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TRANSACTION_INDEX_SUFFIX):
            path = self._path(suffix)
            if self._files.exists(path):
                self._files.unlink(path)

    def _add_time(self) -> None:
        """Add an entry to the time index if the largest timestamp has grown since the last entry."""
        if self.max_timestamp > self._last_timestamp:
            self._last_timestamp = self.max_timestamp
            self._times += TimeIndex.layout.pack(self.max_timestamp, self.max_timestamp_offset - self._base_offset)

    def _write(self) -> int:
        """Write the buffered batches to the file and return their size in bytes."""
        content = b"".join(self._pieces)
        self._pieces = []
        self._pending = 0
        position = self.size - len(content)
        write_all(self._files, self._handle, content, position)
        self._unsynced += len(content)
        if self._unsynced >= SYNC_BYTES:
            self._files.sync_data(self._handle)
            self._unsynced = 0
        return len(content)

    def _write_small(self, suffix: str, content: bytes) -> None:
        """Write and sync the index file that has the given suffix."""
        with writing(self._files, self._path(suffix)) as handle:
            write_all(self._files, handle, content, 0)
            self._files.sync_data(handle)

    def _path(self, suffix: str) -> str:
        return f"{self._directory}/{segment_file(self._base_offset, suffix)}{CLEANED_SUFFIX}"
