"""Manages one log directory: its lock, recovery, creation and deletion of logs, disk failure and shutdown.

The clean-shutdown marker is deleted when the directory is opened, and written only after every flush of the shutdown
has finished. If the marker is missing at startup, the logs are scanned from their checkpoints.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode, StorageError
from moldau.core.base.executors import DoneCallback, Executor, Work, do_nothing
from moldau.core.base.files import Files, remove_tree, unlink_all
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.pending import Pending, completed
from moldau.core.log import file_names
from moldau.core.log.async_truncation import TruncationContext, truncate_log
from moldau.core.log.cleaner.segment_swap import SegmentSwap, SwapCallback
from moldau.core.log.config import DirectoryConfig, LogConfig
from moldau.core.log.file_names import segment_paths
from moldau.core.log.log_dirs.disk_reserve import DiskReserve
from moldau.core.log.log_dirs.file_deletion import FileDeleter, LogStartChange, persist_start_offsets
from moldau.core.log.log_dirs.shutdown import ShutdownCheckpoint, write_offset_checkpoints, write_shutdown_checkpoint
from moldau.core.log.log_dirs.startup import (
    lock_directory,
    partition_directories,
    prune_checkpoint,
    read_meta,
    read_offsets,
)
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import (
    MetaProperties,
    decode_clean_shutdown,
    encode_offsets,
    marks_unconfirmed,
)
from moldau.core.log.recovery.log_loader import CheckpointedOffsets, LogLoader, RecoveryStats
from moldau.core.log.recovery.recovery_checkpoints import (
    NEVER,
    Checkpointer,
    capture_checkpoint,
    drop_obsolete_snapshots,
    read_written_points,
    remove_all,
)
from moldau.core.log.recovery.segment_list import encode_segment_list, take_segment_list
from moldau.core.log.retention import RetentionChecker
from moldau.core.log.segments.log_segment import LogSegment
from moldau.core.log.truncation import truncate_files
from moldau.core.log.write_path.leader_epoch_writer import LeaderEpochWriter
from moldau.core.log.write_path.log_writer import CallSoon, LogWriter
from moldau.core.log.write_path.sync_rounds import SyncRounds, sync_method

logger = logging.getLogger(__name__)

Key = tuple[str, int]
SavedCallback = Callable[[bool], None]
DelayedDeletion = tuple[int, list[str]]  # how long files are kept, and their paths

# The disk reserve is space that is set aside, and freed when the disk fills up. These are the intervals between
# attempts to create it. RESERVE_MS applies after the disk was full. FIRST_RESERVE_MS applies if the reserve has never
# existed.
RESERVE_MS = 1000
FIRST_RESERVE_MS = 60_000

# Background syncs use fdatasync for up to this many dirty files.
BACKGROUND_FDATASYNC_MAX = 64


class DirectoryExecutors(NamedTuple):
    """The executors of a log directory.

    Each kind of blocking call has its own executor, so that the kinds do not delay each other.
    """

    write: Executor
    sync: Executor
    background_sync: Executor
    files: Executor


class LogDirectory:
    """A log directory and its logs. Everything runs on the loop; `open` blocks until all logs are recovered."""

    def __init__(
        self,
        path: str,
        files: Files,
        clock: Clock,
        config: DirectoryConfig,
        *,
        workers: DirectoryExecutors,
        call_soon: CallSoon,
        defaults: LogConfig | None = None,
    ) -> None:
        self.path = path
        self.logs: dict[Key, PartitionLog] = {}
        self.offline = False
        self.problem = ""  # why the directory is offline
        self.clean = False  # the last shutdown was clean
        self._crashed = False  # whether the directory had records and was not shut down cleanly
        self.recovered = RecoveryStats()  # bytes scanned and truncated at startup
        self.meta: MetaProperties | None = None
        self.on_offline: Callable[[str], None] = do_nothing
        self.random: Callable[[int], bytes] = os.urandom
        self.siblings: Sequence[str] = ()  # the broker's other log directories
        self.unfinished: list[Key] = []  # partitions that were moving here when the broker last stopped
        self.arriving: set[PartitionLog] = set()  # logs in the last step of moving here
        # The paths of the old files of replicas that are being repaired, by topic id and partition.
        self.damaged_copies: dict[tuple[bytes, int], str] = {}
        self.vanished: dict[Key, int] = {}  # recovery points of partitions whose directory is gone
        self.cordoned = False  # a cordoned directory gets no new partitions
        self.ignores_case = False  # whether file names are case-insensitive, as is the default on macOS
        self._call_soon = call_soon
        self.writer = LogWriter(files, clock, config, workers.write, call_soon)
        self.reserve = self.writer.reserve = DiskReserve(files, path, config.reserve_bytes)
        self._reserve_tried_ms: int | None = None
        self.checkpoints = Checkpointer(files, config, workers.files, path, call_soon, self.writer.uncheckpointed)
        self.files = files
        self._clock = clock
        self._config = config
        self._workers = workers
        self._defaults = defaults if defaults is not None else LogConfig()
        self._lock: int | None = None
        self._handle: int | None = None
        self._sync_handles: list[int] = []
        self._closing: Pending[bool] | None = None
        self._broker_epoch: int | None = -1
        self.last_broker_epoch = -1  # from the clean-shutdown marker; -1 after a crash
        # Whether the logs here may have lost records in a crash. It stays true until replication has checked them.
        self.unconfirmed = False
        self._checkpointed_ms = clock.monotonic_ms()
        self.deleter = FileDeleter(files, clock, workers.files)
        self._retention = RetentionChecker(self._all_logs, call_soon)
        self._retention_due_ms = self._checkpointed_ms + config.initial_task_delay_ms
        self._moved: list[tuple[PartitionLog, list[LogSegment]]] = []  # start offset changes still to be persisted
        self._start_waits: list[SavedCallback] = []
        self._has_stale_watermarks = False  # the checkpoint still lists a deleted or moved log
        self._erasing: dict[Key, int] = {}  # how many checkpoint files still list each deleted partition
        # New logs that are paused, because a checkpoint file still lists a deleted log of the same name.
        self._newcomers: dict[Key, list[PartitionLog]] = {}

    @property
    def id(self) -> bytes:
        """The directory's id in the metadata; zeros while it is not known."""
        return self.meta.directory_id if self.meta is not None else ZERO_UUID

    def space(self) -> tuple[int, int]:
        """Return the total bytes of the disk and the bytes available for records. May raise OSError."""
        total, free = self.files.space(self.path)
        return total, 0 if self.reserve.released else free

    def in_background(self, work: Work, done: DoneCallback) -> None:
        """Run file operations on the file thread, after all that were submitted earlier."""
        self._workers.files.submit(work, done)

    # Opening.

    def reconfigure(self, config: DirectoryConfig) -> None:
        """Apply new options. Only `producer.id.expiration.ms` changes at run time."""
        self._config = config

    def open(self) -> None:
        """Lock the directory and recover every log. Raise StorageError if the directory cannot be used."""
        try:
            self.files.make_directory(self.path)
            self._lock = lock_directory(self.files, self.path)
            self._open()
        except OSError as error:
            self.close()
            raise StorageError(f"The data directory {self.path} cannot be used: {error}") from error
        except StorageError:
            self.close()
            raise

    def mark_offline(self, problem: str) -> None:
        """Mark a directory that cannot be opened as offline, without calling `on_offline`."""
        self._make_rounds(lambda: -1)  # an offline directory never syncs, so a dummy file handle is enough
        self.offline = True
        self.problem = problem
        logger.critical("the data directory %s is offline: %s", self.path, problem)

    def _open(self) -> None:
        """Read the checkpoints, remove the leftovers of the last run, and load every log of the locked directory."""
        begun_ms = self._clock.monotonic_ms()
        self.ignores_case = self.files.exists(f"{self.path}/{file_names.LOCK_FILE.upper()}")
        self.reserve.open()
        self.meta = read_meta(self.files, self.path)
        self._handle = self._sync_handle()
        self._start_rounds()
        marker = f"{self.path}/{file_names.CLEAN_SHUTDOWN_FILE}"
        self.clean = self.files.exists(marker)
        written = {} if self.clean else read_written_points(self.files, self.path)
        listed = take_segment_list(self.files, self.path)
        self.unconfirmed = not self.clean
        if self.clean:
            content = self.files.read_file(marker)
            self.last_broker_epoch, self.unconfirmed = decode_clean_shutdown(content), marks_unconfirmed(content)
            self.files.unlink(marker)
            self.files.sync_directory(self.path)
        listing = partition_directories(self.files, self.path, self.siblings)
        self.unfinished = listing.unfinished
        self.damaged_copies = listing.damaged
        ends = read_offsets(self.files, self.path, file_names.RECOVERY_POINTS_FILE)
        known = {*listing.keys, *listing.undecided}
        deleted = {path.rpartition("/")[2].rpartition(".")[0] for path in listing.left}
        absent = {key: end for key, end in ends.items() if end and key not in known}
        self.vanished = {key: end for key, end in absent.items() if file_names.deleted_stem(*key) not in deleted}
        for path in listing.left:
            if self.reserve.released:
                remove_tree(self.files, path)  # recovery may need the space
                continue
            self._workers.files.submit(partial(remove_tree, self.files, path), _removed)
        recovery = prune_checkpoint(self.files, self.path, file_names.RECOVERY_POINTS_FILE, known, ends)
        starts = prune_checkpoint(self.files, self.path, file_names.START_OFFSETS_FILE, known)
        cleaned = prune_checkpoint(self.files, self.path, file_names.CLEANER_OFFSETS_FILE, known)
        watermarks = prune_checkpoint(self.files, self.path, file_names.HIGH_WATERMARKS_FILE, known)
        prune_checkpoint(self.files, self.path, file_names.REMOVAL_OFFSETS_FILE, known)
        loaders: dict[PartitionLog, LogLoader] = {}
        for key in listing.keys:
            synced = recovery.get(key, 0)
            point = max(synced, written.get(key, 0))
            hints = CheckpointedOffsets(
                self.clean, point, synced, starts.get(key), cleaned.get(key, 0), listed=listed.get(key)
            )
            log = self._new_log(*key, ZERO_UUID, self._defaults)
            log.replica.keep_watermark(watermarks.get(key, 0))
            loaders[log] = LogLoader(self.files, log, hints)
        self._load(loaders)
        self._crashed = not self.clean and any([*self.vanished, *(log.end_offset for log in loaders)])
        self._sync_recovered()
        for key, log in self.logs.items():
            # After a clean shutdown, the whole log is synced. After a crash, keep the old recovery point until the next
            # checkpoint.
            recovery[key] = log.end_offset if self.clean else min(recovery.get(key, 0), log.end_offset)
        self.checkpoints.start(self.recovered.scanned, recovery, written)
        stale = [drop_obsolete_snapshots(log) for log in self.logs.values()] if self.clean else []
        if any(part.paths for part in stale):
            self._workers.files.submit(partial(remove_all, stale), _removed)
        self.reserve.opened()
        self.writer.update_disk_full()
        if not self.clean and (self._crashed or self.recovered.truncated):  # log nothing for a new, empty directory
            logger.info(
                "%s: %d logs recovered, %d bytes scanned, %d bytes truncated in %d ms",
                self.path,
                len(self.logs),
                self.recovered.scanned,
                self.recovered.truncated,
                self._clock.monotonic_ms() - begun_ms,
            )

    def _start_rounds(self) -> None:
        """Set up the batched disk syncs, and connect the writer and the checkpointer to this directory."""
        self._make_rounds(self._sync_handle)
        self.writer.on_checkpoint_due = self.checkpoints.take
        self.writer.on_disk_failure = self.fail
        self.writer.logs = self._all_logs
        self.writer.on_truncate = self._truncate
        context = TruncationContext(self._workers.background_sync, self._call_soon, self.checkpoints.lower, self.fail)
        self.writer.on_truncate_async = partial(truncate_log, around=context)
        self.writer.on_start_moved = self._start_moved
        self.writer.background_rounds.saves_epochs = False
        self.writer.on_epoch = LeaderEpochWriter(self._workers.files).save
        self.checkpoints.on_failure = self.fail
        self.checkpoints.logs = self._all_logs
        self.checkpoints.on_idle = self._checkpoint_done
        self.checkpoints.filesystem_handle = self._sync_handle()
        # With many dirty files, one syncfs replaces the fdatasync calls. Background syncs need more dirty files before
        # they use syncfs. No response waits for these syncs, and syncfs would also flush the logs that are configured
        # to rely on the page cache.
        threshold = max(BACKGROUND_FDATASYNC_MAX, self.writer.durable_rounds.syncfs_threshold)
        if self._config.sync_method == "auto":
            self.writer.background_rounds.syncfs_threshold = self.checkpoints.syncfs_threshold = threshold
        else:
            self.checkpoints.syncfs_threshold = self.writer.durable_rounds.syncfs_threshold
        method = sync_method(self.files, self._config, self.path)
        if method.overruled:
            logger.warning("%s: moldau.log.sync.method=syncfs is ignored; synced by %s", self.path, method)
        else:
            logger.info("%s: writes are synced by %s", self.path, method)

    def _sync_handle(self) -> int:
        """Open a new file handle for syncfs calls.

        Callers must not share a handle, because the kernel reports a failed write only once per open file.
        """
        handle = self.files.open_read(f"{self.path}/{file_names.LOCK_FILE}")
        self._sync_handles.append(handle)
        return handle

    def _load(self, loaders: dict[PartitionLog, LogLoader]) -> None:
        """Load and register the logs, and add up the bytes that recovery scanned and truncated."""
        silent_before_ms = self._clock.wall_ms() - self._config.producer_id_expiration_ms
        try:
            for loader in loaders.values():
                loader.prepare()
            for log, loader in loaders.items():
                result = loader.load(silent_before_ms)
                if result.truncated:
                    logger.warning(
                        "%s: recovery truncated %d incomplete or corrupt bytes", log.directory, result.truncated
                    )
                self.recovered.scanned += result.scanned
                self.recovered.truncated += result.truncated
                self.logs[log.topic, log.partition] = log
        except OSError:
            for loader in loaders.values():
                loader.close()
            raise

    def _sync_recovered(self) -> None:
        """Sync the recovered tails of durable logs before they can be read."""
        logs = [log for log in self.logs.values() if log.durable and log.unsynced]
        if not logs:
            return
        try:
            self.writer.durable_rounds.sync_now(logs)
        except OSError:
            # The kernel reports a failed write only once, so the next start would not notice the failure. Delete the
            # checkpoint of written offsets, which makes that start scan the affected data again.
            self._delete_written_points()
            raise

    def _delete_written_points(self) -> None:
        """Delete the checkpoint of written but unsynced offsets, because the disk may have lost these records.

        The next start then scans the logs from their recovery points.
        """
        path = f"{self.path}/{file_names.WRITTEN_POINTS_FILE}"
        try:
            if self.files.exists(path):
                self.files.unlink(path)
        except OSError as error:
            logger.warning("%s: the written-point checkpoint could not be deleted: %s", self.path, error)

    def _make_rounds(self, handle: Callable[[], int]) -> None:
        """Create two `SyncRounds`, which sync logs in batches: one for durable writes, and one for background syncs.

        `handle` opens a file handle for syncfs.
        """
        for attribute, worker in (
            ("durable_rounds", self._workers.sync),
            ("background_rounds", self._workers.background_sync),
        ):
            rounds = SyncRounds(self.files, self._clock, self._config, worker, self.path, handle())
            rounds.on_round = self._round_done
            rounds.on_failure = self.fail
            rounds.release_reserve = self.reserve.release
            rounds.call_soon = self._call_soon
            setattr(self.writer, attribute, rounds)
        self.writer.durable_rounds.others = self.writer.background_rounds
        self.writer.background_rounds.others = self.writer.durable_rounds

    # Creating and deleting logs.

    def create_log(self, topic: str, partition: int, topic_id: bytes, config: LogConfig) -> PartitionLog:
        """Create an empty log, whose files appear at its first append. In an offline directory, the log is offline."""
        if other := self.case_conflict(topic, partition):
            self.fail(f"its file system ignores case, so it cannot hold both of the topics {other} and {topic}")
        log = self._new_log(topic, partition, topic_id, config)
        log.reject_appends(self.writer.refusal(log))
        if self._crashed:
            log.replica.mark_recovered(0)  # the log may have existed before the crash and been lost entirely
        if self.offline:
            log.go_offline()
        self.logs[topic, partition] = log
        if (topic, partition) in self._erasing:
            self._pause_new_log(log)
        return log

    def case_conflict(self, topic: str, partition: int) -> str | None:
        """Return an existing topic that conflicts with a new log, or None.

        They conflict if their directory names differ only in case.

        This matters only if the file system ignores case. The controller rejects such a topic, but only if the
        controller's file system ignores case too.
        """
        if self.ignores_case:
            for name, index in self.logs:
                if index == partition and name != topic and name.lower() == topic.lower():
                    return name
        return None

    def delete_log(self, topic: str, partition: int) -> None:
        """Delete a log: rename its directory now, and remove it in the background. May raise OSError."""
        log = self.logs[topic, partition]
        pointed = self._forget((topic, partition))
        if not self.offline:
            self._discard(log, pointed=pointed)
            self.erase_offsets(log, pointed=pointed)

    def keep_damaged_copy(self, log: PartitionLog) -> None:
        """Set the files of a damaged log aside until `remove_damaged_copy`. The caller deletes the log next.

        If an earlier repair has already set files aside, do nothing, because those older files are more complete. May
        raise OSError.
        """
        key = (log.topic_id, log.partition)
        if key in self.damaged_copies:
            return
        target = f"{self.path}/{file_names.damaged_directory(log.topic, log.partition, log.topic_id)}"
        log.fence()
        self.files.make_directory(log.directory)
        self.files.rename(log.directory, target)
        self.files.sync_directory(self.path)
        self.damaged_copies[key] = target

    def remove_damaged_copy(self, key: tuple[bytes, int]) -> None:
        """Remove the files that were set aside for a damaged replica, if any. `key` is (topic id, partition)."""
        path = self.damaged_copies.pop(key, None)
        if path is None:
            return
        target = f"{self.path}/{file_names.deleted_directory('damaged', key[1], self.random(16))}"
        try:
            self.files.rename(path, target)
        except OSError as error:
            logger.warning("%s remains until the next start: %s", path, error)
        else:
            self.deleter.tree(target, 0)

    def renew_log(self, log: PartitionLog, offset: int) -> PartitionLog:
        """Replace `log` with an empty log that starts at `offset`. This blocks and may raise OSError.

        Other files in its directory, such as the quorum state and metadata snapshots, are kept.
        """
        key = (log.topic, log.partition)
        pointed = self._forget(key)
        for segment in reversed(log.segments):
            unlink_all(self.files, segment_paths(log.directory, segment.base_offset))
        unlink_all(self.files, [f"{log.directory}/{file_names.EPOCHS_FILE}"])
        renewed = self.create_log(*key, log.topic_id, log.config)
        renewed.begin_at(offset)
        self.erase_offsets(log, pointed=pointed)
        return renewed

    def erase_offsets(self, log: PartitionLog, *, pointed: bool) -> None:
        """Remove a deleted or moved log from the checkpoint files.

        A new log with the same name is paused until the removal is durable. Otherwise it could inherit the old start
        offset, high watermark or recovery point after a crash. `pointed` tells whether the old log has a recovery point
        on the disk.
        """
        key = (log.topic, log.partition)
        if log.end_offset or log.replica.last_watermark:
            self._has_stale_watermarks = True
            self._erasing[key] = self._erasing.get(key, 0) + 1
            self.when_start_offsets_saved(lambda _saved: self._erased(key))
        if pointed:
            self._erasing[key] = self._erasing.get(key, 0) + 1
            self.checkpoints.when_saved(lambda _saved: self._erased(key))
        newcomer = self.logs.get(key)
        if key in self._erasing and newcomer is not None and newcomer not in self._newcomers.get(key, ()):
            self._pause_new_log(newcomer)

    def _pause_new_log(self, log: PartitionLog) -> None:
        """Pause the writes of a new log until the checkpoint files no longer list a deleted log of the same name."""
        self.writer.pause(log)
        self._newcomers.setdefault((log.topic, log.partition), []).append(log)

    def _erased(self, key: Key) -> None:
        """Record that a deleted partition was removed from one checkpoint file.

        Once no file lists the partition, resume the new logs of the same name.
        """
        self._erasing[key] -= 1
        if self._erasing[key]:
            return
        del self._erasing[key]
        for newcomer in self._newcomers.pop(key, ()):
            self.writer.unpause(newcomer)
            if newcomer.deleted:
                newcomer.close()
            else:
                self.writer.resume(newcomer)
        self._continue_shutdown()

    def _forget(self, key: Key) -> bool:
        """Mark a log as deleted and stop tracking it, but keep its files. Return whether it had a recovery point."""
        pointed = self.checkpoints.recovery_points.get(key, 0) > 0
        log = self.logs.pop(key)
        log.delete()
        self.checkpoints.forget(log)
        self.writer.durable_rounds.forget(log)
        self.writer.background_rounds.forget(log)
        return pointed

    def rename_stray(self, log: PartitionLog) -> None:
        """Rename the directory of a log that is not in the metadata to `-stray`, and forget the log.

        May raise OSError.
        """
        pointed = self._forget((log.topic, log.partition))
        self.erase_offsets(log, pointed=pointed)
        if not self.files.exists(log.directory):
            return
        target = f"{self.path}/{file_names.stray_directory(log.topic, log.partition, self.random(16))}"
        self.files.rename(log.directory, target)
        logger.warning("%s is not in the metadata: its directory was renamed to %s", log.directory, target)

    def _truncate(self, log: PartitionLog, offset: int) -> None:
        """Truncate the files of `log` at `offset`, and reload its state from what remains. This blocks."""
        offset = log.batch_start(offset)
        log.fence()
        self.checkpoints.lower(log, offset)
        truncate_files(self.files, log, offset)
        synced = min(log.synced_offset, offset)
        log.reset_file_state()
        hints = CheckpointedOffsets(clean=False, point=offset, synced=synced, start_offset=log.start_offset, own=True)
        loader = LogLoader(self.files, log, hints)
        loader.prepare()
        loader.load(self._clock.wall_ms() - self._config.producer_id_expiration_ms)
        if log.end_offset < offset:  # `offset` was in a gap left by compaction, so the log ends even earlier
            self.checkpoints.lower(log, log.end_offset)
        if log.durable and log.unsynced:
            self.writer.request_sync(log)  # sync again, because the result of a running sync is now ignored

    def _start_moved(self, log: PartitionLog, gone: list[LogSegment]) -> None:
        """Schedule saving a log's new start offset and deleting the segments `gone`, and notify its listener."""
        self._schedule_start_offsets()
        self._moved.append((log, gone))
        if log.listener is not None:
            log.listener.on_start_moved()

    def when_start_offsets_saved(self, then: SavedCallback) -> None:
        """Persist the current log start offsets, then call `then` with whether that succeeded."""
        self._schedule_start_offsets()
        self._start_waits.append(then)

    def _schedule_start_offsets(self) -> None:
        if not self._moved and not self._start_waits:
            self._call_soon(self._persist_start_offsets)

    def _persist_start_offsets(self) -> None:
        """Persist all start offsets that changed in this iteration of the event loop."""
        moved = self._moved
        self._moved = []
        waits = self._start_waits
        self._start_waits = []
        if self.offline:
            for then in waits:
                then(False)
            return
        if self._has_stale_watermarks:
            self._has_stale_watermarks = False
            write = partial(self.files.write_file, f"{self.path}/{file_names.HIGH_WATERMARKS_FILE}", self._offsets()[1])
            self._workers.files.submit(write, partial(_written, self.path))
        changes = [LogStartChange.of(log, gone) for log, gone in moved if not log.deleted]
        work = partial(persist_start_offsets, self.files, self.path, self._starts(), changes)
        self._workers.files.submit(work, partial(self._start_offsets_persisted, waits))

    def _start_offsets_persisted(
        self, waits: list[SavedCallback], renamed: list[DelayedDeletion] | None, failure: BaseException | None
    ) -> None:
        """Tell the waiters whether the start offsets were saved, and schedule the removal of the old segments."""
        for then in waits:
            then(failure is None)
        if failure is not None:
            logger.warning("%s: deleted segments remain on the disk until the next start: %s", self.path, failure)
        for delay_ms, paths in renamed or ():
            self.deleter.files(paths, delay_ms)

    def replace_segments(self, log: PartitionLog, old: Sequence[LogSegment], done: SwapCallback) -> None:
        """Replace the segments `old` with the `.cleaned` segment next to them."""
        SegmentSwap(self.files, self._workers.files, self.deleter, log, old).begin(done)

    def _discard(self, log: PartitionLog, *, pointed: bool = False) -> None:
        """Rename the directory of a deleted log and schedule its removal.

        `pointed` tells whether the log has a recovery point on the disk.
        """
        if self.files.exists(log.directory):
            target = f"{self.path}/{file_names.deleted_directory(log.topic, log.partition, self.random(16))}"
            self.files.rename(log.directory, target)
            remove = partial(self.deleter.tree, target, log.config.file_delete_delay_ms)
            # Keep the renamed directory until the recovery point is erased. After a crash, a recovery point without any
            # directory would look like a lost log. The renamed directory shows that the log was deleted on purpose.
            if pointed and not self.reserve.released:
                self.checkpoints.when_saved(lambda _saved: remove())
            else:
                remove()

    def _new_log(self, topic: str, partition: int, topic_id: bytes, config: LogConfig) -> PartitionLog:
        directory = f"{self.path}/{file_names.partition_directory(topic, partition)}"
        log = PartitionLog(
            topic, partition, topic_id, files=self.files, clock=self._clock, writer=self.writer, directory=directory
        )
        log.reconfigure(config)
        return log

    def _all_logs(self) -> list[PartitionLog]:
        return list(self.logs.values())

    # Periodic work.

    def write_checkpoints(self) -> None:
        """Checkpoint the recovery points, log start offsets and high watermarks."""
        if self.offline:
            return
        self.checkpoints.take(recovery=True)
        work = partial(write_offset_checkpoints, self.files, self.path, *self._offsets())
        self._workers.files.submit(work, partial(_written, self.path))

    def tick(self, now_ms: int) -> None:
        """Run due file deletions and retention checks. It is cheap; call it often."""
        if self.offline or self._closing is not None:
            return
        self.deleter.run(NEVER if self.reserve.released else now_ms)
        self.writer.preallocation_policy.trim_idle(now_ms)
        if not self.reserve.kept:
            self._take_reserve(now_ms)
        if now_ms >= self._retention_due_ms:
            self._retention_due_ms = now_ms + self._config.retention_check_interval_ms
            self._retention.begin(self._clock.wall_ms())

    def _take_reserve(self, now_ms: int) -> None:
        """Periodically try to set disk space aside for emergencies, until the attempt succeeds."""
        self.writer.update_disk_full()
        apart_ms = RESERVE_MS if self.reserve.released else FIRST_RESERVE_MS
        if self._reserve_tried_ms is None or now_ms - self._reserve_tried_ms >= apart_ms:
            self._reserve_tried_ms = now_ms
            self._workers.files.submit(self.reserve.take, self._reserve_taken)

    def _reserve_taken(self, taken: bool | None, _: BaseException | None) -> None:
        """Accept records again if the emergency disk space was set aside successfully."""
        if taken:
            self.reserve.taken()
            self.writer.update_disk_full()

    def housekeeping(self) -> None:
        """Expire producers, apply `flush.ms` and write checkpoints. Call it every few seconds."""
        if self.offline or self._closing is not None:
            return
        silence_ms = self._config.producer_id_expiration_ms
        now = self._clock.monotonic_ms()
        for log in self.logs.values():
            log.producers.remove_expired(now, silence_ms)
            if log.producers.unstable:
                # Drop ended transactions from memory. Without this call, that would happen only when the log is read.
                log.producers.stable(log.committed_offset)
            if log.flush_ms_due(now):
                self.writer.background_rounds.request(log)
        self.writer.background_rounds.start()
        if now - self._checkpointed_ms >= self._config.checkpoint_interval_ms:
            self._checkpointed_ms = now
            self.write_checkpoints()

    def _starts(self) -> bytes:
        """Return the content of the checkpoint file of log start offsets."""
        logs = (*self.logs.values(), *self.arriving)
        return encode_offsets({(log.topic, log.partition): log.start_offset for log in logs if log.start_offset > 0})

    def _offsets(self) -> tuple[bytes, bytes]:
        """Return the contents of the checkpoint files of log start offsets and of high watermarks."""
        watermarks = {key: log.committed_offset for key, log in self.logs.items()}
        return self._starts(), encode_offsets(watermarks)

    def _checkpoint_done(self) -> None:
        """Continue the writes and the shutdown that were waiting for a checkpoint."""
        self.writer.release_held()
        self._continue_shutdown()

    def _round_done(self) -> None:
        """Continue the checkpoint, the writes and the shutdown that were waiting for a disk sync."""
        self.checkpoints.round_done()
        self.writer.release_held()
        self._continue_shutdown()

    # Disk failure.

    def fail(self, problem: str) -> None:
        """Take the directory offline: stop all writes and syncs, and fail everything that waits."""
        if self.offline:
            return
        self.offline = True
        self.problem = problem
        logger.critical("the data directory %s is offline: %s", self.path, problem)
        self.writer.go_offline()
        self.checkpoints.stopped = True
        self.checkpoints.fail_waiters()
        self._delete_written_points()
        for log in self.logs.values():
            log.go_offline()
        for log in self._all_logs():
            if log.listener is not None:
                log.listener.on_failed(ErrorCode.KAFKA_STORAGE_ERROR)
        closing = self._closing
        self._closing = None
        if closing is not None:
            closing.complete(False)
        self.on_offline(problem)

    # Closing.

    def shut_down(self, broker_epoch: int | None = -1) -> Pending[bool]:
        """Write, sync and checkpoint everything, and finally write the clean-shutdown marker.

        The result is True on success and False if the disk fails. The caller must stop appends first, limit the wait
        with a timeout, and call `close` afterwards. If the directory is about to be deleted, pass None as
        `broker_epoch` to skip the checkpoint.
        """
        if self.offline or self._handle is None:
            return completed(False)
        closing = self._closing = Pending[bool]()
        self.writer.on_idle = self._continue_shutdown
        self._broker_epoch = broker_epoch
        self.writer.flush()
        self._continue_shutdown()
        return closing

    def _continue_shutdown(self) -> None:
        """Advance a shutdown that is in progress: wait for writes, sync the logs, then write the last checkpoint.

        This is called again whenever a write, sync or checkpoint ends.
        """
        writer = self.writer
        if self._closing is None or not writer.idle:
            return
        writer.preallocation_policy.trim_all()
        for log in self.logs.values():
            if log.unsynced:
                writer.request_sync(log)
        writer.durable_rounds.start()
        writer.background_rounds.start()
        written = writer.durable_rounds.idle and writer.background_rounds.idle and self.checkpoints.idle
        if self.checkpoints.stopped or not written:
            return
        self.checkpoints.stopped = True
        if self._broker_epoch is None:
            self._closed(None, None)
            return
        for log in self.logs.values():
            log.seal()
        touched = [log for log in self.logs.values() if not log.untouched]
        captures = [capture_checkpoint(log) for log in touched if self.files.exists(log.directory)]
        points = encode_offsets({key: log.end_offset for key, log in self.logs.items()})
        unsynced = self.checkpoints.unsynced_files()
        changed = 3 * len(captures) + sum(len(part.paths) for part in unsynced)
        filesystem = self._handle if changed > self.checkpoints.syncfs_threshold else None
        last = ShutdownCheckpoint(
            self.path, captures, unsynced, filesystem, points, *self._offsets(), self._broker_epoch
        )
        last = last._replace(segment_list=encode_segment_list(self.logs.values(), points), unconfirmed=self.unconfirmed)
        self._workers.files.submit(partial(write_shutdown_checkpoint, self.files, last), self._closed)

    def _closed(self, _: object, failure: BaseException | None) -> None:
        """Complete the pending shutdown with the outcome of its last checkpoint."""
        closing = self._closing
        self._closing = None
        if failure is not None:
            logger.error("%s could not be shut down cleanly: %s", self.path, failure)
        if closing is not None:
            closing.complete(failure is None)

    def close(self) -> None:
        """Close all handles and release the lock immediately."""
        for log in self.logs.values():
            log.close()
        for handle in (*self._sync_handles, self._lock):
            if handle is not None:
                self.files.close(handle)
        self._sync_handles.clear()
        self._handle = self._lock = None


def _removed(_: object, failure: BaseException | None) -> None:
    """Log a warning if the files of a deleted partition could not be removed."""
    if failure is not None:
        logger.warning("a deleted partition could not be removed, and remains until the next start: %s", failure)


def _written(path: str, _: object, failure: BaseException | None) -> None:
    """Log a warning if the offset checkpoints could not be written."""
    if failure is not None:
        logger.warning("%s: start offsets and high watermarks could not be written: %s", path, failure)
