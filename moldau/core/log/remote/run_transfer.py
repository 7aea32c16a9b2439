"""Uploads and downloads the files of a stream index in pieces. All functions block."""

from __future__ import annotations

from contextlib import ExitStack
from typing import NamedTuple

from google_crc32c import value as crc32c

from moldau.core.base.files import Files, OpenFile, write_all, writing
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.conditional_append.run_file import DamagedIndex, Run
from moldau.core.log.remote.bucket import Bucket
from moldau.core.log.remote.manifest import RemoteRun, run_piece


class LocalRun(NamedTuple):
    """A local file of the stream index, and the folder name to use for its upload."""

    path: str
    name: str


class UploadedRuns(NamedTuple):
    """The result of uploading the files of a stream index.

    `runs` lists the remote files. It is empty if the upload failed because a local file was damaged or deleted.
    """

    runs: tuple[RemoteRun, ...] = ()
    damaged_path: str = ""
    reason: str = ""


def upload_runs(
    bucket: Bucket, files: Files, path: str, sources: list[LocalRun], known: list[RemoteRun], piece_bytes: int
) -> UploadedRuns:
    """Upload the index files in `sources`, and return a description of each remote file.

    Files in `known` were uploaded before, and are not uploaded again.

    All files are opened first, so that a concurrent merge cannot remove them. May raise RemoteError.
    """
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
    """Verify one file of the stream index, upload it in pieces, and return its entry for the manifest."""
    for section in range(run.sections):
        run.split_section(section, run.read_section(section))  # verify the checksums, so that no damage is uploaded
    key = bucket.new_key()
    size = files.size(run.file.handle)
    checksums = []
    for number, position in enumerate(range(0, size, piece_bytes)):
        content = files.pread(run.file.handle, piece_bytes, position)
        bucket.put(f"{path}/{name}", run_piece(number), content, key)
        checksums.append(crc32c(content))
    return RemoteRun(
        name,
        base_offset=run.scope.begin,
        end_offset=run.scope.end,
        floor=run.scope.floor,
        size=size,
        checksums=tuple(checksums),
        key=key,
    )


def download_run(bucket: Bucket, files: Files, path: str, run: RemoteRun, target: str) -> None:
    """Download one file of the stream index to `target`, and sync it. May raise RemoteError or OSError."""
    with writing(files, target) as handle:
        position = 0
        for number, checksum in enumerate(run.checksums):
            content = bucket.get(f"{path}/{run.name}", run_piece(number), run.key, checksum)
            position = write_all(files, handle, content, position)
            files.sync_data(handle)  # sync each piece, because one large sync would delay the syncs of the logs
