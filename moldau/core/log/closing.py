"""What a log directory's shutdown and deletions do on a worker: nothing but files.

Lives here: the last flush, whose final act is the clean-shutdown marker, what a log that begins later leaves
behind, and removing directories. When files go is `removal.py`'s.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from moldau.core.base.files import Files
from moldau.core.log import names
from moldau.core.log.checkpoints import encode_clean_shutdown
from moldau.core.log.cutting import segment_paths
from moldau.core.log.fencing import FencedFiles, unless_gone
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.points import Capture, PartitionPaths, snapshot_path, sync_paths, write_captures
from moldau.core.log.segment import Segment


class LastFlush(NamedTuple):
    """Everything a clean end leaves behind."""

    root: str
    captures: list[Capture]
    unsynced: list[PartitionPaths]  # what earlier checkpoints wrote: the recovery points vouch for that too
    filesystem: int | None
    recovery_points: bytes
    start_offsets: bytes
    high_watermarks: bytes
    broker_epoch: int
    segment_list: bytes = b""


def write_last(files: Files, last: LastFlush) -> None:
    """Indexes and snapshots, then the points, then the marker, each on the disk before the next. Raises OSError."""
    for error in write_captures(last.captures):
        if error is not None:
            with unless_gone:
                raise error
    captured = [PartitionPaths(taken.files, taken.paths) for taken in last.captures]
    sync_paths(files, [*captured, *last.unsynced], last.filesystem)
    write_offsets(files, last.root, last.start_offsets, last.high_watermarks)
    files.write_file(f"{last.root}/{names.RECOVERY_POINTS_FILE}", last.recovery_points)
    if last.segment_list:
        files.write_file(f"{last.root}/{names.SEGMENTS_FILE}", last.segment_list)
    written = f"{last.root}/{names.WRITTEN_POINTS_FILE}"
    if files.exists(written):
        files.unlink(written)
    files.write_file(f"{last.root}/{names.CLEAN_FILE}", encode_clean_shutdown(last.broker_epoch))


def write_offsets(files: Files, root: str, start_offsets: bytes, high_watermarks: bytes) -> None:
    """Kafka's other two checkpoints. Raises OSError."""
    files.write_file(f"{root}/{names.START_OFFSETS_FILE}", start_offsets)
    files.write_file(f"{root}/{names.HIGH_WATERMARKS_FILE}", high_watermarks)


class Shortening(NamedTuple):
    """A log begins later: the files that go, and what an emptied one goes on with."""

    files: FencedFiles
    paths: list[str]
    delay_ms: int
    fresh: str | None  # the file of the new, empty segment
    snapshot: tuple[str, bytes] | None  # the producers at its beginning

    @classmethod
    def of(cls, log: PartitionLog, gone: Sequence[Segment]) -> Shortening:
        paths = [path for segment in gone for path in segment_paths(log.directory, segment.base_offset)]
        first = log.segments[0]
        if not gone or first.size or len(log.segments) > 1:
            return cls(log.worker_files, paths, log.config.file_delete_delay_ms, None, None)
        snapshot = next((content for offset, content in log.snapshots if offset == first.base_offset), None)
        producers = None if snapshot is None else (snapshot_path(log.directory, first.base_offset), snapshot)
        return cls(log.worker_files, paths, log.config.file_delete_delay_ms, first.path(), producers)


def shorten(files: Files, root: str, start_offsets: bytes, logs: Sequence[Shortening]) -> list[tuple[int, list[str]]]:
    """Logs begin later: say so on the disk, then put the files nobody reads any more aside. Raises OSError.

    Returns the files' new paths, with the time each group is to be kept. Where a log was emptied, the file it goes
    on with is there first, so that its offsets never begin again.
    """
    for each in logs:
        if each.fresh is not None:
            with unless_gone:
                _begin_again(each.files, each.fresh, each.snapshot)
    files.write_file(f"{root}/{names.START_OFFSETS_FILE}", start_offsets)
    aside: list[tuple[int, list[str]]] = []
    for each in logs:
        if not each.paths:
            continue
        with unless_gone:
            aside.append((each.delay_ms, put_aside(each.files, each.paths)))
    return aside


def _begin_again(files: Files, fresh: str, snapshot: tuple[str, bytes] | None) -> None:
    files.close(files.open_append(fresh))
    if snapshot is not None:
        files.write_file(*snapshot)
    files.sync_directory(fresh[: fresh.rindex("/")])


def put_aside(files: Files, paths: Sequence[str]) -> list[str]:
    """Give the files that are there the name under which they wait for their removal; the new paths. Raises OSError."""
    renamed: list[str] = []
    for path in paths:
        if files.exists(path):
            files.rename(path, path + names.DELETED_SUFFIX)
            renamed.append(path + names.DELETED_SUFFIX)
    return renamed


def remove_tree(files: Files, path: str) -> None:
    """Remove a directory and all that is in it. Raises OSError."""
    for name in files.list(path):
        inner = f"{path}/{name}"
        if files.is_directory(inner):
            remove_tree(files, inner)
        else:
            files.unlink(inner)
    files.remove_directory(path)
