"""Deletes segments and partitions: renames them first, then removes them after `file.delete.delay.ms`.

A starting broker removes whatever a crash or shutdown left as `<name>.deleted` or `<directory>-delete`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from moldau.core.base.clock import Clock
from moldau.core.base.executors import Executor
from moldau.core.base.files import Files, remove_tree, unlink_all
from moldau.core.log.file_fencing import FencedFiles, ignore_files_gone
from moldau.core.log.file_names import (
    DELETED_SUFFIX,
    REMOTE_START_FILE,
    START_OFFSETS_FILE,
    segment_paths,
    snapshot_path,
)
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.recovery_checkpoints import NEVER
from moldau.core.log.remote.start_file import encode_remote_start
from moldau.core.log.segments.log_segment import LogSegment

logger = logging.getLogger(__name__)


class FileDeleter:
    """Removes files and directories after a delay. All methods run on the loop."""

    def __init__(self, files: Files, clock: Clock, worker: Executor) -> None:
        self._files = files
        self._clock = clock
        self._worker = worker
        self._waiting: list[tuple[int, Callable[[], None]]] = []
        self.holds = 0  # the number of running backups; deletions wait until it is 0

    def __len__(self) -> int:
        return len(self._waiting)

    def files(self, paths: Sequence[str], delay_ms: int) -> None:
        """Remove files after `delay_ms` or a little later."""
        self._add(partial(unlink_all, self._files, list(paths)), delay_ms)

    def tree(self, path: str, delay_ms: int) -> None:
        """Remove a directory and all that is in it after `delay_ms` or a little later."""
        self._add(partial(remove_tree, self._files, path), delay_ms)

    def run(self, now_ms: int) -> None:
        """Submit the deletions that are due at the monotonic time `now_ms`.

        A running backup postpones them. Passing NEVER submits all deletions, even during a backup.
        """
        if self._waiting and (not self.holds or now_ms == NEVER):
            due = [work for at, work in self._waiting if at <= now_ms]
            self._waiting = [waiting for waiting in self._waiting if waiting[0] > now_ms]
            for work in due:
                self._worker.submit(work, _removed)

    def _add(self, work: Callable[[], None], delay_ms: int) -> None:
        """Submit a deletion now, or queue it if it has a delay or a backup is running."""
        if delay_ms or self.holds:
            self._waiting.append((self._clock.monotonic_ms() + delay_ms, work))
        else:
            self._worker.submit(work, _removed)


def _removed(_: object, failure: BaseException | None) -> None:
    """Log a warning if removing deleted files has failed."""
    if failure is not None:
        logger.warning("deleted files could not be removed, and remain until the next start: %s", failure)


class LogStartChange(NamedTuple):
    """The files to delete and to create after a log's start offset has advanced."""

    files: FencedFiles
    paths: list[str]
    delay_ms: int
    fresh: str | None  # the file of the new, empty segment
    snapshot: tuple[str, bytes] | None  # the producer snapshot at the new segment's base offset
    remote_start: tuple[str, bytes] | None = None

    @classmethod
    def of(cls, log: PartitionLog, gone: Sequence[LogSegment]) -> LogStartChange:
        """Collect the file changes for a log that has advanced its start offset and dropped the segments `gone`."""
        paths = [path for segment in gone for path in segment_paths(log.directory, segment.base_offset)]
        first = log.segments[0]
        start = None
        if log.has_remote_start:
            start = encode_remote_start(log.directory, log.earliest_offset, log.start_offset)
        elif not gone:  # tiered storage may have been turned off, so delete its file of start offsets
            paths.append(f"{log.directory}/{REMOTE_START_FILE}")
        if not gone or first.size or len(log.segments) > 1:
            return cls(log.fencing.files, paths, log.config.file_delete_delay_ms, None, None, start)
        snapshot = next((content for offset, content in log.checkpoint.snapshots if offset == first.base_offset), None)
        producers = None if snapshot is None else (snapshot_path(log.directory, first.base_offset), snapshot)
        return cls(log.fencing.files, paths, log.config.file_delete_delay_ms, first.path(), producers, start)


def persist_start_offsets(
    files: Files, root: str, start_offsets: bytes, logs: Sequence[LogStartChange]
) -> list[tuple[int, list[str]]]:
    """Persist the new log start offsets, then rename the obsolete files to `.deleted`. May raise OSError.

    Return each log's deletion delay and renamed paths. If a log loses all its segments, its new, empty segment is
    created first. Otherwise its offsets could restart at 0 after a crash.
    """
    for change in logs:
        if change.fresh is not None:
            with ignore_files_gone:
                _create_empty_segment(change.files, change.fresh, change.snapshot)
        if change.remote_start is not None:
            with ignore_files_gone:
                change.files.write_file(*change.remote_start)
    files.write_file(f"{root}/{START_OFFSETS_FILE}", start_offsets)
    renamed: list[tuple[int, list[str]]] = []
    for change in logs:
        if not change.paths:
            continue
        with ignore_files_gone:
            renamed.append((change.delay_ms, rename_to_deleted(change.files, change.paths)))
    return renamed


def _create_empty_segment(files: Files, fresh: str, snapshot: tuple[str, bytes] | None) -> None:
    files.close(files.open_append(fresh))
    if snapshot is not None:
        files.write_file(*snapshot)
    files.sync_directory(fresh[: fresh.rindex("/")])


def rename_to_deleted(files: Files, paths: Sequence[str]) -> list[str]:
    """Rename the existing files among `paths` to `.deleted`, and return their new paths. May raise OSError."""
    renamed: list[str] = []
    for path in paths:
        if files.exists(path):
            files.rename(path, path + DELETED_SUFFIX)
            renamed.append(path + DELETED_SUFFIX)
    return renamed
