"""Closed segments of a log replaced by one that says the same in fewer bytes: what a cleaner does last.

Lives here: the renames and their order. What the new segment holds is the cleaner's. The caller has put the files of
the new segment into the log's directory, whole and synced:

    <base>.log.cleaned  <base>.index.cleaned  <base>.timeindex.cleaned      base: that of the first segment replaced

Crash story, each step begins after the one before it:

    1  .index, .timeindex, .txnindex: .cleaned -> .swap, then the .log; synced     a .log.swap means: it is whole
    2  readers find the new segment under that name; the old ones' files -> .deleted
    3  .swap -> no suffix, the .log last

A start, by Kafka's rules: where `.cleaned` files are left, step 1 was under way, and `.swap` files from their offset
on go. Of the others it removes the segments that begin within the offsets of a `.log.swap`, and renames them. What a
replaced segment held beyond these offsets may so come back: all of it is obsolete, nothing is lost.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial

from moldau.core.base.errors import StorageError
from moldau.core.base.files import Files, unlink_all
from moldau.core.base.options import LONG_MAX
from moldau.core.base.workers import Worker
from moldau.core.log.headers import BatchScan
from moldau.core.log.names import (
    CLEANED_SUFFIX,
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    parse_segment_file,
    segment_file,
    segment_paths,
)
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.removal import Removals, put_aside
from moldau.core.log.segment import Segment

logger = logging.getLogger(__name__)

# Called on the loop: None when the new segment stands in the place of the old ones, else why it does not.
Replaced = Callable[[Exception | None], None]


class Replacement:
    """One replacement, from the new segment's files to the end. `begin` once; runs on the loop."""

    def __init__(
        self, files: Files, worker: Worker, removals: Removals, log: PartitionLog, old: Sequence[Segment]
    ) -> None:
        self._files = files
        self._worker = worker
        self._removals = removals
        self._log = log
        self._worker_files = log.worker_files
        self._old = list(old)
        self._done: Replaced = _ignore

    def begin(self, done: Replaced) -> None:
        """Start; `done` is told how it ended. The old segments are neighbours, closed and synced."""
        self._done = done
        problem = self._problem()
        if problem is not None:
            self._give_up(problem)
            return
        new = Segment(self._files, self._log.directory, self._old[0].base_offset, CLEANED_SUFFIX)
        self._worker.submit(partial(_to_swap, self._worker_files, new), self._swapped)

    def _problem(self) -> str | None:
        """What came between: a backup, or the log went, was cut, or lost its oldest segments to retention."""
        log, old = self._log, self._old
        if self._removals.holds:
            return "a backup is taking the files; the next round compacts them"
        if log.offline or log.deleted:
            return "its log is not served any more"
        segments = log.segments
        first = segments.index(old[0]) if old[0] in segments else -1
        if first < 0 or segments[first : first + len(old)] != old or first + len(old) >= len(segments):
            return "the segments are gone, no neighbours, or not closed"
        if segments[first + len(old)].base_offset > log.synced_offset:
            return "the segments are not synced"
        return None

    def _give_up(self, problem: str) -> None:
        """The old segments stay; the new one's files go."""
        base = self._old[0].base_offset
        paths = segment_paths(self._log.directory, base)
        left = [path + suffix for suffix in (SWAP_SUFFIX, CLEANED_SUFFIX) for path in paths]
        error = StorageError(f"{self._log.directory}: the segment at {base} is not replaced: {problem}")
        self._worker.submit(partial(unlink_all, self._worker_files, left), lambda _none, _failure: self._done(error))

    def _swapped(self, new: Segment | None, failure: BaseException | None) -> None:
        problem = self._problem()
        if new is None or problem is not None:
            self._give_up(problem or str(failure))
            return
        log = self._log
        log.replace_segments(self._old, new)
        for segment in self._old:
            log.unindexed.pop(segment, None)
        paths = [
            path
            for segment in self._old
            for path in segment_paths(log.directory, segment.base_offset)
            if not path.endswith(SNAPSHOT_SUFFIX)
        ]
        self._worker.submit(partial(put_aside, self._worker_files, paths), partial(self._aside, new))

    def _aside(self, new: Segment, renamed: list[str] | None, failure: BaseException | None) -> None:
        log = self._log
        if self._worker_files.gone:
            failure = failure or StorageError("the log was deleted or cut")
        elif renamed is not None:
            self._removals.files(renamed, log.config.file_delete_delay_ms)
            try:
                new.rename("", self._files)
            except OSError as error:
                failure = error
            if new not in log.segments:  # retention took it meanwhile, and found no files under their last names
                self._removals.files(segment_paths(log.directory, new.base_offset), log.config.file_delete_delay_ms)
        if failure is not None:
            # It is served as it is; the next start goes on with the renames.
            self._done(StorageError(f"{new.path()} could not get its last name: {failure}"))
        else:
            self._done(None)


def finish_replacements(files: Files, directory: str) -> None:
    """Before a log is loaded: bring what a crash interrupted to its end, or back. Raises OSError."""
    cleaned: list[tuple[int, str]] = []
    swaps: list[tuple[int, str]] = []
    for name in files.list(directory):
        for suffix, found in ((CLEANED_SUFFIX, cleaned), (SWAP_SUFFIX, swaps)):
            parsed = parse_segment_file(name.removesuffix(suffix)) if name.endswith(suffix) else None
            if parsed is not None:
                found.append(parsed)
    first_cleaned = min((base for base, _ in cleaned), default=LONG_MAX)
    kept = [(base, suffix) for base, suffix in swaps if base < first_cleaned]
    for base, suffix in set(swaps).difference(kept):
        files.unlink(f"{directory}/{segment_file(base, suffix)}{SWAP_SUFFIX}")
    for base in [base for base, suffix in kept if suffix == LOG_SUFFIX]:
        end = _end_of(files, f"{directory}/{segment_file(base, LOG_SUFFIX)}{SWAP_SUFFIX}", base)
        logger.info("%s: the cleaned segment at %d takes the place of those below %d", directory, base, end)
        for name in files.list(directory):
            parsed = parse_segment_file(name)
            if parsed is not None and base <= parsed[0] < end and parsed[1] != SNAPSHOT_SUFFIX:
                files.unlink(f"{directory}/{name}")
    files.sync_directory(directory)
    for base, suffix in sorted(kept, key=lambda each: (each[1] == LOG_SUFFIX, each)):
        path = f"{directory}/{segment_file(base, suffix)}"
        files.rename(path + SWAP_SUFFIX, path)
    files.sync_directory(directory)


def _end_of(files: Files, path: str, base: int) -> int:
    """The offset behind a segment's last batch."""
    handle = files.open_read(path)
    try:
        scan = BatchScan(files, handle, 0, files.size(handle), check=False, next_offset=base)
        for _ in scan:
            pass
        return scan.next_offset
    finally:
        files.close(handle)


def _to_swap(files: Files, new: Segment) -> Segment:
    """On the worker: from here on the new segment is the one that counts. Raises OSError."""
    new.rename(SWAP_SUFFIX, files)
    files.sync_directory(new.directory)
    new.measure()
    return new


def _ignore(error: Exception | None) -> None:
    """Nobody asked."""
