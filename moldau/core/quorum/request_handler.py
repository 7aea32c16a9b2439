"""Handles other replicas' requests: Vote, BeginQuorumEpoch, EndQuorumEpoch, Fetch and FetchSnapshot.

A response is sent only after `process_ready`, so a vote is on disk before anyone learns of it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, NamedTuple

from moldau.core.base.errors import CorruptData, ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.pending import Pending
from moldau.core.protocol.messages import fetch, fetch_snapshot
from moldau.core.protocol.messages.begin_quorum_epoch import (
    BeginQuorumEpochRequest,
    BeginQuorumEpochResponse,
    BegunEpoch,
)
from moldau.core.protocol.messages.end_quorum_epoch import EndedEpoch, EndQuorumEpochRequest, EndQuorumEpochResponse
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, PartitionData
from moldau.core.protocol.messages.fetch_snapshot import (
    AskedSnapshot,
    FetchSnapshotRequest,
    FetchSnapshotResponse,
    PartitionSnapshot,
)
from moldau.core.protocol.messages.vote import AskedVote, VoteRequest, VoteResponse
from moldau.core.quorum import raft_messages, self_formatted
from moldau.core.quorum.raft import NEVER_MS, LogEnd
from moldau.core.quorum.replica import QuorumReplica
from moldau.core.quorum.snapshot import SnapshotId
from moldau.core.quorum.voters import ReplicaKey

log = logging.getLogger("moldau.quorum")

NO_WATERMARK = -1

# A replica that sends no request for this long has abandoned its snapshot download. The timeout is generous, because a
# replica sends nothing while it writes the snapshot to disk.
SNAPSHOT_READER_TIMEOUT_MS = 60_000
SNAPSHOT_READERS_MAX = 1000  # the most downloads to track; an untracked download may lose its snapshot and restart


class _DelayedFetch(NamedTuple):
    request: FetchRequest
    version: int
    listener: str
    deadline_ms: int
    answer: Pending[FetchResponse]


class _SnapshotReader(NamedTuple):
    """A replica that is catching up: the snapshot that it downloads, and the time of its last request."""

    id: SnapshotId
    heard_ms: int


class QuorumRequestHandler:
    def __init__(self, quorum: QuorumReplica) -> None:
        self._quorum = quorum
        self.waiting: list[_DelayedFetch] = []
        self._readers: dict[ReplicaKey, _SnapshotReader] = {}
        self._was_fetched = False  # whether a node of this cluster has ever fetched from this node
        self._kinds: dict[type[Any], Callable[[Any, Any, int, str], Any]] = {
            VoteRequest: self._vote,
            BeginQuorumEpochRequest: self._begin_epoch,
            EndQuorumEpochRequest: self._end_epoch,
            FetchRequest: self._fetch,
            FetchSnapshotRequest: self._fetch_snapshot,
        }

    def answer(self, request: Any, version: int, listener: str) -> Any:
        """Return the response to a quorum request, or a `Pending` if it must wait.

        A request for another cluster or topic gets a top-level error.
        """
        cluster_id = self._quorum.nodes.cluster_id
        kind = type(request)
        if cluster_id and self._is_claim(request, cluster_id):
            self._quorum.halt_claimed(request.cluster_id or cluster_id)
            return _RESPONSES[kind](error_code=ErrorCode.INCONSISTENT_CLUSTER_ID)
        if cluster_id and request.cluster_id not in (None, cluster_id):
            return _RESPONSES[kind](error_code=ErrorCode.INCONSISTENT_CLUSTER_ID)
        asked = raft_messages.partition_of(request)
        if asked is None or not _is_valid(asked):
            return _RESPONSES[kind](error_code=ErrorCode.INVALID_REQUEST)
        answer = self._kinds[kind](request, asked, version, listener)
        return _RESPONSES[kind](error_code=ErrorCode.BROKER_NOT_AVAILABLE) if self._quorum.halted else answer

    def _is_claim(self, request: Any, cluster_id: str) -> bool:
        """Return whether a request shows that this node should be a member of the sender's cluster.

        This applies only to a node that formatted its own disk, and so may have started a new cluster by mistake.
        """
        quorum = self._quorum
        if not quorum.self_formatted or quorum.halted:
            return False
        alone = quorum.raft.alone
        just_founded = alone and quorum.epoch <= 1 and not self._was_fetched
        return self_formatted.is_claim(request, cluster_id, quorum.me, alone=alone, just_founded=just_founded)

    # --- elections ---------------------------------------------------------------------------------------------------

    def _vote(self, request: VoteRequest, asked: AskedVote, version: int, listener: str) -> VoteResponse:
        """Handle a Vote request: decide on the vote or pre-vote, store it, and return the response."""
        quorum = self._quorum
        raft = quorum.raft
        now_ms = self._now_ms()
        code = ErrorCode.NONE
        granted = False
        if asked.replica_epoch < quorum.epoch:
            code = ErrorCode.FENCED_LEADER_EPOCH
        elif not self._is_addressed_to_me(request.voter_id, asked.voter_directory_id):
            raft.observe_leader(asked.replica_epoch, leader_id=-1, endpoints=(), now_ms=now_ms)
            code = ErrorCode.INVALID_VOTER_KEY
        else:
            candidate = ReplicaKey(asked.replica_id, asked.replica_directory_id)
            end = LogEnd(asked.last_offset_epoch, asked.last_offset)
            granted = raft.vote(candidate, asked.replica_epoch, end, now_ms, pre_vote=asked.pre_vote)
        quorum.process_ready()
        leadership = quorum.leadership.as_reported_to(asked.replica_id)
        return raft_messages.vote_response(code, leadership, listener, version, granted=granted)

    def _begin_epoch(
        self, request: BeginQuorumEpochRequest, asked: BegunEpoch, version: int, listener: str
    ) -> BeginQuorumEpochResponse:
        """Handle a BeginQuorumEpoch request, in which a new leader announces itself."""
        quorum = self._quorum
        code = ErrorCode.NONE
        if asked.leader_epoch < quorum.epoch:
            code = ErrorCode.FENCED_LEADER_EPOCH
        else:
            endpoints = raft_messages.endpoints_of(request.leader_endpoints)
            quorum.raft.observe_leader(asked.leader_epoch, asked.leader_id, endpoints, self._now_ms())
            if not self._is_addressed_to_me(request.voter_id, asked.voter_directory_id):
                code = ErrorCode.INVALID_VOTER_KEY
        quorum.process_ready()
        leadership = quorum.leadership.as_reported_to(asked.leader_id, asked.leader_epoch)
        return raft_messages.begin_epoch_response(code, leadership, listener, version)

    def _end_epoch(
        self, request: EndQuorumEpochRequest, asked: EndedEpoch, version: int, listener: str
    ) -> EndQuorumEpochResponse:
        """Handle a leader's resignation by scheduling an election, in the order of its preferred successors."""
        quorum = self._quorum
        code = ErrorCode.NONE
        now_ms = self._now_ms()
        if asked.leader_epoch < quorum.epoch:
            code = ErrorCode.FENCED_LEADER_EPOCH
        else:
            endpoints = raft_messages.endpoints_of(request.leader_endpoints)
            quorum.raft.observe_leader(asked.leader_epoch, asked.leader_id, endpoints, now_ms)
            successors = [
                ReplicaKey(replica.candidate_id, replica.candidate_directory_id)
                for replica in asked.preferred_candidates
            ]
            successors = successors or [ReplicaKey(id, ZERO_UUID) for id in asked.preferred_successors]
            quorum.raft.on_end_epoch(asked.leader_id, successors, now_ms)
        quorum.process_ready()
        leadership = quorum.leadership.as_reported_to(asked.leader_id, asked.leader_epoch)
        return raft_messages.end_epoch_response(code, leadership, listener, version)

    def _is_addressed_to_me(self, id: int, directory_id: bytes) -> bool:
        """Return whether a request is addressed to this voter, and not to an earlier voter at the same address."""
        return id < 0 or ReplicaKey(id, directory_id).matches(self._quorum.me)

    # --- fetches -----------------------------------------------------------------------------------------------------

    def _fetch(self, request: FetchRequest, asked: FetchPartition, version: int, listener: str) -> Any:
        """Answer a Fetch request now, or return a `Pending` that waits for new records or a commit."""
        self._was_fetched = True
        answer = self._read(request, version, listener)
        progress = self._quorum.raft.progress
        if progress is not None and asked.current_leader_epoch == self._quorum.epoch:
            replica = progress.replica(ReplicaKey(_replica_id(request), asked.replica_directory_id))
            if replica is not None:  # record the contact here, because `_read` runs repeatedly for a waiting fetch
                replica.contact.record_request(self._now_ms())
        self._quorum.process_ready()  # this fetch may have advanced the high watermark
        if request.max_wait_ms <= 0 or self._is_worth_sending(request, answer):
            return answer
        waiting: Pending[FetchResponse] = Pending()
        delayed = _DelayedFetch(request, version, listener, self._now_ms() + request.max_wait_ms, waiting)
        waiting.on_abandoned = lambda: self.waiting.remove(delayed) if delayed in self.waiting else None
        self.waiting.append(delayed)
        self._quorum.process_ready()  # set the timer for this fetch's deadline
        return waiting

    def _read(self, request: FetchRequest, version: int, listener: str) -> FetchResponse:
        """Build the response to a Fetch request.

        If the replica's log matches this leader's, also record that the replica has everything below its fetch offset
        on disk.
        """
        quorum = self._quorum
        asked: FetchPartition = request.topics[0].partitions[0]
        replica_id = _replica_id(request)
        answer = PartitionData(0, high_watermark=NO_WATERMARK, records=b"")
        answer.error_code = self._quorum.leader_error(asked.current_leader_epoch)
        progress = quorum.raft.progress
        if not answer.error_code and progress is not None:
            try:
                self._fill(answer, asked, request.max_bytes)
            except (CorruptData, OSError) as error:
                log.error("the metadata log cannot be read: %s", error)
                answer.error_code = ErrorCode.KAFKA_STORAGE_ERROR
                return raft_messages.fetch_response(answer, quorum.leadership, listener, version)
            if answer.diverging_epoch.epoch < 0 and answer.snapshot_id.epoch < 0 and replica_id >= 0:
                key = ReplicaKey(replica_id, asked.replica_directory_id)
                quorum.raft.replica_fetched(key, asked.fetch_offset, self._now_ms())
                if key in self._readers:
                    self._reads_log(key, asked.fetch_offset)
            answer.log_start_offset = quorum.log.start_offset
            if progress.high_watermark is not None:
                answer.high_watermark = progress.high_watermark
        return raft_messages.fetch_response(answer, quorum.leadership.as_reported_to(replica_id), listener, version)

    def _fill(self, answer: PartitionData, asked: FetchPartition, max_bytes: int) -> None:
        """Fill in a Fetch response with records, a diverging epoch, or the id of a snapshot to download first."""
        quorum = self._quorum
        local = quorum.log
        newest = quorum.snapshot
        oldest = quorum.oldest
        offset = asked.fetch_offset
        epoch = asked.last_fetched_epoch
        if newest is not None and oldest is not None and newest.offset > 0:
            if epoch > newest.epoch and 0 < offset <= local.start_offset:
                # The replica needs the snapshot, but its log ends with uncommitted records of a newer epoch. Make it
                # truncate them first. Otherwise a Moldau replica would not accept the snapshot, and an Apache Kafka
                # replica would crash.
                answer.diverging_epoch = fetch.EpochEndOffset(newest.epoch, newest.offset)
                return
            outdated = offset < local.start_offset or (epoch < oldest.epoch and offset <= oldest.offset)
            if offset == 0 or outdated or (offset == oldest.offset == local.start_offset and epoch != oldest.epoch):
                answer.snapshot_id = fetch.SnapshotId(*newest)
                return
        if offset > 0:
            known, end = local.leader_epochs.end_offset_for(epoch, local.end_offset)
            if end < 0:
                known, end = quorum.log_end()
            if known != epoch or end < offset:
                answer.diverging_epoch = fetch.EpochEndOffset(known, end)
                return
        size = 0
        batches: list[bytes] = []
        for batch in local.batches(offset, local.written_offset):
            size += len(batch)
            if batches and size > max_bytes:
                break
            batches.append(batch)
        answer.records = b"".join(batches)

    def _is_worth_sending(self, request: FetchRequest, answer: FetchResponse) -> bool:
        """Return whether a Fetch response has news, so that it should be sent without waiting any longer."""
        partition: PartitionData = answer.responses[0].partitions[0]
        cut = partition.diverging_epoch.epoch >= 0 or partition.snapshot_id.epoch >= 0
        news = request.topics[0].partitions[0].high_watermark < partition.high_watermark
        return bool(partition.error_code or partition.records or cut or news)

    def _fetch_snapshot(
        self, request: FetchSnapshotRequest, asked: AskedSnapshot, version: int, listener: str
    ) -> FetchSnapshotResponse:
        """Return a piece of a snapshot, and remember that the replica is downloading this snapshot."""
        quorum = self._quorum
        answer = PartitionSnapshot(0, self._quorum.leader_error(asked.current_leader_epoch), unaligned_records=b"")
        id = SnapshotId(asked.snapshot_id.end_offset, asked.snapshot_id.epoch)
        if not answer.error_code:
            answer.error_code = self._fill_piece(answer, id, asked.position, request.max_bytes)
        if not answer.error_code:
            key = ReplicaKey(request.replica_id, asked.replica_directory_id)
            now_ms = self._now_ms()
            quorum.raft.on_replica_contact(key, now_ms)
            if key in self._readers or len(self._readers) < SNAPSHOT_READERS_MAX:
                self._readers[key] = _SnapshotReader(id, now_ms)
        leadership = quorum.leadership.as_reported_to(request.replica_id)
        return raft_messages.fetch_snapshot_response(answer, leadership, listener, version)

    def _fill_piece(self, answer: PartitionSnapshot, id: SnapshotId, position: int, max_bytes: int) -> ErrorCode:
        """Put up to `max_bytes` of the snapshot `id` into the response, and return the error code or NONE."""
        quorum = self._quorum
        if id.offset == 0:
            return ErrorCode.SNAPSHOT_NOT_FOUND
        try:
            piece, size = quorum.snapshots.read_piece(id, max(position, 0), max(max_bytes, 0))
        except FileNotFoundError:  # a newer snapshot has replaced it
            return ErrorCode.SNAPSHOT_NOT_FOUND
        except OSError as error:
            log.error("snapshot %s cannot be read: %s", id.file, error)
            return ErrorCode.KAFKA_STORAGE_ERROR
        if not 0 <= position < size:
            return ErrorCode.POSITION_OUT_OF_RANGE
        answer.snapshot_id = fetch_snapshot.SnapshotId(*id)
        answer.size = size
        answer.position = position
        answer.unaligned_records = piece
        return ErrorCode.NONE

    def _reads_log(self, key: ReplicaKey, offset: int) -> None:
        """Record the progress of a replica that has downloaded a snapshot and is now fetching the log.

        The downloaded snapshot stays in use until the replica reaches the offset of the newest snapshot.
        """
        newest = self._quorum.snapshot
        reader = self._readers[key]
        if newest is None or offset >= newest.offset:
            del self._readers[key]
        else:
            self._readers[key] = reader._replace(heard_ms=self._now_ms())

    def snapshots_in_use(self) -> set[SnapshotId]:
        """Return the snapshots that replicas are using to catch up.

        The caller must keep them and the log after them.
        """
        least_ms = self._now_ms() - SNAPSHOT_READER_TIMEOUT_MS
        self._readers = {key: reader for key, reader in self._readers.items() if reader.heard_ms > least_ms}
        return {reader.id for reader in self._readers.values()}

    # --- delayed fetches ---------------------------------------------------------------------------------------------

    @property
    def deadline_ms(self) -> int:
        return min((delayed.deadline_ms for delayed in self.waiting), default=NEVER_MS)

    def tick(self, now_ms: int) -> None:
        """Complete the fetches whose max wait is over."""
        if any(delayed.deadline_ms <= now_ms for delayed in self.waiting):
            self._wake(lambda delayed, _answer: delayed.deadline_ms <= now_ms)

    def complete_delayed_fetches(self) -> None:
        """Complete delayed fetches after a write, a commit or a loss of leadership."""
        if self.waiting:
            self._wake(lambda delayed, answer: self._is_worth_sending(delayed.request, answer))

    def _wake(self, is_ready: Callable[[_DelayedFetch, FetchResponse], bool]) -> None:
        """Build a fresh response for each waiting fetch, and send it if `is_ready` accepts it."""
        for delayed in list(self.waiting):
            if delayed in self.waiting:  # completing one fetch may have cancelled another
                answer = self._read(delayed.request, delayed.version, delayed.listener)
                if is_ready(delayed, answer):
                    self.waiting.remove(delayed)
                    delayed.answer.complete(answer)

    def _now_ms(self) -> int:
        return self._quorum.host.clock.monotonic_ms()


