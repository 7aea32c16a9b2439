"""Syncs the logs of one directory in rounds (group commit). A round covers everything written before it began.

A directory has two `SyncRounds` instances. One is for durable logs, which are synced after every append. The other is
for page-cache logs, which are synced occasionally, such as at a segment roll or for `flush.messages` and `flush.ms`. So
a large sync of page-cache logs cannot delay the durable logs.

A partition's synced offset advances only after its files, their directory entries and its leader epochs are synced. A
failed sync is never retried: the kernel has dropped the pages, and a second call would report success.

The kernel reports a failed write only once per open file. If two rounds synced the same file, one could get the error
while the other reports success. So each of the two `SyncRounds` instances has its own syncfs handle, and they never
sync the same log at the same time.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

from moldau.core.base.clock import Clock
from moldau.core.base.executors import Executor, InlineExecutor, do_nothing
from moldau.core.base.files import Files, OpenFile
from moldau.core.base.sync_method import SyncMethod, choose_sync_method
from moldau.core.log.config import DirectoryConfig
from moldau.core.log.file_fencing import ignore_files_gone
from moldau.core.log.file_names import EPOCHS_FILE, METADATA_TOPIC, PARTITION_FILE
from moldau.core.log.log_dirs.disk_reserve import DISK_FULL
from moldau.core.log.log_reader import LogPosition
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import encode_epochs, encode_partition_metadata, replace_unsynced
from moldau.core.log.write_path.inline_sync import InlineSyncPolicy
from moldau.core.log.write_path.syncfs_avoidance import SyncfsAvoidance

logger = logging.getLogger(__name__)


# Synchronous producers send their next records shortly after an acknowledgement. If the next round began at once, these
# records would just miss it. So after a round of at most this many bytes, the next round is delayed ("lingers").
# The delay ends once as many bytes have arrived as the last round had. It also ends after a few idle iterations of the
# event loop, or after a millisecond. A larger round causes no delay, because the loop has enough to do during the next
# sync.
LINGER_BYTES_MAX = 4096
LINGER_TURNS = 32
LINGER_MS = 1


INLINE = InlineExecutor()


# A log with its written offset and position, its fencing generation and the version of its leader epochs. This is a
# plain tuple, because every round builds one for each log.
_SyncTarget = tuple[PartitionLog, int, LogPosition, int, int]


@dataclass(slots=True)
class SyncPlan:
    """The files and directories to sync in one group commit (round), and the small files to write first."""

    handles: list[int]
    directories: dict[str, Files]
    contents: list[tuple[Files, str, bytes]]
    filesystem: int | None  # if set, one syncfs on this handle replaces the syncs of single files

    @property
    def is_one_file(self) -> bool:
        """Whether this plan only syncs the data of one existing file."""
        return len(self.handles) == 1 and not self.directories and not self.contents and self.filesystem is None


def _no_reserve() -> bool:
    return False


class SyncRounds:
    """Syncs logs to disk in rounds. A round is a group commit of all waiting logs, and only one runs at a time.

    Methods run on the event loop, and the sync itself usually runs on a thread.
    """

    def __init__(
        self, files: Files, clock: Clock, config: DirectoryConfig, worker: Executor, root: str, root_handle: int
    ) -> None:
        self._files = files
        self._clock = clock
        self._worker = worker
        self._root = root
        self._root_handle = root_handle
        self.syncfs_threshold = sync_method(files, config, root).files_max
        self._avoidance = SyncfsAvoidance(config.sync_occasional_files_max if config.sync_method == "auto" else 0)
        self.others: SyncRounds | None = None  # the other `SyncRounds` of this directory
        self._wanted: dict[PartitionLog, None] = {}
        self.running: list[_SyncTarget] | None = None
        self._started_ms = 0
        self._held: list[OpenFile] = []
        self._running_bytes = 0
        self._new_bytes = 0
        self.unsynced_bytes = 0  # bytes that are written but not synced yet
        self.stopped = False
        self.saves_epochs = True
        self.call_soon: Callable[[Callable[[], None]], object] | None = None  # if None, a sync is never delayed
        self.inline_policy: InlineSyncPolicy | None = None  # if None, a sync never runs on the event loop
        self._linger_bytes = 0  # the next round waits until this many bytes are written
        self._linger_turns = 0  # how many more iterations of the event loop the next sync may be delayed
        self._polling = False
        self._done_ms = 0
        self.release_reserve: Callable[[], bool] = _no_reserve  # called on the thread when the disk is full
        self.on_round: Callable[[], None] = do_nothing
        self.on_failure: Callable[[str], None] = logger.critical
        self.on_timed: Callable[[int], None] | None = None  # called with each round's duration in ms
        self.rounds = 0

    @property
    def idle(self) -> bool:
        return self.running is None and not self._wanted

    def age_ms(self) -> int:
        """Return how long the running disk sync has taken so far, or 0 if none is running."""
        return self._clock.monotonic_ms() - self._started_ms if self.running is not None else 0

    def add(self, log: PartitionLog, size: int) -> None:
        """Queue `log` for the next disk sync, after `size` more bytes were written to it."""
        self._wanted[log] = None
        self._new_bytes += size
        self.unsynced_bytes += size
        self._linger_turns = LINGER_TURNS

    def request(self, log: PartitionLog) -> None:
        """Queue `log` for the next disk sync."""
        self._wanted[log] = None

    def start(self) -> None:
        """Start syncing all waiting logs, unless a sync is already running or more writes are expected soon."""
        if not self._wanted or self.running is not None or self.stopped:
            return
        alone = self.inline_policy is not None and self.inline_policy.allows_inline
        if self._new_bytes < self._linger_bytes and not alone and self._should_linger():
            return
        wanted = self._wanted
        later = self._in_other_round()
        if later:
            wanted = {log: None for log in wanted if log not in later}
            if not wanted:
                return  # this method is called again when the directory's other `SyncRounds` has finished its sync
        try:
            self._borrow(wanted)
        except OSError as error:
            logger.warning("%s: the sync is postponed because a file cannot be opened: %s", self._root, error)
            return
        self._wanted = later
        self._running_bytes = self._new_bytes
        self._new_bytes = 0
        self.running = [
            (log, log.written_offset, log.written_at, log.fencing.generation, log.leader_epochs.version)
            for log in wanted
        ]
        self._started_ms = self._clock.monotonic_ms()
        self.rounds += 1
        plan = self._plan(wanted)
        work = partial(run_plan, self._files, plan, self.release_reserve)
        (INLINE if alone and plan.is_one_file else self._worker).submit(work, self._done)

    def _in_other_round(self) -> dict[PartitionLog, None]:
        """Return the waiting logs that the directory's other `SyncRounds` instance is syncing right now.

        This happens if a log's durability setting has just changed.
        """
        others = self.others
        if others is None or others.running is None:
            return {}
        return {log: None for log, _, _, _, _ in others.running if log in self._wanted}

    def _should_linger(self) -> bool:
        """Return whether to delay the next disk sync, and schedule another check if so.

        Producers that were just acknowledged may send more records, which the same sync can then cover.
        """
        if self.call_soon is None or self._polling:
            return self._polling
        if self._linger_turns <= 0 or self._clock.monotonic_ms() - self._done_ms > LINGER_MS:
            self._linger_bytes = 0
            return False
        self._linger_turns -= 1
        self._polling = True
        self.call_soon(self._poll)
        return True

    def _poll(self) -> None:
        """Check again whether the delayed sync round should start."""
        self._polling = False
        self.start()

    def sync_now(self, logs: list[PartitionLog]) -> None:
        """Sync recovered logs at startup. This blocks and may raise OSError."""
        self._borrow(logs)
        try:
            run_plan(self._files, self._plan(logs), self.release_reserve)
        finally:
            self._release_files()
        for log in logs:
            log.mark_synced(log.written_offset, log.written_at)
            log.leader_epochs.mark_saved(log.leader_epochs.version)

    def forget(self, log: PartitionLog) -> None:
        """Drop the pending sync of a log that was deleted or moved."""
        self._wanted.pop(log, None)

    def _borrow(self, logs: Iterable[PartitionLog]) -> None:
        """Keep all unsynced segment files of `logs` open. If one cannot be opened, release all and raise OSError."""
        try:
            for log in logs:
                for segment in log.unsynced:
                    self._held.append(segment.borrow_file())
        except OSError:
            self._release_files()
            raise

    def _release_files(self) -> None:
        """Release the files that were kept open for a sync to disk."""
        held = self._held
        self._held = []
        for file in held:
            file.release()

    def _plan(self, logs: Iterable[PartitionLog]) -> SyncPlan:
        """Collect the files to write and sync for `logs`, and choose between a sync per file and one syncfs.

        This clears each log's unsynced segments, so the caller must run the plan.
        """
        directories: dict[str, Files] = {}
        contents: list[tuple[Files, str, bytes]] = []
        known: list[tuple[Files, str, bytes]] = []  # small files that are written already, and only need a sync
        has_metadata = False
        for log in logs:
            has_metadata = has_metadata or log.topic == METADATA_TOPIC
            for segment in log.take_unsynced():
                if not segment.durable:
                    segment.durable = True
                    directories[log.directory] = log.fencing.files
                    if segment is log.segments[0]:
                        directories[self._root] = self._files
                        metadata = encode_partition_metadata(log.topic_id)
                        where = known if log.topic_id_written else contents
                        where.append((log.fencing.files, f"{log.directory}/{PARTITION_FILE}", metadata))
            if self.saves_epochs and not log.leader_epochs.saved and log.written_offset > log.segments[0].base_offset:
                epochs = encode_epochs(log.leader_epochs.entries)
                contents.append((log.fencing.files, f"{log.directory}/{EPOCHS_FILE}", epochs))
        handles = [file.handle for file in self._held]
        syncs = len(handles) + len(directories) + 2 * (len(contents) + len(known))
        many = not self._avoidance.admit(syncs, has_metadata=has_metadata) and syncs > self.syncfs_threshold
        return SyncPlan(
            handles, directories, contents if many else contents + known, self._root_handle if many else None
        )

    def _done(self, _: object, failure: BaseException | None) -> None:
        """Finish a disk sync: advance the synced offsets, notify the logs' listeners, and start the next sync.

        If the sync has failed, no further sync is started.
        """
        self._release_files()
        covered = self.running or []
        self.running = None
        answered = self._running_bytes
        self._running_bytes = 0
        self.unsynced_bytes -= answered
        took_ms = self._clock.monotonic_ms() - self._started_ms
        if self.on_timed is not None:
            self.on_timed(took_ms)
        if self.inline_policy is not None:
            self.inline_policy.ended(took_ms)
        if self.stopped:
            return
        if failure is not None:
            self.stopped = True
            self.on_failure(f"{self._root}: syncing failed: {failure}")
            return
        moved = self._mark_synced(covered)
        self._linger_bytes = self._new_bytes + answered if answered <= LINGER_BYTES_MAX else 0
        self._linger_turns = LINGER_TURNS
        self._done_ms = self._clock.monotonic_ms()
        if self._linger_bytes == 0:
            self.start()  # start now, so that the next sync runs while the responses are sent
        if len(moved) > 1:  # respond to producers first, because applying new metadata can take milliseconds
            moved.sort(key=lambda log: log.topic == METADATA_TOPIC)
        for log in moved:
            if log.listener is not None:
                log.listener.on_synced()
        self.on_round()
        self.start()
        if self.others is not None:
            self.others.start()  # its logs may have been waiting for this round to end

    def _mark_synced(self, covered: list[_SyncTarget]) -> list[PartitionLog]:
        """Record what a successful round has synced, and return the logs whose synced offset has advanced."""
        moved: list[PartitionLog] = []
        for log, offset, place, generation, epochs_version in covered:
            if generation != log.fencing.generation or log.fencing.files.gone:
                continue  # the log was deleted or truncated, or is being moved, so this sync no longer counts
            newer = self.saves_epochs and epochs_version > log.leader_epochs.saved_version
            if newer and offset > log.segments[0].base_offset:
                log.leader_epochs.mark_saved(epochs_version)
            if offset > log.synced_offset:
                log.mark_synced(offset, place)
                moved.append(log)
        return moved


def run_plan(files: Files, plan: SyncPlan, make_room: Callable[[], bool] = _no_reserve) -> None:
    """Write and sync the files in `plan`. May raise OSError.

    `make_room` is called to free space if the disk is full.
    """
    try:
        _write_contents(plan)
    except OSError as error:
        if error.errno not in DISK_FULL or not make_room():
            raise
        _write_contents(plan)  # retry now that the reserved space is free
    if plan.filesystem is not None:
        files.sync_filesystem(plan.filesystem)
        return
    for handle in plan.handles:
        files.sync_data(handle)
    for path, reached in plan.directories.items():
        with ignore_files_gone:
            reached.sync_directory(path)


def _write_contents(plan: SyncPlan) -> None:
    """Write the small files of a sync round. Each is synced at once unless a syncfs follows."""
    for reached, path, content in plan.contents:
        with ignore_files_gone:
            if plan.filesystem is not None:
                replace_unsynced(reached, path, content)
            else:
                reached.write_file(path, content)


def sync_method(files: Files, config: DirectoryConfig, root: str) -> SyncMethod:
    """Return the sync method for the file system of `root`."""
    return choose_sync_method(
        files.filesystem_type(root),
        kernel_reports=files.filesystem_sync_reports_errors(),
        asked=config.sync_method,
        files_max=config.sync_files_max,
    )
