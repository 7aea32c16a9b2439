"""Does a partition leader's work for tiered storage: expires and uploads segments, and writes the manifest."""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator
from typing import Any

from msgspec.structs import replace

from moldau.core.base.errors import CorruptData
from moldau.core.base.ids import uuid_text
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.log.file_names import LOG_SUFFIX
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.late_transaction import TransactionWatch
from moldau.core.log.remote import planning, run_transfer, stream_index
from moldau.core.log.remote.bucket import StoredManifest, may_delete, takeover_hint
from moldau.core.log.remote.config import URL
from moldau.core.log.remote.jobs import (
    CommitManifest,
    Job,
    UploadRuns,
    UploadSegment,
)
from moldau.core.log.remote.manifest import Claim, Manifest, RemoteSegment, segment_name
from moldau.core.log.remote.object_store import DamagedObject, RemoteError
from moldau.core.log.remote.remote_log import RemoteLog
from moldau.core.log.segments.damage import DamagedSegment
from moldau.core.log.write_path.pending_write import PausedWrite
from moldau.core.replication.partition import Partition
from moldau.core.services.tiering.lost_markers import hanging_problem
from moldau.core.services.tiering.ownership import STAMP_WAIT
from moldau.core.services.tiering.task_context import TaskContext

logger = logging.getLogger("moldau.server")

_SWAPPED = "a local segment is being replaced or deleted, so the upload is repeated"


def missing_offsets(log: PartitionLog, path: str, start: int, end: int) -> str:
    """Return the error message for offsets that are neither in the local log nor in a remote manifest."""
    return (
        f"no manifest in {path} lists offsets {start} to {end - 1}, and the local log no longer has them. "
        f"Check {URL}, or restore the manifest. To accept the loss: "
        f"`moldau topic trim {log.topic}:{log.partition} --before {end}`. That also deletes all earlier records, "
        "so save them with `moldau remote records` first"
    )


