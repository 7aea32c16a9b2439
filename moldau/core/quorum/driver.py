"""Does the I/O of the Raft state machine: the `__cluster_metadata` log, its snapshots and `quorum-state`.

The driver loads the log, leads, commits and takes snapshots. The `StateMachine` interprets the entries. It sees only
entries below the high watermark, which a majority of the voters has on disk.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from moldau.core.base.errors import CorruptData, ErrorCode, InvariantBroken, Refusal, StorageError
from moldau.core.base.options import KIB
from moldau.core.log.partition_log import PartitionLog
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.stored.raft import KRaftVersionRecord, LeaderChangeMessage
from moldau.core.quorum import quorum_state, raft_messages, self_formatted, snapshot
from moldau.core.quorum.config import QuorumConfig
from moldau.core.quorum.entries import ControlType, LogEntry, data_batch, read_entries
from moldau.core.quorum.environment import QuorumEnvironment, QuorumNodes, StateMachine
from moldau.core.quorum.fetcher import QuorumFetcher
from moldau.core.quorum.quorum_state import ElectionState
from moldau.core.quorum.raft import NEVER_MS, RaftActions, RaftRequest, RaftRole
from moldau.core.quorum.raft_messages import QuorumLeadership
from moldau.core.quorum.recovery import recovery_of
from moldau.core.quorum.replica import QuorumReplica, record_voters
from moldau.core.quorum.request_handler import QuorumRequestHandler
from moldau.core.quorum.snapshot import SnapshotId
from moldau.core.quorum.voter_changes import VoterChangeHandler
from moldau.core.quorum.voters import (
    DYNAMIC_VOTERS,
    ReplicaKey,
    Voter,
    VoterHistory,
    leader_change_voters,
    to_record,
)

log = logging.getLogger("moldau.quorum")

# Entries that another leader committed are replayed in slices of about this size, one per loop iteration.
SLICE_BYTES = 256 * KIB


class QuorumDriver(QuorumReplica):
    """Runs one replica. Call `load`, then `start`; the state machine may `append` while it leads."""

    def __init__(
        self,
        metadata_log: PartitionLog,
        directory: str,
        host: QuorumEnvironment,
        me: ReplicaKey,
        config: QuorumConfig,
        nodes: QuorumNodes | None = None,
    ):
        """Set up request handling, fetching and voter changes for this node's replica of the metadata log."""
        super().__init__(metadata_log, directory, host, me, config, nodes)
        self._request_handler = QuorumRequestHandler(self)
        self._fetcher = QuorumFetcher(self)
        self.membership = VoterChangeHandler(self)
        self._machine: StateMachine | None = None
        self._reported_leadership = QuorumLeadership(-1, -1)  # the leadership last reported to the state machine
        self._applied = 0  # the state machine has applied all entries below this offset
        self._replaying = False
        self._timer_due_ms = NEVER_MS

    # --- start -------------------------------------------------------------------------------------------------------

    def load(self, machine: StateMachine) -> None:
        """Load the stored state, and replay the entries that are known to be committed into `machine`.

        These are the entries of the newest snapshot. If this node is the only voter, the whole log is committed too.
        Raise StorageError if the directory is unusable. Errors of the state machine propagate.
        """
        self._machine = machine
        self._load_self_formatted()
        size = self._scan_storage()
        self.committed.load()
        self._check_voters()
        election = self._stored_election()
        self.raft = self._make_raft(election)
        self.raft.first_wait_ms = self.config.first_election_wait_ms if self.self_formatted else 0
        if self.snapshot is not None:
            machine.restore(self._stored_snapshot(self.snapshot))
            self._applied = self.raft.high_watermark = self.snapshot.offset
        if self.voters.is_alone(self.me):
            machine.replay(self._stored_log())
            self._applied = self.log.end_offset
            self._snapshot_generator.replayed(size)

    def recover(self) -> Iterator[LogEntry]:
        """Yield all stored entries in order: the newest snapshot, then the log after it.

        A snapshot's entries all carry the snapshot's offset and epoch. Raise StorageError if the directory is unusable.
        """
        self.snapshot = self.snapshots.newest()
        if self.snapshot is not None:
            yield from self._stored_snapshot(self.snapshot)
        yield from self._stored_log()

    def start(self) -> None:
        """Join the quorum. A sole voter becomes leader at once. Raise StorageError if the vote cannot be stored."""
        self.log.listen(self)
        self._sync_voters()
        self.raft.start(self._now_ms())
        try:
            self._execute(self.raft.take())
        except OSError as error:
            raise StorageError(f"{self._directory} cannot be written: {error}") from error
        self.process_ready()

    def up_to_date_ms(self) -> int:
        """Return the latest monotonic time at which this node is known to have had all committed metadata."""
        fetched_ms = self._fetcher.up_to_date_ms
        progress = self.raft.progress
        return fetched_ms if progress is None else max(fetched_ms, progress.confirmed_ms(self.voters, self._now_ms()))

    # --- appending ---------------------------------------------------------------------------------------------------

    def append(self, values: Sequence[bytes]) -> int | Refusal:
        """Append entries atomically.

        Return the new log end offset, or an error if this node does not lead or cannot write.
        """
        if not self._leading:
            return Refusal(ErrorCode.NOT_CONTROLLER, "this node does not lead the metadata quorum")
        progress = self.raft.progress
        if progress is not None and self.log.end_offset <= progress.epoch_start:
            try:
                self._open_epoch([self.me.id])  # a sole voter retries the failed first write of its epoch
            except StorageError as error:
                return Refusal(ErrorCode.KAFKA_STORAGE_ERROR, str(error))
        return self._append(data_batch(values, 0, self.epoch, self.host.clock.wall_ms()), len(values))

    def retire(self) -> None:
        """Resign before a shutdown, and from now on only respond to requests."""
        self.resign()
        self.retired = True

    # --- snapshots ---------------------------------------------------------------------------------------------------

    @property
    def snapshot_due(self) -> bool:
        """Whether enough was appended since the last snapshot, and none is being written."""
        return self._snapshot_generator.due

    def request_snapshot(self) -> None:
        """Request a snapshot, even if little was appended since the last one."""
        self._snapshot_generator.requested = True

    def take_snapshot(self, id: SnapshotId, values: Iterator[bytes], timestamp_ms: int) -> None:
        """Write a snapshot of committed state, one batch per loop iteration, then delete the log before it.

        `values` must not change meanwhile. A failure is logged, and retried when the next snapshot is due.
        """
        if id.offset > self.high_watermark:
            raise InvariantBroken(f"snapshot offset {id.offset} is above the high watermark {self.high_watermark}")
        self._snapshot_generator.take(id, self.history.at(id.offset), values, timestamp_ms)

    def _snapshot_taken(self, id: SnapshotId) -> None:
        """Start using a newly written snapshot, and delete the obsolete snapshots and log segments."""
        if self.snapshot is not None and self.snapshot.offset >= id.offset:
            self.snapshots.forget_before(self.snapshot)  # the leader has sent a newer snapshot meanwhile
            return
        self.snapshot = id
        still_read = self._request_handler.snapshots_in_use()
        self.oldest = min(id, *still_read) if still_read else id
        self.snapshots.forget_before(id, still_read)
        self.log.advance_start_offset(self.oldest.offset)
        self.history.forget_before(self.oldest.offset)
        log.info("snapshot %s written", id.file)

    def install_snapshot(self, id: SnapshotId, content: bytes) -> None:
        """Replace the log, the voters and the state machine's state with the leader's snapshot."""
        renew = self.host.renew
        if renew is None:
            raise InvariantBroken("this node cannot recreate its metadata log")
        self.log.listen(None)
        self.log = renew(id.offset)
        self.log.listen(self)
        self._prepare_log()
        self.snapshot = self.oldest = id
        self.snapshots.forget_before(id)
        self._snapshot_generator.appended_bytes = 0
        self.history = VoterHistory(self.history.at(0))
        self._note_snapshot(id, content)
        self._applied = id.offset
        if self._machine is not None:
            try:
                self._machine.restore(_entries_of(id, content))
            except CorruptData as error:
                self.host.fail(f"{self._directory}/{id.file} cannot be replayed: {error}")
                return
        self.raft.advance_high_watermark(id.offset)
        self._sync_voters()

    # --- LogListener -------------------------------------------------------------------------------------------------

    def on_written(self) -> None:
        """Answer waiting fetches. Followers may read new entries before this node has synced them."""
        self._request_handler.complete_delayed_fetches()

    def on_synced(self) -> None:
        """Advance the Raft state after the metadata log has been synced to disk."""
        self.raft.synced(self.log.synced_offset)
        if self.raft.role is RaftRole.FOLLOWER:
            self.adopt_leader_watermark(self._leader_watermark)
        self.process_ready()

    def on_start_moved(self) -> None:
        """Do nothing, because only this driver moves the log start offset."""

    def on_failed(self, error: ErrorCode) -> None:
        """Drop the state of entries that could not be written, and resign if this node can no longer lead.

        No other replica has these entries, because followers can fetch only batches that were written.
        """
        log.error("the metadata log failed: %s", error.name)
        self._uncommitted.clear()
        self.truncated()
        self.membership.failed(self.log.end_offset)
        self._fetcher.back_off_after_write_failure()
        if self._machine is not None and self._leading:
            self._machine.failed(self.high_watermark if self.log.offline else self.log.end_offset)
        progress = self.raft.progress
        if self.log.offline or (progress is not None and self.log.end_offset <= progress.epoch_start):
            self._cannot_lead()
        self.process_ready()

    def _cannot_lead(self) -> None:
        """Resign after a write failure, so that another voter can lead. A sole voter tries again later instead."""
        if not self.voters.is_alone(self.me):
            self.resign()
        elif not self._leading:
            self.host.after(self.config.election_timeout_ms, partial(self._open_again, self.epoch))

    # --- the Raft state machine's output -----------------------------------------------------------------------------

    def process_ready(self) -> None:
        """Execute Raft's pending actions, then fetch and set the timer. Stop the node if a vote cannot be stored."""
        if self.halted:
            return
        try:
            self._execute(self.raft.take())
        except OSError as error:
            self.halted = True
            self._leading = False  # prevent appends, because the current epoch might not be on disk
            self.host.fail(f"{self._directory} cannot be written: {error}")
            return
        except StorageError as error:
            log.error("%s", error)
            self._cannot_lead()
        self._fetcher.poll()
        self._set_timer()

    def _execute(self, ready: RaftActions) -> None:
        """Perform Raft's actions: store the vote, write a new leader's first batch, commit, and send.

        `moldau.core.quorum.raft` requires this order.
        """
        if ready.election is not None:
            self.host.files.make_directory(self._directory)
            self.host.files.write_file(f"{self._directory}/{quorum_state.FILE}", quorum_state.encode(ready.election))
        if ready.moved:
            self._roles_changed()
        if ready.opening is not None:
            self._open_epoch(ready.opening)
            self._activate_state_machine()
        if ready.high_watermark is not None:
            self._commit(ready.high_watermark)
        for sending in ready.sending:
            self._send(sending)

    def _roles_changed(self) -> None:
        """Announce a change of role, epoch or leader to the state machine, the request handlers and the fetcher."""
        raft = self.raft
        self._sync_voters()
        if raft.role is not RaftRole.LEADER:
            self._leading = False
            leadership = QuorumLeadership(raft.epoch, raft.leader_id if raft.role is RaftRole.FOLLOWER else -1)
            if leadership != self._reported_leadership and self._machine is not None:
                self._reported_leadership = leadership
                self._machine.follow(leadership.epoch, leadership.leader_id)
        self.membership.role_changed()
        self._request_handler.complete_delayed_fetches()
        self._fetcher.role_changed()

    def _commit(self, high_watermark: int) -> None:
        """Pass a new high watermark on to the state machine, pending voter changes and waiting fetches."""
        self._time_commits(high_watermark)
        self.committed.advanced()
        if self._leading:
            self._applied = high_watermark
            if self._machine is not None:
                self._machine.committed(high_watermark)
        else:
            self._sync_voters()
            if not self._replaying:
                self._replay()
        if self.raft.role is RaftRole.LEADER:
            self.membership.committed()
        self._request_handler.complete_delayed_fetches()

    def _replay(self) -> None:
        """Replay what was committed while this node did not lead, one slice per loop iteration."""
        self._replaying = False
        if self._leading or self._machine is None:
            return
        try:
            entries = self._next_committed()
            if entries:
                self._applied = entries[-1].last_offset + 1
                self._machine.replay(entries)
        except (CorruptData, OSError) as error:
            self.host.fail(f"{self._directory} cannot be replayed: {error}")
            return
        if entries and self._applied < self.high_watermark:
            self._replaying = True
            self.host.defer(self._replay)
        else:
            self._activate_state_machine()

    def _next_committed(self) -> list[LogEntry]:
        """Read the next slice of committed entries that the state machine has not applied yet."""
        entries: list[LogEntry] = []
        size = 0
        for batch in self.log.batches(self._applied, self.high_watermark):
            entries += read_entries(batch)
            size += len(batch)
            if size >= SLICE_BYTES:
                break
        return entries

    def _activate_state_machine(self) -> None:
        """Let the state machine lead once it has replayed everything that earlier leaders committed.

        For a sole voter, everything stored is committed. Any other leader must wait until the first batch of its epoch
        is committed.
        """
        progress = self.raft.progress
        if self._leading or progress is None or self._machine is None:
            return
        alone = self.voters.is_alone(self.me) and self._applied >= progress.epoch_start
        if alone or (progress.high_watermark is not None and self._applied >= progress.high_watermark):
            self._leading = True
            self._reported_leadership = QuorumLeadership(self.epoch, self.me.id)
            self._machine.lead(self.epoch)

    def _time_commits(self, high_watermark: int) -> None:
        """Record the commit latency of each append below `high_watermark`.

        As in Kafka, the latency is divided by the number of entries in the append.
        """
        now_ms = self._now_ms()
        while self._uncommitted and self._uncommitted[0][0] <= high_watermark:
            _, count, begun_ms = self._uncommitted.popleft()
            self.commit_ms.add((now_ms - begun_ms) / count, now_ms)

    def _open_epoch(self, granted: Sequence[int]) -> None:
        """Begin this leader's epoch by appending a LeaderChange batch.

        The batch also includes the voter set if the log has none yet, or if this node's endpoints have changed.
        """
        change = LeaderChangeMessage(
            leader_id=self.me.id,
            voters=leader_change_voters(self.voters.ids),
            granting_voters=leader_change_voters(granted),
        )
        records: list[tuple[ControlType, Any]] = [(ControlType.LEADER_CHANGE, change)]
        voters = self.voters
        mine = Voter(self.me, self.nodes.endpoints)
        is_new = self.history.offset < 0 or voters.find(self.me.id) != mine
        if is_new and mine.endpoints and voters.kraft_version >= DYNAMIC_VOTERS:
            records.append((ControlType.KRAFT_VERSION, KRaftVersionRecord(kraft_version=voters.kraft_version)))
            records.append((ControlType.KRAFT_VOTERS, to_record(voters.with_voter(mine))))
        outcome = self.append_control(records)
        if isinstance(outcome, Refusal):
            raise StorageError(f"{self._directory}: cannot append to the metadata log: {outcome.message}")

    def _open_again(self, epoch: int) -> None:
        """Try again to write the first batch of `epoch`, if it is still missing. Only a sole voter calls this."""
        progress = self.raft.progress
        if epoch == self.epoch and progress is not None and self.log.end_offset <= progress.epoch_start:
            try:
                self._open_epoch([self.me.id])
            except StorageError as error:
                log.error("%s", error)
                self._cannot_lead()

    # --- other nodes -------------------------------------------------------------------------------------------------

    def handle(self, request: Any, version: int, listener: str = "") -> Any:
        """Return the response to another replica's request, or a `Pending` if it must wait."""
        listener = listener or self.nodes.listener
        change = self.membership.kinds.get(type(request))
        return self._request_handler.answer(request, version, listener) if change is None else change(request, listener)

    def _send(self, sending: RaftRequest) -> None:
        """Send an election request to another voter, or report it as failed if the voter has no address."""
        address = self.address_of(sending.to.endpoints)
        links = self.host.links
        if links is None or address is None:
            self.raft.on_request_failed(sending, self._now_ms())
            return
        request = raft_messages.election_request(
            sending, self.nodes.cluster_id, self.me, self.log_end(), self.nodes.endpoints
        )
        links.send(address, request, partial(self._on_response, sending), self.config.request_timeout_ms, "votes")

    def _on_response(self, sending: RaftRequest, response: Any) -> None:
        """Pass the response to a Vote, BeginQuorumEpoch or EndQuorumEpoch request, or its failure, to Raft."""
        now_ms = self._now_ms()
        raft = self.raft
        leadership = None
        if not isinstance(response, RequestFailure) and not response.error_code:
            leadership = raft_messages.leadership_of(response, self.nodes.listener)
        if leadership is None:
            unknown = response is RequestFailure.UNSUPPORTED or (
                not isinstance(response, RequestFailure) and response.error_code == ErrorCode.UNSUPPORTED_VERSION
            )
            raft.on_request_failed(sending, now_ms, knows=not unknown)
        else:
            raft.observe_leader(*leadership, now_ms)
            partition = raft_messages.partition_of(response)
            if partition.error_code in (ErrorCode.UNKNOWN_LEADER_EPOCH, ErrorCode.BROKER_NOT_AVAILABLE):
                raft.on_request_failed(sending, now_ms)
            elif hasattr(partition, "vote_granted"):
                raft.on_vote_response(sending, now_ms, granted=partition.vote_granted and not partition.error_code)
            else:
                raft.on_epoch_response(sending, now_ms)
        self.process_ready()

    # --- time --------------------------------------------------------------------------------------------------------

    def _set_timer(self) -> None:
        """Set the timer for the earliest deadline of Raft, a waiting fetch or a voter change."""
        raft = self.raft
        is_idle = not self._request_handler.waiting and not self.membership.changing
        if raft.alone and raft.progress is not None and is_idle:
            return  # a single-node quorum needs no timer
        due_ms = min(self.raft.deadline_ms, self._request_handler.deadline_ms, self.membership.deadline_ms)
        if due_ms < self._timer_due_ms:
            self._timer_due_ms = due_ms
            self.host.after(max(due_ms - self._now_ms(), 0), partial(self._on_timer, due_ms))

    def _on_timer(self, due_ms: int) -> None:
        if self._timer_due_ms != due_ms or self.retired:
            return  # this timer was replaced by a timer with an earlier deadline, or the node is stopping
        self._timer_due_ms = NEVER_MS
        now_ms = self._now_ms()
        self.raft.tick(now_ms)
        self._request_handler.tick(now_ms)
        self.membership.tick(now_ms)
        self.process_ready()

    # --- loading -----------------------------------------------------------------------------------------------------

    def _load_self_formatted(self) -> None:
        """Check whether this node formatted its own directory, as shown by a marker file.

        The file may also say that another cluster counts this node as a member. In that case, raise StorageError.
        """
        path = f"{self._directory}/{self_formatted.FILE}"
        try:
            self.self_formatted = self.host.files.exists(path)
            claimed_by = self.host.files.read_file(path).decode(errors="replace").strip() if self.self_formatted else ""
        except OSError as error:
            raise StorageError(f"{path}: {error}") from error
        if claimed_by:
            raise StorageError(self_formatted.claimed_message(self._directory, self.me.id, claimed_by))

    @contextmanager
    def _storage_errors(self) -> Iterator[None]:
        """Turn a failed read into a StorageError that names the directory."""
        try:
            yield
        except (CorruptData, OSError) as error:
            raise StorageError(f"{self._directory}: {error}") from error

    def _scan_storage(self) -> int:
        """Scan the newest snapshot and the log for voter sets and committed offsets. Return the snapshot's size."""
        self.snapshot = newest = self.snapshots.newest()
        self.oldest = min((id for id in self.snapshots.ids() if id.offset >= self.log.start_offset), default=newest)
        size = 0
        with self._storage_errors():
            if newest is not None:
                content = self.snapshots.read(newest)
                size = len(content)
                self._note_snapshot(newest, content)
                if self._is_superseded_by(newest) and self._came_from_outside(newest) and self.host.renew:
                    self.log = self.host.renew(newest.offset)
                    self.oldest = newest
                    self._prepare_log()
            offset = newest.offset if newest is not None else 0
            self._check_no_gap(offset)
            for batch in self.log.batches(offset, self.log.end_offset):
                self._snapshot_generator.appended_bytes += len(batch)
                self.committed.scan(batch)
                if RecordBatch(batch).is_control:
                    for entry in read_entries(batch):
                        record_voters(self.history, entry, entry.last_offset)
        return size

    def _is_superseded_by(self, id: SnapshotId) -> bool:
        """Return whether the snapshot supersedes the log, because the log ends earlier or has only older epochs."""
        local = self.log
        return local.end_offset < id.offset or (
            local.start_offset < local.end_offset and local.leader_epochs.latest < id.epoch
        )

    def _came_from_outside(self, id: SnapshotId) -> bool:
        """Return whether a snapshot may have come from the leader or a quorum recovery, rather than from this log.

        The old log still exists beside a leader's snapshot if a crash interrupted the snapshot's installation.
        """
        recovery = self._snapshot_generator.recovery
        return not self.voters.is_alone(self.me) or (recovery is not None and recovery.epoch == id.epoch)

    def _note_snapshot(self, id: SnapshotId, content: bytes) -> None:
        """Read the voters, and the record of the latest quorum recovery, from a snapshot's first batch."""
        header = next(_entries_of(id, content), None)
        if header is not None:
            record_voters(self.history, header, id.offset - 1)
            self._snapshot_generator.recovery = recovery_of(header)

    def _stored_snapshot(self, id: SnapshotId) -> Iterator[LogEntry]:
        """Yield the entries of the stored snapshot `id`."""
        with self._storage_errors():
            yield from _entries_of(id, self.snapshots.read(id))

    def _stored_log(self) -> Iterator[LogEntry]:
        """Yield the entries of the metadata log that follow the newest snapshot."""
        offset = self.snapshot.offset if self.snapshot is not None else 0
        with self._storage_errors():
            self._check_no_gap(offset)
            for batch in self.log.batches(offset, self.log.end_offset):
                yield from read_entries(batch)

    def _stored_election(self) -> ElectionState:
        """Read the stored epoch, leader and vote. Return the initial state if there is no file."""
        path = f"{self._directory}/{quorum_state.FILE}"
        with self._storage_errors():
            if not self.host.files.exists(path):
                return ElectionState()
            return quorum_state.decode(self.host.files.read_file(path))

    def _check_no_gap(self, offset: int) -> None:
        """Raise CorruptData if the log does not continue at `offset`, where the newest snapshot ends."""
        if self.log.start_offset > offset:
            raise CorruptData(f"the log starts at {self.log.start_offset}, but the newest snapshot ends at {offset}")
        if self.log.end_offset < offset:
            raise CorruptData(f"the log ends at {self.log.end_offset}, before the newest snapshot ends, at {offset}")

    def _check_voters(self) -> None:
        """Raise StorageError if this node is not the sole voter and has no way to reach the other voters."""
        voters = self.voters
        me = self.me
        others = [voter for voter in voters.voters if voter.key.id != me.id]
        # A node that began as a single-node cluster has no addresses of other voters in its settings. It finds the
        # addresses in its log instead.
        has_grown = bool(others and self.nodes.endpoints) and all(voter.endpoints for voter in others)
        knows_others = has_grown or self.nodes.voters or self.nodes.bootstrap
        if voters.is_alone(me) or (self.host.links is not None and knows_others):
            return
        if voters.ids != (me.id,):
            raise StorageError(
                f"{self._directory} belongs to a metadata quorum of nodes {', '.join(map(str, voters.ids))}; "
                f"this node is {me.id}, and cannot find the others: set controller.quorum.bootstrap.servers"
            )
        raise StorageError(
            f"{self._directory}: the quorum has another directory id for node {me.id}, so this directory was "
            "reformatted or copied from elsewhere"
        )


def _entries_of(id: SnapshotId, content: bytes) -> Iterator[LogEntry]:
    """Yield the entries of a snapshot, each with the snapshot's last offset and epoch."""
    for entry in snapshot.decode(content, id.file):
        yield entry._replace(last_offset=id.offset - 1, epoch=id.epoch)
