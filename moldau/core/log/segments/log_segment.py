"""One log segment: a file of batches with its indexes, and slices of it for readers."""

from __future__ import annotations

import logging

import google_crc32c

from moldau.core.base.files import Files, OpenFile, reading
from moldau.core.log.config import LogConfig
from moldau.core.log.file_names import (
    INDEX_SUFFIX,
    LOG_SUFFIX,
    TIME_INDEX_SUFFIX,
    TRANSACTION_INDEX_SUFFIX,
    segment_file,
)
from moldau.core.log.producer_state.transaction_index import TransactionIndex
from moldau.core.log.segments.batch_scan import (
    BASE_OFFSET,
    LAST_OFFSET_DELTA,
    MAGIC_BYTE,
    MAX_TIMESTAMP,
    PREFIX,
    BatchScan,
)
from moldau.core.log.segments.damage import DamagedSegment
from moldau.core.log.segments.indexes import OffsetIndex, TimeIndex
from moldau.core.log.segments.preallocation import Preallocation
from moldau.core.log.segments.segment_verification import PendingCheck, SegmentVerification
from moldau.core.protocol.batch import HEADER, HEADER_SIZE, LENGTH_FROM, MAGIC, NO_TIMESTAMP

logger = logging.getLogger(__name__)


class FileSlice:
    """`length` bytes at `position` of an open file; the last batch may be partial. Its creator must `release` it."""

    __slots__ = ("file", "length", "position", "unverified")

    def __init__(self, file: OpenFile, position: int, length: int) -> None:
        """Refer to a byte range of an open segment file. The file stays open until the slice is released."""
        file.references += 1
        self.file = file
        self.position = position
        self.length = length
        self.unverified: PendingCheck | None = None  # if set, `verify` must run before the slice is served

    def __len__(self) -> int:
        return self.length

    @property
    def handle(self) -> int:
        return self.file.handle

    def verify(self) -> None:
        """Verify the bytes that this process has not checked yet. This blocks, and raises CorruptData on damage."""
        if self.unverified is not None:
            self.unverified.check(self.file._files, self.file.handle)

    def end_before(self, broken_at: int, path: str) -> None:
        """Cut the slice before the damage at `broken_at`. If nothing is left, release it and raise DamagedSegment."""
        if broken_at <= self.position:
            self.release()
            raise DamagedSegment(f"{path}: corrupt from byte {broken_at} on")
        self.length = min(self.length, broken_at - self.position)

    def mark_verified(self) -> None:
        self.unverified = None

    def retain(self) -> None:
        self.file.references += 1

    def release(self) -> None:
        """Drop one reference to the file. The slice must not be read once all references are dropped."""
        self.file.release()

    def read(self) -> bytes:
        """Return the bytes of the slice. This blocks if they are not in the page cache, and may raise OSError."""
        return self.file._files.pread(self.file.handle, self.length, self.position)

    def drop_partial_batch(self, batches_max: int) -> None:
        """Cut a partial last batch off the slice. Give up after `batches_max` batch headers. May raise OSError."""
        whole = 0
        for _ in range(batches_max):
            prefix = self.file._files.pread(self.file.handle, PREFIX.size, self.position + whole)
            if len(prefix) < PREFIX.size or (size := PREFIX.unpack(prefix)[1] + LENGTH_FROM) < HEADER_SIZE:
                return
            if whole + size > self.length:
                self.length = whole or self.length
                return
            whole += size


