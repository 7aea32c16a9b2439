"""Loads one partition's log after a clean shutdown or a crash. It blocks.

Below the checkpoint, the batches are complete and indexed, and a producer snapshot covers them. From the checkpoint on,
the header, offset order and CRC of every batch are verified. The log is truncated at the first invalid batch, which
results from an interrupted write or from data that never reached the disk. Index entries, leader epochs and producer
state are rebuilt from the verified batches. After a clean shutdown, the checkpoint is the log end.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files, reading, unlink_all
from moldau.core.base.options import INT_MAX, LONG_MAX
from moldau.core.log.cleaner.segment_swap import complete_interrupted_swaps
from moldau.core.log.file_names import (
    EPOCHS_FILE,
    FIRST_COPY_FILE,
    INDEX_SUFFIX,
    LOG_SUFFIX,
    METADATA_TOPIC,
    NEW_SUFFIX,
    PARTITION_FILE,
    REMOTE_START_FILE,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    TEMPORARY_SUFFIX,
    TIME_INDEX_SUFFIX,
    TRANSACTION_INDEX_SUFFIX,
    parse_segment_file,
    segment_paths,
    snapshot_path,
)
from moldau.core.log.leader_epoch_cache import LeaderEpochCache
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state import transactions
from moldau.core.log.recovery.checkpoint_files import decode_epochs, decode_partition_metadata
from moldau.core.log.recovery.header_check import HeaderCheck
from moldau.core.log.recovery.segment_list import SegmentSizes, lost_segments
from moldau.core.log.remote.start_file import read_remote_start
from moldau.core.log.segments.batch_scan import (
    BASE_OFFSET,
    LAST_OFFSET_DELTA,
    LEADER_EPOCH,
    MAX_TIMESTAMP,
    PRODUCER_ID,
    SCAN_CHUNK,
    BatchHeader,
    BatchScan,
)
from moldau.core.log.segments.damage import DamageKind, keep_original, missing_records
from moldau.core.log.segments.log_segment import LogSegment
from moldau.core.log.segments.preallocation import is_preallocated
from moldau.core.log.segments.segment_verification import SegmentVerification
from moldau.core.protocol.batch import NO_TIMESTAMP

logger = logging.getLogger(__name__)

INDEX_SUFFIXES = (INDEX_SUFFIX, TIME_INDEX_SUFFIX, TRANSACTION_INDEX_SUFFIX)
_LEFTOVERS = (TEMPORARY_SUFFIX, NEW_SUFFIX, ".deleted", ".cleaned")


@dataclass(slots=True)
class RecoveryStats:
    """The bytes that recovery scanned and truncated."""

    scanned: int = 0
    truncated: int = 0


class CheckpointedOffsets(NamedTuple):
    """The offsets that the directory's checkpoint files record for one log."""

    clean: bool  # the broker was shut down cleanly, so no scan is needed
    point: int  # everything below was completely written
    synced: int  # everything below is on the disk
    start_offset: int | None
    cleaned: int = 0  # everything below was compacted
    own: bool = False  # this process has already written or verified the whole log
    listed: SegmentSizes | None = None  # the segments of a compacted log at the last shutdown


