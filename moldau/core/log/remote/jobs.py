"""Defines the remote storage jobs that a broker sends to its child processes, where they may block."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, NamedTuple, Protocol

import msgspec

from moldau.core.base.files import Files
from moldau.core.log.remote import download, run_transfer, upload
from moldau.core.log.remote.bucket import Bucket, StoredManifest, Writer, may_delete, require_known_stamp
from moldau.core.log.remote.download import ChunkFile
from moldau.core.log.remote.manifest import (
    PRODUCERS,
    Chunk,
    Claim,
    Deletion,
    Manifest,
    RemoteRun,
    RemoteSegment,
    SegmentIndex,
)
from moldau.core.log.remote.object_store import Conflict, RemoteError


class Job(msgspec.Struct, frozen=True, tag=True):
    """An operation on remote storage. The attribute `result` is the return type of `run()`.

    Jobs with `writes = True` run in their own process, so that they do not delay downloads for consumers.
    """

    result: ClassVar[Any] = None
    writes: ClassVar[bool] = False

    def run(self, bucket: Bucket, files: Files) -> Any:
        """Perform the job. Raise RemoteError or ConfigError, or DamagedSegment or OSError for a local file."""


class JobRunner(Protocol):
    def __call__(self, job: Job, done: Callable[[Any, BaseException | None], None]) -> None:
        """Start `job`, and later call `done` on the loop with its result or exception."""


class LoadedManifest(NamedTuple):
    """The result of loading a manifest.

    For a leader, either `claim` or `refusal` is set. `claim` is the file that names this cluster as the owner of the
    storage location. `refusal` says why the leader may not write there.
    """

    stored: StoredManifest | None
    claim: Claim | None = None
    refusal: str = ""


class LoadManifest(Job, frozen=True):
    result = LoadedManifest
    path: str
    writer: Writer
    is_leader: bool

    def run(self, bucket: Bucket, files: Files) -> LoadedManifest:  # noqa: ARG002
        """Load the partition's manifest. For a leader, also find out whether it may write to the store."""
        if not self.is_leader:
            if (stored := bucket.manifest(self.path)) is None:
                bucket.stored_claim(self.writer)
            return LoadedManifest(stored)
        try:
            claim = bucket.claim(self.writer)
        except RemoteError as error:  # a store that is full or owned by another cluster can still be read
            bucket.stored_claim(self.writer)
            return LoadedManifest(bucket.manifest(self.path), refusal=str(error))
        # Check that no clone of this cluster has written to the storage. The controller may not have noticed that yet.
        require_known_stamp(claim, self.writer)
        return LoadedManifest(bucket.manifest(self.path), claim)


class CommitManifest(Job, frozen=True):
    """Writes a partition's manifest.

    `abandoned` is set if the new manifest drops records that have not expired. It holds the old manifest, which is
    saved as a backup.
    """

    result = StoredManifest
    writes = True
    path: str
    writer: Writer
    manifest: Manifest
    version: str | None
    abandoned: Manifest | None = None

    def run(self, bucket: Bucket, files: Files) -> StoredManifest:  # noqa: ARG002
        """Write the new manifest, if this cluster may write. First back up the old manifest in `abandoned`, if any."""
        bucket.claim(self.writer)
        if self.abandoned is not None:
            bucket.set_aside(self.path, self.abandoned)
        return bucket.commit(self.path, self.manifest, self.version)


class UploadSegment(Job, frozen=True):
    """Uploads one segment, provided that the manifest still has `version`."""

    result = RemoteSegment
    writes = True
    path: str
    version: str
    source: upload.SegmentSource

    def run(self, bucket: Bucket, files: Files) -> RemoteSegment:
        """Upload the segment. Raise Conflict if another leader has changed the manifest."""
        _current_manifest(bucket, self.path, self.version)
        return upload.upload_segment(bucket, files, self.path, self.source)


