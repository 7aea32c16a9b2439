"""Keeps one tiered replica consistent with its manifest, the list of its segments in remote storage.

The work happens in rounds. A round reads the manifest and compares it with the local log. The leader then expires old
segments and uploads new segments. Every replica deletes its expired local segments. A local segment is deleted only if
this round's manifest lists it.

A round is a generator that yields jobs. It can be cut off at any job, so a round assumes nothing about earlier rounds.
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
from moldau.core.services.tiering.leader_uploads import LeaderUploads, missing_offsets
from moldau.core.services.tiering.lost_markers import find_lost_markers, write_marker
from moldau.core.services.tiering.task_context import Round, TaskContext

logger = logging.getLogger("moldau.server")

# The setting with which an operator accepts losing records to keep a partition available.
UNCLEAN = "unclean.leader.election.enable"
FIRST_RETRY_MS = 500
# A leader with an empty log blocks appends until it has checked remote storage. If the partition was never used, the
# leader waits at most this long for a response.
HOLD_MS = 5000
_HELD = Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER, "The leader is looking for this partition in remote storage")


class PartitionTask:
    """Runs the tiered storage work of one replica, for one role and one leader epoch."""

    def __init__(
        self, context: TaskContext, replica: LocalReplica, path: str, *, is_new: bool, is_unclean: bool
    ) -> None:
        """Attach remote storage to the replica's log. Block appends if remote storage must be checked first.

        `is_new` means that tiering has just been enabled. `is_unclean` means that the leader may lack committed
        records.
        """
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
        self._is_unsettled = True  # if true, remote storage is checked even if the log shows no work to do
        # A follower may have to skip ahead to the leader's local start offset. That offset is then stored here.
        self._leader_start = -1
        # After a lost disk or in a restored topic, new records must not reuse the offsets of remote records.
        is_new = not log.config.remote_restore_id and (is_new or not self._epoch)
        may_continue = self._epoch and not is_new and not log.end_offset and log.damage is None
        self.holds_appends = bool(self._is_leader and may_continue)
        self._hold_until_ms = context.clock.monotonic_ms() + HOLD_MS
        self._has_lost_records = False
        if self.holds_appends:
            self._hold_clients()
        # A transaction that looks open may have ended, with its commit or abort marker lost. Block appends, because a
        # new batch would become part of that transaction.
        elif self._is_leader and self._may_lack_marker():
            self.holds_appends = True
            log.hold_appends(_HELD)
        elif is_new or (context.writer().is_restored and not log.config.remote_restore_id):
            # In a restored cluster, a follower may also mark the partition as never used. This is safe: an empty
            # follower can become the leader only if the previous leader was empty too.
            self._note_if_unused()

    def _hold_clients(self) -> None:
        """Block clients until remote storage has shown at which offset this empty log must continue."""
        self.holds_appends = self.remote.is_searching = True
        self._log.hold_appends(_HELD)

    def _may_lack_marker(self) -> bool:
        """Return whether a transaction may only look open, because this log has lost its commit or abort marker."""
        log = self._log
        first = self._log.producers.first_open()
        return first is not None and (self._is_unclean or log.earliest_offset <= first < log.start_offset)

    @property
    def is_current(self) -> bool:
        """Whether the replica is still open, with the same log and leader epoch as when this task began."""
        replica = self.replica
        log = self._log
        is_same = replica.log is log and replica.leader_epoch == self._epoch and not replica.closed
        return is_same and not log.offline and log.remote is self.remote

    def close(self, *, is_stopping: bool = False) -> None:
        """End the task and unblock appends.

        If the broker `is_stopping`, appends stay blocked, because it still serves clients for a while.
        """
        if not is_stopping:
            self._release_appends()
        self._round = None
        self.is_loading = False
        self.remote.wake()

    # -- when a round starts

    def check(self, now_ms: int) -> bool:
        """Check the task's timeouts, and return whether tiered storage work is due. Call this at least every second."""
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
        """Return whether this leader has records, while the manifest in remote storage still says that it has none.

        The manifest must then be updated. Otherwise, if this log were lost, the partition would look as if it had never
        been used.
        """
        manifest = self.remote.manifest
        is_used = self._is_leader and self._log.committed_offset > 0
        return is_used and not self._failures and manifest is not None and not self._shows_records(manifest)

    def _shows_records(self, manifest: Manifest) -> bool:
        """Return whether the manifest shows that this partition has ever had records."""
        return manifest.end_offset > 0 or manifest.used_by == uuid_text(self._log.topic_id)

    def _has_work(self, now_ms: int) -> bool:
        """Return whether the manifest must be loaded, local segments must be deleted, or the leader has work to do."""
        log = self._log
        manifest = self.remote.manifest
        wall_ms = self._context.clock.wall_ms()
        if self._is_unsettled or manifest is None or retention.expired_local_copies(log, wall_ms):
            return True
        return self._leader is not None and self._leader.has_work(manifest, now_ms)

    def _hurry(self) -> None:
        """Start the tiered storage work now because something waits for it. A retry delay is still respected."""
        self._is_unsettled = True
        if self._context.clock.monotonic_ms() >= self._retry_ms:
            self.start()

    def _offset_moved(self, leader_start: int) -> None:
        """Check remote storage, because the leader no longer has this follower's next offset in its local log."""
        self._leader_start = leader_start
        self._hurry()

    def start(self) -> None:
        """Start a round (one pass of tiered storage work), unless a round is running or the task is outdated."""
        if self._round is None and self.is_current:
            self._round = self._run_round()
            self.is_loading = True
            self._is_unsettled = False
            self._retry_ms = self._context.clock.monotonic_ms() + FIRST_RETRY_MS
            self._continue(self._round, None, None)

    def _continue(self, running: Round, result: Any, failure: BaseException | None) -> None:
        """Send the outcome of the last job to the generator `running`, and run the next job that it yields."""
        if running is not self._round:
            return
        context = self._context
        job = None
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
        """Return how long a job may take before remote storage is reported as unresponsive.

        Requests to S3 time out by themselves, but access to a mounted folder can hang. Writes get more time, because
        they may have to wait in a queue.
        """
        return self._context.config.timeout_ms * (120 if job.writes else 4)

    def _fail(self, error: BaseException, *, is_of_job: bool) -> None:
        """Record that the tiered storage work has failed, and schedule a retry with exponential backoff."""
        context = self._context
        context.failures += 1
        self._failures += 1
        self._is_unsettled = True
        self._is_problem_of_job = is_of_job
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
        """Set the partition's remote storage problem, and log when a problem begins or ends."""
        problem = "" if error is None else str(error)
        log = self._log
        if problem and self.holds_appends and not self._has_lost_records:
            problem += (
                ". The log is empty, so it rejects writes until the store has been checked for earlier records"
                if self.remote.is_searching
                else ". The log rejects writes until the store has been checked for lost transaction markers"
            )
        if problem and not self.remote.problem:
            logger.warning("%s-%d: nothing is uploaded or deleted: %s", log.topic, log.partition, problem)
        elif self.remote.problem and not problem:
            logger.info("%s-%d: remote storage works again", log.topic, log.partition)
        self.remote.problem = problem

    def _release_if_never_used(self) -> None:
        """Unblock appends to a log that was never used, without waiting for remote storage.

        An unused log is recognized by a local marker file. While remote storage is down, only this file distinguishes
        an unused log from a lost log.
        """
        self._hold_until_ms = LONG_MAX
        is_doubtful = self._log.config.remote_restore_id or self._is_unclean or not self.remote.is_searching
        if not is_doubtful and not self._has_lost_records and self._is_noted_unused():
            self._release_appends()

    def _is_noted_unused(self) -> bool:
        """Return whether this partition has the local marker file for a log that was never used."""
        with suppress(OSError):
            return self.remote.is_noted_unused or read_remote_start(self._log.files, self._log.directory) == (0, 0)
        return False

    def _note_if_unused(self) -> None:
        """Mark an empty log as never used, by writing a local marker file.

        Call this only when remote storage has no records that this cluster wrote to the partition.
        """
        log = self._log
        if log.end_offset or log.has_remote_start or self.remote.is_noted_unused:
            return
        self.remote.is_noted_unused = True
        files = log.fencing.files
        start = encode_remote_start(log.directory, 0, 0)

        def write() -> None:
            files.make_directory(log.directory)
            files.write_file(*start)

        # A failed write is harmless: without the file, appends just stay blocked while remote storage is down.
        self._context.replicas.in_background(log.topic, log.partition, write, do_nothing)

    def _release_appends(self) -> None:
        """Accept appends again, if this task was blocking them."""
        if self.holds_appends:
            self.holds_appends = False
            self._log.hold_appends(None)
            self.remote.is_searching = False

    # -- a round

    def _run_round(self) -> Round:
        """Load the manifest and reconcile the log with it. A leader then uploads and expires segments."""
        log = self._log
        path = self.remote.path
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
        """Raise RemoteError unless a leader that lost its local records may continue at `offset`.

        New records would reuse the lost offsets, and a consumer that had read past `offset` would silently skip the new
        records. So the operator must first accept the loss, by enabling unclean leader election.
        """
        log = self._log
        config = self._log.config
        if config.remote_restore_id and self._epoch == config.remote_restore_epoch:
            return  # The operator need not accept a loss, because a newly restored topic has had no readers yet.
        loss = f"{log.topic}-{log.partition} has lost its local records, and the store ends before offset {offset}"
        if config.unclean_leader_election_enable:
            logger.warning(
                "%s. Because %s=true, new records reuse the offsets from there on. Rewind any groups and sinks that "
                "are past that offset, and rebuild stream programs",
                loss,
                UNCLEAN,
            )
            return
        if not self._has_lost_records:
            # Clear the current problem, so that the loss is logged even if an outage was already logged.
            self._has_lost_records = True
            self.remote.problem = ""
        self._hold_clients()
        raise RemoteError(
            f"{loss}. The partition serves no clients, because readers past that offset would skip new records. Bring "
            f"its disk back, or stop the readers and accept the loss: `moldau topic alter {log.topic} --set "
            f"{UNCLEAN}=true`. When the partition is online, reset that config, rewind any groups and sinks that are "
            "past this offset, and rebuild stream programs"
        )

    def _committed(self, manifest: Manifest) -> None:
        """Adopt a manifest that the leader has just written."""
        # The write proves that remote storage works again, so clear the error of an earlier failed job. Keep other
        # problems, which may still apply.
        if self._is_problem_of_job:
            self._report(None)
        self._use(manifest)

    def _was_backed_up_empty(self, loaded: LoadedManifest) -> bool:
        """Return whether this log is empty because it was restored from a backup taken before its first record.

        The remote records are then newer than the backup. They must not be adopted, because the other partitions have
        been reset to the time of the backup.
        """
        stored = loaded.stored
        claim = loaded.claim
        is_takeover = stored is not None and claim is not None and stored.manifest.generation < claim.generation
        return (is_takeover or self._context.writer().is_restored) and self._is_noted_unused()

    def _use(self, manifest: Manifest) -> None:
        """Serve reads from a manifest that the store has just confirmed.

        Also delete the expired local segments, but only if the manifest lists their records.
        """
        log = self._log
        remote = self.remote
        continues_remote = log.earliest_offset < log.start_offset <= manifest.end_offset
        if continues_remote and not planning.epochs_agree(log, manifest, log.start_offset):
            remote.manifest_failure = DamagedObject("another cluster has replaced the remote records of this partition")
            remote.wake()
            return
        remote.set_manifest(manifest)
        shared = None if log.truncation is not None else planning.shared_offset(log, manifest)
        remote.uploaded_offset = shared or 0
        if shared is not None and not isinstance(log.writes.in_flight, PausedWrite):
            if not log.has_remote_start and manifest.start_offset < log.start_offset <= shared:
                log.extend_to_remote(manifest.start_offset, is_stored=False)
                self.replica.notify_fetchers()
            if not self._context.url_problem():
                retention.delete_local_copies(log, shared, self._context.clock.wall_ms(), self._hurry)
        earliest = min(manifest.start_offset, log.start_offset)
        if earliest > log.earliest_offset and self._is_leader and self._context.writer().is_restored:
            logger.warning(
                "%s-%d: offsets %d to %d are not in the backup, and are no longer in the store",
                log.topic,
                log.partition,
                log.earliest_offset,
                earliest - 1,
            )
        log.advance_start_offset(earliest)
        remote.wake()

    def _continue_remote(self, manifest: Manifest, offset: int) -> Round:
        """Replace the local log by an empty log that continues after the remote records.

        The new log starts at the first remote segment boundary at or after `offset`.
        """
        log = self._log
        producers = None
        if offset > manifest.end_offset:
            raise DamagedObject(missing_offsets(log, self.remote.path, manifest.end_offset, offset))
        segments = manifest.segments[manifest.position_of(offset - 1) :]
        end = segments[0].end_offset if segments else manifest.start_offset
        # Load producer state only if this topic wrote it. Another cluster's producer ids would be mistaken for ours.
        if segments and segments[0].producers_of == uuid_text(log.topic_id):
            producers = yield LoadProducers(self.remote.path, segments[0])
        if log.end_offset >= offset or (self._is_leader and log.end_offset) or log.writes.in_flight is not None:
            self._is_unsettled = True
            return
        earliest = min(max(log.earliest_offset, manifest.start_offset), end)
        logger.info("%s-%d continues at offset %d, after its remote records", log.topic, log.partition, end)
        prepare = partial(continue_remote, manifest=manifest, earliest_offset=earliest, producers=producers)
        self._context.replicas.restart_log(self.replica, end, prepare)