def _replica_id(request: FetchRequest) -> int:
    return request.replica_state.replica_id if request.replica_id < 0 else request.replica_id


def _is_valid(asked: AskedVote | BegunEpoch | EndedEpoch | FetchPartition | AskedSnapshot) -> bool:
    """Return whether the ids, epochs and offsets in a request's partition are possible."""
    if isinstance(asked, AskedVote):
        # A candidate has raised the epoch, so its log must end in an epoch before the request's. A pre-vote does not
        # raise the epoch, so the two epochs may then be equal.
        latest = asked.replica_epoch if asked.pre_vote else asked.replica_epoch - 1
        return asked.replica_id >= 0 and asked.last_offset >= 0 and 0 <= asked.last_offset_epoch <= latest
    if isinstance(asked, FetchPartition):
        return asked.fetch_offset >= 0 and asked.last_fetched_epoch >= 0
    return isinstance(asked, AskedSnapshot) or asked.leader_id >= 0


_RESPONSES: dict[type[Any], type[Any]] = {
    VoteRequest: VoteResponse,
    BeginQuorumEpochRequest: BeginQuorumEpochResponse,
    EndQuorumEpochRequest: EndQuorumEpochResponse,
    FetchRequest: FetchResponse,
    FetchSnapshotRequest: FetchSnapshotResponse,
}