class UploadRuns(Job, frozen=True):
    """Uploads the files of a stream index that are not in the bucket yet, if the manifest still has `version`."""

    result = run_transfer.UploadedRuns
    writes = True
    path: str
    version: str
    sources: list[run_transfer.LocalRun]
    piece_bytes: int

    def run(self, bucket: Bucket, files: Files) -> run_transfer.UploadedRuns:
        """Upload the stream index files that are not in the manifest yet. Return the manifest entries for all files."""
        known = _current_manifest(bucket, self.path, self.version).runs
        return run_transfer.upload_runs(bucket, files, self.path, self.sources, known, self.piece_bytes)


def _current_manifest(bucket: Bucket, path: str, version: str) -> Manifest:
    """Return the stored manifest. Raise Conflict if its version has changed while the job was queued."""
    stored = bucket.manifest(path)
    if stored is None or stored.version != version:
        raise Conflict("the manifest was changed by another leader")
    return stored.manifest


class ClaimPrefix(Job, frozen=True):
    """Renews this cluster's claim. The claim is the ownership file of the cluster's location in the bucket.

    The active controller runs this job.
    """

    writes = True
    writer: Writer

    def run(self, bucket: Bucket, files: Files) -> None:  # noqa: ARG002
        """Check that this cluster still owns the storage location, and update the timestamp of its claim."""
        bucket.claim(self.writer, uploads=False)


class DeleteTopic(Job, frozen=True):
    """Deletes a topic's objects. The result is False if the node has just started and may not delete yet."""

    result = bool
    writes = True
    topic_folder: str
    writer: Writer

    def run(self, bucket: Bucket, files: Files) -> bool:  # noqa: ARG002
        """Delete the topic's objects from the bucket. Return False if this node may not delete yet."""
        if not may_delete(bucket.claim(self.writer, uploads=False), self.writer):
            return False
        bucket.delete_topic(self.topic_folder)
        return True


class MarkDeleted(Job, frozen=True):
    result = int | None
    writes = True
    topic_folder: str
    writer: Writer
    deletion: Deletion

    def run(self, bucket: Bucket, files: Files) -> int | None:  # noqa: ARG002
        """Mark the topic as deleted, if this cluster may write. Return its size, or None if it has no segments."""
        bucket.claim(self.writer, uploads=False)
        return bucket.mark_deleted(self.topic_folder, self.deletion)


class LoadIndex(Job, frozen=True):
    result = SegmentIndex
    path: str
    segment: RemoteSegment

    def run(self, bucket: Bucket, files: Files) -> SegmentIndex:  # noqa: ARG002
        """Download the index of the remote segment."""
        return bucket.index(self.path, self.segment)


class LoadProducers(Job, frozen=True):
    """Downloads the producer snapshot of a remote segment."""

    result = bytes
    path: str
    segment: RemoteSegment

    def run(self, bucket: Bucket, files: Files) -> bytes:  # noqa: ARG002
        """Download the producer snapshot of the remote segment."""
        return bucket.get(f"{self.path}/{self.segment.name}", PRODUCERS, self.segment.key, None)


class DownloadChunk(Job, frozen=True):
    """Downloads one chunk of a remote segment to the local file `target`."""

    result = ChunkFile
    path: str
    segment: RemoteSegment
    chunk: Chunk
    target: str

    def run(self, bucket: Bucket, files: Files) -> ChunkFile:
        """Download the chunk to its local file, and return its index entries."""
        folder = f"{self.path}/{self.segment.name}"
        content = bucket.get_buffer(folder, self.chunk.name, self.segment.key, self.chunk.crc32c)
        return download.store_chunk(files, content, self.target)


class DownloadRuns(Job, frozen=True):
    """Downloads the files of a stream index to the local paths `targets`."""

    path: str
    runs: tuple[RemoteRun, ...]
    targets: list[str]

    def run(self, bucket: Bucket, files: Files) -> None:
        """Download each stream index file to its local path."""
        for run, target in zip(self.runs, self.targets, strict=True):
            run_transfer.download_run(bucket, files, self.path, run, target)


AnyJob = (
    LoadManifest
    | CommitManifest
    | UploadSegment
    | UploadRuns
    | ClaimPrefix
    | DeleteTopic
    | MarkDeleted
    | LoadIndex
    | LoadProducers
    | DownloadChunk
    | DownloadRuns
)