class LogLoader:
    """Loads one log from the disk. Call `prepare` once, then `load` once.

    After a crash, most of the time goes into waiting for the disk. Preparing all logs before loading any lets the disk
    read ahead for all of them at once.
    """

    def __init__(self, files: Files, log: PartitionLog, hints: CheckpointedOffsets) -> None:
        self._files = files
        self._log = log
        self._point = LONG_MAX if hints.clean else hints.point
        self._synced = hints.synced
        self._settled = max(hints.synced, hints.cleaned)
        self._trusted_below = hints.point if hints.point > hints.synced else 0  # no CRC checks below this offset
        self._clean = hints.clean
        self._own = hints.own
        self._start_offset = hints.start_offset
        self._remote_start: tuple[int, int] | None = None  # the earliest offset and the local start offset
        self._epochs = LeaderEpochCache()
        self._replayed_to = 0
        self._snapshot = -1  # the offset of the snapshot that the producers were loaded from
        self._found: dict[str, list[int]] = {}
        self._segments: list[LogSegment] = []
        self._from_disk: LogSegment | None = None  # the segment whose cached pages were dropped
        self._start = 0  # the file position where the scan of that segment starts
        self._cleaned = hints.cleaned
        self._listed = hints.listed if hints.clean else None
        self._checks_losses = not hints.own and log.topic != METADATA_TOPIC  # the quorum checks its own log
        # The base offsets of the segments that have lost records. Their indexes still describe these records.
        self._lost_segments: list[int] = []
        self._headers = HeaderCheck()
        self.result = RecoveryStats()

    def prepare(self) -> None:
        """List the log's segments, and prefetch the bytes that `load` will verify. May raise OSError."""
        log = self._log
        self._list_directory()
        segments = [LogSegment(self._files, log.directory, base) for base in self._found[LOG_SUFFIX]]
        for segment in segments:
            with reading(self._files, segment.path()) as handle:
                segment.size = self._files.size(handle)
            segment.durable = segment.size > 0  # for an empty file, assume that the directory entry is unsynced
        segments = self._drop_below_start(segments) or [LogSegment(self._files, log.directory, self._start_offset or 0)]
        # Offsets below the first segment need no recovery.
        self._point = max(self._point, segments[0].base_offset)
        self._load_epochs(segments)
        self._segments = segments
        last = segments[-1]
        if not self._clean and not self._own and last.size and last.base_offset <= self._point:
            self._from_disk = last
            self._files.drop_cached(last.opened().handle)
            self._start = self._load_indexes(last, self._point)
            self._files.read_ahead(last.opened().handle, min(last.size - self._start, SCAN_CHUNK), self._start)

    def close(self) -> None:
        for segment in self._segments:
            segment.close()

    def load(self, silent_before_ms: int) -> RecoveryStats:
        """Recover the log, and return how much was scanned and truncated. May raise OSError.

        The log's producers expire if it was last written before `silent_before_ms`.
        """
        log = self._log
        segments = self._segments
        first = next((n for n, s in enumerate(segments[1:], 1) if s.base_offset > self._point), len(segments)) - 1
        for segment in segments[: first if self._clean else max(first - 1, 0)]:
            self._load_sealed(segment)
        if first and not self._clean:
            # The previous segment may have rolled just after the checkpoint, and so lack its final index entries.
            before = segments[first - 1]
            scan = self._rebuild(before, self._load_indexes(before, LONG_MAX), check=False)
            if scan.problem is not None:
                self._trim_preallocation(before, scan, segments[first].base_offset)
            self._seal(before)
        first_written = self._epochs.entries[0][1] if self._epochs.entries else LONG_MAX
        end, segments = self._scan(segments, first)
        self._finish(segments, end)
        if self._checks_losses:
            self._find_losses(max(first_written, self._start_offset or 0, *self._remote_start or ()))
        for segment in log.segments:
            segment.verification = SegmentVerification(segment.size, log.mark_damaged) if segment.size else None
        last = log.segments[-1]
        if last.size and self._files.modified_ms(last.path()) < silent_before_ms:
            log.producers.expire_all()
        return self.result

    def _find_losses(self, expected_start: int) -> None:
        """Mark records as missing if the checkpoints or indexes show that the log once had them."""
        log = self._log
        log.restore_damage()
        log.replica.mark_recovered(-1 if self._clean else log.end_offset)
        if log.end_offset < self._synced:
            log.mark_missing(missing_records(DamageKind.TAIL, log.end_offset, self._synced))
        doubt = self._headers.damage(log.end_offset) if log.end_offset > self._settled else None
        # Report nothing for a new replica that had not caught up yet. Its gaps may come from compaction, and it is
        # copied from the leader again anyway.
        if doubt is not None and not self._files.exists(f"{log.directory}/{FIRST_COPY_FILE}"):
            log.mark_missing(doubt)
        if expected_start < log.start_offset:
            log.mark_missing(missing_records(DamageKind.HEAD, expected_start, log.start_offset))
        if self._listed:
            self._lost_segments += lost_segments(self._listed, {kept.base_offset: kept.size for kept in log.segments})
        for segment, following in pairwise(log.segments):
            base = segment.base_offset
            limit = following.base_offset
            end = segment.end_offset() if segment.size else base
            if end is None or end >= limit:
                continue  # there is no gap, or there is an invalid batch that a later read will report
            if any(base <= lost < limit for lost in self._lost_segments):
                log.mark_missing(missing_records(DamageKind.GAP, end, limit))
            elif segment.size and limit > max(self._cleaned, log.start_offset):
                log.add_gap(end, limit)

    def _list_directory(self) -> None:
        """Find the log's segments and snapshots, read its metadata files, and clean up after a crash."""
        log = self._log
        self._found = {LOG_SUFFIX: [], SNAPSHOT_SUFFIX: []}
        names = self._files.list(log.directory)
        if any(name.endswith(SWAP_SUFFIX) for name in names):
            complete_interrupted_swaps(self._files, log.directory)
            names = self._files.list(log.directory)
        for name in names:
            parsed = parse_segment_file(name)
            if parsed is not None and parsed[1] in self._found:
                self._found[parsed[1]].append(parsed[0])
            elif name.endswith(_LEFTOVERS):
                unlink_all(self._files, [f"{log.directory}/{name}"])  # a background job may delete it too
            elif name == PARTITION_FILE:
                self._load_topic_id(f"{log.directory}/{name}")
            elif name == REMOTE_START_FILE:
                self._remote_start = read_remote_start(self._files, log.directory)
        for name in names:  # delete index files whose segment is gone
            parsed = parse_segment_file(name)
            if parsed is not None and parsed[1] in INDEX_SUFFIXES and parsed[0] not in self._found[LOG_SUFFIX]:
                if self._clean:  # after a clean shutdown, this means that the segment was lost
                    self._lost_segments.append(parsed[0])
                unlink_all(self._files, [f"{log.directory}/{name}"])

    def _load_topic_id(self, path: str) -> None:
        try:
            self._log.identify(decode_partition_metadata(self._files.read_file(path)), written=True)
        except CorruptData as error:
            # The file's content was lost in a crash. Delete the file, so that the next append writes it again.
            logger.warning("ignoring %s: %s", path, error)
            self._files.unlink(path)

    def _drop_below_start(self, segments: list[LogSegment]) -> list[LogSegment]:
        """Finish deleting the segments that are entirely below the log start offset."""
        start = self._start_offset
        while start is not None and len(segments) > 1 and segments[1].base_offset <= start:
            self._remove(segments.pop(0))
        return segments

    def _load_epochs(self, segments: list[LogSegment]) -> None:
        """Load the leader epochs. If the file is missing or damaged, arrange for a scan of the whole log."""
        path = f"{self._log.directory}/{EPOCHS_FILE}"
        try:
            self._epochs = LeaderEpochCache(
                decode_epochs(self._files.read_file(path)) if self._files.exists(path) else []
            )
        except CorruptData as error:
            logger.warning("rebuilding %s: %s", path, error)
        if not self._epochs.entries:
            # Without the file, the epochs must be rebuilt from all batches.
            self._clean, self._point = False, segments[0].base_offset

    def _load_sealed(self, segment: LogSegment) -> None:
        """Load a segment below the checkpoint, rebuilding its indexes only if they are invalid."""
        loaded = segment.offsets.load() and segment.times.load()
        if loaded and self._clean and not segment.size and segment.times.last is not None:
            self._lost_segments.append(segment.base_offset)
        if loaded and self._passes_sanity_check(segment):
            last = segment.times.last
            if last is not None:
                segment.max_timestamp, segment.max_timestamp_offset = last
            return
        logger.warning("%s: rebuilding its indexes", segment.path())
        self._rebuild(segment, self._load_indexes(segment, segment.base_offset), check=False)
        self._seal(segment)

    def _passes_sanity_check(self, segment: LogSegment) -> bool:
        """Return whether the loaded indexes of a closed segment are plausible for its size."""
        if segment.size and segment.times.last is None:
            return False  # a closed segment with timestamps always has a time index entry
        last = segment.offsets.last
        return last is None or last[1] < segment.size

    def _scan(self, segments: list[LogSegment], first: int) -> tuple[int, list[LogSegment]]:
        """Verify the log from the checkpoint on, and truncate it at the first invalid batch.

        Return the log end offset and the remaining segments.
        """
        prepared = segments[first] is self._from_disk
        start = self._start if prepared else self._load_indexes(segments[first], self._point)
        self._load_producers(segments, first, start)
        end = segments[first].base_offset
        for number in range(first, len(segments)):
            segment = segments[number]
            if number > first:
                # Gaps in the synced or cleaned part are normal: compaction also removes a segment's last records.
                if segment.base_offset < end or end < segment.base_offset > self._settled:
                    self._keep_originals(segments[number:], end)
                    return end, self._remove_segments(
                        segments, number, f"it begins at {segment.base_offset}, not at {end}"
                    )
                start = self._load_indexes(segment, self._point)
                if segment.base_offset > self._replayed_to:  # recreate the snapshot at the start of this segment
                    self._log.checkpoint.queue_snapshot(segment.base_offset, self._log.producers.encode_snapshot())
            scan = self._rebuild(segment, start, check=not (self._clean or self._own))
            end = scan.next_offset
            newest = segment.times.last
            if self._clean and (scan.problem is not None or (newest is not None and newest[1] >= end)):
                # The data contradicts the clean-shutdown marker, so verify the whole segment.
                self._clean = False
                self._point = segment.base_offset
                return self._scan(segments, first)
            following = segments[number + 1].base_offset if number < len(segments) - 1 else LONG_MAX
            if scan.problem is not None and not self._trim_preallocation(segment, scan, following):
                self._keep_originals(segments[number:], end)
                self._truncate_segment(segment, scan)
                return end, self._remove_segments(segments, number + 1, "it follows an incomplete or corrupt batch")
            if number < len(segments) - 1:
                self._seal(segment)
        return end, segments

    def _rebuild(self, segment: LogSegment, start: int, *, check: bool) -> BatchScan:
        """Scan a segment from the position `start`, and rebuild its indexes, the epochs and the producer state.

        `check` also verifies the checksums of the batches that no checkpoint covers. Return the finished scan.
        """
        handle = segment.opened().handle if segment.size else -1
        segment.max_timestamp, segment.max_timestamp_offset = segment.times.last or (NO_TIMESTAMP, segment.base_offset)
        base = segment.base_offset
        below = self._trusted_below if check else LONG_MAX
        end = segment.size if below > base else start  # skip the header-only scan if every batch needs a CRC check
        scan = BatchScan(self._files, handle, start, end, check=False, next_offset=base, below=below)
        self._headers.begin(segment.offsets.last[0] if start and segment.offsets.last else base)
        indexed = self._index_batches(segment, scan, start)
        if not check:
            return scan
        # The first scan read only the headers of the checkpointed batches. Now fully verify the remaining batches.
        if segment.size and segment is not self._from_disk:
            # After a failed sync the cache may hold data that the disk lacks, so read from the disk.
            self._files.drop_cached(handle)
        start = scan.position
        scan = BatchScan(self._files, handle, start, segment.size, check=True, next_offset=scan.next_offset)
        self._index_batches(segment, scan, indexed)
        self.result.scanned += scan.position - start
        return scan

    def _index_batches(self, segment: LogSegment, scan: BatchScan, indexed: int) -> int:
        """Index and replay the batches of `scan`, and return the position of the last indexed batch.

        `indexed` is the position of the last batch that was indexed before.
        """
        interval = self._log.config.index_interval_bytes
        epoch = -1
        newest = segment.max_timestamp
        scan.offsets = range(segment.base_offset, segment.base_offset + INT_MAX + 1)  # the range that the indexes allow
        check_header = self._headers.add
        for position, size, header in scan:
            check_header(header)
            timestamp = header[MAX_TIMESTAMP]
            if timestamp > newest:
                newest = segment.max_timestamp = timestamp
                segment.max_timestamp_offset = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]
            if position - indexed > interval:
                segment.offsets.append(header[BASE_OFFSET] + header[LAST_OFFSET_DELTA], position)
                segment.times.append(segment.max_timestamp, segment.max_timestamp_offset)
                indexed = position
            if header[PRODUCER_ID] >= 0 or header[LEADER_EPOCH] != epoch:
                self._replay_batch(header, segment, position, size)
                epoch = header[LEADER_EPOCH]
        return indexed

    def _load_indexes(self, segment: LogSegment, trusted: int) -> int:
        """Load a segment's indexes, keeping only entries that are below the offset `trusted` and within the file.

        Return the file position of the last entry, from which the indexes must be rebuilt.
        """
        offsets = segment.offsets
        times = segment.times
        if not offsets.load() or not times.load():
            offsets.clear()
            times.clear()
            return 0
        if not segment.size:
            offsets.truncate(0)
            times.truncate(0)
            return 0
        offsets.keep(min(offsets.count_while(trusted, 0), offsets.count_while(segment.size, 1)))
        last = offsets.last
        if self._clean and trusted == LONG_MAX:
            # Keep the indexes as the shutdown left them, so that the next shutdown need not rewrite them.
            return last[1] if last is not None else 0
        times.keep(times.count_while(last[0] + 1, 1) if last is not None else 0)
        return last[1] if last is not None else 0

    def _load_producers(self, segments: list[LogSegment], first: int, start: int) -> None:
        """Load the latest trusted producer snapshot, and replay the log up to position `start` of segment `first`."""
        log = self._log
        log.producers.clear()
        self._replayed_to = segments[0].base_offset
        for offset in sorted(self._found[SNAPSHOT_SUFFIX], reverse=True):
            path = snapshot_path(log.directory, offset)
            if offset > self._point or offset < segments[0].base_offset:
                continue
            try:
                log.producers.load_snapshot(self._files.read_file(path))
            except CorruptData as error:
                logger.warning("ignoring %s: %s", path, error)
                continue
            self._replayed_to = self._snapshot = offset
            break
        log.producers.resume_in_epoch(self._epochs.epoch_at(self._replayed_to - 1))
        for segment in segments:
            # Aborts before the snapshot come from the files; later ones are replayed.
            segment.aborted.load()
            segment.aborted.truncate(self._replayed_to)
        for number in range(first + 1):
            segment = segments[number]
            if number < first and segments[number + 1].base_offset <= self._replayed_to:
                continue
            stop = start if number == first else segment.size
            try:
                begin = segment.find(self._replayed_to, stop) if stop else None
            except CorruptData as error:
                logger.warning("skipping a segment while rebuilding the producer state: %s", error)
                continue
            if begin is not None:
                for at, size, header in BatchScan(self._files, segment.opened().handle, begin, stop, check=False):
                    self._replay_batch(header, segment, at, size)
                aborted = segment.aborted
                if len(aborted.entries) > aborted.flushed:
                    if aborted.entries[aborted.flushed].last_offset < self._point:
                        aborted.save()  # these aborts should already be in the file, so restore them now
                    else:
                        log.checkpoint.add_segment(segment)  # the next checkpoint must write these aborts

    def _replay_batch(self, header: BatchHeader, segment: LogSegment, position: int, size: int) -> None:
        """Apply a scanned batch to the producer state and the leader epochs."""
        offset = header[BASE_OFFSET]
        epoch = header[LEADER_EPOCH]
        if offset >= self._replayed_to:
            self._log.producers.enter_epoch(epoch)
        # Replay batches below the log start offset too. They may have newer sequence numbers than the producer
        # snapshot.
        if header[PRODUCER_ID] >= 0 and offset >= self._replayed_to:
            content = partial(transactions.content_at, self._files, segment.opened().handle, position, size)
            transactions.replay_batch(self._log.producers, segment, header, content)
        if epoch > self._epochs.latest:
            self._epochs.assign(epoch, offset)

    def _seal(self, segment: LogSegment) -> None:
        """Add the final time index entry of a closed segment, and queue its indexes for the next checkpoint."""
        if segment.max_timestamp != NO_TIMESTAMP:
            segment.times.append(segment.max_timestamp, segment.max_timestamp_offset)
        self._log.checkpoint.add_segment(segment)

    def _trim_preallocation(self, segment: LogSegment, scan: BatchScan, following: int) -> bool:
        """Trim the segment and return True if only preallocated zeros follow its last batch.

        `following` is the next segment's base offset. If the zeros are where batches used to be, records were lost, and
        the segment is not trimmed.
        """
        handle = segment.opened().handle
        lost = scan.next_offset < min(self._point, following)
        if lost or not is_preallocated(self._files, handle, scan.position, segment.size):
            return False
        self._files.truncate(handle, scan.position)
        segment.size = scan.position
        return True

    def _keep_originals(self, segments: list[LogSegment], end: int) -> None:
        """Save copies of `segments` if truncating them at `end` would remove synced records.

        A crash alone does not destroy synced records, so such files are damaged.
        """
        if self._checks_losses and end < self._synced:
            for segment in segments:
                keep_original(self._files, segment.path())

    def _truncate_segment(self, segment: LogSegment, scan: BatchScan) -> None:
        lost = segment.size - scan.position
        self.result.truncated += lost
        logger.warning(
            "%s: truncated at byte %d, offset %d, removing %d bytes: %s",
            segment.path(),
            scan.position,
            scan.next_offset,
            lost,
            scan.problem,
        )
        self._files.truncate(segment.opened().handle, scan.position)
        segment.size = scan.position

    def _remove_segments(self, segments: list[LogSegment], keep: int, why: str) -> list[LogSegment]:
        """Delete all but the first `keep` segments, logging `why`, and return the remaining segments."""
        for segment in segments[keep:]:
            self.result.truncated += segment.size
            logger.warning("%s is removed (%d bytes): %s", segment.path(), segment.size, why)
            self._remove(segment)
        return segments[:keep]

    def _remove(self, segment: LogSegment) -> None:
        segment.close()
        unlink_all(self._files, segment_paths(segment.directory, segment.base_offset))
        if segment.base_offset in self._found[SNAPSHOT_SUFFIX]:
            self._found[SNAPSHOT_SUFFIX].remove(segment.base_offset)

    def _finish(self, segments: list[LogSegment], end: int) -> None:
        """Hand the recovered segments, offsets and epochs to the log, and delete snapshots beyond its end.

        A log that ends below its start offset is replaced by an empty log at the start offset.
        """
        log = self._log
        start = max(self._start_offset or 0, segments[0].base_offset)
        if start > end:
            logger.error("%s: log end offset %d is below log start offset %d: emptying it", log.directory, end, start)
            fresh = LogSegment(self._files, log.directory, start)
            # Create the new segment before deleting the old segments. Otherwise offsets could restart after a crash.
            self._files.close(self._files.open_append(fresh.path()))
            self._files.sync_directory(log.directory)
            self._remove_segments(segments, 0, "it is below the log start offset")
            # Sync the deletion. If a crash brought the old segments back, recovery would drop the new segment.
            self._files.sync_directory(log.directory)
            segments = [fresh]
            end = start
            log.producers.clear()
        for offset in self._found[SNAPSHOT_SUFFIX]:
            if offset > end:
                self._files.unlink(snapshot_path(log.directory, offset))
            else:
                log.checkpoint.add_snapshot_file(offset, valid=offset == self._snapshot)
        self._epochs.truncate_to(end)
        earliest = start if self._remote_start is None else min(self._remote_start[0], start)
        self._epochs.advance_start(earliest)
        log.adopt(segments, start, end, self._epochs, clean=self._clean)
        if self._remote_start is not None and not self._own:
            log.extend_to_remote(earliest, is_stored=True)
        if not self._clean:
            self._mark_unsynced(segments, end)
        for segment in segments[:-1]:
            segment.close()
        if segments[-1].size:
            segments[-1].reload_first_timestamp()

    def _mark_unsynced(self, segments: list[LogSegment], end: int) -> None:
        """Mark everything after the recovery point as unsynced."""
        log = self._log
        synced = max(min(self._synced, end), segments[0].base_offset)
        if synced < end:
            try:
                synced = log.batch_start(synced)
                place = log.position_of(synced)
            except CorruptData as error:
                segment = log.segment_of(synced)
                synced = segment.base_offset
                place = (segment, 0)
                logger.warning("treating the log as synced only up to offset %d: %s", synced, error)
            log.mark_synced(synced, place)
        log.mark_unsynced()
