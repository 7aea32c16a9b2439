"""Compacts one log: builds the offset map, then rewrites the segments group by group.

This code runs in the cleaner process. It writes new files next to the segments and never changes the log itself.
Compaction stops before the segment where an open transaction begins, because that transaction may still abort.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator
from functools import partial

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files, reading
from moldau.core.base.options import KIB
from moldau.core.log.cleaner.batch_filter import (
    CleanedBatch,
    CleaningParams,
    clean_batch,
    decompressed_records,
    index_batch,
    track_transactions,
)
from moldau.core.log.cleaner.cleaned_segment import CleanedSegment
from moldau.core.log.cleaner.job import CleanerJob, CleanerReport, GroupDone, RoundDone
from moldau.core.log.cleaner.offset_map import OffsetMap
from moldau.core.log.cleaner.segment_groups import SourceSegment, group_segments_by_size
from moldau.core.log.cleaner.transaction_metadata import CleanedTransactionMetadata
from moldau.core.log.file_names import LOG_SUFFIX, TRANSACTION_INDEX_SUFFIX, segment_file
from moldau.core.log.producer_state.abort_scan import AbortCheck, AbortScan
from moldau.core.log.producer_state.transaction_index import AbortedTransaction, decode_aborted
from moldau.core.log.segments.batch_scan import (
    ATTRIBUTES,
    BASE_OFFSET,
    LAST_OFFSET_DELTA,
    LENGTH,
    MAGIC_BYTE,
    BatchHeader,
)
from moldau.core.log.segments.damage import DamagedSegment
from moldau.core.protocol.batch import HEADER, HEADER_SIZE, LENGTH_FROM, MAGIC, TRANSACTIONAL
from moldau.core.protocol.compression import MAX_DECOMPRESSED

IO_BYTES_MIN = 64 * KIB


class CleanerRound:
    """Performs one round of compaction of one log.

    Call `run` once; it may raise OSError or CorruptData. `spent` is called with the size of each read and write.
    """

    def __init__(self, files: Files, job: CleanerJob, spent: Callable[[int], None]) -> None:
        self._files = files
        self._job = job
        self._spent = spent
        self._io_bytes = max(job.io_bytes, IO_BYTES_MIN)
        bases = [segment.base_offset for segment in job.segments]
        self._ends = dict(zip(bases, [*bases[1:], job.upto], strict=False))
        self._aborted: list[AbortedTransaction] = []
        self._may_have_aborts = False
        self._read = self._kept = self._before = self._after = 0
        self._tombstones = 0

    def run(self) -> Iterator[CleanerReport]:
        """Compact the log. Yield a report for each group of segments once it is synced, and a final report."""
        job = self._job
        self._aborted = self._aborted_transactions(job.segments)
        upto, offset_map = self._index()
        if self._aborted or self._may_have_aborts:
            self._check_aborted_transactions()
        end_offset = max(offset_map.latest + 1, job.first_dirty)
        if offset_map.latest < 0 and upto > job.first_dirty and offset_map.count:
            raise CorruptData(f"a batch has more than {offset_map.capacity} keys: raise log.cleaner.dedupe.buffer.size")
        segments = [segment for segment in job.segments if segment.base_offset < end_offset]
        rules = CleaningParams(
            job.now_ms, job.delete_retention_ms, upto, job.producers, MAX_DECOMPRESSED, job.keeps_deletions
        )
        transactions = CleanedTransactionMetadata(self._aborted)

        def clean(batch: bytes, header: BatchHeader) -> CleanedBatch:
            return clean_batch(batch, header, offset_map, transactions, rules)

        if offset_map.latest >= 0:
            for group in group_segments_by_size(segments, job.segment_bytes, job.segment_index_bytes, upto):
                transactions.kept = []  # the function `clean` fills this list
                replaces = self._rewrite(group, clean, transactions.kept)
                yield GroupDone([segment.base_offset for segment in group], replaces)
        yield self._done(end_offset, offset_map.count / offset_map.capacity)

    def _done(self, end_offset: int, map_used: float) -> RoundDone:
        """Return the final report of this round, with the counts of records and bytes."""
        return RoundDone(
            end_offset=end_offset,
            records_read=self._read,
            records_kept=self._kept,
            bytes_before=self._before,
            bytes_after=self._after,
            map_used=map_used,
            tombstones_kept=self._tombstones,
        )

    def _aborted_transactions(self, segments: list[SourceSegment]) -> list[AbortedTransaction]:
        """Read the aborted transactions from the transaction indexes of `segments`."""
        aborted: list[AbortedTransaction] = []
        for segment in segments:
            path = self._path(segment, TRANSACTION_INDEX_SUFFIX)
            if self._files.exists(path):
                aborted += decode_aborted(self._files.read_file(path))
        return aborted

    def _check_aborted_transactions(self) -> None:
        """Raise DamagedSegment if the transaction indexes disagree with the markers in the log.

        With a wrong index entry, compaction would remove committed records or keep aborted records.
        """
        start = min([self._job.first_dirty, *(entry.first_offset for entry in self._aborted)])
        markers = AbortScan(start)
        entries = AbortCheck(self._aborted)
        for segment in self._job.segments:
            if self._ends[segment.base_offset] <= start:
                continue
            for batch, header in self._batches(segment):
                if header[ATTRIBUTES] & TRANSACTIONAL:
                    marker = markers.add(header, partial(decompressed_records, batch, header, MAX_DECOMPRESSED))
                    if marker is not None and (problem := entries.problem(marker)):
                        raise DamagedSegment(f"{self._job.directory}: {problem}; run `moldau log repair`")

    def _index(self) -> tuple[int, OffsetMap]:
        """Build the offset map. Return the end of the cleanable range and the map."""
        job = self._job
        upto = self._job.upto
        offset_map = OffsetMap(job.map_bytes, job.map_load, upto - job.first_dirty)
        first_open = self._fill(offset_map, upto)
        if first_open is None:
            return upto, offset_map
        # A transaction is still open, so build the map again and stop at the segment where that transaction began.
        # Earlier transactions may continue past that segment. That is harmless: their markers are in this job's
        # segments, so it is known whether they committed.
        bases = [segment.base_offset for segment in job.segments]
        upto = max(bases[max(bisect_right(bases, first_open) - 1, 0)], job.first_dirty)
        del offset_map  # free the first map now, because two maps do not fit into memory
        offset_map = OffsetMap(job.map_bytes, job.map_load, upto - job.first_dirty)
        if upto > job.first_dirty:  # otherwise the transaction began in the first dirty segment
            self._fill(offset_map, upto)
        return upto, offset_map

    def _fill(self, offset_map: OffsetMap, upto: int) -> int | None:
        """Add the keys of the dirty range to the map. Return where the oldest open transaction begins, or None.

        Once the map is full, later batches are read only to learn how the open transactions end.
        """
        job = self._job
        # Leave out transactions that were aborted before the dirty range. Otherwise the next transaction of the same
        # producer would wrongly count as aborted.
        transactions = CleanedTransactionMetadata(
            entry for entry in self._aborted if entry.last_offset >= job.first_dirty
        )
        full = False
        for segment in job.segments:
            following = self._ends[segment.base_offset]
            if following <= job.first_dirty or segment.base_offset >= upto:
                continue
            for batch, header in self._batches(segment):
                if header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] < job.first_dirty:
                    continue
                if full:
                    track_transactions(batch, header, transactions, MAX_DECOMPRESSED)
                else:
                    full = not index_batch(batch, header, offset_map, transactions, job.first_dirty, MAX_DECOMPRESSED)
                self._may_have_aborts |= transactions.saw_abort
                if full and transactions.first_open is None:
                    self._may_have_aborts = True  # the unread rest of this segment may have abort markers
                    return None
            if not full:
                # Mark the whole segment as indexed, even if an earlier round has removed the records at its last
                # offsets.
                offset_map.latest = max(offset_map.latest, following - 1)
        return transactions.first_open

    def _rewrite(
        self,
        group: list[SourceSegment],
        clean: Callable[[bytes, BatchHeader], CleanedBatch],
        aborted: list[AbortedTransaction],
    ) -> bool:
        """Write the cleaned batches of `group` to one new segment, with `aborted` as its transaction index.

        Return False, and discard the new segment, if it equals the original.
        """
        job = self._job
        changed = len(group) > 1
        target = CleanedSegment(
            self._files, job.directory, group[0].base_offset, job.index_interval_bytes, self._io_bytes
        )
        try:
            for segment in group:
                for batch, header in self._batches(segment):
                    cleaned = clean(batch, header)
                    self._read += cleaned.read
                    self._kept += cleaned.kept
                    self._tombstones += cleaned.tombstones
                    if cleaned.content is not batch and cleaned.content != batch:
                        changed = True
                    if cleaned.content:
                        last_offset = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]
                        if written := target.add(cleaned.content, last_offset, cleaned.max_timestamp):
                            self._spent(written)
            self._before += sum(segment.size for segment in group)
            self._after += target.size
            if changed:
                self._spent(target.finish(aborted))
        except BaseException:
            target.discard()
            raise
        if not changed:
            target.discard()
        return changed

    def _batches(self, segment: SourceSegment) -> Iterator[tuple[bytes, BatchHeader]]:
        """Yield each batch of the segment with its header. Raise DamagedSegment at an invalid batch."""
        path = self._path(segment, LOG_SUFFIX)
        least = segment.base_offset
        end = self._ends[segment.base_offset]
        with reading(self._files, path) as handle:
            position = 0
            chunk = b""
            begin = 0
            while position < segment.size:
                if len(chunk) - begin < HEADER_SIZE:
                    chunk = self._chunk(handle, position, segment.size, self._io_bytes)
                    begin = 0
                    if len(chunk) < HEADER_SIZE:
                        raise DamagedSegment(f"{path} ends within a batch")
                header: BatchHeader = HEADER.unpack_from(chunk, begin)
                size = header[LENGTH] + LENGTH_FROM
                if header[MAGIC_BYTE] != MAGIC or size < HEADER_SIZE or position + size > segment.size:
                    raise DamagedSegment(f"{path}: no complete batch of version {MAGIC} at byte {position}")
                if not least <= header[BASE_OFFSET] <= header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] < end:
                    raise DamagedSegment(f"{path}: offset {header[BASE_OFFSET]} at byte {position} is out of order")
                least = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] + 1
                if len(chunk) - begin < size:
                    chunk = self._chunk(handle, position, segment.size, max(size, self._io_bytes))
                    begin = 0
                    if len(chunk) < size:
                        raise DamagedSegment(f"{path} ends within a batch")
                yield chunk[begin : begin + size], header
                begin += size
                position += size

    def _chunk(self, handle: int, position: int, end: int, size: int) -> bytes:
        """Read up to `size` bytes at `position`, stopping at `end`, and count them towards the I/O limit."""
        chunk = self._files.pread(handle, min(size, end - position), position)
        self._spent(len(chunk))
        return chunk

    def _path(self, segment: SourceSegment, suffix: str) -> str:
        return f"{self._job.directory}/{segment_file(segment.base_offset, suffix)}"
