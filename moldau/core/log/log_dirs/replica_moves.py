"""Moves partitions between log directories while they are written and read (AlterReplicaLogDirs).

The files are copied in rounds, oldest first. When little is left, the log's writes are paused (appends are still
buffered), the rest is copied, and the directories are renamed. The same log object continues in the new directory, with
its offsets, indexes, producer state and waiters.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from moldau.core.base.clock import Clock
from moldau.core.base.errors import StorageError
from moldau.core.base.executors import Executor, do_nothing
from moldau.core.base.files import OpenFile, release_all
from moldau.core.base.options import MIB
from moldau.core.log import file_names
from moldau.core.log.file_names import segment_paths, snapshot_path
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.log_dirs.replica_copy import (
    CopyRound,
    FileRange,
    FinalCopy,
    MoveRollbackFailed,
    SmallFile,
    complete_move,
    copy_round,
)
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import encode_epochs, encode_partition_metadata
from moldau.core.log.remote.start_file import encode_remote_start
from moldau.core.log.segments.log_segment import LogSegment
from moldau.core.log.write_path.log_writer import LogWriter

logger = logging.getLogger(__name__)

Key = tuple[str, int]

ROUND_BYTES = 16 * MIB
LAST_BYTES = MIB  # when at most this much is left to copy, writes pause briefly and the move is completed
ATTEMPTS = 5  # consecutive failures before the move is cancelled


class _CopiedFiles(NamedTuple):
    """The bytes of each segment, index and snapshot that a move has copied after a copy step."""

    segments: dict[LogSegment, int]
    small: dict[object, int]


class ReplicaMove:
    """The move of one partition. All methods run on the loop."""

    def __init__(
        self, log: PartitionLog, source: LogDirectory, target: LogDirectory, moves: AlterLogDirsManager
    ) -> None:
        name = file_names.moving_directory(log.topic, log.partition, target.random(16), file_names.FUTURE_SUFFIX)
        self.log = log
        self.source = source
        self.target = target
        self.over = False
        self.swapping = False
        # A new log with the same name may be created while the directories are being swapped. Such logs are listed
        # here, and stay paused until the swap ends.
        self.newcomers: list[tuple[LogWriter, PartitionLog]] = []
        self._moves = moves
        self._path = f"{target.path}/{name}"
        self._copied: dict[LogSegment, int] = {}
        self._small: dict[object, int] = {}  # the bytes copied of each index and each producer snapshot
        self._busy = False
        self._failures = 0
        self._start = 0  # the log start offset that the target has persisted
        self._point = 0  # the recovery point for the target

    @property
    def key(self) -> Key:
        return self.log.topic, self.log.partition

    @property
    def size(self) -> int:
        """The bytes copied so far."""
        return sum(self._copied.values())

    @property
    def lag(self) -> int:
        """The number of offsets that the copy lacks. A partly copied segment counts as not copied."""
        log = self.log
        for segment in log.segments:
            if self._copied.get(segment, 0) < segment.size:
                return log.end_offset - max(segment.base_offset, log.start_offset)
        return log.end_offset - log.written_offset

    def advance(self) -> None:
        """Start the next step of the move, if no step is running: another round of copying, or the final swap."""
        if self._busy or self.over:
            return
        log = self.log
        if log.deleted or log.offline or self.source.offline or self.target.offline:
            self.end()
            return
        missing = sum(segment.size - self._copied.get(segment, 0) for segment in log.segments)
        if missing > LAST_BYTES:
            self._busy = True
            self._copy()
        else:
            self.source.writer.between_writes(log, self._hold)

    def end(self) -> None:
        """Cancel the move; the partition stays where it is."""
        if self.over or self.swapping:
            return
        self.over = True
        self._moves.ended(self)
        if not self._busy:
            self._sweep()

    def _sweep(self) -> None:
        """Delete the unfinished copy. Nothing may be writing to it."""
        if not self.target.offline and self.target.files.exists(self._path):
            self.target.deleter.tree(self._path, 0)

    # Copying.

    def _copy(self) -> None:
        """Start copying the next part of the log on a thread."""
        files = self.target.files
        try:
            files.make_directory(self._path)
            work, held, copied = self._round(ROUND_BYTES)
        except OSError as error:
            self._failed(error)
            return
        self._moves.worker.submit(
            partial(copy_round, self.log.fencing.files, work), partial(self._round_done, held, copied)
        )

    def _round(self, room: int) -> tuple[CopyRound, list[OpenFile], _CopiedFiles]:
        """Plan the next round of copying, of up to `room` bytes. May raise OSError.

        Return the plan, the open files that the caller must release, and the progress after the round.
        """
        log = self.log
        copied = {segment: self._copied[segment] for segment in log.segments if segment in self._copied}
        bases = {segment.base_offset for segment in log.segments}
        gone = [
            path
            for segment in self._copied
            if segment not in copied and segment.base_offset not in bases
            for path in segment_paths(self._path, segment.base_offset)
        ]
        pieces: list[FileRange] = []
        held: list[OpenFile] = []
        try:
            for segment in log.segments:
                start = copied.get(segment, 0)
                end = min(segment.size, start + room)
                if end > start:
                    held.append(segment.borrow_file())
                    path = f"{self._path}/{file_names.segment_file(segment.base_offset, file_names.LOG_SUFFIX)}"
                    pieces.append(FileRange(held[-1], path, start, end))
                    copied[segment] = end
                    room -= end - start
        except OSError:
            release_all(held)
            raise
        auxiliary = [file for file in self._auxiliary_files(copied) if self._small.get(file[0]) != file[2]]
        small = [SmallFile(source, f"{self._path}/{source.rpartition('/')[2]}", size) for _, source, size in auxiliary]
        # Record the index sizes as they are now, because a checkpoint may extend an index while it is copied.
        return CopyRound(pieces, small, gone), held, _CopiedFiles(copied, {what: size for what, _, size in auxiliary})

    def _auxiliary_files(self, copied: dict[LogSegment, int]) -> Iterator[tuple[object, str, int]]:
        """Yield (key, path, size) for the indexes of fully copied segments and for the producer snapshots.

        A size of -1 means the whole file.
        """
        for segment in self.log.segments:
            if copied.get(segment, 0) == segment.size:
                for index in (segment.offsets, segment.times, segment.aborted):
                    if index.flushed:
                        yield index, index.path, index.flushed * index.layout.size
        for offset in self.log.checkpoint.snapshot_offsets:
            yield offset, snapshot_path(self.log.directory, offset), -1

    def _round_done(self, held: list[OpenFile], copied: _CopiedFiles, _: object, failure: BaseException | None) -> None:
        """Record the progress of a round of copying, and continue the move unless it failed or was cancelled."""
        release_all(held)
        if failure is not None:
            self._failed(failure)
            return
        size = sum(end - self._copied.get(segment, 0) for segment, end in copied.segments.items())
        self._small |= copied.small
        self._copied = copied.segments
        self._failures = 0
        self._busy = False
        if self.over:
            self._sweep()
        else:
            self._moves.round_done(self, size)

    def _failed(self, failure: BaseException) -> None:
        """Count a failed step, and cancel the move after too many failures in a row.

        A retry can succeed, because retention or compaction may just have deleted a file.
        """
        self._failures += 1
        self._busy = False
        if self.over:
            self._sweep()
        elif self._failures >= ATTEMPTS:
            logger.warning("%s could not be moved to %s: %s", self.log.directory, self.target.path, failure)
            self.end()

    # The swap.

    def _hold(self) -> None:
        """Pause the log's writes and begin the swap of directories, if nothing else is changing the log's files.

        This is called between two writes.
        """
        log = self.log
        if self._busy or self.over or log.deleted or log.offline or log.checkpoint.blockers:
            return
        if any(segment.suffix for segment in log.segments) or self._moves.is_being_cleaned(log):
            return
        self._busy = self.swapping = True
        self.source.writer.pause(log)
        log.checkpoint.block()  # a checkpoint must not touch the log's files during the swap
        # Wait for the file operations that are already queued.
        self.source.in_background(do_nothing, self._save_start_offset)

    def _save_start_offset(self, _: object, _failure: BaseException | None) -> None:
        """Persist the log start offset in the target directory, so that deleted records cannot reappear."""
        checkpoints = self.source.checkpoints
        self._start = self.log.start_offset
        self._point = max(checkpoints.recovery_points.get(self.key, 0), checkpoints.written_points.get(self.key, 0))
        self.target.arriving.add(self.log)
        self.target.when_start_offsets_saved(self._save_point)

    def _save_point(self, saved: bool) -> None:
        """Persist the log's recovery point in the target directory, then begin the final copy."""
        if saved and self._point and not self.log.deleted:
            self.target.checkpoints.set_recovery_point(self.key, self._point, self._begin_final_copy)
        else:
            self._begin_final_copy(saved)

    def _begin_final_copy(self, saved: bool) -> None:
        """Start copying the rest of the paused log and renaming its directories, on a thread.

        `saved` tells whether the target directory has persisted the log's offsets.
        """
        log = self.log
        files = self.target.files
        if log.deleted or log.offline or not saved or self.target.case_conflict(*self.key):
            self._swap_done([], None, failure=StorageError("one of the directories cannot be used"))
            return
        new = f"{self.target.path}/{file_names.partition_directory(log.topic, log.partition)}"
        try:
            if not files.exists(log.directory):  # the log has no files yet, so there is nothing to copy
                self._swap_done([], None)
                return
            files.make_directory(self._path)
            work, held, _ = self._round(1 << 62)
        except OSError as error:
            self._swap_done([], None, failure=error)
            return
        moved = file_names.moving_directory(log.topic, log.partition, self.source.random(16), file_names.MOVED_SUFFIX)
        contents = [
            (f"{self._path}/{file_names.PARTITION_FILE}", encode_partition_metadata(log.topic_id)),
            (f"{self._path}/{file_names.EPOCHS_FILE}", encode_epochs(log.leader_epochs.entries)),
        ]
        if files.exists(f"{log.directory}/{file_names.FIRST_COPY_FILE}"):
            contents.append((f"{self._path}/{file_names.FIRST_COPY_FILE}", b""))
        if log.has_remote_start:
            contents.append(encode_remote_start(self._path, log.earliest_offset, log.start_offset))
        contents += [  # create empty segments too, because their names record where the log starts or ends
            (f"{self._path}/{file_names.segment_file(segment.base_offset, file_names.LOG_SUFFIX)}", b"")
            for segment in log.segments
            if not segment.size
        ]
        arrival = FinalCopy(work, contents, self._path, log.directory, f"{self.source.path}/{moved}", new)
        self._moves.worker.submit(
            partial(complete_move, log.exclusive_files(), arrival), partial(self._swap_done, held, arrival)
        )

    def _swap_done(
        self, held: list[OpenFile], arrival: FinalCopy | None, _: object = None, failure: BaseException | None = None
    ) -> None:
        """End the swap of directories: continue the log in the new directory, or in the old one after a failure."""
        release_all(held)
        log = self.log
        source = self.source
        self.target.arriving.discard(log)
        log.checkpoint.unblock()
        self.swapping = self._busy = False
        source.writer.unpause(log)
        if failure is not None or log.deleted:
            self.target.checkpoints.forget(log)
            self.target.erase_offsets(log, pointed=self._point > 0)
        if isinstance(failure, MoveRollbackFailed):
            source.fail(str(failure))
        elif log.deleted:
            log.close()
            if arrival is not None:
                self._remove(self.target, arrival.new)
                self._remove(source, arrival.moved)
            self.end()
        elif failure is not None:
            if arrival is not None:
                self._restore_old_directory()
            source.writer.resume(log)
            self._failed(failure)
        elif not log.offline:
            self._switch_directory()
            if arrival is not None:
                source.deleter.tree(arrival.moved, 0)
        for writer, newcomer in self.newcomers:
            writer.unpause(newcomer)
            writer.resume(newcomer)

    def _restore_old_directory(self) -> None:
        """Keep using the old directory after a failed move.

        The move had revoked the background jobs' access to the log's files, so grant it again. Also mark the log as
        unsynced, because the results of its last syncs are unknown.
        """
        log = self.log
        log.fence()
        log.mark_unsynced()
        if log.durable and log.unsynced:
            log.writer.request_sync(log)

    def _remove(self, directory: LogDirectory, path: str) -> None:
        """Delete the directory of a partition that was deleted during the swap, freeing its name at once."""
        if not directory.files.exists(path):
            return
        name = file_names.deleted_directory(*self.key, directory.random(16))
        directory.files.rename(path, f"{directory.path}/{name}")
        directory.deleter.tree(f"{directory.path}/{name}", 0)

    def _switch_directory(self) -> None:
        """Hand the copied log over from the source directory to the target directory, and resume its writes."""
        log = self.log
        source = self.source
        target = self.target
        key = self.key
        pointed = source.checkpoints.recovery_points.get(key, 0) > 0
        del source.logs[key]
        for tracker in (source.checkpoints, source.writer.durable_rounds, source.writer.background_rounds):
            tracker.forget(log)
        log.move_to(f"{target.path}/{file_names.partition_directory(*key)}", target.writer)
        log.reject_appends(target.writer.refusal(log))
        target.logs[key] = log
        source.erase_offsets(log, pointed=pointed)
        # The recovery point is valid in the target directory, because the move has synced all copied files.
        target.checkpoints.recovery_points[key] = self._point
        target.checkpoints.take(recovery=True)
        target.writer.resume(log)
        logger.info("%s-%d moved from %s to %s", *key, source.path, target.path)
        self.over = True
        self._moves.ended(self)
        self._moves.on_moved(log, target)
        if log.start_offset != self._start:
            # Retention advanced the start offset during the swap, so save it again. A failure is harmless, because
            # retention is applied again after a restart.
            target.when_start_offsets_saved(do_nothing)
        if log.listener is not None:
            log.listener.on_synced()


