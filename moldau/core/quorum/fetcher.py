"""Fetches the metadata log from the leader, and discovers the leader if it is unknown.

One request is in flight at a time. The next request is sent only after the fetched records are synced, because the
leader assumes that everything below the fetch offset is durable.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from moldau.core.base.errors import CorruptData, ErrorCode
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.base.peer_contact import LONG_AGO_MS
from moldau.core.net.node_client import NodeAddress, RequestFailure
from moldau.core.protocol.batch import read_batches
from moldau.core.protocol.messages.add_raft_voter import AddRaftVoterRequest, AddRaftVoterResponse, Listener
from moldau.core.protocol.messages.fetch import PartitionData
from moldau.core.protocol.messages.fetch_snapshot import PartitionSnapshot
from moldau.core.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest, RemoveRaftVoterResponse
from moldau.core.protocol.messages.update_raft_voter import UpdateRaftVoterResponse
from moldau.core.quorum import raft_messages
from moldau.core.quorum.committed_offset import CommittedBatch
from moldau.core.quorum.raft import RaftRole
from moldau.core.quorum.replica import QuorumReplica
from moldau.core.quorum.snapshot import SnapshotId
from moldau.core.quorum.voters import DYNAMIC_VOTERS, Voter

log = logging.getLogger("moldau.quorum")

# The fetch's max wait, as in Kafka.
MAX_WAIT_MS = 500

# The minimum backoff after a failed fetch.
RETRY_MS = 50

# How often a controller warns that it has still not been accepted as a voter.
JOIN_WARNING_MS = 30_000


@dataclass(slots=True)
class _SnapshotDownload:
    id: SnapshotId
    content: bytearray = field(default_factory=bytearray)
    size: int = -1

    @property
    def is_whole(self) -> bool:
        return len(self.content) == self.size


class QuorumFetcher:
    """Keeps a follower's metadata log up to date. Call `poll` whenever the replica's state may have changed."""

    def __init__(self, quorum: QuorumReplica) -> None:
        self._quorum = quorum
        self._round = 0  # counts role changes, so that responses to requests from an earlier role can be ignored
        self._busy = False  # a request is in flight, a snapshot is being written, or a backoff runs
        self._failures = 0  # the number of consecutive failed requests
        self._snapshot: _SnapshotDownload | None = None
        self._update_due_ms = 0
        self._introduced = False  # whether this static voter has sent its endpoints to the current leader
        self._join_warning_due_ms: int | None = None  # None unless this controller is asking to become a voter
        self._join_problem = ""  # the leader's last reason for not adding this controller as a voter
        self._warnings = LogLimiter(log)
        self._verified = False  # whether the leader's log is known to have this replica's committed records
        self._anchor: CommittedBatch | None = None  # the batch being fetched for comparison with the leader's log
        self._sent_ms = LONG_AGO_MS  # when the last request was sent
        self._watermark = -1  # the leader's high watermark in the last response
        # When this replica was last up to date. It has every record that the leader had committed by then.
        self.up_to_date_ms = LONG_AGO_MS

    def role_changed(self) -> None:
        """Reset after a change of role, epoch or leader."""
        self._round += 1
        self._busy = False
        self._failures = 0
        self._snapshot = None
        self._update_due_ms = 0
        self._introduced = False
        self._verified = False
        self._anchor = None

    def back_off_after_write_failure(self) -> None:
        """Back off after a failed write: the disk may be full, and the leader would resend at once."""
        if not self._busy:
            self._busy = True
            self._quorum.host.after(self._quorum.config.fetch_timeout_ms // 2, partial(self._try_again, self._round))

    def poll(self) -> None:
        """Send the next request, if one is due."""
        quorum = self._quorum
        links = quorum.host.links
        fetches = quorum.raft.role in (RaftRole.FOLLOWER, RaftRole.UNATTACHED)
        if self._busy or links is None or quorum.retired or not fetches:
            return
        if quorum.log.offline or quorum.log.synced_offset < quorum.log.end_offset:
            return  # `on_synced` polls again
        address = self._address()
        if address is None:
            return
        if 0 <= self._watermark <= quorum.high_watermark:
            self.up_to_date_ms = self._sent_ms
        self._sent_ms = quorum.host.clock.monotonic_ms()
        self._watermark = -1
        self._busy = True
        request = self._request()
        timeout_ms = quorum.config.request_timeout_ms + MAX_WAIT_MS
        links.send(address, request, partial(self._on_response, self._round, address), timeout_ms, "metadata")

    def _address(self) -> NodeAddress | None:
        """Return the address for the next fetch.

        Use the leader if it is known. After failures, alternate between the leader and the other voters and bootstrap
        servers. Return None if no address is known.
        """
        quorum = self._quorum
        leader = quorum.address_of(quorum.raft.leader_endpoints)
        if leader is not None and self._failures % 2 == 0:
            return leader
        voters = [quorum.address_of(voter.endpoints) for voter in quorum.voters.voters if voter.key != quorum.me]
        others = [other for other in dict.fromkeys([*voters, *quorum.nodes.bootstrap]) if other not in (None, leader)]
        return others[self._failures // 2 % len(others)] if others else leader

    def _request(self) -> Any:
        """Build the next request: a snapshot download, a check of a new leader's log, a voter change or a fetch."""
        quorum = self._quorum
        epoch = quorum.epoch
        config = quorum.config
        cluster_id = quorum.nodes.cluster_id
        if self._snapshot is not None:
            id = self._snapshot.id
            position = len(self._snapshot.content)
            return raft_messages.fetch_snapshot_request(
                cluster_id, quorum.me, epoch, id, position, config.fetch_snapshot_max_bytes
            )
        self._anchor = None if self._verified else self._last_committed()
        if self._anchor is not None:
            # Send no replica id. Otherwise the leader would treat the fetch offset as the end of this replica's log.
            anonymous = quorum.me._replace(id=-1)
            before = self._anchor.before
            return raft_messages.fetch_request(cluster_id, anonymous, epoch, before, -1, -1, max_wait_ms=0, max_bytes=1)
        self._verified = True
        now_ms = quorum.host.clock.monotonic_ms()
        if quorum.raft.role is RaftRole.FOLLOWER and quorum.nodes.endpoints and now_ms >= self._update_due_ms:
            self._update_due_ms = now_ms + config.fetch_timeout_ms
            voter_request = self._voter_request(Voter(quorum.me, quorum.nodes.endpoints))
            if voter_request is not None:
                return voter_request
        return raft_messages.fetch_request(
            cluster_id,
            quorum.me,
            epoch,
            quorum.log_end(),
            quorum.log.start_offset,
            quorum.high_watermark,
            max_wait_ms=MAX_WAIT_MS,
            max_bytes=config.fetch_max_bytes,
        )

    def _last_committed(self) -> CommittedBatch | None:
        try:
            return self._quorum.committed.anchor()
        except (CorruptData, OSError) as error:
            log.error("the metadata log cannot be read: %s", error)
            return None

    def _voter_request(self, mine: Voter) -> Any | None:
        """Return this controller's next request to change the voter set, or None.

        The request is an UpdateRaftVoter, AddRaftVoter or RemoveRaftVoter.
        """
        quorum = self._quorum
        voters = quorum.voters
        cluster_id = quorum.nodes.cluster_id
        known = voters.find(mine.key.id)
        is_logged = voters.kraft_version >= DYNAMIC_VOTERS
        if quorum.raft.votes:
            self._join_warning_due_ms = None
            self._join_problem = ""
            is_known = known == mine if is_logged else self._introduced
            return None if is_known else raft_messages.update_voter_request(cluster_id, quorum.epoch, mine)
        if not is_logged or not quorum.config.auto_join:
            if is_logged and known is not None:
                self._warnings.warn(
                    "this controller does not vote, because its node id is registered with another disk: restart it "
                    "with controller.quorum.auto.join.enable=true to replace the old voter"
                )
            return None
        if not quorum.may_join():
            self._update_due_ms = 0  # check again before the next fetch
            return None
        self._warn_if_join_is_late()
        if known is not None:  # this node is still a voter under its old directory id, so remove that voter first
            return RemoveRaftVoterRequest(cluster_id, *known.key)
        listeners = [Listener(*endpoint) for endpoint in mine.endpoints]
        return AddRaftVoterRequest(cluster_id, quorum.config.request_timeout_ms, *mine.key, listeners, False)

    def _warn_if_join_is_late(self) -> None:
        """Warn periodically while this controller is not accepted as a voter.

        The first warning is delayed, because rejections are normal while the node catches up or another voter is added.
        """
        now_ms = self._quorum.host.clock.monotonic_ms()
        if self._join_warning_due_ms is not None:
            if now_ms < self._join_warning_due_ms:
                return
            log.warning(
                "this controller is still not a voter, so it cannot replace a failed one. Check that the other "
                "controllers can connect and log in to its controller listener. The leader's last response: %s",
                self._join_problem or "none",
            )
        self._join_warning_due_ms = now_ms + JOIN_WARNING_MS

    def _on_response(self, round: int, address: NodeAddress, response: Any) -> None:
        """Handle a response or failure, and back off after a failure. Responses from an earlier role are ignored."""
        if round != self._round:
            return
        quorum = self._quorum
        now_ms = quorum.host.clock.monotonic_ms()
        if isinstance(response, RequestFailure) or not self._take(response, address, now_ms):
            if response is RequestFailure.REFUSED and address == quorum.address_of(quorum.raft.leader_endpoints):
                quorum.raft.on_leader_exited(now_ms)
            self._failures += 1
            quorum.host.after(max(RETRY_MS, quorum.config.retry_backoff_ms), partial(self._try_again, round))
        elif round == self._round:
            self._failures = 0
            # After the last piece of a snapshot, send no request until the snapshot is stored.
            self._busy = self._snapshot is not None and self._snapshot.is_whole
        quorum.process_ready()

    def _try_again(self, round: int) -> None:
        """End the backoff and fetch again, unless the replica's role has changed meanwhile."""
        if round == self._round:
            self._busy = False
            self.poll()

    def _take(self, response: Any, address: NodeAddress, now_ms: int) -> bool:
        """Apply a response to the Raft state and the log. Return False if the fetcher should back off."""
        quorum = self._quorum
        raft = quorum.raft
        if isinstance(response, AddRaftVoterResponse | RemoveRaftVoterResponse):
            self._take_voter_change(response)
            return True
        if isinstance(response, UpdateRaftVoterResponse):
            self._take_voter_update(response, now_ms)
            return True
        leadership = None if response.error_code else raft_messages.leadership_of(response, quorum.nodes.listener)
        if leadership is None:
            if not self._failures:
                code = ErrorCode(response.error_code)
                log.warning("%s:%d rejects metadata fetches: %s", address.host, address.port, code.name)
            return False
        if not raft.observe_leader(*leadership, now_ms):
            if quorum.committed.offset:  # two leaders in one epoch mean that voters have lost their data
                quorum.halt_diverged(leadership.leader_id)
            return False
        partition = raft_messages.partition_of(response)
        if leadership.epoch != quorum.epoch or raft.role is not RaftRole.FOLLOWER:
            return False
        if not self._take_partition(partition, leadership.leader_id):
            return False
        raft.fetched(now_ms)
        return True

    def _take_voter_change(self, response: AddRaftVoterResponse | RemoveRaftVoterResponse) -> None:
        """Log and remember the leader's reason, if it has rejected a change of the voter set."""
        if response.error_code:
            self._join_problem = response.error_message or ErrorCode(response.error_code).name
            log.info("not a voter yet: %s", self._join_problem)

    def _take_voter_update(self, response: UpdateRaftVoterResponse, now_ms: int) -> None:
        """Record whether the leader has this voter's endpoints, and retry soon if the leader was busy."""
        # Ignore the leader that this response names, because the next fetch notices a change of leader.
        self._introduced = response.error_code in (ErrorCode.NONE, ErrorCode.UNSUPPORTED_VERSION)
        if response.error_code == ErrorCode.REQUEST_TIMED_OUT:  # the leader is busy with another change
            self._update_due_ms = now_ms + RETRY_MS

    def _take_partition(self, partition: Any, leader_id: int) -> bool:
        """Apply the records or the piece of a snapshot that the leader has sent. Return False if that fails."""
        try:
            if hasattr(partition, "unaligned_records"):
                self._take_snapshot(partition)
            elif partition.error_code:
                return False
            elif self._anchor is not None:
                self._compare(self._anchor, partition)
            else:
                self._take_records(partition)
                self._watermark = partition.high_watermark
        except (CorruptData, OSError) as error:
            if not self._failures:  # log only the first failure, because retries are frequent
                log.error("the metadata that node %d sent cannot be appended: %s", leader_id, error)
            self._snapshot = None
            return False
        return True

    def _compare(self, anchor: CommittedBatch, partition: PartitionData) -> None:
        """Halt this node if the leader's response shows that the leader lacks the committed batch `anchor`.

        If that batch is already part of the leader's snapshot, it cannot be compared. The leader is then accepted.
        """
        theirs = next(iter(read_batches(bytes(partition.records or b""), cut_tail=True)), None)
        same = theirs is not None and bytes(theirs.data()) == anchor.batch
        if same or partition.snapshot_id.end_offset > 0:
            self._verified = True
        elif theirs is None and partition.diverging_epoch.epoch < 0:
            raise CorruptData(f"the leader's response lacks the committed offset {anchor.before.offset}")
        else:
            self._quorum.halt_diverged(self._quorum.leader_id)

    def _take_records(self, partition: PartitionData) -> None:
        """Apply a Fetch response: truncate a diverging log, start a snapshot download, or append the records."""
        quorum = self._quorum
        diverging = partition.diverging_epoch
        snapshot = partition.snapshot_id
        if diverging.epoch >= 0:
            self._truncate(diverging.epoch, diverging.end_offset)
        elif snapshot.epoch >= 0 and snapshot.end_offset >= 0:
            if snapshot.end_offset < quorum.committed.offset:
                quorum.halt_diverged(quorum.leader_id)
            else:
                self._snapshot = _SnapshotDownload(SnapshotId(snapshot.end_offset, snapshot.epoch))
        else:
            if partition.records:
                quorum.append_fetched(bytes(partition.records))
            quorum.adopt_leader_watermark(partition.high_watermark)

    def _truncate(self, epoch: int, end_offset: int) -> None:
        """Truncate this log where it diverges from the leader's log, in which `epoch` ends at `end_offset`."""
        quorum = self._quorum
        local = quorum.log
        known, end = local.leader_epochs.end_offset_for(epoch, local.end_offset)
        if epoch > quorum.log_end().epoch:  # the leader has only a snapshot, whose epoch is newer than this log
            known = epoch
            end = local.end_offset
        at = min(end, end_offset) if known == epoch or end < 0 else end
        if at < quorum.committed.offset:
            quorum.halt_diverged(quorum.leader_id)
        elif at < local.end_offset:
            log.info("truncating the metadata log from offset %d to %d, to match the leader", local.end_offset, at)
            local.truncate_to(at)
            quorum.truncated()

    # --- FetchSnapshot, when the leader's log no longer has the missing offsets --------------------------------------

    def _take_snapshot(self, piece: PartitionSnapshot) -> None:
        """Add a downloaded piece to the leader's snapshot, and start storing the snapshot once it is complete."""
        download = self._snapshot
        if download is None:
            return
        id = SnapshotId(piece.snapshot_id.end_offset, piece.snapshot_id.epoch)
        if piece.error_code or id != download.id or piece.position != len(download.content):
            self._snapshot = None  # the leader has a newer snapshot, which the next fetch response will name
            return
        download.content += piece.unaligned_records
        download.size = piece.size
        if download.is_whole:
            whole = bytes(download.content)
            self._quorum.halt_if_ahead_of_recovery(id, whole)
            if self._quorum.halted:
                return
            self._quorum.host.worker.submit(
                partial(self._store, id, whole), partial(self._written, self._round, id, whole)
            )

    def _store(self, id: SnapshotId, content: bytes) -> None:
        """Verify a downloaded snapshot and write it, on the worker thread.

        Raise CorruptData if it is damaged, because it would break the next start. Raise OSError if the write fails.
        """
        for _ in read_batches(content):
            pass  # reading verifies the checksums
        self._quorum.snapshots.write(id, content)

    def _written(self, round: int, id: SnapshotId, content: bytes, _none: None, error: BaseException | None) -> None:
        """Install the leader's snapshot once it is on disk. If the write has failed, back off instead."""
        if round != self._round:
            return
        self._snapshot = None
        self._busy = False
        try:
            if error is not None:
                raise error
            self._quorum.install_snapshot(id, content)
        except (CorruptData, OSError) as problem:
            log.error("the leader's snapshot %s cannot be installed: %s", id.file, problem)
            self.back_off_after_write_failure()
        self._quorum.process_ready()
