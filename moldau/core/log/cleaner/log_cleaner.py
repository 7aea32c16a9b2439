"""The broker's side of compaction: selects a log, runs the cleaner process, and swaps in its result.

All steps in this module are fast and run on the event loop. The file `cleaner-offset-checkpoint` records how far each
log is clean. The file is written after the swap. If the broker crashes in between, the segments are just compacted
again.

Only stable segments are compacted: synced, fully indexed and below the recovery point. As a result, recovery never
scans a compacted segment. Also, a running checkpoint cannot write into an index that compaction has replaced.

Event topics are never compacted. For them, the cleaner removes the events of deleted streams: see `removal_schedule`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import NamedTuple, Protocol

from moldau.core.base.clock import Clock
from moldau.core.base.files import Files, unlink_all
from moldau.core.base.options import MIB
from moldau.core.log.broker_config import CleanerConfig
from moldau.core.log.cleaner.batch_filter import LastRecord
from moldau.core.log.cleaner.job import CleanerJob, CleanerReport, GroupDone, RoundDone, RoundFailed
from moldau.core.log.cleaner.log_selection import DirtyRange, LogToClean, dirtiest_first, dirty_range, needs_cleaning
from moldau.core.log.cleaner.overdue_rolls import OverdueRolls
from moldau.core.log.cleaner.removal_schedule import RemovalSchedule, prepare_removal, removal_job
from moldau.core.log.cleaner.segment_groups import SourceSegment
from moldau.core.log.cleaner.tombstone_schedule import TombstoneSchedule
from moldau.core.log.file_fencing import FilesGone
from moldau.core.log.file_names import CLEANED_SUFFIX, CLEANER_OFFSETS_FILE, METADATA_TOPIC, REMOVAL_OFFSETS_FILE
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.log_dirs.startup import read_offsets
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import encode_offsets
from moldau.core.log.segments.log_segment import LogSegment
from moldau.core.log.write_path.pending_write import PausedWrite

logger = logging.getLogger("moldau.cleaner")

# The limit for the offset map, chosen so that the whole cleaner process fits into 256 MB.
MAP_BYTES_MAX = 192 * MIB
UNSTABLE_RETRY_MS = 250  # retry interval while a log's segments are not stable yet
BACKOFF_MAX_MS = 3_600_000
NEVER_MS = 1 << 62


class CleanerBackend(Protocol):
    """Runs compaction jobs. This is the cleaner process, or an in-process object in tests."""

    def clean(self, job: CleanerJob, on_report: Callable[[CleanerReport], None]) -> None:
        """Start a job and call `on_report` on the loop with each report. Only one job may run at a time."""

    def stop(self) -> None:
        """Abort the current job immediately. No more reports follow."""


class _CleanOffset(NamedTuple):
    """The offset below which a log is clean.

    `generation` is a number that changes whenever the log is truncated. The offset is valid only while the log still
    has this number.
    """

    offset: int
    generation: int
    file_name: str  # the checkpoint file that stores the offset


class _Backoff(NamedTuple):
    """Records that compacting a log failed `times` times in a row and must wait until `until_ms`."""

    times: int
    until_ms: int


@dataclass(slots=True)
class _ActiveRound:
    """The state of the running round. A round is one pass of the cleaner over one log."""

    directory: LogDirectory
    log: PartitionLog
    job: CleanerJob
    generation: int
    begun_ms: int
    segments: dict[int, LogSegment]
    replacing: int = 0
    problem: str | None = None
    done: RoundDone | None = None
    given_up: bool = False


@dataclass(slots=True)
class CleanerStats:
    """The cleaner's metrics: counters since the broker started, and figures of the last round."""

    rounds: int = 0
    failures: int = 0
    uncleanable: int = 0  # logs in backoff after a failure
    last_ms: int = 0
    last_map_used: float = 0.0
    last_recopy: float = 0.0
    dirtiest: float = 0.0
    looked_ms: int = 0


