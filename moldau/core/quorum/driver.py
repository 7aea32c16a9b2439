"""Does the I/O of the Raft state machine: the `__cluster_metadata` log, its snapshots and `quorum-state`.

Loads the log, leads, commits and takes snapshots. The `StateMachine` interprets the entries, and sees only those below
the high watermark, which a majority of the voters has on disk.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from moldau.core.base.errors import CorruptData, ErrorCode, InvariantBroken, Refusal, StorageError
from moldau.core.base.options import KIB
from moldau.core.base.recent import Recent
from moldau.core.net.links import Address, LinkFailure
from moldau.core.protocol.batch import RecordBatch, read_batches
from moldau.core.protocol.stored.raft import KRaftVersionRecord, LeaderChangeMessage, VotersRecord
from moldau.core.quorum import election, self_formatted, snapshot, wire
from moldau.core.quorum.answering import Answers
from moldau.core.quorum.committed import CommittedOffset
from moldau.core.quorum.config import QuorumConfig
from moldau.core.quorum.election import ElectionState
from moldau.core.quorum.entries import ControlType, Entry, control_batch, data_batch, read_entries
from moldau.core.quorum.following import Fetcher
from moldau.core.quorum.host import Host, KnownNodes, StateMachine
from moldau.core.quorum.membership import Membership
from moldau.core.quorum.raft import NEVER_MS, LogEnd, Raft, Ready, Role, Sending
from moldau.core.quorum.snapshot import SnapshotId, SnapshotStore
from moldau.core.quorum.snapshot_taker import SnapshotTaker
from moldau.core.quorum.voters import (
    LOGGED_VOTERS,
    STATIC_VOTERS,
    ReplicaKey,
    Voter,
    VoterEndpoint,
    VoterHistory,
    VoterSet,
    from_record,
    leader_change_voters,
    to_record,
)
from moldau.core.quorum.wire import Leadership

if TYPE_CHECKING:
    from moldau.core.log.partition_log import PartitionLog

__all__ = ["METADATA_TOPIC_ID", "Host", "KnownNodes", "QuorumConfig", "QuorumDriver", "StateMachine"]

log = logging.getLogger("moldau.quorum")

# Entries that another leader committed are replayed in slices of about this size, one per loop iteration.
SLICE_BYTES = 256 * KIB

METADATA_TOPIC_ID = wire.TOPIC_ID

_OFFSET_BYTES = 8  # a batch begins with its offset, which the log gives it


class QuorumDriver:
    """Runs one replica. Call `load`, then `start`; the state machine may `append` while it leads."""

    def __init__(
        self,
        metadata_log: PartitionLog,
        directory: str,
        host: Host,
        me: ReplicaKey,
        config: QuorumConfig,
        nodes: KnownNodes | None = None,
    ):
        self.host = host
        self.config = config
        self.nodes = nodes or KnownNodes()
        self.me = me
        self.log = metadata_log
        self._prepare_log()
        self._directory = directory
        self.snapshots = SnapshotStore(host.files, directory)
        self.snapshot: SnapshotId | None = None  # the newest one
        self.oldest: SnapshotId | None = None  # where the log starts: older, if replicas still download that one
        # A node with only bootstrap servers learns the voters from the leader.
        first = self.nodes.voters or (() if self.nodes.bootstrap else (Voter(me),))
        self.history = VoterHistory(VoterSet(first, STATIC_VOTERS))
        self.raft = self._make_raft(ElectionState())
        self.committed = CommittedOffset(self, directory)
        self.self_formatted = False
        self._answers = Answers(self)
        self._fetcher = Fetcher(self)
        self.membership = Membership(self)
        self._machine: StateMachine | None = None
        self._leading = False  # `StateMachine.lead` was called
        self._told = Leadership(-1, -1)  # the leadership last reported to the state machine
        self._applied = 0  # the state machine has everything below
        self._replaying = False
        self._leader_watermark = 0  # the leader's high watermark; this log may end below it
        self._alarm_ms = NEVER_MS
        self.retired = False
        # Whether auto-join is allowed now: a node that is about to stop would take a vote with it.
        self.may_join: Callable[[], bool] = _always
        self.forgetful = False  # halted, or a vote could not be written: it stops responding and exits
        self._snapshots_taken = SnapshotTaker(self.snapshots, host, config.snapshot_bytes, self._snapshot_taken)
        self._uncommitted: deque[tuple[int, int, int]] = deque()  # end offset, entry count, append time
        self.appended = Recent()  # entries
        self.commit_ms = Recent()  # time from append to commit

    def _prepare_log(self) -> None:
        self.log.topic_id = METADATA_TOPIC_ID  # a directory that Apache Kafka formatted has no partition.metadata yet
        self.log.reconfigure(self.config.log_config())

    def _make_raft(self, stored: ElectionState) -> Raft:
        host, config = self.host, self.config
        return Raft(self.me, self.voters, stored, self.log_end, host.random, config.timing(), self.nodes.endpoints)

    def log_end(self) -> LogEnd:
        """The epoch of the last entry, and the log end offset."""
        epoch = self.snapshot.epoch if self.snapshot is not None else 0
        return LogEnd(max(self.log.leader_epochs.latest, epoch), self.log.end_offset)

    # --- state -------------------------------------------------------------------------------------------------------

    @property
    def epoch(self) -> int:
        """The newest leader epoch that this replica knows; 0 before the first."""
        return self.raft.epoch

    @property
    def leader_id(self) -> int:
        """The leader's id, or -1."""
        return -1 if self.raft.role is Role.RESIGNED else self.raft.leader_id

    @property
    def leading(self) -> bool:
        """Whether the state machine may append."""
        return self._leading

    @property
    def leadership(self) -> Leadership:
        """The current epoch, its leader and the leader's endpoints."""
        return Leadership(self.raft.epoch, self.raft.leader_id, self.raft.leader_endpoints)

    @property
    def end_offset(self) -> int:
        """The offset that the next entry gets."""
        return self.log.end_offset

    @property
    def high_watermark(self) -> int:
        """Everything below is committed."""
        return self.raft.high_watermark

    @property
    def voters(self) -> VoterSet:
        """The latest voter set, committed or not."""
        return self.history.latest

    # --- start -------------------------------------------------------------------------------------------------------

    def load(self, machine: StateMachine) -> None:
        """Replay what is stored and known to be committed; for the only voter, that is everything.

        Raises StorageError for an unusable directory, and whatever the state machine raises.
        """
        self._machine = machine
        self._load_self_formatted()
        size = self._look_through()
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
            self._snapshots_taken.replayed(size)

    def recover(self) -> Iterator[Entry]:
        """Everything stored, in order: the newest snapshot, then the log after it.

        A snapshot's entries all carry the snapshot's offset and epoch. Raises StorageError for an unusable directory.
        """
        self.snapshot = self.snapshots.newest()
        if self.snapshot is not None:
            yield from self._stored_snapshot(self.snapshot)
        yield from self._stored_log()

    def start(self) -> None:
        """Join the quorum; the only voter is leader when this returns. Raises StorageError if it cannot vote."""
        self.log.listener = self
        self._count_voters()
        self.raft.start(self._now_ms())
        try:
            self._carry_out(self.raft.take())
        except OSError as error:
            raise StorageError(f"{self._directory} cannot be written: {error}") from error
        self.settle()

    # --- appending ---------------------------------------------------------------------------------------------------

    def append(self, values: Sequence[bytes]) -> int | Refusal:
        """Append entries atomically, and return the new log end offset."""
        if not self._leading:
            return Refusal(ErrorCode.NOT_CONTROLLER, "this node does not lead the metadata quorum")
        progress = self.raft.progress
        if progress is not None and self.log.end_offset <= progress.epoch_start:
            try:
                self._open_epoch([self.me.id])  # the only voter stays leader even if that write failed
            except StorageError as error:
                return Refusal(ErrorCode.KAFKA_STORAGE_ERROR, str(error))
        return self._append(data_batch(values, 0, self.epoch, self.host.clock.wall_ms()), len(values))

    def append_control(self, records: Sequence[tuple[ControlType, Any]]) -> int | Refusal:
        """Append control records as leader. A new voter set takes effect at once."""
        batch = control_batch(records, 0, self.epoch, self.host.clock.wall_ms())
        outcome = self._append(batch, len(records))
        if isinstance(outcome, int):
            self._note(Entry(outcome - 1, self.epoch, 0, (), records))
        return outcome

    def resign(self) -> None:
        """Let another voter lead, at once."""
        self.raft.resign(self._now_ms())
        self.settle()

    def retire(self) -> None:
        """Before shutdown: resign, and from now on only respond to requests."""
        self.resign()
        self.retired = True

    def halt_diverged(self, leader_id: int) -> None:
        """The leader lacks metadata that is committed here. Following it would erase topics, so the node stops."""
        self._halt(
            f"the leader of the metadata quorum, node {leader_id}, does not have the metadata that node {self.me.id} "
            f"has committed up to offset {self.committed.offset}: a majority of the controllers probably started with "
            f"empty or outdated disks. Nothing was removed from {self._directory}. To recover, stop all nodes. Mount "
            "the missing disks, or move aside the data directories of the controllers that started anew. Then start "
            "the nodes that have the metadata to keep, and the others after them (docs/cluster.md, Lost disks)"
        )

    def halt_claimed(self, cluster_id: str) -> None:
        """Another cluster counts this self-formatted node as its member: it stops, and does not start again."""
        try:
            self.host.files.write_file(f"{self._directory}/{self_formatted.FILE}", f"{cluster_id}\n".encode())
        except OSError as error:
            log.error("%s cannot be written: %s", self._directory, error)
        self._halt(self_formatted.claimed_message(self._directory, self.me.id, cluster_id))

    def _halt(self, why: str) -> None:
        if not self.forgetful:
            self.forgetful = self.retired = True
            self._leading = False
            self.host.fail(why)

    # --- snapshots ---------------------------------------------------------------------------------------------------

    @property
    def snapshot_due(self) -> bool:
        """Whether enough was appended since the last snapshot, and none is being written."""
        return self._snapshots_taken.due

    def take_snapshot(self, id: SnapshotId, values: Iterator[bytes], timestamp_ms: int) -> None:
        """Write a snapshot of committed state, one batch per loop iteration, then delete the log before it.

        `values` must not change meanwhile. A failure is logged, and retried when the next snapshot is due.
        """
        if id.offset > self.high_watermark:
            raise InvariantBroken(f"a snapshot at {id.offset} is beyond what is committed, {self.high_watermark}")
        self._snapshots_taken.take(id, self.history.at(id.offset), values, timestamp_ms)

    def _snapshot_taken(self, id: SnapshotId) -> None:
        if self.snapshot is not None and self.snapshot.offset >= id.offset:
            self.snapshots.forget_before(self.snapshot)  # a newer one came from the leader meanwhile
            return
        self.snapshot = id
        still_read = self._answers.still_read()
        self.oldest = min(id, *still_read) if still_read else id
        self.snapshots.forget_before(id, still_read)
        self.log.advance_start_offset(self.oldest.offset)
        self.history.forget_before(self.oldest.offset)
        log.info("snapshot %s written", id.file)

    def install_snapshot(self, id: SnapshotId, content: bytes) -> None:
        """Replace the log with the leader's snapshot, which is already on disk. Raises OSError, CorruptData."""
        renew = self.host.renew
        if renew is None:
            raise InvariantBroken("this node cannot recreate its metadata log")
        self.log.listener = None
        self.log = renew(id.offset)
        self.log.listener = self
        self._prepare_log()
        self.snapshot = self.oldest = id
        self.snapshots.forget_before(id)
        self._snapshots_taken.appended_bytes = 0
        self.history = VoterHistory(self.history.at(0))
        self._note_snapshot(id, content)
        self._applied = id.offset
        if self._machine is not None:
            try:
                self._machine.restore(_entries_of(id, content))
            except CorruptData as error:
                self.host.fail(f"{self._directory}/{id.file} cannot be replayed: {error}")
                return
        self.raft.follow_watermark(id.offset)
        self._count_voters()

    # --- LogListener -------------------------------------------------------------------------------------------------

    def on_written(self) -> None:
        """Followers may fetch it before it is synced here."""
        self._answers.news()

    def on_synced(self) -> None:
        self.raft.synced(self.log.synced_offset)
        if self.raft.role is Role.FOLLOWER:
            self.committed_by_leader(self._leader_watermark)
        self.settle()

    def on_start_moved(self) -> None:
        """Only this driver moves it, after a snapshot."""

    def on_failed(self, error: ErrorCode) -> None:
        """Continue from what the log still holds. No replica has seen the rest: only written batches are served."""
        log.error("the metadata log failed: %s", error.name)
        self._uncommitted.clear()
        self.truncated()
        self.membership.failed(self.log.end_offset)
        self._fetcher.wait_for_disk()
        if self._machine is not None and self._leading:
            self._machine.failed(self.high_watermark if self.log.offline else self.log.end_offset)
        progress = self.raft.progress
        if self.log.offline or (progress is not None and self.log.end_offset <= progress.epoch_start):
            self._cannot_lead()
        self.settle()

    def _cannot_lead(self) -> None:
        """The batch that opens this epoch could not be written; another voter may be able to lead."""
        if not self.voters.is_alone(self.me):
            self.resign()
        elif not self._leading:
            self.host.after(self.config.election_timeout_ms, partial(self._open_again, self.epoch))

    # --- the Raft state machine's output -----------------------------------------------------------------------------

    def settle(self) -> None:
        """Execute the Raft state machine's pending actions. If a vote cannot be stored, the node exits."""
        if self.forgetful:
            return
        try:
            self._carry_out(self.raft.take())
        except OSError as error:
            self.forgetful = True
            self._leading = False  # an append would have an epoch that this node may never have been in
            self.host.fail(f"{self._directory} cannot be written: {error}")
            return
        except StorageError as error:
            log.error("%s", error)
            self._cannot_lead()
        self._fetcher.go_on()
        self._set_alarm()

    def _carry_out(self, ready: Ready) -> None:
        """The order matters: see `Raft`'s module."""
        if ready.election is not None:
            self.host.files.make_directory(self._directory)
            self.host.files.write_file(f"{self._directory}/{election.FILE}", election.encode(ready.election))
        if ready.moved:
            self._roles_changed()
        if ready.opening is not None:
            self._open_epoch(ready.opening)
            self._take_office()
        if ready.high_watermark is not None:
            self._commit(ready.high_watermark)
        for sending in ready.sending:
            self._send(sending)

    def _roles_changed(self) -> None:
        raft = self.raft
        self._count_voters()
        if raft.role is not Role.LEADER:
            self._leading = False
            told = Leadership(raft.epoch, raft.leader_id if raft.role is Role.FOLLOWER else -1)
            if told != self._told and self._machine is not None:
                self._told = told
                self._machine.follow(told.epoch, told.leader_id)
        self.membership.role_changed()
        self._answers.news()
        self._fetcher.role_changed()

    def _commit(self, high_watermark: int) -> None:
        self._time_commits(high_watermark)
        self.committed.advanced()
        if self._leading:
            self._applied = high_watermark
            if self._machine is not None:
                self._machine.committed(high_watermark)
        else:
            self._count_voters()
            if not self._replaying:
                self._replay()
        if self.raft.role is Role.LEADER:
            self.membership.committed()
        self._answers.news()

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
            self._take_office()

    def _next_committed(self) -> list[Entry]:
        entries: list[Entry] = []
        size = 0
        for batch in self.log.batches(self._applied, self.high_watermark):
            entries += read_entries(batch)
            size += len(batch)
            if size >= SLICE_BYTES:
                break
        return entries

    def _take_office(self) -> None:
        """Let the state machine lead once it has replayed everything that earlier leaders committed.

        For the only voter that is all it has stored. Others know it once the first batch of their epoch is committed.
        """
        progress = self.raft.progress
        if self._leading or progress is None or self._machine is None:
            return
        alone = self.voters.is_alone(self.me) and self._applied >= progress.epoch_start
        if alone or (progress.high_watermark is not None and self._applied >= progress.high_watermark):
            self._leading = True
            self._told = Leadership(self.epoch, self.me.id)
            self._machine.lead(self.epoch)

    def _time_commits(self, high_watermark: int) -> None:
        """As in Kafka, entries of one append share their latency."""
        now_ms = self._now_ms()
        while self._uncommitted and self._uncommitted[0][0] <= high_watermark:
            _, count, begun_ms = self._uncommitted.popleft()
            self.commit_ms.add((now_ms - begun_ms) / count, now_ms)

    def _open_epoch(self, granted: Sequence[int]) -> None:
        """Append the LeaderChange batch, with the voter set if the log has none or this node's endpoints changed."""
        change = LeaderChangeMessage(
            leader_id=self.me.id,
            voters=leader_change_voters(self.voters.ids),
            granting_voters=leader_change_voters(granted),
        )
        records: list[tuple[ControlType, Any]] = [(ControlType.LEADER_CHANGE, change)]
        voters, mine = self.voters, Voter(self.me, self.nodes.endpoints)
        is_new = self.history.offset < 0 or voters.find(self.me.id) != mine
        if is_new and mine.endpoints and voters.kraft_version >= LOGGED_VOTERS:
            records.append((ControlType.KRAFT_VERSION, KRaftVersionRecord(kraft_version=voters.kraft_version)))
            records.append((ControlType.KRAFT_VOTERS, to_record(voters.with_voter(mine))))
        outcome = self.append_control(records)
        if isinstance(outcome, Refusal):
            raise StorageError(f"{self._directory}: cannot append to the metadata log: {outcome.message}")

    def _open_again(self, epoch: int) -> None:
        """Retry opening the epoch as the only voter."""
        progress = self.raft.progress
        if epoch == self.epoch and progress is not None and self.log.end_offset <= progress.epoch_start:
            try:
                self._open_epoch([self.me.id])
            except StorageError as error:
                log.error("%s", error)
                self._cannot_lead()

    def _append(self, batch: bytes, count: int) -> int | Refusal:
        outcome = self.log.append(batch, self.epoch, internal=True)
        if isinstance(outcome, Refusal):
            return outcome
        if not isinstance(outcome, int):
            raise InvariantBroken("the metadata log treated a batch as a producer's duplicate")
        self._snapshots_taken.appended_bytes += len(batch)
        now_ms = self._now_ms()
        self.appended.add(count, now_ms)
        self._uncommitted.append((self.log.end_offset, count, now_ms))
        return self.log.end_offset

    # --- following ---------------------------------------------------------------------------------------------------

    def take_over(self, records: bytes) -> None:
        """Append fetched batches. Raises CorruptData if they do not continue this log."""
        for view in read_batches(records, cut_tail=True):
            if view.next_offset <= self.log.end_offset:
                continue
            if view.base_offset != self.log.end_offset:
                raise CorruptData(f"the leader sent offset {view.base_offset}, the log ends at {self.log.end_offset}")
            batch = bytes(view.data())
            entries = list(read_entries(batch))
            outcome = self.log.append(bytes(_OFFSET_BYTES) + batch[_OFFSET_BYTES:], view.epoch, internal=True)
            if not isinstance(outcome, int):
                raise CorruptData(f"the metadata log rejects offset {view.base_offset}: {outcome}")
            self._snapshots_taken.appended_bytes += len(batch)
            for entry in entries:
                self._note(entry)

    def committed_by_leader(self, high_watermark: int) -> None:
        """Adopt the leader's high watermark, as far as this log is synced."""
        self._leader_watermark = max(self._leader_watermark, high_watermark)
        self.raft.follow_watermark(min(self._leader_watermark, self.log.synced_offset))

    def truncated(self) -> None:
        """Drop the voter sets that were in the truncated part of the log."""
        self.history.truncate_to(self.log.end_offset)
        self._count_voters()

    def _count_voters(self) -> None:
        stands = self.history.names(self.me, self.high_watermark)
        self.raft.count_voters(self.voters, self._now_ms(), stands=stands)

    def _note(self, entry: Entry) -> None:
        if _note_voters(self.history, entry, entry.last_offset):
            self._count_voters()
            log.info("the voters of the metadata quorum are %s", ", ".join(map(str, self.voters.ids)))

    # --- other nodes -------------------------------------------------------------------------------------------------

    def handle(self, request: Any, version: int, listener: str = "") -> Any:
        """The response to another replica's request, or a `Pending`."""
        listener = listener or self.nodes.listener
        change = self.membership.kinds.get(type(request))
        return self._answers.answer(request, version, listener) if change is None else change(request, listener)

    def leads(self, epoch: int) -> ErrorCode:
        """The error for a request that takes this replica for the leader of `epoch`; NONE if it is."""
        if epoch < self.epoch:
            return ErrorCode.FENCED_LEADER_EPOCH
        if epoch > self.epoch:
            return ErrorCode.UNKNOWN_LEADER_EPOCH
        return ErrorCode.NONE if self.raft.role is Role.LEADER else ErrorCode.NOT_LEADER_OR_FOLLOWER

    def address_of(self, endpoints: Sequence[VoterEndpoint]) -> Address | None:
        """Where to reach a controller from here."""
        name = self.nodes.listener
        same = [endpoint for endpoint in endpoints if endpoint.name == name]
        return next((Address(each.host, each.port, name) for each in same or endpoints), None)

    def _send(self, sending: Sending) -> None:
        address = self.address_of(sending.to.endpoints)
        links = self.host.links
        if links is None or address is None:
            self.raft.unanswered(sending, self._now_ms())
            return
        request = wire.question(sending, self.nodes.cluster_id, self.me, self.log_end(), self.nodes.endpoints)
        links.send(address, request, partial(self._answered, sending), self.config.request_timeout_ms, "votes")

    def _answered(self, sending: Sending, answer: Any) -> None:
        now_ms = self._now_ms()
        raft = self.raft
        leads = None
        if not isinstance(answer, LinkFailure) and not answer.error_code:
            leads = wire.leadership_of(answer, self.nodes.listener)
        if leads is None:
            unknown = answer is LinkFailure.UNSUPPORTED or (
                not isinstance(answer, LinkFailure) and answer.error_code == ErrorCode.UNSUPPORTED_VERSION
            )
            raft.unanswered(sending, now_ms, knows=not unknown)
        else:
            raft.learn(*leads, now_ms)
            partition = wire.partition_of(answer)
            if partition.error_code in (ErrorCode.UNKNOWN_LEADER_EPOCH, ErrorCode.BROKER_NOT_AVAILABLE):
                raft.unanswered(sending, now_ms)
            elif hasattr(partition, "vote_granted"):
                raft.voted(sending, now_ms, granted=partition.vote_granted and not partition.error_code)
            else:
                raft.acknowledged(sending, now_ms)
        self.settle()

    # --- time --------------------------------------------------------------------------------------------------------

    def _now_ms(self) -> int:
        return self.host.clock.monotonic_ms()

    def _set_alarm(self) -> None:
        raft = self.raft
        if raft.alone and raft.progress is not None and not self._answers.waiting and not self.membership.changing:
            return  # a single-node quorum needs no timer
        due_ms = min(self.raft.deadline_ms, self._answers.deadline_ms, self.membership.deadline_ms)
        if due_ms < self._alarm_ms:
            self._alarm_ms = due_ms
            self.host.after(max(due_ms - self._now_ms(), 0), partial(self._ring, due_ms))

    def _ring(self, due_ms: int) -> None:
        if self._alarm_ms != due_ms or self.retired:
            return  # an earlier timer replaced this one
        self._alarm_ms = NEVER_MS
        now_ms = self._now_ms()
        self.raft.tick(now_ms)
        self._answers.tick(now_ms)
        self.membership.tick(now_ms)
        self.settle()

    # --- loading -----------------------------------------------------------------------------------------------------

    def _load_self_formatted(self) -> None:
        path = f"{self._directory}/{self_formatted.FILE}"
        try:
            self.self_formatted = self.host.files.exists(path)
            claimed_by = self.host.files.read_file(path).decode(errors="replace").strip() if self.self_formatted else ""
        except OSError as error:
            raise StorageError(f"{path}: {error}") from error
        if claimed_by:
            raise StorageError(self_formatted.claimed_message(self._directory, self.me.id, claimed_by))

    def _look_through(self) -> int:
        """Scan the snapshot and log for voter sets and sizes. Returns the size of the newest snapshot."""
        self.snapshot = newest = self.snapshots.newest()
        self.oldest = min((id for id in self.snapshots.ids() if id.offset >= self.log.start_offset), default=newest)
        size = 0
        try:
            if newest is not None:
                content = self.snapshots.read(newest)
                size = len(content)
                self._note_snapshot(newest, content)
                if self._is_behind(newest) and not self.voters.is_alone(self.me) and self.host.renew:
                    self.log = self.host.renew(newest.offset)  # a crash interrupted installing this snapshot
                    self.oldest = newest
                    self._prepare_log()
            offset = newest.offset if newest is not None else 0
            self._check_reach(offset)
            for batch in self.log.batches(offset, self.log.end_offset):
                self._snapshots_taken.appended_bytes += len(batch)
                self.committed.scan(batch)
                if RecordBatch(batch).is_control:
                    for entry in read_entries(batch):
                        _note_voters(self.history, entry, entry.last_offset)
        except (CorruptData, OSError) as error:
            raise StorageError(f"{self._directory}: {error}") from error
        return size

    def _is_behind(self, id: SnapshotId) -> bool:
        """Whether the snapshot supersedes the log: the log ends before it, or has only older epochs."""
        own = self.log
        return own.end_offset < id.offset or (own.start_offset < own.end_offset and own.leader_epochs.latest < id.epoch)

    def _note_snapshot(self, id: SnapshotId, content: bytes) -> None:
        """Read the voters from a snapshot's first batch."""
        header = next(_entries_of(id, content), None)
        if header is not None:
            _note_voters(self.history, header, id.offset - 1)

    def _stored_snapshot(self, id: SnapshotId) -> Iterator[Entry]:
        try:
            yield from _entries_of(id, self.snapshots.read(id))
        except (CorruptData, OSError) as error:
            raise StorageError(f"{self._directory}: {error}") from error

    def _stored_log(self) -> Iterator[Entry]:
        offset = self.snapshot.offset if self.snapshot is not None else 0
        try:
            self._check_reach(offset)
            for batch in self.log.batches(offset, self.log.end_offset):
                yield from read_entries(batch)
        except (CorruptData, OSError) as error:
            raise StorageError(f"{self._directory}: {error}") from error

    def _stored_election(self) -> ElectionState:
        path = f"{self._directory}/{election.FILE}"
        try:
            if not self.host.files.exists(path):
                return ElectionState()
            return election.decode(self.host.files.read_file(path))
        except (CorruptData, OSError) as error:
            raise StorageError(f"{self._directory}: {error}") from error

    def _check_reach(self, offset: int) -> None:
        """The log must continue from the snapshot without a gap."""
        if self.log.start_offset > offset:
            raise CorruptData(f"the log starts at {self.log.start_offset}, but the newest snapshot ends at {offset}")
        if self.log.end_offset < offset:
            raise CorruptData(f"the log ends at {self.log.end_offset}, before the newest snapshot ends, at {offset}")

    def _check_voters(self) -> None:
        voters, me = self.voters, self.me
        if voters.is_alone(me) or (self.host.links is not None and (self.nodes.voters or self.nodes.bootstrap)):
            return
        if voters.ids != (me.id,):
            raise StorageError(
                f"{self._directory} belongs to a metadata quorum of nodes {', '.join(map(str, voters.ids))}; "
                f"this node is {me.id}, and its controller.quorum.bootstrap.servers does not say where they are"
            )
        raise StorageError(
            f"{self._directory}: the voter is another directory of node {me.id}: this one was reformatted "
            "or came from elsewhere"
        )


def _entries_of(id: SnapshotId, content: bytes) -> Iterator[Entry]:
    """A snapshot's entries, each with the snapshot's offset and epoch."""
    for entry in snapshot.decode(content, id.file):
        yield entry._replace(last_offset=id.offset - 1, epoch=id.epoch)


def _note_voters(history: VoterHistory, entry: Entry, offset: int) -> bool:
    """Add the entry's voter set to the history; False if it has none."""
    if not entry.control:
        return False
    voters = before = history.latest
    for kind, record in entry.control:
        if kind is ControlType.KRAFT_VERSION and isinstance(record, KRaftVersionRecord):
            voters = voters._replace(kraft_version=record.kraft_version)
        elif kind is ControlType.KRAFT_VOTERS and isinstance(record, VotersRecord):
            voters = from_record(record)
    if voters is before:
        return False
    history.add(offset, voters)
    return True


def _always() -> bool:
    return True
