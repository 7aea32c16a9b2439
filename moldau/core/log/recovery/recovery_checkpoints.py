"""Writes the checkpoints of one log directory. They limit how much must be scanned after a crash.

A checkpoint records two offsets, called points, for each log. The recovery point is stored in Kafka's file, covers only
synced offsets, and survives a power loss. The written point also covers offsets that are not synced, so it is trusted
only until the machine reboots. It limits the scan after `kill -9`.

A checkpoint runs these steps strictly in order:

1. Write the index entries and producer snapshots.
2. Wait until the logs with `synced` durability are synced.
3. Save the recovery points, if they are due.
4. Save the written points.

A crash between two steps is safe: the older points and all files that they need are still on disk.

A "page-cache log" is a log whose durability is `page-cache`: it acknowledges records without syncing them.
If such a log has only a few new batches, the index and snapshot files are not rewritten. Recovery scans the headers of
these batches instead. With a thousand logs, rewriting the files would cost more than writing the records. The file of
the written points looks like this:

    0                                   version, as in Kafka's checkpoints
    3                                   number of lines
    9f0c... 1912387155                  boot id, CRC-32C of the recovery point file beside it
    orders 0 4711                       topic, partition, offset
    orders 1 4712
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

import google_crc32c

from moldau.core.base.errors import CorruptData
from moldau.core.base.executors import Executor, do_nothing
from moldau.core.base.files import Files, unlink_all, writing
from moldau.core.base.options import KIB
from moldau.core.log.config import DirectoryConfig
from moldau.core.log.file_fencing import FencedFiles, FilesGone, ignore_files_gone, is_disk_failure
from moldau.core.log.file_names import (
    CLEANER_OFFSETS_FILE,
    RECOVERY_POINTS_FILE,
    REMOVAL_OFFSETS_FILE,
    WRITTEN_POINTS_FILE,
    snapshot_path,
)
from moldau.core.log.log_dirs.startup import read_offsets
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.transaction_index import TransactionIndex
from moldau.core.log.recovery.checkpoint_files import (
    PartitionOffsets,
    decode_lines,
    encode_lines,
    encode_offsets,
    replace_unsynced,
    write_at,
)
from moldau.core.log.segments.indexes import SparseIndex
from moldau.core.log.segments.log_segment import LogSegment

logger = logging.getLogger(__name__)

# Logs checkpointed per loop turn.
_SLICE = 64

# Checkpointing one log costs about as much as scanning this many bytes. So with many logs, the interval between
# checkpoints grows by this amount per log.
_LOG_BYTES = 128 * KIB

# For a log with page-cache durability, a checkpoint may skip writing the index and snapshot files. It must write them
# once they are this many batches out of date.
_LAG_BATCHES = 16

NEVER = 1 << 62

Key = tuple[str, int]


class LogCheckpoint(NamedTuple):
    """The index entries and producer snapshots that a checkpoint at `offset` writes for one log."""

    log: PartitionLog
    files: FencedFiles
    offset: int
    segments: list[LogSegment]
    indexes: Sequence[tuple[SparseIndex | TransactionIndex, int, bytes]]  # index, position in its file, entries
    snapshots: list[tuple[int, bytes]]

    @property
    def paths(self) -> list[str]:
        paths = [index.path for index, _, _ in self.indexes]
        return [*paths, *(snapshot_path(self.log.directory, offset) for offset, _ in self.snapshots[-1:])]


class PartitionPaths(NamedTuple):
    files: FencedFiles
    paths: list[str]


def capture_checkpoint(log: PartitionLog) -> LogCheckpoint:
    """Capture the state of `log` as of `written_offset`, excluding all later batches."""
    offset = log.written_offset
    segments = log.checkpoint.capture(offset)
    indexes: list[tuple[SparseIndex | TransactionIndex, int, bytes]] = [
        (index, index.flushed * index.layout.size, index.unflushed(offset))
        for segment in segments
        for index in (segment.offsets, segment.times)
    ]
    for segment in segments:
        aborted = segment.aborted
        if aborted.entries:  # include an unchanged index too, because a killed process may not have synced it
            indexes.append((aborted, aborted.flushed * aborted.layout.size, aborted.unflushed(offset)))
    snapshots = [snapshot for snapshot in log.checkpoint.snapshots if snapshot[0] < offset]
    if not log.checkpoint.snapshot_offsets.get(offset):
        in_flight = log.writes.in_flight
        undo = log.producers.undo if in_flight is None else in_flight.undo + log.producers.undo
        snapshots.append((offset, log.producers.encode_snapshot(undo)))
    return LogCheckpoint(log, log.fencing.files, offset, segments, indexes, snapshots)


def write_log_checkpoints(captures: list[LogCheckpoint]) -> list[OSError | None]:
    """Write each log's index entries and producer snapshots, and return each log's error or None.

    This runs on a thread. A log that fails keeps its previous checkpoint.
    """
    errors: list[OSError | None] = []
    for taken in captures:
        try:
            for index, position, content in taken.indexes:
                write_at(taken.files, index.path, position, content)
            for offset, snapshot in taken.snapshots:
                replace_unsynced(taken.files, snapshot_path(taken.log.directory, offset), snapshot)
        except OSError as error:
            errors.append(error)
        else:
            errors.append(None)
    return errors


def mark_checkpoint_written(taken: LogCheckpoint) -> None:
    """Record in the log that the index entries and snapshots of a checkpoint were written. This runs on the loop."""
    if taken.files.gone:
        return  # the log was truncated and reloaded since
    for index, _, content in taken.indexes:
        index.mark_flushed(len(content))
    taken.log.checkpoint.complete({offset for offset, _ in taken.snapshots})


def drop_obsolete_snapshots(log: PartitionLog) -> PartitionPaths:
    """Forget the producer snapshots that are obsolete after a clean shutdown, and return their paths.

    The latest snapshot is kept, and so is each snapshot at a segment's base offset.
    """
    needed = {segment.base_offset for segment in log.segments}
    needed.add(max(log.checkpoint.snapshot_offsets, default=0))
    stale = [offset for offset in log.checkpoint.snapshot_offsets if offset not in needed]
    log.checkpoint.drop_snapshot_files(stale)
    return PartitionPaths(log.fencing.files, [snapshot_path(log.directory, offset) for offset in stale])


def remove_all(parts: Sequence[PartitionPaths]) -> None:
    """Delete files of several partitions. Skip missing files, and logs that were deleted, moved or truncated since.

    Raise OSError for any other failure.
    """
    for part in parts:
        with ignore_files_gone:
            unlink_all(*part)


def sync_paths(files: Files, parts: list[PartitionPaths], filesystem: int | None) -> None:
    """Sync the files of partitions to disk. May raise OSError.

    If a handle is passed as `filesystem`, one syncfs call covers all files. Otherwise they are synced one by one.
    """
    if filesystem is not None:
        files.sync_filesystem(filesystem)
        return
    for part in parts:
        with ignore_files_gone:
            _sync_each(*part)


def _sync_each(files: Files, paths: list[str]) -> None:
    """Sync each existing file in `paths`, and then their directories."""
    directories: dict[str, None] = {}
    for path in paths:
        if not files.exists(path):
            continue  # the snapshot was replaced or the segment was deleted, so there is nothing to sync
        with writing(files, path) as handle:
            files.sync_data(handle)
        directories[path[: path.rindex("/")]] = None
    for directory in directories:
        files.sync_directory(directory)


def encode_written_points(boot_id: str, recovery_points: bytes, points: PartitionOffsets) -> bytes:
    """Encode the file that records how far each log was written, though not necessarily synced.

    The file is valid only until the machine reboots. It also becomes invalid when the recovery point file changes;
    `recovery_points` is the current content of that file.
    """
    head = f"{boot_id} {google_crc32c.value(recovery_points)}"
    return encode_lines([head, *(f"{topic} {partition} {offset}" for (topic, partition), offset in points.items())])


def read_written_points(files: Files, root: str) -> dict[Key, int]:
    """Return how far each log was completely written, or an empty dict if the file is missing or stale."""
    path = f"{root}/{WRITTEN_POINTS_FILE}"
    boot_id = files.boot_id()
    if not boot_id or not files.exists(path):
        return {}
    recovery = f"{root}/{RECOVERY_POINTS_FILE}"
    content = files.read_file(recovery) if files.exists(recovery) else b""
    try:
        (boot, checksum), *lines = decode_lines(files.read_file(path))
        if boot != boot_id or int(checksum) != google_crc32c.value(content):
            return {}
        return {(topic, int(partition)): int(offset) for topic, partition, offset in lines}
    except (CorruptData, ValueError) as error:
        logger.warning("ignoring %s: %s", path, error)
        return {}


@dataclass(slots=True, eq=False)
class UncheckpointedBytes:
    """Counts how much recovery would have to scan after a crash. Writes add to it and checkpoints reduce it."""

    written: int = 0  # bytes, since the directory was opened
    cost: int = 0  # bytes written, plus bytes scanned at startup, plus an overhead per batch
    checkpointed: int = 0  # the value of `cost` at the last completed checkpoint
    due: int = NEVER  # the value of `cost` at which the next checkpoint starts


class Checkpointer:
    """Takes checkpoints, one at a time. All methods run on the loop."""

    def __init__(
        self,
        files: Files,
        config: DirectoryConfig,
        worker: Executor,
        root: str,
        call_soon: Callable[..., object],
        exposure: UncheckpointedBytes,
    ) -> None:
        self._files = files
        self._worker_files = FencedFiles(files)  # used to write the two files of checkpointed offsets
        self._config = config
        self._worker = worker
        self._root = root
        self._call_soon = call_soon
        self._boot_id = files.boot_id()
        self._uncheckpointed = exposure
        self._recovery_due = config.recovery_checkpoint_bytes
        self._captured_cost = 0
        self._apart_bytes = config.checkpoint_bytes  # the interval between checkpoints
        self._todo: list[PartitionLog] = []
        self._written: list[LogCheckpoint] = []
        # Each log's generation and batch count when its index and snapshot files were last written. They tell how
        # outdated these files are.
        self._filed: dict[PartitionLog, tuple[int, int]] = {}
        # A checkpoint may skip writing a log's index and snapshot files. It then stores the log's batch count here, so
        # that the next checkpoint can tell whether the log has grown.
        self._pointed: dict[PartitionLog, int] = {}
        self._unsynced_paths: dict[PartitionLog, dict[str, None]] = {}  # written files that are not synced yet
        self._stage = "idle"
        self._force_recovery = False
        self._waits: list[Callable[[bool], None]] = []
        self._recovery_content = b""
        self._recovery_saved = True  # whether `_recovery_content` is on the disk
        self.recovery_points: dict[Key, int] = {}
        self.written_points: dict[Key, int] = {}
        self.filesystem_handle: int | None = None
        self.syncfs_threshold = 0
        self.logs: Callable[[], list[PartitionLog]] = list
        self.on_failure: Callable[[str], None] = logger.critical
        self.on_idle: Callable[[], None] = do_nothing
        self.stopped = False
        self.taken = 0

    @property
    def files(self) -> FencedFiles:
        """The file access for writing checkpoints in the background.

        When a log is truncated, `lower` disables this object, so that queued writes with outdated offsets fail.
        """
        return self._worker_files

    @property
    def idle(self) -> bool:
        return self._stage == "idle"

    def start(self, scanned: int, recovery: PartitionOffsets, written: PartitionOffsets) -> None:
        """Begin with the checkpointed offsets found at startup, and the number of bytes that recovery scanned."""
        exposure = self._uncheckpointed
        exposure.cost = scanned
        exposure.due = self._next_due()
        self.recovery_points = dict(recovery)
        self.written_points = dict(written)
        path = f"{self._root}/{RECOVERY_POINTS_FILE}"
        self._recovery_content = self._files.read_file(path) if self._files.exists(path) else b""

    def take(self, *, recovery: bool = False) -> None:
        """Start a checkpoint. `recovery` forces writing the recovery points."""
        self._force_recovery = self._force_recovery or recovery
        if self._stage != "idle" or self.stopped:
            return
        self._stage = "capture"
        exposure = self._uncheckpointed
        exposure.due = NEVER
        self._captured_cost = exposure.cost
        pointed = self._pointed.get
        self._todo = [
            log
            for log in self.logs()
            if log.checkpoint.unindexed and (log.checkpoint.snapshots or pointed(log) != log.writes.batches)
        ]
        self._apart_bytes = self._config.checkpoint_bytes + _LOG_BYTES * max(0, len(self._todo) - _SLICE)
        # Capture the logs in the next loop turn, because the writer may be in the middle of collecting its buffers.
        self._call_soon(self._capture_some)

    def set_recovery_point(self, key: Key, offset: int, then: Callable[[bool], None]) -> None:
        """Persist the recovery point of a log that is being moved into this directory.

        Then call `then` with whether that succeeded.

        The recovery point must be on disk before the log arrives. A compacted log can have gaps between its segments,
        and recovery accepts gaps only below the recovery point.
        """
        self.recovery_points[key] = offset
        self.when_saved(then)

    def when_saved(self, then: Callable[[bool], None]) -> None:
        """Persist the current recovery points, then call `then` with whether that succeeded."""
        self._waits.append(then)
        self.take(recovery=True)
        if self.stopped:
            self.fail_waiters()

    def unsynced_files(self) -> list[PartitionPaths]:
        """Return the index and snapshot files that checkpoints have written but not yet synced."""
        return [PartitionPaths(log.fencing.files, list(paths)) for log, paths in self._unsynced_paths.items()]

    def fail_waiters(self) -> None:
        """Fail the callbacks of `when_saved`."""
        waits = self._waits
        self._waits = []
        for then in waits:
            then(False)

    def forget(self, log: PartitionLog) -> None:
        """Drop the checkpointed offsets of a log that was deleted or moved away."""
        key = (log.topic, log.partition)
        for known in (self._unsynced_paths, self._filed, self._pointed):
            known.pop(log, None)
        self.written_points.pop(key, None)
        self._call_soon(self.round_done)  # a checkpoint may be waiting for a sync of this log
        if self.recovery_points.pop(key, 0):
            self.take(recovery=True)  # save now, or a new log of that name could inherit the recovery point

    def lower(self, log: PartitionLog, offset: int) -> None:
        """Lower the checkpointed offsets of `log` to `offset`, before it is truncated there. May raise OSError."""
        key = (log.topic, log.partition)
        self.written_points.pop(key, None)
        self._pointed.pop(log, None)  # make the next checkpoint include this log
        self._call_soon(self.round_done)
        # Checkpoint writes that are already queued have the old offsets, so make them fail.
        self._worker_files.fence()
        self._worker_files = FencedFiles(self._files)
        vouched = self.recovery_points.get(key, 0) > offset
        if vouched:
            self.recovery_points[key] = offset
        if vouched or self._stage == "points":
            self._recovery_content = encode_offsets(self.recovery_points)
            self._files.write_file(f"{self._root}/{RECOVERY_POINTS_FILE}", self._recovery_content)
        replace_unsynced(self._files, f"{self._root}/{WRITTEN_POINTS_FILE}", self._encode_points())
        self._lower_cleaned(key, offset)

    def _lower_cleaned(self, key: Key, offset: int) -> None:
        """Record in the cleaner's checkpoints that the log is compacted at most up to `offset`.

        Otherwise, if records after `offset` were lost, recovery would assume that compaction had removed them.
        """
        for name in (CLEANER_OFFSETS_FILE, REMOVAL_OFFSETS_FILE):
            cleaned = read_offsets(self._files, self._root, name)
            if cleaned.get(key, 0) > offset:
                self._files.write_file(f"{self._root}/{name}", encode_offsets({**cleaned, key: offset}))

    def round_done(self) -> None:
        """Continue a checkpoint that was waiting for logs to be synced. The sync has ended, or is no longer needed."""
        if self._stage == "sync":
            self._write_points_when_synced()

    def _capture_some(self) -> None:
        """Capture the next few logs of this checkpoint, and write their indexes and snapshots on a thread."""
        part = self._todo[:_SLICE]
        self._todo = self._todo[_SLICE:]
        captures: list[LogCheckpoint] = []
        for log in part:
            if log.offline or log.deleted or not log.directory.startswith(f"{self._root}/"):
                continue  # the log no longer needs a checkpoint in this directory
            if log.checkpoint.blockers or not log.leader_epochs.saved:
                continue  # leave the log to the next checkpoint, because another job is writing its files
            captures.append(self._capture(log))
        self._worker.submit(partial(write_log_checkpoints, captures), partial(self._captured, captures))

    def _capture(self, log: PartitionLog) -> LogCheckpoint:
        """Return what this checkpoint must write for `log`.

        If the log has `page-cache` durability and only a few new batches, no files are written. Scanning these batches
        after a crash is cheaper.
        """
        batches = log.writes.batches
        active = log.segments[-1]
        generation, filed = self._filed.get(log, (-1, 0))
        fresh = generation == log.fencing.generation and batches - filed < _LAG_BATCHES
        if fresh and not log.durable and not log.checkpoint.snapshots and list(log.checkpoint.unindexed) == [active]:
            self._pointed[log] = batches
            return LogCheckpoint(
                log, log.fencing.files, log.written_offset, segments=[active], indexes=(), snapshots=[]
            )
        self._pointed.pop(log, None)
        self._filed[log] = (log.fencing.generation, batches)
        return capture_checkpoint(log)

    def _captured(self, captures: list[LogCheckpoint], errors: list[OSError | None] | None, failure: object) -> None:
        """Record which logs have had their index and snapshot files written.

        Then continue with the next logs. After the last log, save the checkpoint's offsets.
        """
        if self.stopped:
            self._end()
            return
        for taken, error in zip(captures, errors or [OSError(str(failure))] * len(captures), strict=True):
            if error is None:
                mark_checkpoint_written(taken)
                self._written.append(taken)
            elif not isinstance(error, FilesGone):
                logger.warning("%s: its checkpoint is postponed: %s", taken.log.directory, error)
                taken.log.checkpoint.postpone(taken.segments)
                self._filed.pop(taken.log, None)
        if self._todo:
            self._call_soon(self._capture_some)
            return
        self._stage = "sync"
        self._write_points_when_synced()

    def _write_points_when_synced(self) -> None:
        """Write the checkpoint's offsets, if all logs with `synced` durability are synced that far.

        Otherwise do nothing: this method is called again after the next sync.
        """
        ready: list[LogCheckpoint] = []
        for taken in self._written:
            log = taken.log
            if log.deleted or log.offline or taken.files.gone:
                continue
            if log.durable and log.synced_offset < taken.offset:
                return  # wait until this log is synced
            ready.append(taken)
        self._written = []
        self._stage = "points"
        for taken in ready:
            log = taken.log
            self.written_points[log.topic, log.partition] = taken.offset
            self._unsynced_paths.setdefault(log, {}).update(dict.fromkeys(taken.paths))
        forced = self._force_recovery
        recovery = forced or self._uncheckpointed.cost >= self._recovery_due
        before = self._recovery_content
        parts = self._promote() if recovery else []
        # Do not rewrite unchanged recovery points, because the sync would delay the next writes. They are often
        # unchanged, because page-cache logs are synced only when they roll.
        recovery = recovery and (self._recovery_content != before or not self._recovery_saved)
        self._recovery_saved = self._recovery_saved and not recovery
        filesystem = self.filesystem_handle if sum(len(part.paths) for part in parts) > self.syncfs_threshold else None
        points = self._encode_points()
        content = self._recovery_content if recovery else None
        stale = [PartitionPaths(taken.files, self._stale_snapshots(taken.log)) for taken in ready]
        sync = partial(sync_paths, self._files, parts, filesystem)
        work = partial(_write_points, self._worker_files, self._root, sync, content, points, stale)
        waits, self._waits = (self._waits, []) if forced else ([], self._waits)
        self._worker.submit(work, partial(self._points_written, waits))

    def _promote(self) -> list[PartitionPaths]:
        """Advance the recovery points to what is synced and checkpointed. Return the files to sync first."""
        self._force_recovery = False
        self._recovery_due = self._uncheckpointed.cost + self._config.recovery_checkpoint_bytes
        parts: list[PartitionPaths] = []
        for log, unsynced in list(self._unsynced_paths.items()):
            key = (log.topic, log.partition)
            written = self.written_points.get(key, 0)
            point = min(log.synced_offset, written)
            rises = not log.deleted and point > self.recovery_points.get(key, 0)
            if rises:
                self.recovery_points[key] = point
                parts.append(PartitionPaths(log.fencing.files, list(unsynced)))
            # Stop tracking the files once the log is deleted or completely synced. Until then, a later checkpoint must
            # sync them.
            if log.deleted or (rises and point >= written):
                del self._unsynced_paths[log]
        self._recovery_content = encode_offsets(self.recovery_points)
        return parts

    def _encode_points(self) -> bytes:
        return encode_written_points(self._boot_id, self._recovery_content, self.written_points)

    def _stale_snapshots(self, log: PartitionLog) -> list[str]:
        """Forget old producer snapshots that no checkpoint or segment needs, and return their paths."""
        key = (log.topic, log.partition)
        bases = {segment.base_offset for segment in log.segments}
        known = sorted(log.checkpoint.snapshot_offsets)
        for point in (self.recovery_points.get(key, 0), self.written_points.get(key, 0)):
            below = [offset for offset in known if offset <= point]
            bases.update(below[-1:])
        newest = self.written_points.get(key, 0)
        stale = [offset for offset in known if offset < newest and offset not in bases]
        log.checkpoint.drop_snapshot_files(stale)
        return [snapshot_path(log.directory, offset) for offset in stale]

    def _points_written(self, waits: list[Callable[[bool], None]], _: object, failure: BaseException | None) -> None:
        """End the checkpoint after its offsets were written: notify the waiters and report any failure."""
        self._recovery_saved = self._recovery_saved or failure is None
        for then in waits:
            then(self._recovery_saved)
        if failure is not None and not self.stopped and not isinstance(failure, FilesGone):
            if isinstance(failure, CheckpointSyncFailed):
                self.on_failure(str(failure))
            elif is_disk_failure(failure):
                self.on_failure(f"{self._root}: the checkpoint could not be written: {failure}")
            else:
                logger.warning("%s: the checkpoint could not be written: %s", self._root, failure)
        self._end()

    def _end(self) -> None:
        """Mark the checkpoint as finished, and start the next if it is already due."""
        self._stage = "idle"
        if self.stopped:
            self.fail_waiters()
        exposure = self._uncheckpointed
        exposure.checkpointed = self._captured_cost
        exposure.due = self._next_due()
        self.taken += 1
        self.on_idle()
        if self._force_recovery or exposure.cost >= exposure.due:
            self.take()

    def _next_due(self) -> int:
        """Return the byte count that triggers the next checkpoint. It is low enough that writes need not wait."""
        return self._captured_cost + min(self._apart_bytes, self._config.scan_bytes_max // 2)


class CheckpointSyncFailed(CorruptData):
    """Files that a recovery point needs could not be synced."""


def _write_points(
    files: Files,
    root: str,
    sync: Callable[[], None],
    recovery: bytes | None,
    points: bytes,
    stale: list[PartitionPaths],
) -> None:
    """Write the checkpoint files: the recovery points, if given, and how far each log was written.

    If recovery points are given, `sync` first flushes the files that they depend on. At the end, the `stale` producer
    snapshots are deleted. This runs on a thread.
    """
    if recovery is not None:
        try:
            sync()
        except OSError as error:
            raise CheckpointSyncFailed(f"{root}: syncing the files of a checkpoint failed: {error}") from error
        files.write_file(f"{root}/{RECOVERY_POINTS_FILE}", recovery)
    replace_unsynced(files, f"{root}/{WRITTEN_POINTS_FILE}", points)
    remove_all(stale)