class LogCleaner:
    """Schedules compaction. `directories` returns the log directories in use."""

    def __init__(
        self,
        child: CleanerBackend,
        clock: Clock,
        config: Callable[[], CleanerConfig],
        directories: Callable[[], Sequence[LogDirectory]],
    ) -> None:
        self._child = child
        self._clock = clock
        self._config = config
        self._directories = directories
        self._marks: dict[LogDirectory, dict[PartitionLog, _CleanOffset]] = {}
        self._backoffs: dict[PartitionLog, _Backoff] = {}
        self._removals = RemovalSchedule()
        self._overdue = OverdueRolls()
        self._tombstones = TombstoneSchedule()
        self._removed_last = False  # whether the last round removed deleted streams
        self._round: _ActiveRound | None = None
        self._due_ms = 0
        self._stopped = False
        self.stats = CleanerStats()

    def tick(self, now_ms: int) -> None:
        """Start cleaning a log if that is due, or abort an obsolete cleaning. Call this often, with monotonic time."""
        running = self._round
        if self._stopped:
            return
        if running is not None:
            if running.done is None and not running.given_up and self._is_obsolete(running):
                self._abort(running)
        elif now_ms >= self._due_ms:
            self._start_next(now_ms)

    def is_cleaning(self, log: PartitionLog) -> bool:
        """Return whether `log` is being cleaned, in which case its files may change at any moment."""
        return self._round is not None and self._round.log is log

    def stop(self) -> None:
        """Stop cleaning for shutdown. Partly written segments are deleted when the broker next starts."""
        self._stopped = True
        self._child.stop()

    # Choosing a log.

    def _start_next(self, now_ms: int) -> None:
        """Start a round of compaction or a removal of deleted streams, if any log needs it."""
        config = self._config()
        self._due_ms = now_ms + config.backoff_ms
        self.stats.looked_ms = now_ms
        if not config.enable or not config.threads:
            return
        # Removal and compaction take turns, so that neither starves.
        kinds = [self._start_removal, self._start_compaction]
        unstable: list[LogDirectory] = []
        for start in reversed(kinds) if self._removed_last else kinds:
            if start(config, now_ms, unstable):
                break
        # Request checkpoints last, because cleaning cannot start while a checkpoint is running.
        for directory in unstable:
            _request_checkpoint(directory)

    def _start_removal(self, config: CleanerConfig, now_ms: int, unstable: list[LogDirectory]) -> bool:
        """Start removing deleted streams from a log where that is due. Return whether a round has started.

        If a log cannot be cleaned until its directory has been checkpointed, the directory is added to `unstable`.
        """
        self._removals.forget_deleted_logs()
        for directory, log, cleaned_to in self._available(now_ms, lambda log: log.stream_index is not None):
            first_dirty = max(cleaned_to, log.start_offset)
            if (marker := self._removals.due_marker(log, first_dirty, now_ms)) is None:
                continue
            self._due_ms = now_ms + min(UNSTABLE_RETRY_MS, config.backoff_ms)
            if (dirt := prepare_removal(log, first_dirty, marker)) is None:
                continue
            candidate = LogToClean(directory, log, dirt)
            if _stable_range(candidate).upto == dirt.upto:
                self._start(candidate, config, now_ms)
                return True
            unstable.append(directory)
        return False

    def _start_compaction(self, config: CleanerConfig, now_ms: int, unstable: list[LogDirectory]) -> bool:
        """Start compacting the dirtiest log that is ready. Return whether a round has started.

        If a log cannot be cleaned until its directory has been checkpointed, the directory is added to `unstable`.
        """
        compacted = self._available(now_ms, lambda log: log.config.compacted)
        self._overdue.roll((log for _, log, _ in compacted), self._clock.wall_ms())
        due = dirtiest_first(self._candidates(now_ms))
        for candidate in due:
            settled = candidate._replace(dirt=_stable_range(candidate))
            if needs_cleaning(settled.log, settled.dirt):
                self._start(settled, config, now_ms)
                return True
        if due:
            unstable.append(due[0].directory)
            self._due_ms = now_ms + min(UNSTABLE_RETRY_MS, config.backoff_ms)
        return False

    def _candidates(self, now_ms: int) -> list[LogToClean]:
        """Return the compacted logs that are not in backoff, with their dirty ranges."""
        wall_ms = self._clock.wall_ms()
        self._tombstones.forget_deleted_logs()
        candidates: list[LogToClean] = []
        compacted = self._available(now_ms, lambda log: len(log.segments) > 1 and log.config.compacted)
        for directory, log, cleaned_to in compacted:
            try:
                candidates.append(LogToClean(directory, log, self._dirty_range(log, cleaned_to, wall_ms)))
            except OSError as error:
                logger.warning("%s: cannot compute its dirty ratio: %s", log.directory, error)
        self.stats.dirtiest = max((candidate.dirt.ratio for candidate in candidates), default=0.0)
        return candidates

    def _dirty_range(self, log: PartitionLog, cleaned_to: int, wall_ms: int) -> DirtyRange:
        """Return a log's dirty range. If tombstones are due, it includes a clean offset, so that it is not empty."""
        if cleaned_to > log.start_offset and self._tombstones.is_due(log, wall_ms):
            return dirty_range(log, cleaned_to - 1, wall_ms)._replace(overdue=True)
        return dirty_range(log, cleaned_to, wall_ms)

    def _available(
        self, now_ms: int, wanted: Callable[[PartitionLog], bool]
    ) -> Iterator[tuple[LogDirectory, PartitionLog, int]]:
        """Yield the directory, log and clean offset of each log that passes `wanted` and may be cleaned now."""
        self._backoffs = {log: backoff for log, backoff in self._backoffs.items() if not log.deleted}
        waiting = {log for log, backoff in self._backoffs.items() if backoff.until_ms > now_ms}
        self.stats.uncleanable = len(waiting)
        for directory in self._directories():
            if directory.offline:
                continue
            marks = self._clean_offsets_of(directory)
            for log in list(directory.logs.values()):
                if not wanted(log) or log in waiting:
                    continue
                if log.topic == METADATA_TOPIC or log.offline or log.listener is None:
                    continue
                if isinstance(log.writes.in_flight, PausedWrite):
                    continue  # the log is moving to another log directory, so its files must not be touched
                mark = marks.get(log)
                cut = mark is None or mark.generation != log.fencing.generation
                yield directory, log, log.start_offset if mark is None or cut else mark.offset

    def _clean_offsets_of(self, directory: LogDirectory) -> dict[PartitionLog, _CleanOffset]:
        """Return the offset up to which each log of `directory` is clean, and forget deleted logs.

        The first call reads the offsets from the checkpoint files.
        """
        marks = self._marks.get(directory)
        if marks is None:
            marks = {
                log: _CleanOffset(offset, log.fencing.generation, name)
                for name in (CLEANER_OFFSETS_FILE, REMOVAL_OFFSETS_FILE)
                for key, offset in read_offsets(directory.files, directory.path, name).items()
                # Ignore an offset after the log's end: it belongs to an earlier log of the same name.
                if (log := directory.logs.get(key)) is not None and offset <= log.end_offset
            }
            self._marks[directory] = marks
        gone = [log for log in marks if log.deleted]
        for name in sorted({marks.pop(log).file_name for log in gone}):
            self._save(directory, name)
        return marks

    # Running a round.

    def _start(self, candidate: LogToClean, config: CleanerConfig, now_ms: int) -> None:
        """Build the job for one log and send it to the cleaner process."""
        directory, log, dirt = candidate
        segments = [segment for segment in log.segments if segment.base_offset < dirt.upto]
        job = CleanerJob(
            directory=log.directory,
            segments=[_source(segment) for segment in segments],
            first_dirty=dirt.first_dirty,
            upto=dirt.upto,
            now_ms=self._clock.wall_ms(),
            # Tell the cleaner each producer's last batch below `upto`. Later batches do not count, because a follower
            # may still lose them in a truncation.
            producers={
                producer_id: LastRecord(offset, epoch) for producer_id, epoch, offset in log.producers.newest(dirt.upto)
            },
            segment_bytes=log.config.segment_size,
            segment_index_bytes=log.config.segment_index_bytes,
            index_interval_bytes=log.config.index_interval_bytes,
            delete_retention_ms=log.config.delete_retention_ms,
            map_bytes=min(config.dedupe_buffer_size, MAP_BYTES_MAX),
            map_load=config.dedupe_buffer_load_factor,
            io_bytes=config.io_buffer_size,
            io_bytes_per_second=config.io_max_bytes_per_second,
            keeps_deletions=log.replica.under_replicated,
        )
        self._removed_last = log.stream_index is not None
        if self._removed_last:
            job = removal_job(log, job)
        by_base = {segment.base_offset: segment for segment in segments}
        running = self._round = _ActiveRound(directory, log, job, log.fencing.generation, now_ms, by_base)
        self._child.clean(job, partial(self._on_report, running))

    def _on_report(self, running: _ActiveRound, report: CleanerReport) -> None:
        """Handle a report of the cleaner process: swap in a segment, finish the round, or record a failure."""
        if running is not self._round or running.given_up or self._stopped:
            return
        if isinstance(report, GroupDone):
            if _removes_too_much(running):
                self._abort(running)
            elif report.replaces:
                running.replacing += 1
                old = [running.segments[base] for base in report.bases]
                running.directory.replace_segments(running.log, old, partial(self._replaced, running))
        elif isinstance(report, RoundDone):
            running.done = report
            self._finish(running)
        else:
            self._failed(running, report)

    def _replaced(self, running: _ActiveRound, error: Exception | None) -> None:
        """Continue the round after the swap of one compacted segment has succeeded or failed."""
        running.replacing -= 1
        if error is not None:
            running.problem = str(error)
        if running.given_up:
            self._sweep_when_replaced(running)
        elif not self._stopped:
            self._finish(running)

    def _finish(self, running: _ActiveRound) -> None:
        """Complete the round once the process is done and all segments are swapped in."""
        done = running.done
        if done is None or running.replacing:
            return
        if self._is_obsolete(running):
            self._abort(running)
            return
        if running.problem is not None:
            self._failed(running, RoundFailed(running.problem, corrupt=False))
            return
        log = running.log
        job = running.job
        took_ms = self._clock.monotonic_ms() - running.begun_ms
        self._backoffs.pop(log, None)
        if done.end_offset <= job.first_dirty:
            # The round made no progress because of an open transaction. The transaction's marker may be in a segment
            # that still needs a checkpoint, so request a checkpoint and retry later.
            self._backoffs[log] = _Backoff(0, self._clock.monotonic_ms() + self._config().backoff_ms)
            if not job.index_runs and _has_marker_in_active_segment(log, job.upto):
                log.roll_soon()  # the cleaner process reads only closed segments
            _request_checkpoint(running.directory)
        else:
            name = REMOVAL_OFFSETS_FILE if job.index_runs else CLEANER_OFFSETS_FILE
            self._marks[running.directory][log] = _CleanOffset(done.end_offset, log.fencing.generation, name)
            self._save(running.directory, name)
            self._tombstones.cleaned(log, job.now_ms, has_tombstones=done.tombstones_kept > 0)
            logger.info(
                "%s: %s up to offset %d in %d ms: %d of %d records, %d of %d bytes retained",
                log.directory,
                "removed deleted streams" if job.index_runs else "compacted",
                done.end_offset,
                took_ms,
                done.records_kept,
                done.records_read,
                done.bytes_after,
                done.bytes_before,
            )
        stats = self.stats
        stats.rounds += 1
        stats.last_ms = took_ms
        stats.last_map_used = done.map_used
        stats.last_recopy = done.bytes_after / done.bytes_before if done.bytes_before else 0.0
        self._round = None
        self._due_ms = 0  # look for the next log at once

    def _is_obsolete(self, running: _ActiveRound) -> bool:
        """Return whether the round's result must be discarded.

        That is the case if the log was deleted, truncated or taken offline, or if retention removed the segments being
        cleaned. The result is also discarded if the round may remove records that must now be kept.
        """
        log = running.log
        if log.deleted or log.offline or log.fencing.generation != running.generation or _removes_too_much(running):
            return True
        return log.start_offset > running.job.first_dirty and log.segments[0].base_offset >= running.job.upto

    def _failed(self, running: _ActiveRound, failure: RoundFailed) -> None:
        """Abort a failed round, report any damage that it found, and delay the next attempt for this log."""
        log = running.log
        lost_segments = running.job.segments[0].base_offset not in {segment.base_offset for segment in log.segments}
        if self._is_obsolete(running) or lost_segments or _lost_runs(running, failure):
            self._abort(running)  # not an error: retention, a deletion or an index merge removed the input files
            return
        self.stats.failures += 1
        if failure.damaged_run and log.stream_index is not None:
            log.stream_index.discard_run(failure.damaged_run, failure.reason)
        elif failure.damaged:
            log.mark_damaged(failure.reason, running.job.upto)
        elif not running.replacing:
            for segment in log.segments[:-1]:
                if segment.size and not log.files.exists(segment.path()):
                    log.mark_damaged(f"{segment.path()} is missing", running.job.upto)
        before = self._backoffs.get(log)
        times = 1 if before is None else before.times + 1
        if failure.corrupt:
            until_ms = NEVER_MS
            logger.error(
                "%s cannot be compacted and is skipped until the next start: %s", log.directory, failure.reason
            )
        else:
            wait_ms = min(self._config().backoff_ms << min(times - 1, 20), BACKOFF_MAX_MS)
            until_ms = self._clock.monotonic_ms() + wait_ms
            logger.warning(
                "%s could not be compacted, retrying in %d s: %s",
                log.directory,
                wait_ms // 1000,
                failure.reason,
            )
        self._backoffs[log] = _Backoff(times, until_ms)
        self._abort(running)

    def _abort(self, running: _ActiveRound) -> None:
        """Abort the round. The next round starts once the temporary files are deleted."""
        self._child.stop()
        running.given_up = True
        self._sweep_when_replaced(running)

    def _sweep_when_replaced(self, running: _ActiveRound) -> None:
        """Delete the temporary files of an aborted round, unless a segment swap is still running."""
        if running.replacing:
            return
        self._due_ms = 0
        directory = running.directory
        if directory.offline:
            self._round = None
        else:
            # Delete by path. If the log was recreated meanwhile, the cleaner process may have written its temporary
            # files into the new log's directory, which has the same path.
            work = partial(_remove_leftovers, directory.files, running.job.directory)
            directory.in_background(work, self._swept)

    def _swept(self, _: object, failure: BaseException | None) -> None:
        """End an aborted round after the attempt to delete its temporary files."""
        if failure is not None:
            logger.info("files of an aborted compaction remain until the next start: %s", failure)
        self._round = None

    def _save(self, directory: LogDirectory, name: str) -> None:
        """Write the clean offsets of a directory's logs to the checkpoint file `name`, in the background."""
        offsets = {
            (log.topic, log.partition): mark.offset
            for log, mark in self._marks[directory].items()
            if mark.file_name == name and mark.generation == log.fencing.generation  # skip truncated logs
        }
        path = f"{directory.path}/{name}"
        work = partial(directory.checkpoints.files.write_file, path, encode_offsets(offsets))
        directory.in_background(work, partial(_saved, path))


