"""Checkpoints of one log directory: how far a start after a crash may trust its logs without scanning them.

Lives here: when a checkpoint is taken, what it holds, and in which order its files are written. Two kinds of points:

* the written point survives the end of the process, not of the machine: it is only believed in the same run of
  the operating system (boot id), so it costs no sync. It bounds what a start after `kill -9` scans.
* the recovery point (Kafka's file) survives a power loss: only synced offsets, and written with a sync.

Order, each step after the one before it is done: index entries and producer snapshots; then, of logs whose
appends wait for the disk, their own sync; then the recovery points (now and then); then the written points.
A crash between two steps leaves the older points, and every file they refer to.

A page-cache log keeps the files of its last checkpoint while it has few batches more: a start hops over those by
their headers. With a thousand logs, writing the files each time cost more than writing the records.

    0                                   version, as in Kafka's checkpoints
    3                                   number of lines
    9f0c... 1912387155                  boot id, CRC-32C of the recovery point file beside it
    orders 0 4711                       topic, partition, offset
    orders 1 4712
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

import google_crc32c

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files, unlink_all
from moldau.core.base.options import KIB
from moldau.core.base.workers import Worker
from moldau.core.log.aborted import AbortedIndex
from moldau.core.log.checkpoints import (
    Offsets,
    decode_lines,
    encode_lines,
    encode_offsets,
    replace_unsynced,
    write_at,
)
from moldau.core.log.config import DirectoryConfig
from moldau.core.log.fencing import FencedFiles, FilesGone, disk_is_lost, unless_gone
from moldau.core.log.index import SparseIndex
from moldau.core.log.names import (
    CLEANER_OFFSETS_FILE,
    RECOVERY_POINTS_FILE,
    WRITTEN_POINTS_FILE,
    snapshot_path,
)
from moldau.core.log.opening import read_offsets
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segment import Segment

logger = logging.getLogger(__name__)

# Logs looked at in one loop turn.
_SLICE = 64

# A log of a checkpoint costs the files of its indexes and producers: as much as scanning so many bytes. Where it has
# more than a few, the next one waits for as much longer.
_LOG_BYTES = 128 * KIB

# By how many batches the files of a log may be older than its written point.
_LAG_BATCHES = 16

NEVER = 1 << 62

Key = tuple[str, int]


class Capture(NamedTuple):
    """What one log has for a checkpoint: bytes for its files, all of them about what lies below `offset`."""

    log: PartitionLog
    files: FencedFiles
    offset: int
    segments: list[Segment]
    indexes: Sequence[tuple[SparseIndex | AbortedIndex, int, bytes]]  # index, position in its file, entries
    snapshots: list[tuple[int, bytes]]

    @property
    def paths(self) -> list[str]:
        """The files that get something."""
        paths = [index.path for index, _, _ in self.indexes]
        return [*paths, *(snapshot_path(self.log.directory, offset) for offset, _ in self.snapshots[-1:])]


class PartitionPaths(NamedTuple):
    """Some files of one partition."""

    files: FencedFiles
    paths: list[str]


def capture(log: PartitionLog) -> Capture:
    """Take what a checkpoint at `written_offset` needs; no batch beyond it has left a trace in that."""
    offset = log.written_offset
    segments = [segment for segment in log.unindexed if segment.base_offset < offset]
    indexes: list[tuple[SparseIndex | AbortedIndex, int, bytes]] = [
        (index, index.flushed * index.layout.size, index.unflushed(offset))
        for segment in segments
        for index in (segment.offsets, segment.times)
    ]
    for segment in segments:
        aborted = segment.aborted
        if aborted.entries:  # also without a new one: a process that was killed may have written them and not synced
            indexes.append((aborted, aborted.flushed * aborted.layout.size, aborted.unflushed(offset)))
    log.unindexed.clear()
    log.captured = segments
    snapshots = [snapshot for snapshot in log.snapshots if snapshot[0] < offset]
    if not log.snapshot_offsets.get(offset):
        undo = log.in_flight.undo + log.producers.undo if log.in_flight is not None else log.producers.undo
        snapshots.append((offset, log.producers.encode_snapshot(undo)))
    return Capture(log, log.worker_files, offset, segments, indexes, snapshots)


def write_captures(captures: list[Capture]) -> list[OSError | None]:
    """On the worker: index entries and snapshots of each log; a log whose files fail keeps its older point."""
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


def settle(taken: Capture) -> None:
    """On the loop: the files have `taken`."""
    log = taken.log
    if taken.files.gone:
        return  # the log was cut since, and took from its files what counts
    log.captured = []
    for index, _, content in taken.indexes:
        index.mark_flushed(len(content))
    for offset, _ in taken.snapshots:
        log.snapshot_offsets[offset] = True
    written = {offset for offset, _ in taken.snapshots}
    log.snapshots = [snapshot for snapshot in log.snapshots if snapshot[0] not in written]


def forget_replaced_snapshots(log: PartitionLog) -> PartitionPaths:
    """Snapshots that nothing needs after an orderly end: all but the newest, and those where a segment begins."""
    needed = {segment.base_offset for segment in log.segments}
    needed.add(max(log.snapshot_offsets, default=0))
    stale = [offset for offset in log.snapshot_offsets if offset not in needed]
    for offset in stale:
        del log.snapshot_offsets[offset]
    return PartitionPaths(log.worker_files, [snapshot_path(log.directory, offset) for offset in stale])


def remove_all(parts: Sequence[PartitionPaths]) -> None:
    """Remove files of several partitions, as far as they are there. Raises OSError."""
    for part in parts:
        with unless_gone:
            unlink_all(*part)


def sync_paths(files: Files, parts: list[PartitionPaths], filesystem: int | None) -> None:
    """Bring files to the disk, each by itself, or all by `filesystem`, a handle on theirs. Raises OSError."""
    if filesystem is not None:
        files.sync_filesystem(filesystem)
        return
    for part in parts:
        with unless_gone:
            _sync_each(*part)


def _sync_each(files: Files, paths: list[str]) -> None:
    directories: dict[str, None] = {}
    for path in paths:
        if not files.exists(path):
            continue  # a snapshot that a newer one replaced, or a segment that went
        handle = files.open_write(path)
        try:
            files.sync_data(handle)
        finally:
            files.close(handle)
        directories[path[: path.rindex("/")]] = None
    for directory in directories:
        files.sync_directory(directory)


def encode_written_points(boot_id: str, recovery_points: bytes, points: Offsets) -> bytes:
    """The file of the written points, valid beside `recovery_points` (that file's content) and in this boot."""
    head = f"{boot_id} {google_crc32c.value(recovery_points)}"
    return encode_lines([head, *(f"{topic} {partition} {offset}" for (topic, partition), offset in points.items())])


def read_written_points(files: Files, root: str) -> dict[Key, int]:
    """The written points, or nothing when they cannot be believed."""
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
        logger.warning("%s is not used: %s", path, error)
        return {}


class Exposure:
    """What a crash would leave to scan, as plain counters that the writer raises and checkpoints answer."""

    __slots__ = ("cost", "due", "vouched", "written")

    def __init__(self) -> None:
        self.written = 0  # bytes, since the directory was opened
        self.cost = 0  # bytes that were written or had to be scanned, and what the batches count beyond them
        self.vouched = 0  # the cost as of the last checkpoint that is done
        self.due = NEVER  # the cost at which the next checkpoint is taken


class Checkpoints:
    """Takes them, one after the other. All methods run on the loop."""

    def __init__(
        self,
        files: Files,
        config: DirectoryConfig,
        worker: Worker,
        root: str,
        call_soon: Callable[..., object],
        exposure: Exposure,
    ) -> None:
        self._files = files
        self._worker_files = FencedFiles(files)  # for the files of the points
        self._config = config
        self._worker = worker
        self._root = root
        self._call_soon = call_soon
        self._boot_id = files.boot_id()
        self._exposure = exposure
        self._recovery_due = config.recovery_checkpoint_bytes
        self._captured_cost = 0
        self._apart_bytes = config.checkpoint_bytes  # from one to the next
        self._todo: list[PartitionLog] = []
        self._written: list[Capture] = []
        self._filed: dict[PartitionLog, tuple[int, int]] = {}  # generation and batches its files are of
        self._pointed: dict[PartitionLog, int] = {}  # batches as of a checkpoint that left its files alone
        self._unpromoted: dict[PartitionLog, dict[str, None]] = {}  # files that no recovery point vouches for yet
        self._stage = "idle"
        self._force_recovery = False
        self._waits: list[Callable[[bool], None]] = []
        self._recovery_content = b""
        self._recovery_saved = True  # whether the disk has that
        self.recovery_points: dict[Key, int] = {}
        self.written_points: dict[Key, int] = {}
        self.filesystem_handle: int | None = None
        self.by_filesystem_at = 0
        self.logs: Callable[[], list[PartitionLog]] = list
        self.on_failure: Callable[[str], None] = _complain
        self.on_idle: Callable[[], None] = _nothing
        self.stopped = False
        self.taken = 0

    @property
    def files(self) -> FencedFiles:
        """For workers that write offsets of several logs: `lower` makes these older than what it writes."""
        return self._worker_files

    @property
    def idle(self) -> bool:
        return self._stage == "idle"

    def start(self, scanned: int, recovery: Offsets, written: Offsets) -> None:
        """Go on from what the directory held when it was opened, where `scanned` bytes had to be scanned."""
        exposure = self._exposure
        exposure.cost = scanned
        exposure.due = self._next_due()
        self.recovery_points = dict(recovery)
        self.written_points = dict(written)
        path = f"{self._root}/{RECOVERY_POINTS_FILE}"
        self._recovery_content = self._files.read_file(path) if self._files.exists(path) else b""

    def take(self, *, recovery: bool = False) -> None:
        """Take one now; `recovery`: with recovery points, however little was written."""
        self._force_recovery = self._force_recovery or recovery
        if self._stage != "idle" or self.stopped:
            return
        self._stage = "capture"
        exposure = self._exposure
        exposure.due = NEVER
        self._captured_cost = exposure.cost
        pointed = self._pointed.get
        self._todo = [
            log for log in self.logs() if log.unindexed and (log.snapshots or pointed(log) != log.appended_batches)
        ]
        self._apart_bytes = self._config.checkpoint_bytes + _LOG_BYTES * max(0, len(self._todo) - _SLICE)
        # Not in this turn: the writer may be in the middle of taking what it will write.
        self._call_soon(self._capture_some)

    def vouch(self, key: Key, offset: int, then: Callable[[bool], None]) -> None:
        """A log that is about to live here is whole below `offset`: `then` hears whether the disk knows that.

        It has to know before the log is here: a start takes a gap between two segments for a loss, unless it lies below
        the recovery point, where compaction leaves such gaps.
        """
        self.recovery_points[key] = offset
        self.when_saved(then)

    def when_saved(self, then: Callable[[bool], None]) -> None:
        """Call `then` when the disk knows the recovery points as they are now, with whether it does."""
        self._waits.append(then)
        self.take(recovery=True)
        if self.stopped:
            self.give_up_waits()

    def unsynced_files(self) -> list[PartitionPaths]:
        """What checkpoints wrote since the recovery points were raised: it may be in the cache only."""
        return [PartitionPaths(log.worker_files, list(paths)) for log, paths in self._unpromoted.items()]

    def give_up_waits(self) -> None:
        """The disk will know nothing more: tell those who wait for that."""
        waits, self._waits = self._waits, []
        for then in waits:
            then(False)

    def forget(self, log: PartitionLog) -> None:
        """`log` was deleted, or lives elsewhere now."""
        key = (log.topic, log.partition)
        for known in (self._unpromoted, self._filed, self._pointed):
            known.pop(log, None)
        self.written_points.pop(key, None)
        self._call_soon(self.round_done)  # a checkpoint may wait for a sync of it that will not come
        if self.recovery_points.pop(key, 0):
            self.take(recovery=True)  # it must not vouch for the next log of that name

    def lower(self, log: PartitionLog, offset: int) -> None:
        """`log` is about to be cut at `offset`: no point may vouch for what comes behind it. Raises OSError."""
        key = (log.topic, log.partition)
        self.written_points.pop(key, None)
        self._pointed.pop(log, None)  # the next checkpoint gives it a point again
        self._call_soon(self.round_done)
        # What the worker still has to write of the points is older than this.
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
        """A start takes gaps below the cleaner's offset for its work. What comes next was not compacted."""
        cleaned = read_offsets(self._files, self._root, CLEANER_OFFSETS_FILE)
        if cleaned.get(key, 0) > offset:
            content = encode_offsets({**cleaned, key: offset})
            self._files.write_file(f"{self._root}/{CLEANER_OFFSETS_FILE}", content)

    def round_done(self) -> None:
        """A sync round ended, or will not come: a checkpoint may have waited for it."""
        if self._stage == "sync":
            self._write_points_when_synced()

    def _capture_some(self) -> None:
        part, self._todo = self._todo[:_SLICE], self._todo[_SLICE:]
        captures: list[Capture] = []
        for log in part:
            if log.offline or log.deleted or not log.directory.startswith(f"{self._root}/"):
                continue  # it went, or moved to another log directory
            if log.epochs_under_way or not log.leader_epochs.saved:
                continue  # its epochs are on their way: the next checkpoint takes it
            captures.append(self._capture(log))
        self._worker.submit(partial(write_captures, captures), partial(self._captured, captures))

    def _capture(self, log: PartitionLog) -> Capture:
        batches, active = log.appended_batches, log.segments[-1]
        generation, filed = self._filed.get(log, (-1, 0))
        fresh = generation == log.generation and batches - filed < _LAG_BATCHES
        if fresh and not log.durable and not log.snapshots and list(log.unindexed) == [active]:
            self._pointed[log] = batches
            return Capture(log, log.worker_files, log.written_offset, [active], (), [])
        self._pointed.pop(log, None)
        self._filed[log] = (log.generation, batches)
        return capture(log)

    def _captured(self, captures: list[Capture], errors: list[OSError | None] | None, failure: object) -> None:
        if self.stopped:
            self._end()
            return
        for taken, error in zip(captures, errors or [OSError(str(failure))] * len(captures), strict=True):
            if error is None:
                settle(taken)
                self._written.append(taken)
            elif not isinstance(error, FilesGone):
                logger.warning("%s: its checkpoint has to wait: %s", taken.log.directory, error)
                taken.log.unindexed.update(dict.fromkeys(taken.segments))
                taken.log.captured = []
                self._filed.pop(taken.log, None)
        if self._todo:
            self._call_soon(self._capture_some)
            return
        self._stage = "sync"
        self._write_points_when_synced()

    def _write_points_when_synced(self) -> None:
        ready: list[Capture] = []
        for taken in self._written:
            log = taken.log
            if log.deleted or log.offline or taken.files.gone:
                continue
            if log.durable and log.synced_offset < taken.offset:
                return  # the round that covers it is still to end
            ready.append(taken)
        self._written = []
        self._stage = "points"
        for taken in ready:
            log = taken.log
            self.written_points[log.topic, log.partition] = taken.offset
            self._unpromoted.setdefault(log, {}).update(dict.fromkeys(taken.paths))
        forced = self._force_recovery
        recovery = forced or self._exposure.cost >= self._recovery_due
        before = self._recovery_content
        parts = self._promote() if recovery else []
        # Nothing was synced since the last time (page-cache logs sync at rolls only): then there is nothing to write,
        # and no sync that the next writes would have to wait for.
        recovery = recovery and (self._recovery_content != before or not self._recovery_saved)
        self._recovery_saved = self._recovery_saved and not recovery
        filesystem = self.filesystem_handle if sum(len(part.paths) for part in parts) > self.by_filesystem_at else None
        points = self._encode_points()
        content = self._recovery_content if recovery else None
        stale = [PartitionPaths(taken.files, self._stale_snapshots(taken.log)) for taken in ready]
        sync = partial(sync_paths, self._files, parts, filesystem)
        work = partial(_write_points, self._worker_files, self._root, sync, content, points, stale)
        waits, self._waits = (self._waits, []) if forced else ([], self._waits)
        self._worker.submit(work, partial(self._points_written, waits))

    def _promote(self) -> list[PartitionPaths]:
        """Raise the recovery points to what is synced and checkpointed; the files that have to be synced for that."""
        self._force_recovery = False
        self._recovery_due = self._exposure.cost + self._config.recovery_checkpoint_bytes
        parts: list[PartitionPaths] = []
        for log, unsynced in list(self._unpromoted.items()):
            key = (log.topic, log.partition)
            written = self.written_points.get(key, 0)
            point = min(log.synced_offset, written)
            rises = not log.deleted and point > self.recovery_points.get(key, 0)
            if rises:
                self.recovery_points[key] = point
                parts.append(PartitionPaths(log.worker_files, list(unsynced)))
            if log.deleted or (rises and point >= written):  # else the next point that rises needs them synced
                del self._unpromoted[log]
        self._recovery_content = encode_offsets(self.recovery_points)
        return parts

    def _encode_points(self) -> bytes:
        return encode_written_points(self._boot_id, self._recovery_content, self.written_points)

    def _stale_snapshots(self, log: PartitionLog) -> list[str]:
        """Snapshots that no point and no segment needs: below what the points need, not at a segment's beginning."""
        key = (log.topic, log.partition)
        bases = {segment.base_offset for segment in log.segments}
        known = sorted(log.snapshot_offsets)
        for point in (self.recovery_points.get(key, 0), self.written_points.get(key, 0)):
            below = [offset for offset in known if offset <= point]
            bases.update(below[-1:])
        newest = self.written_points.get(key, 0)
        stale = [offset for offset in known if offset < newest and offset not in bases]
        for offset in stale:
            del log.snapshot_offsets[offset]
        return [snapshot_path(log.directory, offset) for offset in stale]

    def _points_written(self, waits: list[Callable[[bool], None]], _: object, failure: BaseException | None) -> None:
        self._recovery_saved = self._recovery_saved or failure is None
        for then in waits:
            then(self._recovery_saved)
        if failure is not None and not self.stopped and not isinstance(failure, FilesGone):
            if isinstance(failure, SyncFailed):
                self.on_failure(str(failure))
            elif disk_is_lost(failure):
                self.on_failure(f"{self._root}: the checkpoint could not be written: {failure}")
            else:
                logger.warning("%s: the checkpoint could not be written: %s", self._root, failure)
        self._end()

    def _end(self) -> None:
        self._stage = "idle"
        if self.stopped:
            self.give_up_waits()
        exposure = self._exposure
        exposure.vouched = self._captured_cost
        exposure.due = self._next_due()
        self.taken += 1
        self.on_idle()
        if self._force_recovery or exposure.cost >= exposure.due:
            self.take()

    def _next_due(self) -> int:
        """Early enough to be done before writes would have to wait for it."""
        return self._captured_cost + min(self._apart_bytes, self._config.scan_bytes_max // 2)


class SyncFailed(CorruptData):
    """Files that a recovery point needs could not be synced."""


def _write_points(
    files: Files,
    root: str,
    sync: Callable[[], None],
    recovery: bytes | None,
    points: bytes,
    stale: list[PartitionPaths],
) -> None:
    """On the worker; see the module for the order."""
    if recovery is not None:
        try:
            sync()
        except OSError as error:
            raise SyncFailed(f"{root}: syncing the files of a checkpoint failed: {error}") from error
        files.write_file(f"{root}/{RECOVERY_POINTS_FILE}", recovery)
    replace_unsynced(files, f"{root}/{WRITTEN_POINTS_FILE}", points)
    remove_all(stale)


def _complain(problem: str) -> None:
    logger.critical("%s", problem)


def _nothing() -> None:
    """Nobody waits."""