class LogSegment:
    """A file of batches from `base_offset` on. `size` counts written bytes, not buffered ones."""

    __slots__ = (
        "_files",
        "aborted",
        "base_offset",
        "directory",
        "durable",
        "file",
        "first_timestamp",
        "max_timestamp",
        "max_timestamp_offset",
        "offsets",
        "preallocation",
        "size",
        "suffix",
        "times",
        "verification",
    )

    def __init__(self, files: Files, directory: str, base_offset: int, suffix: str = "") -> None:
        self._files = files
        self.directory = directory
        self.base_offset = base_offset
        self.suffix = suffix  # .cleaned or .swap during a swap
        self.size = 0
        self.verification: SegmentVerification | None = None  # tracks which bytes are verified; None if all are trusted
        self.durable = False  # whether the file's directory entry has been synced
        self.file: OpenFile | None = None
        self.preallocation: Preallocation | None = None  # if set, all appends go through it
        self.offsets = OffsetIndex(files, directory, self._name(INDEX_SUFFIX), base_offset)
        self.times = TimeIndex(files, directory, self._name(TIME_INDEX_SUFFIX), base_offset)
        self.aborted = TransactionIndex(files, self.offsets)
        self.max_timestamp = NO_TIMESTAMP
        self.max_timestamp_offset = base_offset
        self.first_timestamp = NO_TIMESTAMP

    def path(self, suffix: str = LOG_SUFFIX) -> str:
        return f"{self.directory}/{self._name(suffix)}"

    def _name(self, suffix: str) -> str:
        return segment_file(self.base_offset, suffix + self.suffix)

    def rename(self, suffix: str, files: Files) -> None:
        """Replace the extra suffix of the segment's files with `suffix`, such as `.swap`. May raise OSError.

        The log file is renamed last.
        """
        for kind in (TIME_INDEX_SUFFIX, INDEX_SUFFIX, TRANSACTION_INDEX_SUFFIX, LOG_SUFFIX):
            path = self.path(kind)
            if files.exists(path):
                files.rename(path, path.removesuffix(self.suffix) + suffix)
        self.suffix = suffix
        self._relocate_indexes()

    def relocate(self, directory: str) -> None:
        """Point the segment at its synced copy in `directory`. An empty segment may have no file there yet."""
        self.close()
        self.directory = directory
        self._relocate_indexes()
        self.durable = self.size > 0

    def _relocate_indexes(self) -> None:
        self.offsets.relocate(self.directory, self._name(INDEX_SUFFIX))
        self.times.relocate(self.directory, self._name(TIME_INDEX_SUFFIX))

    def measure(self) -> None:
        """Load the size, indexes and largest timestamp from the files of a complete segment. May raise OSError."""
        with reading(self._files, self.path()) as handle:
            self.size = self._files.size(handle)
        self.durable = True
        self.aborted.load()
        if self.offsets.load() and self.times.load() and self.times.last is not None:
            self.max_timestamp, self.max_timestamp_offset = self.times.last

    def opened(self, files: Files | None = None) -> OpenFile:
        """Return the log file, opening or creating it if necessary. May raise OSError.

        If `files` is given, the file is opened through it. The write thread passes a `FencedFiles`, so that the event
        loop can stop the thread from opening or creating files.
        """
        file = self.file
        if file is None:
            file = self.file = OpenFile(self._files, (files or self._files).open_append(self.path()))
        return file

    def borrow_file(self) -> OpenFile:
        """Return the open log file, which the caller must release. May raise OSError.

        If it was not open, it is opened just for the caller.
        """
        file = self.file
        if file is None:
            # The file is open only briefly, so it does not count towards the limit on open segments.
            return OpenFile(self._files, self._files.open_read(self.path()))
        file.retain()
        return file

    def close(self) -> None:
        """Release the handle; outstanding slices keep it open."""
        file = self.file
        self.file = None
        if file is not None:
            file.release()

    def roll_ms(self, config: LogConfig) -> int:
        """Return the maximum time between the segment's first and last record. A later record causes a roll.

        The jitter is derived from the segment's path, so it stays the same after a restart.
        """
        roll_ms = config.segment_ms
        if "compact" in config.cleanup_policy:
            roll_ms = min(roll_ms, config.max_compaction_lag_ms)  # only closed segments can be compacted
        if config.segment_jitter_ms:
            roll_ms -= google_crc32c.value(self.path().encode()) % min(config.segment_jitter_ms, roll_ms)
        return roll_ms

    def find(self, offset: int, end: int) -> int | None:
        """Return the position of the first batch that ends at or after `offset`, or None.

        Only the bytes below `end` are searched. An index entry that does not match the log is ignored. Raise
        DamagedSegment at an invalid batch, and OSError if the file cannot be read.
        """
        entry = self.offsets.floor(offset)
        if entry is not None and entry[1] >= self.size:  # the entry points to a batch that is not written yet
            entry = self.offsets.last_below(self.size, 1)
        start = 0
        if entry is not None:
            if self._fits(entry):
                start = entry[1]
            else:
                logger.warning("%s: the index entry %s does not match the log", self.path(), entry)
        scan = self._scan(start, end)
        for position, _, header in scan:
            if header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] >= offset:
                return position
        if scan.problem is not None:
            raise DamagedSegment(f"{self.path()}: at byte {scan.position}: {scan.problem}")
        return None

    def end_offset(self) -> int | None:
        """Return the offset after the segment's last batch, or None if the file ends with an invalid batch.

        A closed file stays closed. May raise OSError.
        """
        entry = self.offsets.last
        file = self.borrow_file()
        try:
            start = entry[1] if entry is not None else 0
            scan = BatchScan(self._files, file.handle, start, self.size, check=False, next_offset=self.base_offset)
            for _ in scan:
                pass
        finally:
            file.release()
        return scan.next_offset if scan.problem is None else None

    def _fits(self, entry: tuple[int, int]) -> bool:
        """Return whether an entry of the offset index matches the batch that it points to."""
        last_offset, position = entry
        content = self._files.pread(self.opened().handle, HEADER_SIZE, position)
        if len(content) < HEADER_SIZE:
            return False
        header = HEADER.unpack(content)
        return bool(header[MAGIC_BYTE] == MAGIC and header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] == last_offset)

    def _scan(self, start: int, end: int) -> BatchScan:
        return BatchScan(self._files, self.opened().handle, start, end, check=False)

    def reload_first_timestamp(self) -> None:
        """Read the first batch's timestamp, from which `segment.ms` counts."""
        self.first_timestamp = NO_TIMESTAMP
        for _, _, header in self._scan(0, self.size):
            self.first_timestamp = header[MAX_TIMESTAMP]
            return
