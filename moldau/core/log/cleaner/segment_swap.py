"""Replaces closed segments with their compacted segment, in a way that is safe against crashes.

Before the swap, the files of the new segment are complete and synced. They are named after the base offset of the first
segment that they replace:

    <base>.log.cleaned  <base>.index.cleaned  <base>.timeindex.cleaned

The swap has three steps:

1. Rename the `.cleaned` files to `.swap`, and sync the directory.
2. Switch readers to the new segment, and rename the old files to `.deleted`.
3. Remove the `.swap` suffix.

Steps 1 and 3 rename the `.log` file last, so a segment with a `.log.swap` file is always complete.

Recovery works as in Kafka. If `.cleaned` files remain, step 1 was interrupted, so recovery deletes the `.swap` files
whose base offset is at least that of the first `.cleaned` file. For every other `.log.swap` file, recovery deletes the
segments that start within the file's offsets, and then performs step 3. An old segment that starts after the new
segment's last offset may survive. This is harmless, because such a segment holds only obsolete records.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial

from moldau.core.base.errors import StorageError
from moldau.core.base.executors import Executor, do_nothing
from moldau.core.base.files import Files, reading, unlink_all
from moldau.core.base.options import LONG_MAX
from moldau.core.log.file_names import (
    CLEANED_SUFFIX,
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    parse_segment_file,
    segment_file,
    segment_paths,
)
from moldau.core.log.log_dirs.file_deletion import FileDeleter, rename_to_deleted
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segments.batch_scan import BatchScan
from moldau.core.log.segments.log_segment import LogSegment

logger = logging.getLogger(__name__)

# Called on the loop with None after a successful swap, otherwise with the error.
SwapCallback = Callable[[Exception | None], None]


class SegmentSwap:
    """Replaces a group of segments with their compacted segment. Call `begin` once, on the loop."""

    def __init__(
        self, files: Files, worker: Executor, removals: FileDeleter, log: PartitionLog, old: Sequence[LogSegment]
    ) -> None:
        self._files = files
        self._worker = worker
        self._deleter = removals
        self._log = log
        self._worker_files = log.fencing.files
        self._old = list(old)
        self._done: SwapCallback = do_nothing

    def begin(self, done: SwapCallback) -> None:
        """Start the swap and call `done` at its end. The old segments must be consecutive, closed and synced."""
        self._done = done
        problem = self._problem()
        if problem is not None:
            self._abort(problem)
            return
        new = LogSegment(self._files, self._log.directory, self._old[0].base_offset, CLEANED_SUFFIX)
        self._worker.submit(partial(_to_swap, self._worker_files, new), self._swapped)

    def _problem(self) -> str | None:
        """Return the reason why the segments cannot be replaced now, or None if they can."""
        log = self._log
        old = self._old
        if self._deleter.holds:
            return "a backup is using the files; they will be compacted later"
        if log.offline or log.deleted:
            return "its log is offline or deleted"
        segments = log.segments
        first = segments.index(old[0]) if old[0] in segments else -1
        if first < 0 or segments[first : first + len(old)] != old or first + len(old) >= len(segments):
            return "the segments are deleted, not consecutive or not closed"
        if segments[first + len(old)].base_offset > log.synced_offset:
            return "the segments are not synced"
        return None

    def _abort(self, problem: str) -> None:
        """Give up the swap: keep the old segments, delete the files of the new segment, and report `problem`."""
        base = self._old[0].base_offset
        paths = segment_paths(self._log.directory, base)
        left = [path + suffix for suffix in (SWAP_SUFFIX, CLEANED_SUFFIX) for path in paths]
        error = StorageError(f"{self._log.directory}: the segment at {base} is not replaced: {problem}")
        self._worker.submit(partial(unlink_all, self._worker_files, left), lambda _none, _failure: self._done(error))

    def _swapped(self, new: LogSegment | None, failure: BaseException | None) -> None:
        """Switch readers to the new segment, now named `.swap`, and start renaming the old files to `.deleted`."""
        problem = self._problem()
        if new is None or problem is not None:
            self._abort(problem or str(failure))
            return
        log = self._log
        log.replace_segments(self._old, new)
        paths = [path for segment in self._old for path in segment_paths(log.directory, segment.base_offset)]
        obsolete = [path for path in paths if not path.endswith(SNAPSHOT_SUFFIX)]
        rename = partial(rename_to_deleted, self._worker_files, obsolete)
        self._worker.submit(rename, partial(self._old_segments_renamed, new))

    def _old_segments_renamed(self, new: LogSegment, renamed: list[str] | None, failure: BaseException | None) -> None:
        """Finish the swap: schedule the old files for deletion and give the new segment its final name."""
        log = self._log
        if self._worker_files.gone:
            failure = failure or StorageError("the log was deleted or truncated")
        elif renamed is not None:
            self._deleter.files(renamed, log.config.file_delete_delay_ms)
            try:
                new.rename("", self._files)
            except OSError as error:
                failure = error
            # Retention may have dropped the new segment during the swap. Its files still had the suffix .swap then, so
            # they were not deleted.
            if new not in log.segments:
                self._deleter.files(segment_paths(log.directory, new.base_offset), log.config.file_delete_delay_ms)
        if failure is not None:
            # The segment is served under its .swap name until a restart completes the renames.
            self._done(StorageError(f"{new.path()} could not be renamed: {failure}"))
        else:
            self._done(None)


def complete_interrupted_swaps(files: Files, directory: str) -> None:
    """Complete or undo the segment swaps that a crash interrupted.

    Call this before loading the log. It may raise OSError.
    """
    cleaned: list[tuple[int, str]] = []
    swaps: list[tuple[int, str]] = []
    for name in files.list(directory):
        for suffix, matches in ((CLEANED_SUFFIX, cleaned), (SWAP_SUFFIX, swaps)):
            parsed = parse_segment_file(name.removesuffix(suffix)) if name.endswith(suffix) else None
            if parsed is not None:
                matches.append(parsed)
    first_cleaned = min((base for base, _ in cleaned), default=LONG_MAX)
    kept = [(base, suffix) for base, suffix in swaps if base < first_cleaned]
    for base, suffix in set(swaps).difference(kept):
        files.unlink(f"{directory}/{segment_file(base, suffix)}{SWAP_SUFFIX}")
    for base in [base for base, suffix in kept if suffix == LOG_SUFFIX]:
        end = _end_of(files, f"{directory}/{segment_file(base, LOG_SUFFIX)}{SWAP_SUFFIX}", base)
        logger.info("%s: the cleaned segment at %d replaces the old segments up to offset %d", directory, base, end)
        for name in files.list(directory):
            parsed = parse_segment_file(name)
            if parsed is not None and base <= parsed[0] < end and parsed[1] != SNAPSHOT_SUFFIX:
                files.unlink(f"{directory}/{name}")
    files.sync_directory(directory)
    for base, suffix in sorted(kept, key=lambda swap: (swap[1] == LOG_SUFFIX, swap)):
        path = f"{directory}/{segment_file(base, suffix)}"
        files.rename(path + SWAP_SUFFIX, path)
    files.sync_directory(directory)


def _end_of(files: Files, path: str, base: int) -> int:
    """Scan a segment file and return its end offset."""
    with reading(files, path) as handle:
        scan = BatchScan(files, handle, 0, files.size(handle), check=False, next_offset=base)
        for _ in scan:
            pass
        return scan.next_offset


def _to_swap(files: Files, new: LogSegment) -> LogSegment:
    """Rename the new segment to `.swap`, which commits the swap. This runs on a thread and may raise OSError."""
    new.rename(SWAP_SUFFIX, files)
    files.sync_directory(new.directory)
    new.measure()
    return new