class AlterLogDirsManager:
    """Runs a broker's moves of partitions between log directories.

    `rate` returns the limit in bytes per second. `is_cleaned` returns whether a log is being compacted.
    """

    def __init__(
        self, worker: Executor, clock: Clock, rate: Callable[[], int], is_cleaned: Callable[[PartitionLog], bool]
    ) -> None:
        self.worker = worker
        self.is_being_cleaned = is_cleaned
        self.on_moved: Callable[[PartitionLog, LogDirectory], None] = do_nothing
        self._clock = clock
        self._rate = rate
        self._moves: dict[Key, ReplicaMove] = {}
        self._next: dict[Key, LogDirectory] = {}  # moves requested during a swap
        self._due_ms = 0
        self._stopped = False

    @property
    def swapping(self) -> bool:
        """Whether any move is in its short final step, in which writes are paused and directories are renamed."""
        return any(move.swapping for move in self._moves.values())

    def to(self, directory: LogDirectory) -> Iterator[ReplicaMove]:
        """Return the running moves whose target is `directory`."""
        return (move for move in self._moves.values() if move.target is directory)

    def begin(self, log: PartitionLog, source: LogDirectory, target: LogDirectory) -> None:
        """Start moving a log. If `target` is its current directory, cancel any move."""
        key = (log.topic, log.partition)
        running = self._moves.get(key)
        if running is not None and running.target is target and running.log is log:
            return
        if running is not None and running.swapping:
            self._next[key] = target
            return
        if running is not None:
            running.end()
        if target is not source:
            move = self._moves[key] = ReplicaMove(log, source, target, self)
            move.advance()

    def on_log_created(self, log: PartitionLog, directory: LogDirectory) -> None:
        """Pause a new log's writes if its predecessor is still in the final step of a move.

        The predecessor is a deleted log with the same name.
        """
        move = self._moves.get((log.topic, log.partition))
        if move is not None and move.swapping:
            directory.writer.pause(log)
            move.newcomers.append((directory.writer, log))

    def tick(self, now_ms: int) -> None:
        """Continue waiting moves. Call it often, with monotonic time."""
        if not self._stopped and now_ms >= self._due_ms:
            for move in list(self._moves.values()):
                move.advance()

    def round_done(self, move: ReplicaMove, size: int) -> None:
        """Account for `size` copied bytes, and continue if the rate allows it."""
        now_ms = self._clock.monotonic_ms()
        self._due_ms = max(self._due_ms, now_ms) + size * 1000 // max(self._rate(), 1)
        if now_ms >= self._due_ms and not self._stopped:
            move.advance()

    def ended(self, move: ReplicaMove) -> None:
        """Forget a completed or cancelled move. If another move of the log was requested meanwhile, start that move."""
        if self._moves.get(move.key) is move:
            del self._moves[move.key]
        target = self._next.pop(move.key, None)
        if target is not None and not move.log.deleted:
            home = move.target if move.target.logs.get(move.key) is move.log else move.source
            self.begin(move.log, home, target)

    def stop(self) -> None:
        """Stop copying for shutdown. The next start resumes the moves."""
        self._stopped = True
