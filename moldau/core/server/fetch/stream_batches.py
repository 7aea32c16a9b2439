"""Reads the batches that contain given offsets, which may be scattered over a log.

Each batch is verified as it is read: its checksum must match, and its offset must continue the previous batch. The
usual verification of old segments works on whole ranges, and would read far more than these batches.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from moldau.core.base.options import KIB
from moldau.core.log.log_reader import LogReader
from moldau.core.log.segments.batch_scan import BASE_OFFSET, CHECKSUM, LAST_OFFSET_DELTA, LENGTH, MAGIC_BYTE
from moldau.core.log.segments.damage import DamagedSegment
from moldau.core.log.segments.indexes import IndexEntry, OffsetIndex
from moldau.core.log.segments.log_segment import FileSlice, LogSegment
from moldau.core.net.send_queue import is_cached
from moldau.core.protocol.batch import CRC_FROM, HEADER, HEADER_SIZE, LENGTH_FROM, MAGIC, checksum

SEGMENTS_MAX = 16  # the most segments in one read, which keeps them all open
WINDOW = 8 * KIB  # the read size: the usual distance between two index entries, plus one batch
PAGE_ENTRIES = 512
SCAN_ON_LOOP_MAX = 256 * KIB

_ENTRY = OffsetIndex.layout


class WouldBlock(Exception):
    """The read would block the event loop, and must continue in a worker thread."""


class BatchRead:
    """Reads the batches that contain a list of offsets. `done` counts the offsets read so far.

    Create and `release` it on the event loop. `run` may be called on any thread.
    """

    def __init__(self, offsets: Iterable[tuple[LogReader, int]], bytes_max: int) -> None:
        """Open the segments and look up the index entries, which can raise OSError.

        Each offset is paired with the log or downloaded chunk that contains it.
        """
        self.done = 0
        self._bytes_left = bytes_max
        self._batches: dict[int, bytes] = {}  # by base offset
        self._segments: dict[LogSegment, _SegmentReader] = {}
        self._wanted: list[tuple[_SegmentReader, IndexEntry | None, int]] = []
        try:
            for log, offset in offsets:
                segment = log.segment_of(offset)
                reader = self._segments.get(segment)
                if reader is None:
                    if len(self._segments) == SEGMENTS_MAX:
                        break
                    reader = self._segments[segment] = _SegmentReader(log, segment)
                self._wanted.append((reader, reader.index_entry(segment.offsets, offset), offset))
        except BaseException:
            self.release()
            raise

    def run(self, *, may_block: bool) -> None:
        """Read batches in the given order up to the size limit, but at least one batch.

        Raise WouldBlock if a read would block and `may_block` is false. A failed read raises CorruptData or OSError.
        """
        for reader, entry, offset in self._wanted[self.done :]:
            base_offset, batch = reader.batch_at(offset, entry, may_block)
            if base_offset not in self._batches:
                if self._batches and len(batch) > self._bytes_left:
                    return
                self._batches[base_offset] = batch
                self._bytes_left -= len(batch)
            self.done += 1

    def records(self) -> bytes:
        """Return the batches that were read, in offset order and without duplicates."""
        return b"".join([self._batches[offset] for offset in sorted(self._batches)])

    def release(self) -> None:
        while self._segments:
            self._segments.popitem()[1].release()


class _SegmentReader:
    """Reads batches from a segment, ignoring later appends. Only `batch_at` may run on another thread."""

    def __init__(self, log: LogReader, segment: LogSegment) -> None:
        self._files = log.files
        self._path = segment.path()
        self._base_offset = segment.base_offset
        self._size = segment.size
        self._file = segment.borrow_file()
        self._probe = FileSlice(self._file, 0, 0)
        self._index_path = segment.offsets.path
        self._index_handle: int | None = None
        self._pages: dict[int, bytes] = {}
        self._window = b""
        self._window_start = 0
        self._latest = (0, 0, b"")  # base offset, next offset and bytes of the batch that was read last
        self._after_latest = 0  # the position of the batch after it

    def release(self) -> None:
        """Release the segment and index files that this reader holds open."""
        self._probe.release()
        self._file.release()
        if self._index_handle is not None:
            self._files.close(self._index_handle)

    def index_entry(self, index: OffsetIndex, offset: int) -> IndexEntry | None:
        """Return the last index entry at or before `offset`.

        Unlike `index.floor`, this reuses one open file and its pages for many lookups.
        """
        count = index.flushed
        last = index.last
        if last is not None and last[0] <= offset:
            return last
        relative = offset - self._base_offset
        if not count or self._entry(count - 1)[0] < relative:
            return index.floor(offset)
        after = bisect_right(range(count), relative, key=lambda number: self._entry(number)[0])
        if not after:
            return None
        relative, position = self._entry(after - 1)
        return self._base_offset + relative, position

    def _entry(self, number: int) -> tuple[int, ...]:
        """Return the relative offset and position of an index entry, reading its page if necessary."""
        page_number, within = divmod(number, PAGE_ENTRIES)
        page = self._pages.get(page_number)
        if page is None:
            if self._index_handle is None:
                self._index_handle = self._files.open_read(self._index_path)
            size = PAGE_ENTRIES * _ENTRY.size
            # Pad a truncated index. The padded entries do not match the log, so they are ignored later.
            page = self._files.pread(self._index_handle, size, page_number * size).ljust(size, b"\x7f")
            self._pages[page_number] = page
        return _ENTRY.unpack_from(page, within * _ENTRY.size)

    def batch_at(self, offset: int, entry: IndexEntry | None, may_block: bool) -> tuple[int, bytes]:
        """Find and verify the batch that contains `offset`, and return its base offset and bytes."""
        base_offset, next_offset, batch = self._latest
        if base_offset <= offset < next_offset:
            return base_offset, batch
        if batch and next_offset <= offset and (entry is None or entry[1] <= self._after_latest):
            position = self._after_latest
            expected = next_offset
        else:
            position, expected = self._scan_start(entry, may_block)
        give_up = position + SCAN_ON_LOOP_MAX
        while True:
            header = self._header(position, may_block)
            if header is None or header[BASE_OFFSET] != expected or expected > offset:
                raise DamagedSegment(f"{self._path}: at byte {position}: no valid batch at offset {expected}")
            size = header[LENGTH] + LENGTH_FROM
            expected = expected + header[LAST_OFFSET_DELTA] + 1
            if offset < expected:
                break
            position += size
            if position > give_up and not may_block:
                raise WouldBlock
        start = self._load(position, size, may_block)
        batch = self._window[start : start + size]
        if checksum(batch[CRC_FROM:]) != header[CHECKSUM]:
            raise DamagedSegment(f"{self._path}: at byte {position}: the batch does not match its checksum")
        self._latest = (header[BASE_OFFSET], expected, batch)
        self._after_latest = position + size
        return header[BASE_OFFSET], batch

    def _scan_start(self, entry: IndexEntry | None, may_block: bool) -> tuple[int, int]:
        """Return the file position and base offset at which to start scanning for a batch.

        Without an index entry that matches the log, the scan starts at the beginning of the segment.
        """
        if entry is not None:
            header = self._header(entry[1], may_block)
            if header is not None and header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] == entry[0]:
                return entry[1], header[BASE_OFFSET]
        return 0, self._base_offset

    def _header(self, position: int, may_block: bool) -> tuple[int, ...] | None:
        """Return the batch header at a file position, or None if there is no plausible header."""
        if not 0 <= position <= self._size - HEADER_SIZE:
            return None
        start = self._load(position, HEADER_SIZE, may_block)
        header = HEADER.unpack_from(self._window, start)
        fits = HEADER_SIZE <= header[LENGTH] + LENGTH_FROM <= self._size - position
        return header if fits and header[MAGIC_BYTE] == MAGIC and header[LAST_OFFSET_DELTA] >= 0 else None

    def _load(self, position: int, size: int, may_block: bool) -> int:
        """Load a range of the file into the read buffer if needed, and return its start in that buffer."""
        start = position - self._window_start
        if start >= 0 and start + size <= len(self._window):
            return start
        probe = self._probe
        probe.position, probe.length = position, min(max(size, WINDOW), self._size - position)
        if not may_block and not is_cached(probe, position):
            raise WouldBlock
        self._window = probe.read()
        self._window_start = position
        if len(self._window) < size:
            raise DamagedSegment(f"{self._path}: the file ends within the batch at byte {position}")
        return 0
