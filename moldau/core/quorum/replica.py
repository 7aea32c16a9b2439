"""The state of this node's replica of the metadata log, shared by its request handlers and its fetcher."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from moldau.core.base.errors import CorruptData, ErrorCode, InvariantBroken, Refusal
from moldau.core.base.windowed_stat import WindowedStat
from moldau.core.log.partition_log import PartitionLog
from moldau.core.net.node_client import NodeAddress
from moldau.core.protocol.batch import read_batches
from moldau.core.protocol.stored.raft import KRaftVersionRecord, VotersRecord
from moldau.core.quorum import recovery, self_formatted
from moldau.core.quorum.committed_offset import CommittedOffsetFile
from moldau.core.quorum.config import QuorumConfig
from moldau.core.quorum.entries import ControlType, LogEntry, control_batch, read_entries
from moldau.core.quorum.environment import QuorumEnvironment, QuorumNodes
from moldau.core.quorum.quorum_state import ElectionState
from moldau.core.quorum.raft import LogEnd, Raft, RaftRole
from moldau.core.quorum.raft_messages import METADATA_TOPIC_ID, QuorumLeadership
from moldau.core.quorum.snapshot import SnapshotId, SnapshotStore
from moldau.core.quorum.snapshot_generator import SnapshotGenerator
from moldau.core.quorum.voters import (
    STATIC_VOTERS,
    ReplicaKey,
    Voter,
    VoterEndpoint,
    VoterHistory,
    VoterSet,
    from_record,
)

log = logging.getLogger("moldau.quorum")

_OFFSET_BYTES = 8  # the size of a batch's base offset, which is zeroed because the log assigns it


class QuorumReplica(ABC):
    """The log, the voters and the Raft state. `QuorumDriver` adds loading, timers and the state machine."""

    def __init__(
        self,
        metadata_log: PartitionLog,
        directory: str,
        host: QuorumEnvironment,
        me: ReplicaKey,
        config: QuorumConfig,
        nodes: QuorumNodes | None = None,
    ):
        """Set up the log, snapshots, voters and Raft state of this node's replica of the metadata log."""
        self.host = host
        self.config = config
        self.nodes = nodes or QuorumNodes()
        self.me = me
        self.log = metadata_log
        self._prepare_log()
        self._directory = directory
        self._rejoin_path = f"{directory}/{recovery.REJOIN_FILE}"
        self.snapshots = SnapshotStore(host.files, directory)
        self.snapshot: SnapshotId | None = None  # the newest snapshot
        # The snapshot at the log's start offset. It is older than `snapshot` while other replicas still download it.
        self.oldest: SnapshotId | None = None
        # A node with only bootstrap servers learns the voters from the leader.
        first = self.nodes.voters or (() if self.nodes.bootstrap else (Voter(me),))
        self.history = VoterHistory(VoterSet(first, STATIC_VOTERS))
        self.raft = self._make_raft(ElectionState())
        self.committed = CommittedOffsetFile(self, directory)
        self.self_formatted = False
        self._leading = False  # `StateMachine.lead` was called
        self._leader_watermark = 0  # the leader's high watermark; this log may end below it
        self.retired = False
        # Returns whether auto-join is allowed now. A node that is about to stop must not join, because the quorum would
        # gain a voter that is offline.
        self.may_join: Callable[[], bool] = lambda: True
        self.halted = False  # after a fatal error, the node stops responding and exits
        self._snapshot_generator = SnapshotGenerator(self.snapshots, host, config.snapshot_bytes, self._snapshot_taken)
        self._uncommitted: deque[tuple[int, int, int]] = deque()  # end offset, entry count, append time
        self.appended = WindowedStat()  # the number of appended entries
        self.commit_ms = WindowedStat()  # time from append to commit

    @abstractmethod
    def process_ready(self) -> None:
        """Execute the Raft state machine's pending actions. If a vote cannot be stored, the node exits."""

    @abstractmethod
    def install_snapshot(self, id: SnapshotId, content: bytes) -> None:
        """Replace the log with the leader's snapshot, which is already on disk. May raise OSError or CorruptData."""

    @abstractmethod
    def _snapshot_taken(self, id: SnapshotId) -> None:
        """Delete obsolete log records and snapshots, after this node has written a new snapshot."""

    def _prepare_log(self) -> None:
        """Give the metadata log its topic id and config."""
        self.log.identify(METADATA_TOPIC_ID)  # a directory that Apache Kafka formatted has no partition.metadata yet
        self.log.reconfigure(self.config.log_config())

    def _make_raft(self, stored: ElectionState) -> Raft:
        host = self.host
        config = self.config
        return Raft(
            self.me,
            self.voters,
            election=stored,
            log_end=self.log_end,
            random=host.random,
            timing=config.timing(),
            endpoints=self.nodes.endpoints,
        )

    def _now_ms(self) -> int:
        return self.host.clock.monotonic_ms()

    # --- state --------------------------------------------------------------------------------------------------------

    def log_end(self) -> LogEnd:
        """Return the epoch of the last entry and the log end offset."""
        epoch = self.snapshot.epoch if self.snapshot is not None else 0
        return LogEnd(max(self.log.leader_epochs.latest, epoch), self.log.end_offset)

    @property
    def epoch(self) -> int:
        """The newest leader epoch that this replica knows; 0 before the first."""
        return self.raft.epoch

    @property
    def leader_id(self) -> int:
        """The leader's id, or -1."""
        return -1 if self.raft.role is RaftRole.RESIGNED else self.raft.leader_id

    @property
    def leading(self) -> bool:
        """Whether the state machine may append."""
        return self._leading

    @property
    def leadership(self) -> QuorumLeadership:
        """The current epoch, its leader and the leader's endpoints."""
        return QuorumLeadership(self.raft.epoch, self.raft.leader_id, self.raft.leader_endpoints)

    @property
    def end_offset(self) -> int:
        """The offset that the next entry gets."""
        return self.log.end_offset

    @property
    def high_watermark(self) -> int:
        """The offset below which all entries are committed."""
        return self.raft.high_watermark

    @property
    def voters(self) -> VoterSet:
        """The latest voter set, committed or not."""
        return self.history.latest

    def leader_error(self, epoch: int) -> ErrorCode:
        """Return NONE if this replica is the leader of `epoch`. Otherwise return the error code for the request."""
        if epoch < self.epoch:
            return ErrorCode.FENCED_LEADER_EPOCH
        if epoch > self.epoch:
            return ErrorCode.UNKNOWN_LEADER_EPOCH
        return ErrorCode.NONE if self.raft.role is RaftRole.LEADER else ErrorCode.NOT_LEADER_OR_FOLLOWER

    def address_of(self, endpoints: Sequence[VoterEndpoint]) -> NodeAddress | None:
        """Return a controller's address, preferring its endpoint on this node's listener, or None if it has none."""
        name = self.nodes.listener
        same = [endpoint for endpoint in endpoints if endpoint.name == name]
        return next((NodeAddress(endpoint.host, endpoint.port, name) for endpoint in same or endpoints), None)

    # --- leading ------------------------------------------------------------------------------------------------------

    def append_control(self, records: Sequence[tuple[ControlType, Any]]) -> int | Refusal:
        """Append control records as leader. A new voter set takes effect at once."""
        batch = control_batch(records, 0, self.epoch, self.host.clock.wall_ms())
        outcome = self._append(batch, len(records))
        if isinstance(outcome, int):
            self._note(LogEntry(outcome - 1, self.epoch, 0, (), records))
        return outcome

    def _append(self, batch: bytes, count: int) -> int | Refusal:
        """Append a batch of `count` entries and update the metrics. Return the new log end offset, or a Refusal."""
        outcome = self.log.append(batch, self.epoch, internal=True)
        if isinstance(outcome, Refusal):
            return outcome
        if not isinstance(outcome, int):
            raise InvariantBroken("the metadata log treated a batch as a producer's duplicate")
        self._snapshot_generator.appended_bytes += len(batch)
        now_ms = self._now_ms()
        self.appended.add(count, now_ms)
        self._uncommitted.append((self.log.end_offset, count, now_ms))
        return self.log.end_offset

    def resign(self) -> None:
        """Let another voter lead, at once."""
        self.raft.resign(self._now_ms())
        self.process_ready()

    # --- following ----------------------------------------------------------------------------------------------------

    def append_fetched(self, records: bytes) -> None:
        """Append fetched batches. Raise CorruptData if they do not continue this log."""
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
            self._snapshot_generator.appended_bytes += len(batch)
            for entry in entries:
                self._note(entry)

    def adopt_leader_watermark(self, high_watermark: int) -> None:
        """Advance the high watermark to the leader's, but not beyond the part of this log that is synced to disk."""
        self._leader_watermark = max(self._leader_watermark, high_watermark)
        self.raft.advance_high_watermark(min(self._leader_watermark, self.log.synced_offset))

    def truncated(self) -> None:
        """Drop the voter sets that were in the truncated part of the log."""
        self.history.truncate_to(self.log.end_offset)
        self._sync_voters()

    def _sync_voters(self) -> None:
        """Give Raft the latest voter set, and tell it whether this replica may become a candidate."""
        stands = self.history.names(self.me, self.high_watermark)
        self.raft.set_voters(self.voters, self._now_ms(), stands=stands)

    def _note(self, entry: LogEntry) -> None:
        """Switch to the voter set in a new log entry, if the entry has one."""
        if record_voters(self.history, entry, entry.last_offset):
            self._sync_voters()
            log.info("the voters of the metadata quorum are %s", ", ".join(map(str, self.voters.ids)))

    # --- halting ------------------------------------------------------------------------------------------------------

    def halt_diverged(self, leader_id: int) -> None:
        """Stop the node because the leader lacks metadata that this node has committed.

        Following that leader would erase topics.
        """
        self._halt(
            f"the leader of the metadata quorum, node {leader_id}, does not have the metadata that node {self.me.id} "
            f"has committed up to offset {self.committed.offset}: a majority of the controllers probably started with "
            f"empty or outdated disks. Nothing was removed from {self._directory}. To recover, stop all nodes. Mount "
            "the missing disks, or move aside the data directories of the controllers that started empty. Then start "
            "the nodes that have the metadata to keep, and the others after them (docs/operate/failures.md, Lost disks)"
        )

    def halt_claimed(self, cluster_id: str) -> None:
        """Stop the node permanently, because it has probably lost its disk.

        The node found its directory empty and formatted it automatically. Yet the existing cluster `cluster_id` already
        treats the node as a member.
        """
        try:
            self.host.files.write_file(f"{self._directory}/{self_formatted.FILE}", f"{cluster_id}\n".encode())
        except OSError as error:
            log.error("%s cannot be written: %s", self._directory, error)
        self._halt(self_formatted.claimed_message(self._directory, self.me.id, cluster_id))

    def halt_if_ahead_of_recovery(self, id: SnapshotId, content: bytes) -> None:
        """Stop the node if the leader's snapshot comes from a quorum recovery that lost records of this log.

        The node continues if the operator has accepted the loss. Raise CorruptData if the snapshot is damaged.
        """
        end = self.log_end()
        if not end.offset or not recovery.recovered_between(end.epoch, id.epoch):
            return
        header = next(read_entries(content), None)
        latest = None if header is None else recovery.recovery_of(header)
        if latest is None or latest.includes(*end):
            return
        if not self.rejoins or self.host.files.read_file(self._rejoin_path) != recovery.encode_rejoin(*end):
            self._halt(recovery.ahead_message(self.me.id, *end))

    @property
    def rejoins(self) -> bool:
        """Whether the operator has allowed this node to drop its extra metadata and join a recovered quorum."""
        return self.host.files.exists(self._rejoin_path)

    def finish_rejoin(self) -> None:
        """Delete the file in which the operator allowed this node to drop metadata after a quorum recovery.

        Before calling this, set aside the local partitions that the recovered metadata does not assign to this node, so
        that they are not deleted. Raise OSError if the file cannot be deleted.
        """
        self.host.files.unlink(self._rejoin_path)

    def _halt(self, why: str) -> None:
        """Stop taking part in the quorum, and stop the node with the message `why`."""
        if not self.halted:
            self.halted = self.retired = True
            self._leading = False
            self.host.fail(why)


def record_voters(history: VoterHistory, entry: LogEntry, offset: int) -> bool:
    """Add the entry's voter set to the history, and return whether the entry had one."""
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