class LeaderUploads:
    """Uploads a partition's segments and maintains its remote manifest during one leader epoch.

    `on_committed` is called with each manifest that was written. `retry` schedules another round of uploads.
    """

    def __init__(
        self,
        context: TaskContext,
        replica: Partition,
        remote: RemoteLog,
        on_committed: Callable[[Manifest], None],
        retry: Callable[[], None],
    ) -> None:
        self._context = context
        self.replica = replica
        self.remote = remote
        self._on_committed = on_committed
        self._retry = retry
        self._log = replica.log
        self._epoch = replica.leader_epoch
        self.sweep_ms = 0  # the time at which the manifest is rewritten even if it is unchanged
        self._transaction = TransactionWatch()
        self._needed = 0, 0
        self._warnings = LogLimiter(logger)

    def has_work(self, manifest: Manifest, now_ms: int) -> bool:
        """Return whether there is anything to upload, expire, update in the manifest, or report."""
        log = self._log
        wall_ms = self._context.clock.wall_ms()
        return (
            now_ms >= self.sweep_ms
            or planning.expired_offset(log, manifest, wall_ms) > manifest.start_offset
            or planning.next_upload(log, manifest, self.replica.last_stable_offset) is not None
            or self._described(manifest) != manifest
            or bool(stream_index.runs_to_upload(manifest, log))
            or bool(self._hanging_problem(now_ms))
        )

    def _hanging_problem(self, now_ms: int) -> str:
        """Return a message if an overdue transaction blocks the uploads, and "" otherwise."""
        return hanging_problem(self._log, self._transaction, self._context.transaction_timeout_max_ms, now_ms)

    def write(self, stored: Manifest, version: str | None, claim: Claim) -> Generator[Job, Any, bool]:
        """Expire and upload segments, and commit the manifest after each change. Yield the jobs to run.

        Return False if the work has to wait for the local log, and should be repeated soon.
        """
        log = self._log
        clock = self._context.clock
        manifest, abandoned = self._continued(stored, claim)
        if version is None:
            manifest = replace(manifest, tiered_at=log.end_offset)
        has_copied_index = False
        deletes = may_delete(claim, self._context.writer())
        while True:
            if not deletes and stored.segments and log.earliest_offset > stored.start_offset:
                message = "%s-%d: trimmed records stay in the store until %s"
                self._warnings.warn(message, log.topic, log.partition, STAMP_WAIT, level=logging.INFO)
                return True
            if deletes and not isinstance(log.writes.in_flight, PausedWrite):
                expired = planning.expired_offset(log, manifest, clock.wall_ms())
                if expired > log.earliest_offset and log.can_trim(expired, self._retry):
                    logger.info("%s-%d: the records below offset %d have expired", log.topic, log.partition, expired)
                    log.advance_start_offset(expired)
            manifest = planning.starting_at(self._described(manifest), log.earliest_offset)
            manifest = stream_index.pruned(manifest, log)
            if manifest != stored or version is None or clock.monotonic_ms() >= self.sweep_ms:
                manifest = replace(manifest, revision=stored.revision + 1)
                job = CommitManifest(self.remote.path, self._context.writer(), manifest, version, abandoned)
                committed: StoredManifest = yield job
                stored, version = committed
                abandoned = None
                self.sweep_ms = clock.monotonic_ms() + self._context.config.sweep_interval_ms
                self._on_committed(stored)
            assert version is not None
            manifest = planning.starting_at(stored, log.earliest_offset)
            offsets = planning.next_upload(log, manifest, self.replica.last_stable_offset)
            if offsets is None:
                if problem := self._hanging_problem(clock.monotonic_ms()):
                    raise RemoteError(problem)
                if has_copied_index or not (paths := stream_index.runs_to_upload(manifest, log)):
                    return True
                manifest = yield from self._copy_index(manifest, paths, version, claim)
                has_copied_index = True
                continue
            if offsets[0] < manifest.tiered_at and self._awaits_removal(manifest):
                return False
            # Sync before uploading. Otherwise a power loss could remove local records that are already in the bucket.
            if log.synced_offset < self._needed_offset(offsets[1]):
                log.writer.request_sync(log)
                return False
            segment = yield from self._upload(offsets, version, claim)
            manifest = planning.with_segment(manifest, segment, log)

    def _needed_offset(self, end_offset: int) -> int:
        """Return how far the log must be synced before the segment that ends at `end_offset` is uploaded.

        If the log has transactions, this is the high watermark, so that their commit and abort markers are synced too.
        Later calls for the same segment return the same offset.
        """
        if self._needed[0] != end_offset:
            self._needed = end_offset, self.replica.high_watermark if self._log.producers.transactions else end_offset
        return self._needed[1]

    def _awaits_removal(self, manifest: Manifest) -> bool:
        """Return whether uploads must wait for the index of event streams to be loaded.

        An event stream may have been deleted before tiering was turned on. The deleted events must not be uploaded, and
        only the index shows whether there are any. Raise RemoteError if the log cleaner has not removed them yet.
        """
        log = self._log
        index = self._log.stream_index
        if not log.config.conditional or max(self.remote.cleaned_offset, log.start_offset) >= manifest.tiered_at:
            return False
        if index is None or not index.is_loaded:
            return True
        if index.last_marker >= max(self.remote.cleaned_offset, log.start_offset):
            raise RemoteError("uploads wait until the cleaner removes deleted event streams: check log.cleaner.enable")
        return False

    def _continued(self, stored: Manifest, claim: Claim) -> tuple[Manifest, Manifest | None]:
        """Check that the stored manifest matches the local log, and adopt it for this leader.

        Raise RemoteError if there is a gap between the manifest and the log, or if they have diverged. After a
        divergence, an operator can request a takeover. The local log then wins, and the stored manifest is set aside.

        Return the adopted manifest, and the manifest that was set aside or None.
        """
        log = self._log
        manifest = stored
        abandoned = None
        is_takeover = stored.generation < claim.generation
        if (
            (shared := planning.shared_offset(log, stored)) is None
            or stored.end_offset > (shared if stored.segments else log.written_offset)
            or (stored.start_offset > log.start_offset if is_takeover else stored.leader_epoch > self._epoch)
        ):
            if not is_takeover:
                raise RemoteError(
                    "the bucket's records differ from this log's, probably after a restore or an unclean election. "
                    f"To set the bucket's records aside and continue from this log, run {takeover_hint(claim.token)}"
                )
            logger.warning(
                "%s-%d: the bucket has different records from offset %d on. They stay in %s, outside of the log",
                log.topic,
                log.partition,
                log.start_offset,
                self.remote.path,
            )
            manifest = planning.forked(stored, log)
            abandoned = stored
        if (gap_start := max(manifest.end_offset, log.earliest_offset)) < log.start_offset:
            raise DamagedObject(missing_offsets(log, self.remote.path, gap_start, log.start_offset))
        if is_takeover:
            manifest = stream_index.after_takeover(manifest)
        return replace(manifest, generation=claim.generation, leader_epoch=self._epoch), abandoned

    def _described(self, manifest: Manifest) -> Manifest:
        """Return the manifest, updated with the topic's current partition count, configs, tenant and id."""
        log = self._log
        used_by = manifest.used_by
        if log.committed_offset:
            used_by = uuid_text(log.topic_id)
        elif not log.end_offset:  # the log is empty, for example after an operator accepted a data loss
            used_by = ""
        topic = self._context.describe(log.topic)
        return replace(
            manifest, partitions=topic.partitions, configs=topic.configs, tenant=topic.tenant, used_by=used_by
        )

    def _upload(self, offsets: tuple[int, int], version: str, claim: Claim) -> Generator[Job, Any, RemoteSegment]:
        """Upload a range of offsets as one remote segment, and return its manifest entry."""
        log = self._log
        context = self._context
        if log.damage is not None and log.damage.start < offsets[1] and log.damage.end > offsets[0]:
            raise CorruptData(f"the local log is damaged: {log.damage.reason}")
        name = segment_name(offsets[0], claim.generation, self._epoch, context.random(4))
        anchor = planning.anchor_before(log, offsets[1])
        source = planning.source_of(log, name, offsets, context.config.chunk_bytes)
        # The job opens files by name. While the cleaner swaps segments, a name can refer to the wrong segment.
        sources = set(log.segments)
        if not all(local.path().endswith(LOG_SUFFIX) for local in sources):
            raise RemoteError(_SWAPPED)
        try:
            segment: RemoteSegment = yield UploadSegment(self.remote.path, version, source)
        except DamagedSegment:
            if sources.issubset(log.segments):
                raise
        if not sources.issubset(log.segments):
            raise RemoteError(_SWAPPED)
        context.uploaded_bytes += segment.size
        return replace(segment, anchor=anchor)

    def _copy_index(
        self, manifest: Manifest, paths: list[str], version: str, claim: Claim
    ) -> Generator[Job, Any, Manifest]:
        """Upload the files of the stream index, and return the manifest that lists them."""
        log = self._log
        context = self._context
        known = manifest.runs
        names = [segment_name(manifest.end_offset, claim.generation, self._epoch, context.random(4)) for _ in paths]
        sources = list(map(run_transfer.LocalRun, paths, names))
        job = UploadRuns(self.remote.path, version, sources, context.config.chunk_bytes)
        uploaded: run_transfer.UploadedRuns = yield job
        if uploaded.damaged_path and log.stream_index is not None:
            log.stream_index.discard_run(uploaded.damaged_path, uploaded.reason)
        context.uploaded_bytes += sum(run.size for run in uploaded.runs if run not in known)
        return stream_index.with_copy(manifest, uploaded.runs, log) if uploaded.runs else manifest