def _removes_too_much(running: _ActiveRound) -> bool:
    """Return whether the running round may remove records that must now be kept.

    This happens if compaction was turned off, or a replica fell out of sync, after the round began.
    """
    log = running.log
    if running.job.index_runs:
        return False  # cleaning an event topic keeps the records that mark streams as deleted, so it is always safe
    return not log.config.compacted or (log.replica.under_replicated and not running.job.keeps_deletions)


def _has_marker_in_active_segment(log: PartitionLog, upto: int) -> bool:
    """Return whether the transactions that were open at the offset `upto` have all ended in the active segment."""
    first_open = log.producers.first_open()
    return log.segments[-1].base_offset == upto and (first_open is None or first_open >= upto)


def _lost_runs(running: _ActiveRound, failure: RoundFailed) -> bool:
    """Return whether the cleaner failed because a file in the index of event streams was replaced meanwhile."""
    index = running.log.stream_index
    path = failure.damaged_run
    return bool(path) and (index is None or path not in index.committed_runs(running.job.upto))


def _source(segment: LogSegment) -> SourceSegment:
    """Describe a segment for the cleaner process by its base offset and the sizes of its files."""
    offsets = segment.offsets
    times = segment.times
    return SourceSegment(
        segment.base_offset, segment.size, len(offsets) * offsets.layout.size, len(times) * times.layout.size
    )


