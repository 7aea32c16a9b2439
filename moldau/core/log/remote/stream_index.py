"""Copies of an event topic's stream index in the bucket. They only save time: a replica can replay the chunks instead.

A manifest lists at most two: the newest that ends within its segments, which suits every replica, and a later one. The
later one may describe records that are lost before their upload, so each copy names the leader epoch of its end.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import NamedTuple

from google_crc32c import value as crc32c
from msgspec.structs import replace

from moldau.core.base.files import Files, OpenFile, write_all, writing
from moldau.core.base.ids import uuid_text
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.conditional_append.run_file import DamagedIndex, Run
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.remote.bucket import Bucket
from moldau.core.log.remote.manifest import IndexCopy, Manifest, RemoteRun, run_piece


class LocalRun(NamedTuple):
    """`name` is the folder that it gets if it is uploaded."""

    path: str
    name: str


class UploadedRuns(NamedTuple):
    """`runs` is empty if a merge has replaced a file, or if the one at `damaged_path` cannot be read."""

    runs: tuple[RemoteRun, ...] = ()
    damaged_path: str = ""
    reason: str = ""


def describes(copy: IndexCopy, log: PartitionLog) -> bool:
    """Whether the log has the records that the copy was made from, and some of them are not deleted."""
    return (
        copy.topic_id == uuid_text(log.topic_id)
        and log.earliest_offset < copy.end_offset <= log.written_offset
        and log.leader_epochs.epoch_at(copy.end_offset - 1) == copy.leader_epoch
    )


def pruned(manifest: Manifest, log: PartitionLog) -> Manifest:
    """Without the copies that the leader of `log` has no use for."""
    valid = [copy for copy in manifest.stream_indexes if manifest.segments and describes(copy, log)]
    within = [copy for copy in valid if copy.end_offset <= manifest.end_offset]
    return replace(manifest, stream_indexes=(*within[-1:], *valid[len(within) :][:1]))


def after_takeover(manifest: Manifest) -> Manifest:
    """Keep the copies beyond the segments aside: the other cluster may have used the same epochs for other records."""
    within = tuple(copy for copy in manifest.stream_indexes if copy.end_offset <= manifest.end_offset)
    names = [run.name for copy in manifest.stream_indexes[len(within) :] for run in copy.runs]
    return replace(manifest, stream_indexes=within, kept=tuple(dict.fromkeys([*manifest.kept, *names])))


def runs_to_upload(manifest: Manifest, log: PartitionLog) -> list[str]:
    """The index files, if the segments have passed the newest copy. Starts storing the entries that they lack."""
    if log.stream_index is None or not manifest.segments or log.config.remote_log_copy_disable:
        return []
    if any(copy.end_offset >= manifest.end_offset for copy in manifest.stream_indexes):
        return []
    return log.stream_index.committed_runs(manifest.end_offset)


def with_copy(manifest: Manifest, runs: tuple[RemoteRun, ...], log: PartitionLog) -> Manifest:
    copy = IndexCopy(uuid_text(log.topic_id), log.leader_epochs.epoch_at(runs[-1].end_offset - 1), runs)
    return replace(manifest, stream_indexes=(*manifest.stream_indexes, copy))


def upload_runs(
    bucket: Bucket, files: Files, path: str, sources: list[LocalRun], known: list[RemoteRun], piece_bytes: int
) -> UploadedRuns:
    """Upload the runs that are not `known`. All are opened first, so that no merge disturbs. Raises RemoteError."""
    reusable = {(run.base_offset, run.end_offset, run.floor): run for run in known}
    with ExitStack() as stack:
        try:
            opened = []
            for source in sources:
                file = OpenFile(files, files.open_read(source.path))
                stack.callback(file.release)
                opened.append((Run(files, file, source.path, IndexMemory()), source.name))
            runs = [
                reusable.get((run.scope.begin, run.scope.end, run.scope.floor))
                or _upload_run(bucket, files, path, name, run, piece_bytes)
                for run, name in opened
            ]
        except FileNotFoundError:
            return UploadedRuns()
        except DamagedIndex as error:
            return UploadedRuns(damaged_path=error.path, reason=str(error))
    return UploadedRuns(tuple(runs))


def _upload_run(bucket: Bucket, files: Files, path: str, name: str, run: Run, piece_bytes: int) -> RemoteRun:
    for section in range(run.sections):
        run.split_section(section, run.read_section(section))  # verifies it, or the damage would spread
    key, size, checksums = bucket.new_key(), files.size(run.file.handle), []
    for number, position in enumerate(range(0, size, piece_bytes)):
        content = files.pread(run.file.handle, piece_bytes, position)
        bucket.put(f"{path}/{name}", run_piece(number), content, key)
        checksums.append(crc32c(content))
    return RemoteRun(name, run.scope.begin, run.scope.end, run.scope.floor, size, tuple(checksums), key)


def download_run(bucket: Bucket, files: Files, path: str, run: RemoteRun, target: str) -> None:
    """Write and sync the file `target`. Raises RemoteError, OSError."""
    with writing(files, target) as handle:
        position = 0
        for number, checksum in enumerate(run.checksums):
            content = bucket.get(f"{path}/{run.name}", run_piece(number), run.key, checksum)
            position = write_all(files, handle, content, position)
            files.sync_data(handle)  # one sync of a large file would delay the syncs of the logs
