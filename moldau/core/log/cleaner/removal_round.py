"""Removes the events of deleted streams from an event topic. This code runs in the cleaner process.

The stream index tells which segments have new deletion markers, and whether the markers are committed. It also tells
which segments have records of the deleted streams. Other segments are read in only two cases. A small neighbouring
segment is read to be merged. The first segment is read if it begins below the log's start offset.

Every batch keeps its header, even if all its records are removed. There are therefore no offset gaps between batches.
Producer state, transactions, leader epochs and the stream index all stay valid.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import groupby

from moldau.core.base.files import Files, OpenFile
from moldau.core.base.options import MIB
from moldau.core.log.cleaner.batch_filter import decompressed_records, without_records
from moldau.core.log.cleaner.job import CleanerJob, CleanerReport, GroupDone, RoundFailed
from moldau.core.log.cleaner.record_scan import scan_records
from moldau.core.log.cleaner.round import CleanerRound
from moldau.core.log.cleaner.segment_groups import SourceSegment, group_segments_by_size
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.conditional_append.run_file import DamagedIndex, Run
from moldau.core.log.conditional_append.version_index import VersionIndex
from moldau.core.log.segments.batch_scan import BASE_OFFSET, LAST_OFFSET_DELTA, RECORD_COUNT
from moldau.core.protocol.compression import MAX_DECOMPRESSED
from moldau.core.protocol.event_records import DELETED_VERSION

INDEX_MEMORY_BYTES = 32 * MIB
KEY_MEMORY = 160  # the estimated bytes of memory to track one deleted stream, without its key


def round_for(files: Files, job: CleanerJob, spent: Callable[[int], None]) -> CleanerRound:
    """Return the cleaner pass that the job asks for: compaction, or the removal of deleted streams."""
    return (RemovalRound if job.index_runs else CleanerRound)(files, job, spent)


class RemovalRound(CleanerRound):
    """Finds deletion markers in the uncleaned part of a log, and removes the records of those streams."""

    def run(self) -> Iterator[CleanerReport]:
        """Rewrite the segments that have events of deleted streams, and yield the reports for the broker."""
        job = self._job
        try:
            with ExitStack() as opened:
                index = self._open_index(opened)
                deleted, end_offset = self._deleted_streams(index)
                affected = self._segment_numbers(offset for key in deleted for offset in index.batch_offsets(key))
        except DamagedIndex as error:
            yield RoundFailed(str(error), corrupt=False, damaged_run=error.path)
            return
        if deleted and job.start_offset > job.segments[0].base_offset:
            affected.add(0)  # the index omits records below the start offset, so always check the first segment
        clean = partial(without_records, below=deleted, max_bytes=MAX_DECOMPRESSED)
        for group in self._groups(affected):
            replaces = self._rewrite(group, clean, self._aborted_transactions(group))
            yield GroupDone([segment.base_offset for segment in group], replaces)
        yield self._done(end_offset, min(1.0, len(deleted) * KEY_MEMORY / job.map_bytes))

    def _open_index(self, opened: ExitStack) -> VersionIndex:
        """Open the files of the stream index.

        Raise DamagedIndex if a file is damaged, or a merge has just deleted it.
        """
        index = VersionIndex(salt=bytes.fromhex(self._job.topic_id))
        memory = IndexMemory(INDEX_MEMORY_BYTES)
        for path in reversed(self._job.index_runs):
            try:
                file = OpenFile(self._files, self._files.open_read(path))
            except FileNotFoundError as error:
                raise DamagedIndex(path, "it is missing") from error
            opened.callback(file.release)
            index.older.append(Run(self._files, file, path, memory))
        return index

    def _deleted_streams(self, index: VersionIndex) -> tuple[dict[bytes, int], int]:
        """Return the offsets of the committed deletion markers by stream key, and the offset where the search ended.

        The search ends early if the markers do not fit into the job's memory limit.
        """
        deleted: dict[bytes, int] = {}
        free_bytes = self._job.map_bytes
        for offset, key in self._markers(index):
            if free_bytes <= 0:
                return deleted, offset
            head = index.head(key)
            if head is not None and (head.last, head.offset) == (DELETED_VERSION, offset):
                deleted[key] = offset
                free_bytes -= KEY_MEMORY + len(key)
        return deleted, self._job.upto

    def _markers(self, index: VersionIndex) -> Iterator[tuple[int, bytes]]:
        """Yield the offset and key of each deletion marker in the dirty range, including aborted markers."""
        job = self._job
        offsets = index.marker_offsets(job.first_dirty)
        wanted = next(offsets, job.upto)
        for segment in job.segments:
            end = self._ends[segment.base_offset]
            for batch, header in self._batches(segment) if wanted < end else ():
                if wanted > header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]:
                    continue
                content = decompressed_records(batch, header, MAX_DECOMPRESSED)
                for records in scan_records(content, header[RECORD_COUNT]):
                    for key, delta in zip(records.keys, records.deltas, strict=True):
                        offset = header[BASE_OFFSET] + delta
                        while wanted <= offset:
                            if wanted == offset and key is not None:
                                yield offset, key
                            wanted = next(offsets, job.upto)

    def _segment_numbers(self, offsets: Iterable[int]) -> set[int]:
        """Return the indexes of the job's segments that contain any of `offsets`."""
        bases = [segment.base_offset for segment in self._job.segments]
        return {bisect_right(bases, offset) - 1 for offset in offsets if bases[0] <= offset < self._job.upto}

    def _groups(self, affected: set[int]) -> Iterator[list[SourceSegment]]:
        """Yield the `affected` segments in groups, each of which is rewritten as one segment.

        A segment is merged with its predecessor if both fit into one segment. Otherwise small segments would pile up,
        because each run of the cleaner may roll the active segment before it is full.
        """
        job = self._job
        chosen = affected | {
            number - 1
            for number in affected
            if number and job.segments[number - 1].size + job.segments[number].size <= job.segment_bytes
        }
        for is_chosen, numbers in groupby(range(len(job.segments)), chosen.__contains__):
            if is_chosen:
                segments = [job.segments[number] for number in numbers]
                end = self._ends[segments[-1].base_offset]
                yield from group_segments_by_size(segments, job.segment_bytes, job.segment_index_bytes, end)
