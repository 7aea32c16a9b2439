"""Keeps one tiered replica and its manifest in step. It lasts for one role and leader epoch.

A round reads the manifest and compares it with the local log. The leader then lets segments expire and uploads new
ones, and every replica deletes the local copies that it has just found in the manifest. A round is a generator that
yields jobs. It may end at any of them, so the next one assumes nothing.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from msgspec.structs import replace

from moldau.core.base.clock import Clock
from moldau.core.base.errors import CorruptData, ErrorCode, MoldauError, Refusal
from moldau.core.base.executors import do_nothing
from moldau.core.base.ids import uuid_text
from moldau.core.base.options import LONG_MAX
from moldau.core.log import retention
from moldau.core.log.file_names import LOG_SUFFIX
from moldau.core.log.remote import planning, run_transfer, stream_index
from moldau.core.log.remote.bucket import StoredManifest, Writer, takeover_hint
from moldau.core.log.remote.chunk_cache import ChunkCache
from moldau.core.log.remote.config import URL, RemoteConfig
from moldau.core.log.remote.jobs import (
    CommitManifest,
    Job,
    JobRunner,
    LoadedManifest,
    LoadManifest,
    LoadProducers,
    UploadRuns,
    UploadSegment,
)
from moldau.core.log.remote.manifest import Claim, Manifest, RemoteSegment, segment_name
from moldau.core.log.remote.object_store import DamagedObject, RemoteError
from moldau.core.log.remote.remote_log import RemoteLog
from moldau.core.log.remote.replica_start import continue_remote
from moldau.core.log.remote.start_file import encode_remote_start, read_remote_start
from moldau.core.log.segments.damage import DamagedSegment
from moldau.core.log.write_path.pending_write import PausedWrite
from moldau.core.replication.partition import Partition
from moldau.core.replication.replica import LocalReplica
from moldau.core.replication.replica_manager import ReplicaManager

logger = logging.getLogger("moldau.server")

FIRST_RETRY_MS = 500
HOLD_MS = 5000  # how long a log that never had a record waits for the bucket to confirm that
_HELD = Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER, "The leader is looking for this partition in remote storage")
_SWAPPED = "a local segment is being replaced or deleted, so the upload is repeated"

Round = Generator[Job, Any, None]


@dataclass(slots=True)
class TaskContext:
    """What the tasks of a broker share. `describe` returns an empty manifest of a topic."""

    config: RemoteConfig
    clock: Clock
    random: Callable[[int], bytes]
    run: JobRunner
    cache: ChunkCache
    replicas: ReplicaManager
    writer: Callable[[], Writer]
    describe: Callable[[str], Manifest]
    on_loaded: Callable[[], None]  # a task has its manifest, or has failed or ended
    uploaded_bytes: int = 0
    failures: int = 0


class PartitionTask:
    def __init__(self, context: TaskContext, replica: LocalReplica, path: str) -> None:
        self._context = context
        self.replica = replica
        self._log = log = replica.log
        self._epoch = replica.leader_epoch
        self._is_leader = isinstance(replica, Partition)
        self.remote = log.attach_remote(RemoteLog(log, path, context.cache, context.run))
        self.remote.problem = ""
        self.remote.on_manifest_wanted = self._hurry
        self.remote.on_offset_moved = self._offset_moved
        self._round: Round | None = None
        self.is_loading = False
        self._due_ms = self._sweep_ms = self._retry_ms = self._reread_ms = self._failures = 0
        self._job_deadline_ms = 0
        self._is_unsettled = True  # a round is needed whatever the log looks like
        self._leader_start = -1  # for a follower that must continue in the bucket
        # After a lost disk or in a restored topic, new records must not take the offsets of remote ones.
        self.holds_appends = bool(self._is_leader and self._epoch and not log.end_offset and log.damage is None)
        self._hold_until_ms = context.clock.monotonic_ms() + HOLD_MS
        if self.holds_appends:
            log.hold_appends(_HELD)
            self.remote.is_searching = True
        elif not self._epoch and not log.config.remote_restore_id:
            self._note_if_unused()  # a new partition has nothing in the bucket

    @property
    def is_current(self) -> bool:
        replica, log = self.replica, self._log
        is_same = replica.log is log and replica.leader_epoch == self._epoch and not replica.closed
        return is_same and not log.offline and log.remote is self.remote

    def close(self) -> None:
        self._release_appends()
        self._round, self.is_loading = None, False
        self.remote.wake()

    # -- when a round starts

    def check(self, now_ms: int) -> bool:
        """Whether a round is due. Call it at least every second."""
        if self.remote.waiters:
            self.remote.wake()
        if self.remote.read_problem and now_ms >= self._reread_ms:
            self._reread_ms = now_ms + self._context.config.task_interval_ms
            self.remote.retry_failed_read()
        if self.holds_appends and now_ms >= self._hold_until_ms:
            self._release_if_never_used()
        if self._round is not None:
            if now_ms > self._job_deadline_ms:
                self._report(RemoteError("the store does not respond"))
            return False
        if now_ms < self._due_ms:
            return False
        self._due_ms = now_ms + self._context.config.task_interval_ms
        retention.roll_expired_segment(self._log, self._context.clock.wall_ms())
        return self._has_work(now_ms)

    def _has_work(self, now_ms: int) -> bool:
        log, manifest, wall_ms = self._log, self.remote.manifest, self._context.clock.wall_ms()
        if self._is_unsettled or manifest is None or retention.expired_local_copies(log, wall_ms):
            return True
        return self._is_leader and (
            now_ms >= self._sweep_ms
            or planning.expired_offset(log, manifest, wall_ms) > manifest.start_offset
            or planning.next_upload(log, manifest, self.replica.last_stable_offset) is not None
            or self._described(manifest) != manifest
            or bool(stream_index.runs_to_upload(manifest, log))
        )

    def _hurry(self) -> None:
        """A reader or the follower waits for the manifest."""
        self._is_unsettled = True
        if self._context.clock.monotonic_ms() >= self._retry_ms:
            self.start()

    def _offset_moved(self, leader_start: int) -> None:
        self._leader_start = leader_start
        self._hurry()

    def start(self) -> None:
        if self._round is None and self.is_current:
            self._round, self.is_loading, self._is_unsettled = self._run_round(), True, False
            self._retry_ms = self._context.clock.monotonic_ms() + FIRST_RETRY_MS
            self._continue(self._round, None, None)

    def _continue(self, running: Round, result: Any, failure: BaseException | None) -> None:
        if running is not self._round:
            return
        context, job = self._context, None
        try:
            if self.is_current:
                job = running.send(result) if failure is None else running.throw(failure)
        except StopIteration:
            self._failures = 0
            self._report(None)
        except (MoldauError, OSError) as error:
            self._fail(error)
        finally:
            if job is None:
                self._round = None
            self.is_loading = isinstance(job, LoadManifest)
        if job is not None:
            self._job_deadline_ms = context.clock.monotonic_ms() + self._patience_ms(job)
            context.run(job, partial(self._continue, running))
        if not self.is_loading:
            context.on_loaded()

    def _patience_ms(self, job: Job) -> int:
        """Requests to S3 time out by themselves, but a folder can hang. A write may also wait behind others."""
        return self._context.config.timeout_ms * (120 if job.writes else 4)

    def _fail(self, error: BaseException) -> None:
        context = self._context
        context.failures += 1
        self._failures += 1
        self._is_unsettled, self._sweep_ms = True, 0
        pause_ms = min(FIRST_RETRY_MS << min(self._failures - 1, 16), context.config.task_interval_ms)
        self._due_ms = self._retry_ms = context.clock.monotonic_ms() + pause_ms
        if isinstance(error, DamagedSegment):
            self._log.mark_damaged(str(error))
        if self.remote.manifest is None:
            self.remote.manifest_failure = error
        if self.holds_appends:
            self._release_if_never_used()
        self._report(error)
        self.remote.wake()

    def _report(self, error: BaseException | None) -> None:
        problem, log = "" if error is None else str(error), self._log
        if problem and self.holds_appends:
            problem += ". The log is empty, so it takes no records until the store shows whether it has earlier ones"
        if problem and not self.remote.problem:
            logger.warning("%s-%d: nothing is uploaded or deleted: %s", log.topic, log.partition, problem)
        elif self.remote.problem and not problem:
            logger.info("%s-%d: remote storage works again", log.topic, log.partition)
        self.remote.problem = problem

    def _release_if_never_used(self) -> None:
        """During an outage, only the file of `_note_if_unused` tells an unused log from a lost one."""
        log, self._hold_until_ms = self._log, LONG_MAX
        with suppress(OSError):
            if not log.config.remote_restore_id and read_remote_start(log.files, log.directory) == (0, 0):
                self._release_appends()

    def _note_if_unused(self) -> None:
        """Call it when the bucket has no records of the partition."""
        log = self._log
        if log.end_offset or log.has_remote_start or self.remote.is_noted_unused:
            return
        self.remote.is_noted_unused = True
        files, start = log.fencing.files, encode_remote_start(log.directory, 0, 0)

        def write() -> None:
            files.make_directory(log.directory)
            files.write_file(*start)

        # After a failure the log merely waits out an outage.
        self._context.replicas.in_background(log.topic, log.partition, write, do_nothing)

    def _release_appends(self) -> None:
        if self.holds_appends:
            self.holds_appends = False
            self._log.hold_appends(None)
            self.remote.is_searching = False

    # -- a round

    def _run_round(self) -> Round:
        log, path = self._log, self.remote.path
        loaded: LoadedManifest = yield LoadManifest(path, self._context.writer(), self._is_leader)
        if loaded.stored is None:
            manifest = replace(self._context.describe(log.topic), start_offset=0)
        else:
            manifest = loaded.stored.manifest
        if self._leader_start > log.end_offset:
            yield from self._continue_remote(manifest, self._leader_start)
            return
        if self._is_leader and not log.end_offset and manifest.end_offset:
            if manifest.epoch_at(manifest.end_offset) >= self._epoch:
                raise RemoteError("the bucket has records of a later leader epoch: restore the topic from it again")
            yield from self._continue_remote(manifest, manifest.end_offset)
            return
        if not manifest.end_offset:
            self._note_if_unused()
        self._release_appends()
        self._use(manifest)
        if self._is_leader:
            if loaded.claim is None:
                raise RemoteError(loaded.refusal)
            yield from self._write(manifest, loaded.stored and loaded.stored.version, loaded.claim)

    def _use(self, manifest: Manifest) -> None:
        """Read with a manifest that the store has just confirmed, and delete the local copies that it covers."""
        log, remote = self._log, self.remote
        if log.earliest_offset < log.start_offset <= manifest.end_offset and not planning.epochs_agree(
            log, manifest, log.start_offset
        ):
            remote.manifest_failure = DamagedObject("another cluster has replaced the remote records of this partition")
            remote.wake()
            return
        remote.set_manifest(manifest)
        shared = None if log.truncation is not None else planning.shared_offset(log, manifest)
        remote.uploaded_offset = shared or 0
        if shared is not None and not isinstance(log.writes.in_flight, PausedWrite):
            if not log.has_remote_start and manifest.start_offset < log.start_offset <= shared:
                log.extend_to_remote(manifest.start_offset, is_stored=False)
            retention.delete_local_copies(log, shared, self._context.clock.wall_ms(), self._hurry)
        log.advance_start_offset(min(manifest.start_offset, log.start_offset))
        remote.wake()

    def _continue_remote(self, manifest: Manifest, offset: int) -> Round:
        """Replace the log by an empty one at the first end of a remote segment from `offset` on."""
        log, producers = self._log, None
        if offset > manifest.end_offset:
            raise DamagedObject(self._missing(manifest.end_offset, offset))
        segments = manifest.segments[manifest.position_of(offset - 1) :]
        end = segments[0].end_offset if segments else manifest.start_offset
        # The producer ids of another cluster would be taken for this one's.
        if segments and segments[0].producers_of == uuid_text(log.topic_id):
            producers = yield LoadProducers(self.remote.path, segments[0])
        if log.end_offset >= offset or (self._is_leader and log.end_offset) or log.writes.in_flight is not None:
            self._is_unsettled = True
            return
        earliest = min(max(log.earliest_offset, manifest.start_offset), end)
        logger.info("%s-%d continues at offset %d, after its remote records", log.topic, log.partition, end)
        prepare = partial(continue_remote, manifest=manifest, earliest_offset=earliest, producers=producers)
        self._context.replicas.restart_log(self.replica, end, prepare)

    def _missing(self, start: int, end: int) -> str:
        log = self._log
        return (
            f"no manifest in {self.remote.path} lists offsets {start} to {end - 1}, which are not local any more. "
            f"Check {URL}, or restore the manifest. To accept the loss: "
            f"`moldau topic trim {log.topic}:{log.partition} --before {end}`"
        )

    # -- the leader's part

    def _write(self, stored: Manifest, version: str | None, claim: Claim) -> Round:
        log, clock = self._log, self._context.clock
        manifest, abandoned = self._continued(stored, claim)
        has_copied_index = False
        while True:
            if not isinstance(log.writes.in_flight, PausedWrite):
                expired = planning.expired_offset(log, manifest, clock.wall_ms())
                if expired > log.earliest_offset and log.can_trim(expired, self._hurry):
                    logger.info("%s-%d: the records below offset %d have expired", log.topic, log.partition, expired)
                    log.advance_start_offset(expired)
            manifest = planning.starting_at(self._described(manifest), log.earliest_offset)
            manifest = stream_index.pruned(manifest, log)
            if manifest != stored or version is None or clock.monotonic_ms() >= self._sweep_ms:
                manifest = replace(manifest, revision=stored.revision + 1)
                job = CommitManifest(self.remote.path, self._context.writer(), manifest, version, abandoned)
                committed: StoredManifest = yield job
                (stored, version), abandoned = committed, None
                self._sweep_ms = clock.monotonic_ms() + self._context.config.sweep_interval_ms
                self._report(None)
                self._use(stored)
            assert version is not None
            manifest = planning.starting_at(stored, log.earliest_offset)
            offsets = planning.next_upload(log, manifest, self.replica.last_stable_offset)
            if offsets is None:
                if has_copied_index or not (paths := stream_index.runs_to_upload(manifest, log)):
                    return
                manifest, has_copied_index = (yield from self._copy_index(manifest, paths, version, claim)), True
                continue
            if log.synced_offset < offsets[1]:  # or a power loss could leave the log shorter than the manifest
                log.writer.request_sync(log)
                self._due_ms = 0
                return
            segment = yield from self._upload(offsets, version, claim)
            manifest = planning.with_segment(manifest, segment, log)

    def _continued(self, stored: Manifest, claim: Claim) -> tuple[Manifest, Manifest | None]:
        """This leader's version of the manifest, and the stored one if that is abandoned. Raises RemoteError."""
        log, manifest, abandoned = self._log, stored, None
        is_takeover = stored.generation < claim.generation
        if (
            planning.shared_offset(log, stored) is None
            or stored.end_offset > log.written_offset
            or (stored.start_offset > log.start_offset if is_takeover else stored.leader_epoch > self._epoch)
        ):
            if not is_takeover:
                raise RemoteError(
                    "the bucket has newer or other records than this log, as after a restore or an unclean election. "
                    f"To keep them aside and continue from this log, run {takeover_hint(claim.token)}"
                )
            logger.warning(
                "%s-%d: the bucket has other records from offset %d on. They stay in %s, outside of the log",
                *(log.topic, log.partition, log.start_offset, self.remote.path),
            )
            manifest, abandoned = planning.forked(stored, log), stored
        if max(manifest.end_offset, log.earliest_offset) < log.start_offset:
            raise DamagedObject(self._missing(max(manifest.end_offset, log.earliest_offset), log.start_offset))
        if is_takeover:
            manifest = stream_index.after_takeover(manifest)
        return replace(manifest, generation=claim.generation, leader_epoch=self._epoch), abandoned

    def _described(self, manifest: Manifest) -> Manifest:
        described = self._context.describe(self._log.topic)
        return replace(manifest, partitions=described.partitions, configs=described.configs, tenant=described.tenant)

    def _upload(self, offsets: tuple[int, int], version: str, claim: Claim) -> Generator[Job, Any, RemoteSegment]:
        log, context = self._log, self._context
        if log.damage is not None and log.damage.start < offsets[1] and log.damage.end > offsets[0]:
            raise CorruptData(f"the local log is damaged: {log.damage.reason}")
        name = segment_name(offsets[0], claim.generation, self._epoch, context.random(4))
        anchor = planning.anchor_before(log, offsets[1])
        source = planning.source_of(log, name, offsets, context.config.chunk_bytes)
        # The job opens files by name. During the cleaner's swap, a name may still or already be another segment's.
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
        log, context, known = self._log, self._context, manifest.runs
        names = [segment_name(manifest.end_offset, claim.generation, self._epoch, context.random(4)) for _ in paths]
        sources = list(map(run_transfer.LocalRun, paths, names))
        job = UploadRuns(self.remote.path, version, sources, context.config.chunk_bytes)
        uploaded: run_transfer.UploadedRuns = yield job
        if uploaded.damaged_path and log.stream_index is not None:
            log.stream_index.discard_run(uploaded.damaged_path, uploaded.reason)
        context.uploaded_bytes += sum(run.size for run in uploaded.runs if run not in known)
        return stream_index.with_copy(manifest, uploaded.runs, log) if uploaded.runs else manifest
