"""What all logs of a broker are at one instant, for a backup that takes their files while the broker goes on.

Lives here: the cut, and what keeps its files in place until they are taken. Who asks for it is `core.server.control`'s,
taking the files `core.offline.backup`'s.

A `Hold` is made in one loop turn, in which no log is written to. It takes a microsecond or two for each log, and is
put into words afterwards, piece by piece. What it says is what a start after `kill -9` at that
instant would find: each log up to its last complete write, so everything that was acknowledged. While it is held

* files that were put aside (`.deleted`, `-delete`) are not removed,
* no compacted segment takes the place of others,

and `changed` names the partitions that were deleted, moved or cut nevertheless: a backup has to begin again then.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from moldau.core.log.directory import LogDirectory
from moldau.core.log.names import partition_directory
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segment import Segment

SLICE = 64  # logs that are put into words in one loop turn


class SegmentCut(NamedTuple):
    """`suffix`: of its files' names while it takes the place of others. `settled`: it is not written to or cut."""

    base_offset: int
    size: int
    suffix: str
    settled: bool


class PartitionCut(NamedTuple):
    """`end_offset` is behind the last whole batch; a start may trust everything below `point`."""

    topic: str
    partition: int
    start_offset: int
    end_offset: int
    watermark: int
    point: int
    segments: list[SegmentCut]

    @property
    def name(self) -> str:
        """Of its directory."""
        return partition_directory(self.topic, self.partition)


class DirectoryCut(NamedTuple):
    """One log directory."""

    path: str
    partitions: list[PartitionCut]


class _Taken(NamedTuple):
    """One log at the instant. `last`: the segment that was written to, and its size."""

    log: PartitionLog
    generation: int
    directory: str
    start_offset: int
    end_offset: int
    watermark: int
    last: tuple[Segment, int]
    segments: list[Segment]


class Hold:
    """One cut, from its instant to `release`. All methods run on the loop."""

    def __init__(self, directories: Sequence[LogDirectory]) -> None:
        self._directories = [each for each in directories if not each.offline]
        self._taken = [
            [
                _Taken(
                    log,
                    log.generation,
                    log.directory,
                    log.start_offset,
                    log.written_offset,
                    log.committed_offset,
                    log.written_at,
                    log.segments[:],
                )
                for log in each.logs.values()
            ]
            for each in self._directories
        ]
        # The cache has what the written points vouch for, so has a copy of the files.
        self._points = [
            (dict(each.checkpoints.recovery_points), dict(each.checkpoints.written_points))
            for each in self._directories
        ]
        self.cut: list[DirectoryCut] = []
        for each in self._directories:
            each.removals.holds += 1

    def describe(self) -> Iterator[None]:
        """Fill `cut`, some logs at a time."""
        for directory, logs, points in zip(self._directories, self._taken, self._points, strict=True):
            partitions: list[PartitionCut] = []
            self.cut.append(DirectoryCut(directory.path, partitions))
            for number, taken in enumerate(logs, 1):
                key = (taken.log.topic, taken.log.partition)
                point = min(max(each.get(key, 0) for each in points), taken.end_offset)
                partitions.append(_described(taken, point))
                if not number % SLICE:
                    yield

    def changed(self) -> list[str]:
        """Partitions whose files are no longer those of the cut."""
        return [
            f"{log.topic}-{log.partition}"
            for logs in self._taken
            for log, generation, directory, start, end, *_ in logs
            if end > start and (log.deleted or log.generation != generation or log.directory != directory)
        ]

    def release(self) -> None:
        """The files were taken, or nobody wants them any more."""
        for each in self._directories:
            each.removals.holds -= 1
        self._directories = []


def _described(taken: _Taken, point: int) -> PartitionCut:
    log, _, _, start, end, watermark, (last, size), segments = taken
    closed = [segment for segment in segments if segment.base_offset < last.base_offset]
    # A follower may still be cut behind its high watermark: in place, so no two may share such a file.
    cuts = [
        SegmentCut(segment.base_offset, segment.size, segment.suffix, following.base_offset <= watermark)
        for segment, following in pairwise([*closed, last])
    ]
    cuts.append(SegmentCut(last.base_offset, size, last.suffix, settled=False))
    return PartitionCut(log.topic, log.partition, start, end, min(watermark, end), point, cuts)
