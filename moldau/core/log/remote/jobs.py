"""The work that a broker hands to its child processes. Each job is a message, and `run` blocks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, NamedTuple, Protocol

import msgspec

from moldau.core.base.files import Files
from moldau.core.log.remote import download, run_transfer, upload
from moldau.core.log.remote.bucket import Bucket, StoredManifest, Writer, may_delete, require_known_stamp
from moldau.core.log.remote.download import ChunkFile
from moldau.core.log.remote.manifest import PRODUCERS, Chunk, Claim, Manifest, RemoteRun, RemoteSegment, SegmentIndex
from moldau.core.log.remote.object_store import Conflict, RemoteError


class Job(msgspec.Struct, frozen=True, tag=True):
    """`result` is the type that `run` returns. Jobs that write run in another process than those that readers await."""

    result: ClassVar[Any] = None
    writes: ClassVar[bool] = False

    def run(self, bucket: Bucket, files: Files) -> Any:
        """Raises RemoteError, ConfigError, and for local files DamagedSegment and OSError."""


class JobRunner(Protocol):
    def __call__(self, job: Job, done: Callable[[Any, BaseException | None], None]) -> None:
        """Call `done` on the loop, later, with the job's result or its exception."""


class LoadedManifest(NamedTuple):
    """For a leader, `claim` is its cluster's, or `refusal` says why it may not write."""

    stored: StoredManifest | None
    claim: Claim | None = None
    refusal: str = ""


class LoadManifest(Job, frozen=True):
    result = LoadedManifest
    path: str
    writer: Writer
    is_leader: bool

    def run(self, bucket: Bucket, files: Files) -> LoadedManifest:  # noqa: ARG002
        if not self.is_leader:
            if (stored := bucket.manifest(self.path)) is None:
                bucket.stored_claim(self.writer)
            return LoadedManifest(stored)
        try:
            claim = bucket.claim(self.writer)
        except RemoteError as error:  # a store that is full or another's can still be read
            bucket.stored_claim(self.writer)
            return LoadedManifest(bucket.manifest(self.path), refusal=str(error))
        require_known_stamp(claim, self.writer)  # the controller of a disk snapshot may not have looked yet
        return LoadedManifest(bucket.manifest(self.path), claim)


class CommitManifest(Job, frozen=True):
    """`abandoned` is the previous manifest, if the new one leaves out records that have not expired."""

    result = StoredManifest
    writes = True
    path: str
    writer: Writer
    manifest: Manifest
    version: str | None
    abandoned: Manifest | None = None

    def run(self, bucket: Bucket, files: Files) -> StoredManifest:  # noqa: ARG002
        bucket.claim(self.writer)
        if self.abandoned is not None:
            bucket.set_aside(self.path, self.abandoned)
        return bucket.commit(self.path, self.manifest, self.version)


class UploadSegment(Job, frozen=True):
    """`version` is that of the manifest which the segment is to continue."""

    result = RemoteSegment
    writes = True
    path: str
    version: str
    source: upload.SegmentSource

    def run(self, bucket: Bucket, files: Files) -> RemoteSegment:
        _current_manifest(bucket, self.path, self.version)
        return upload.upload_segment(bucket, files, self.path, self.source)


class UploadRuns(Job, frozen=True):
    """Uploads the files of a stream index that the manifest of this `version` lacks."""

    result = run_transfer.UploadedRuns
    writes = True
    path: str
    version: str
    sources: list[run_transfer.LocalRun]
    piece_bytes: int

    def run(self, bucket: Bucket, files: Files) -> run_transfer.UploadedRuns:
        known = _current_manifest(bucket, self.path, self.version).runs
        return run_transfer.upload_runs(bucket, files, self.path, self.sources, known, self.piece_bytes)


def _current_manifest(bucket: Bucket, path: str, version: str) -> Manifest:
    """Raises Conflict if it has another version by now: a job may have waited for long."""
    stored = bucket.manifest(path)
    if stored is None or stored.version != version:
        raise Conflict("the manifest was changed by another leader")
    return stored.manifest


class ClaimPrefix(Job, frozen=True):
    writes = True
    writer: Writer

    def run(self, bucket: Bucket, files: Files) -> None:  # noqa: ARG002
        bucket.claim(self.writer, uploads=False)


class DeleteTopic(Job, frozen=True):
    """The result is False if the node has just started, and may not delete yet."""

    result = bool
    writes = True
    topic_folder: str
    writer: Writer

    def run(self, bucket: Bucket, files: Files) -> bool:  # noqa: ARG002
        if not may_delete(bucket.claim(self.writer, uploads=False), self.writer):
            return False
        bucket.delete_topic(self.topic_folder)
        return True


class LoadIndex(Job, frozen=True):
    result = SegmentIndex
    path: str
    segment: RemoteSegment

    def run(self, bucket: Bucket, files: Files) -> SegmentIndex:  # noqa: ARG002
        return bucket.index(self.path, self.segment)


class LoadProducers(Job, frozen=True):
    result = bytes
    path: str
    segment: RemoteSegment

    def run(self, bucket: Bucket, files: Files) -> bytes:  # noqa: ARG002
        return bucket.get(f"{self.path}/{self.segment.name}", PRODUCERS, self.segment.key, None)


class DownloadChunk(Job, frozen=True):
    """`target` is the local file to write."""

    result = ChunkFile
    path: str
    segment: RemoteSegment
    chunk: Chunk
    target: str

    def run(self, bucket: Bucket, files: Files) -> ChunkFile:
        content = bucket.get(f"{self.path}/{self.segment.name}", self.chunk.name, self.segment.key, self.chunk.crc32c)
        return download.store_chunk(files, content, self.target)


class DownloadRuns(Job, frozen=True):
    """`targets` are the local files to write, one for each run."""

    path: str
    runs: tuple[RemoteRun, ...]
    targets: list[str]

    def run(self, bucket: Bucket, files: Files) -> None:
        for run, target in zip(self.runs, self.targets, strict=True):
            run_transfer.download_run(bucket, files, self.path, run, target)


AnyJob = (
    LoadManifest
    | CommitManifest
    | UploadSegment
    | UploadRuns
    | ClaimPrefix
    | DeleteTopic
    | LoadIndex
    | LoadProducers
    | DownloadChunk
    | DownloadRuns
)
