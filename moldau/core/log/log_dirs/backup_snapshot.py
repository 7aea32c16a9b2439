"""A point-in-time view of all logs, for backing up a running broker.

A `BackupSnapshot` captures all logs within one loop turn, which takes a microsecond or two per log. The list of their
segments is built afterwards, over several turns. The snapshot equals what a restart after `kill -9` would find: each
log up to its last complete write, which includes every acknowledged record.

Until the snapshot is released, `.deleted` files and `-delete` directories are not removed, and no compacted segment is
swapped in. A partition can still be deleted, moved or truncated. `changed` then lists the partition, and the backup
must start over.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from moldau.core.log.file_names import partition_directory
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segments.log_segment import LogSegment

SLICE = 64  # logs described per loop turn


class SegmentSnapshot(NamedTuple):
    """One segment at the time of a backup.

    `suffix` is the temporary suffix, such as `.swap`, that the files of a newly compacted segment have. `settled` means
    that the segment will never be written or truncated again.
    """

    base_offset: int
    size: int
    suffix: str
    settled: bool


class LogSnapshot(NamedTuple):
    """One log at the time of a backup.

    `end_offset` follows the last complete batch. `point` is the recovery point for the backup.
    """

    topic: str
    partition: int
    start_offset: int
    end_offset: int
    watermark: int
    point: int
    segments: list[SegmentSnapshot]

    @property
    def name(self) -> str:
        return partition_directory(self.topic, self.partition)


class DirectorySnapshot(NamedTuple):
    """One log directory at the time of a backup."""

    path: str
    partitions: list[LogSnapshot]


class _LogState(NamedTuple):
    """The state captured from a log for a backup. `last` is the segment that was being written, with its size."""

    log: PartitionLog
    generation: int
    directory: str
    start_offset: int
    end_offset: int
    watermark: int
    last: tuple[LogSegment, int]
    segments: list[LogSegment]


class BackupSnapshot:
    """Captures all logs for a backup, and keeps their files until `release`. All methods run on the loop."""

    def __init__(self, directories: Sequence[LogDirectory]) -> None:
        """Capture the offsets and segments of all online logs for a backup."""
        self._directories = [directory for directory in directories if not directory.offline]
        self._taken = [
            [
                _LogState(
                    log,
                    log.fencing.generation,
                    log.directory,
                    log.start_offset,
                    log.written_offset,
                    log.committed_offset,
                    log.written_at,
                    log.segments[:],
                )
                for log in directory.logs.values()
            ]
            for directory in self._directories
        ]
        # A log's "written point" is the offset up to which its data is complete in the page cache, though perhaps not
        # synced. A backup reads through the page cache, so it can use that offset as its recovery point.
        self._points = [
            (dict(directory.checkpoints.recovery_points), dict(directory.checkpoints.written_points))
            for directory in self._directories
        ]
        self.directories: list[DirectorySnapshot] = []
        for directory in self._directories:
            directory.deleter.holds += 1

    def describe(self) -> Iterator[None]:
        """Fill `directories` with a description of each captured log, yielding after every few logs."""
        for directory, logs, points in zip(self._directories, self._taken, self._points, strict=True):
            partitions: list[LogSnapshot] = []
            self.directories.append(DirectorySnapshot(directory.path, partitions))
            for number, taken in enumerate(logs, 1):
                key = (taken.log.topic, taken.log.partition)
                point = min(max(offsets.get(key, 0) for offsets in points), taken.end_offset)
                partitions.append(_described(taken, point))
                if not number % SLICE:
                    yield

    def changed(self) -> list[str]:
        """Return the names of the partitions whose files no longer match the snapshot."""
        return [
            f"{log.topic}-{log.partition}"
            for logs in self._taken
            for log, generation, directory, start, end, *_ in logs
            if end > start and (log.deleted or log.fencing.generation != generation or log.directory != directory)
        ]

    def release(self) -> None:
        """Allow files to be deleted, and segments to be replaced by compaction, again."""
        for directory in self._directories:
            directory.deleter.holds -= 1
        self._directories = []


def _described(taken: _LogState, point: int) -> LogSnapshot:
    """Return the description of a captured log for a backup, with `point` as its recovery point."""
    log, _, _, start, end, watermark, (last, size), segments = taken
    closed = [segment for segment in segments if segment.base_offset < last.base_offset]
    # Only segments below the high watermark are `settled`, and so may be hard-linked. A follower may still truncate the
    # other files, which would change the backup too.
    cuts = [
        SegmentSnapshot(segment.base_offset, segment.size, segment.suffix, following.base_offset <= watermark)
        for segment, following in pairwise([*closed, last])
    ]
    cuts.append(SegmentSnapshot(last.base_offset, size, last.suffix, settled=False))
    return LogSnapshot(log.topic, log.partition, start, end, min(watermark, end), point, cuts)
