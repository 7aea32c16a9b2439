"""Keeps one tiered replica and its manifest in step. It lasts for one role and leader epoch.

A round reads the manifest and compares it with the local log. The leader then lets segments expire and uploads new
ones, and every replica deletes the local copies that it has just found in the manifest. A round is a generator that
yields jobs. It may end at any of them, so the next one assumes nothing.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from moldau.core.base.errors import ErrorCode, MoldauError, Refusal
from moldau.core.base.executors import do_nothing
from moldau.core.base.ids import uuid_text
from moldau.core.base.options import LONG_MAX
from moldau.core.log import retention
from moldau.core.log.remote import planning
from moldau.core.log.remote.jobs import (
    Job,
    LoadedManifest,
    LoadManifest,
    LoadProducers,
)
from moldau.core.log.remote.manifest import Manifest
from moldau.core.log.remote.object_store import DamagedObject, RemoteError
from moldau.core.log.remote.remote_log import RemoteLog
from moldau.core.log.remote.replica_start import continue_remote
from moldau.core.log.remote.start_file import encode_remote_start, read_remote_start
from moldau.core.log.segments.damage import DamagedSegment
from moldau.core.log.write_path.pending_write import PausedWrite
from moldau.core.replication.partition import Partition
from moldau.core.replication.replica import LocalReplica
from moldau.core.server.remote.leader_uploads import LeaderUploads, missing_offsets
from moldau.core.server.remote.lost_markers import find_lost_markers, write_marker
from moldau.core.server.remote.task_context import Round, TaskContext

logger = logging.getLogger("moldau.server")

UNCLEAN = "unclean.leader.election.enable"  # Kafka's way to prefer a partition's availability to its records
FIRST_RETRY_MS = 500
HOLD_MS = 5000  # how long a log that never had a record waits for the bucket to confirm that
_HELD = Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER, "The leader is looking for this partition in remote storage")


class PartitionTask:
    def __init__(
        self, context: TaskContext, replica: LocalReplica, path: str, *, is_new: bool, is_unclean: bool
    ) -> None:
        """`is_new`: tiering has just been enabled. `is_unclean`: the leader may lack committed records."""
        self._is_unclean = is_unclean
        self._context = context
        self.replica = replica
        self._log = log = replica.log
        self._epoch = replica.leader_epoch
        self._is_leader = isinstance(replica, Partition)
        self.remote = log.attach_remote(RemoteLog(log, path, context.cache, context.run))
        self.remote.problem = ""
        self.remote.on_manifest_wanted = self._hurry
        self.remote.on_offset_moved = self._offset_moved
        self._leader: LeaderUploads | None = None
        if isinstance(replica, Partition):
            self._leader = LeaderUploads(context, replica, self.remote, self._committed, self._hurry)
        self._round: Round | None = None
        self.is_loading = False
        self._due_ms = self._retry_ms = self._reread_ms = self._failures = 0
        self._job_deadline_ms = 0
        self._is_problem_of_job = False
        self._is_unsettled = True  # a round is needed whatever the log looks like
        self._leader_start = -1  # for a follower that must continue in the bucket
        # After a lost disk or in a restored topic, new records must not take the offsets of remote ones.
        is_new = not log.config.remote_restore_id and (is_new or not self._epoch)
        may_continue = self._epoch and not is_new and not log.end_offset and log.damage is None
        self.holds_appends = bool(self._is_leader and may_continue)
        self._hold_until_ms = context.clock.monotonic_ms() + HOLD_MS
        self._has_lost_records = False
        if self.holds_appends:
            self._hold_clients()
        elif self._is_leader and self._may_lack_marker():  # a new batch would join that transaction
            self.holds_appends = True
            log.hold_appends(_HELD)
        elif is_new or (context.writer().is_restored and not log.config.remote_restore_id):
            self._note_if_unused()  # the second case is a follower, which is elected only if its leader is empty too

    def _hold_clients(self) -> None:
        self.holds_appends = self.remote.is_searching = True
        self._log.hold_appends(_HELD)

    def _may_lack_marker(self) -> bool:
        log, first = self._log, self._log.producers.first_open()
        return first is not None and (self._is_unclean or log.earliest_offset <= first < log.start_offset)

    @property
    def is_current(self) -> bool:
        replica, log = self.replica, self._log
        is_same = replica.log is log and replica.leader_epoch == self._epoch and not replica.closed
        return is_same and not log.offline and log.remote is self.remote

    def close(self, *, is_stopping: bool = False) -> None:
        """A broker that `is_stopping` still serves clients for a while, so its log stays held."""
        if not is_stopping:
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
                self._is_problem_of_job = True
                self._report(RemoteError("the store does not respond"))
            return False
        if now_ms < self._due_ms and not self._hides_first_record():
            return False
        self._due_ms = now_ms + self._context.config.task_interval_ms
        retention.roll_expired_segment(self._log, self._context.clock.wall_ms())
        return self._has_work(now_ms)

    def _hides_first_record(self) -> bool:
        """Whether the manifest says that this leader's log is unused, so that its loss would go unnoticed."""
        manifest = self.remote.manifest
        is_used = self._is_leader and self._log.committed_offset > 0
        return is_used and not self._failures and manifest is not None and not self._shows_records(manifest)

    def _shows_records(self, manifest: Manifest) -> bool:
        return manifest.end_offset > 0 or manifest.used_by == uuid_text(self._log.topic_id)

    def _has_work(self, now_ms: int) -> bool:
        log, manifest, wall_ms = self._log, self.remote.manifest, self._context.clock.wall_ms()
        if self._is_unsettled or manifest is None or retention.expired_local_copies(log, wall_ms):
            return True
        return self._leader is not None and self._leader.has_work(manifest, now_ms)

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
            self._fail(error, is_of_job=error is failure)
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

    def _fail(self, error: BaseException, *, is_of_job: bool) -> None:
        context = self._context
        context.failures += 1
        self._failures += 1
        self._is_unsettled, self._is_problem_of_job = True, is_of_job
        if self._leader is not None and is_of_job:
            self._leader.sweep_ms = 0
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
        if problem and self.holds_appends and not self._has_lost_records:
            problem += (
                ". The log is empty, so it takes no records until the store shows whether it has earlier ones"
                if self.remote.is_searching
                else ". The log takes no records until the store shows whether it has lost the end of a transaction"
            )
        if problem and not self.remote.problem:
            logger.warning("%s-%d: nothing is uploaded or deleted: %s", log.topic, log.partition, problem)
        elif self.remote.problem and not problem:
            logger.info("%s-%d: remote storage works again", log.topic, log.partition)
        self.remote.problem = problem

    def _release_if_never_used(self) -> None:
        """During an outage, only the file of `_note_if_unused` tells an unused log from a lost one."""
        self._hold_until_ms = LONG_MAX
        is_doubtful = self._log.config.remote_restore_id or self._is_unclean or not self.remote.is_searching
        if not is_doubtful and not self._has_lost_records and self._is_noted_unused():
            self._release_appends()

    def _is_noted_unused(self) -> bool:
        with suppress(OSError):
            return self.remote.is_noted_unused or read_remote_start(self._log.files, self._log.directory) == (0, 0)
        return False

    def _note_if_unused(self) -> None:
        """Call it when the bucket has no records of the partition that are this cluster's."""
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
        if not self._shows_records(manifest):
            self._note_if_unused()
        elif self._is_leader and not log.end_offset and not self._was_backed_up_empty(loaded):
            if manifest.epoch_at(manifest.end_offset) >= self._epoch:
                raise RemoteError("the bucket has records of a later leader epoch: restore the topic from it again")
            self._require_accepted_loss(manifest.end_offset)
            if manifest.end_offset:
                yield from self._continue_remote(manifest, manifest.end_offset)
                return
        if self.remote.is_searching:
            self._release_appends()
        self._use(manifest)
        lost = [] if loaded.claim is None else (yield from find_lost_markers(log, self.remote, loaded.claim))
        self._release_appends()
        for marker in lost:
            assert isinstance(self.replica, Partition)
            write_marker(self.replica, marker, self._context.clock.wall_ms())
        if problem := self._context.url_problem():
            raise RemoteError(problem)
        if self._leader is not None:
            if loaded.claim is None:
                raise RemoteError(loaded.refusal)
            if not (yield from self._leader.write(manifest, loaded.stored and loaded.stored.version, loaded.claim)):
                self._due_ms = 0

    def _require_accepted_loss(self, offset: int) -> None:
        """For an empty leader that is about to continue at `offset`. Raises RemoteError.

        Nobody knows how far its records went, and a reader that was further would not notice that it skips new ones.
        """
        log, config = self._log, self._log.config
        if config.remote_restore_id and self._epoch == config.remote_restore_epoch:
            return  # the first leader of a restored topic, which has had no readers
        loss = f"{log.topic}-{log.partition} has lost its local records, and the store ends before offset {offset}"
        if config.unclean_leader_election_enable:
            logger.warning(
                "%s. As %s=true, new records reuse the offsets from there on: set groups and sinks that were further "
                "back to it, and rebuild stream programs",
                *(loss, UNCLEAN),
            )
            return
        if not self._has_lost_records:
            self._has_lost_records, self.remote.problem = True, ""  # so that it is logged after an outage too
        self._hold_clients()
        raise RemoteError(
            f"{loss}. It serves no clients, because readers that were further would skip new records. Bring its disk "
            f"back, or stop the readers and accept the loss: `moldau topic alter {log.topic} --set {UNCLEAN}=true`. "
            "When it is online, reset that config, set groups and sinks back to this offset if they were further, and "
            "rebuild stream programs"
        )

    def _committed(self, manifest: Manifest) -> None:
        if self._is_problem_of_job:  # any other may come again later in this round
            self._report(None)
        self._use(manifest)

    def _was_backed_up_empty(self, loaded: LoadedManifest) -> bool:
        """Then the bucket's records are later than the backup, to which the other partitions have gone back."""
        stored, claim = loaded.stored, loaded.claim
        is_takeover = stored is not None and claim is not None and stored.manifest.generation < claim.generation
        return (is_takeover or self._context.writer().is_restored) and self._is_noted_unused()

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
            if not self._context.url_problem():
                retention.delete_local_copies(log, shared, self._context.clock.wall_ms(), self._hurry)
        earliest = min(manifest.start_offset, log.start_offset)
        if earliest > log.earliest_offset and self._is_leader and self._context.writer().is_restored:
            logger.warning(
                "%s-%d: offsets %d to %d were only remote at the backup, and have been deleted from the store since",
                *(log.topic, log.partition, log.earliest_offset, earliest - 1),
            )
        log.advance_start_offset(earliest)
        remote.wake()

    def _continue_remote(self, manifest: Manifest, offset: int) -> Round:
        """Replace the log by an empty one at the first end of a remote segment from `offset` on."""
        log, producers = self._log, None
        if offset > manifest.end_offset:
            raise DamagedObject(missing_offsets(log, self.remote.path, manifest.end_offset, offset))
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