def _request_checkpoint(directory: LogDirectory) -> None:
    """Request a checkpoint, so that closed segments become ready for compaction.

    This is cheap, because rolled segments are synced anyway. Nothing is requested while a checkpoint is running.
    Otherwise checkpoints would follow each other without a pause, and compaction can only start in such a pause.
    """
    if directory.checkpoints.idle:
        directory.checkpoints.take(recovery=True)


def _stable_range(candidate: LogToClean) -> DirtyRange:
    """Return the part of a log's uncompacted range whose segment files are final and synced.

    A busy log always has unfinished segments. They are left for the next round, so that they do not delay this round.
    """
    log = candidate.log
    dirt = candidate.dirt
    checkpoints = candidate.directory.checkpoints
    point = checkpoints.recovery_points.get((log.topic, log.partition), 0) if checkpoints.idle else 0
    upto = dirt.first_dirty
    cleanable_bytes = 0
    for segment, following in pairwise(log.segments):
        if following.base_offset > min(dirt.upto, point) or _has_unflushed_data(log, segment):
            break
        if following.base_offset > dirt.first_dirty:
            upto = following.base_offset
            cleanable_bytes += segment.size
    return dirt._replace(upto=upto, cleanable_bytes=cleanable_bytes)


def _has_unflushed_data(log: PartitionLog, segment: LogSegment) -> bool:
    """Return whether a closed segment has records or index entries that are not yet written or synced."""
    return (
        segment in log.unsynced
        or segment in log.checkpoint.unindexed
        or segment.offsets.flushed < len(segment.offsets)
        or segment.times.flushed < len(segment.times)
        or segment.aborted.flushed < len(segment.aborted.entries)
    )


def _remove_leftovers(files: Files, directory: str) -> None:
    """Delete the `.cleaned` files of an aborted round. This runs on a thread and may raise OSError."""
    with suppress(FileNotFoundError):
        unlink_all(files, [f"{directory}/{name}" for name in files.list(directory) if name.endswith(CLEANED_SUFFIX)])


def _saved(path: str, _: object, failure: BaseException | None) -> None:
    """Log a warning if the cleaner's checkpoint file could not be written."""
    if failure is not None and not isinstance(failure, FilesGone):
        logger.warning("%s could not be written, compaction will be repeated after a restart: %s", path, failure)
