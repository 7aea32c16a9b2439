"""The KRaft election and commit rules as a pure state machine, without disk, clock or network.

    UNATTACHED --time--> PROSPECTIVE --pre-votes--> CANDIDATE --votes--> LEADER --time, stop--> RESIGNED
         ^                    |  ^                      |                                           |
         +------- epoch ------+  +-- time -- FOLLOWER <-+-- another voter leads                     +--> UNATTACHED

A call may produce work for the caller. `take` returns that work, which must be done in this order:

1. Make the epoch, leader and vote in `election` durable.
2. Append a new leader's first batch, if `opening` is set.
3. Make the records below `high_watermark` visible.
4. Send the requests.

Invariants: a voter votes once per epoch and a leader needs a majority, so an epoch has at most one leader. A leader
never resumes its epoch after a restart: its last appends may be lost, and (epoch, offset) must identify one record
forever. The epoch and the high watermark never decrease.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from moldau.core.quorum.leader_state import NEVER, LeaderState
from moldau.core.quorum.quorum_state import NO_NODE, ElectionState
from moldau.core.quorum.recovery import recovered_between
from moldau.core.quorum.voters import ReplicaKey, Voter, VoterEndpoint, VoterSet

log = logging.getLogger("moldau.quorum")

NEVER_MS = 1 << 62

# After the leader's process exits, the voters become candidates one after another, this far apart.
SUCCESSION_MS = 100

# The minimum backoff after a lost election; it doubles with each further loss.
BACKOFF_MIN_MS = 50


class RaftRole(Enum):
    UNATTACHED = "unattached"  # the replica knows no leader
    PROSPECTIVE = "prospective"  # the replica asks whether it would be elected (KIP-996)
    CANDIDATE = "candidate"
    LEADER = "leader"
    FOLLOWER = "follower"
    RESIGNED = "resigned"  # the replica led this epoch, and must not lead it again


class LogEnd(NamedTuple):
    """The last epoch and end offset of a log. In an election, the greater value is the more up-to-date log."""

    epoch: int
    offset: int


class RaftTimeouts(NamedTuple):
    election_timeout_ms: int = 1000
    fetch_timeout_ms: int = 2000
    election_backoff_max_ms: int = 1000
    retry_backoff_ms: int = 20


class RaftRequestType(Enum):
    """The requests that voters send each other."""

    PRE_VOTE = "pre-vote"
    VOTE = "vote"
    BEGIN_EPOCH = "begin epoch"
    END_EPOCH = "end epoch"


_REQUEST_OF_ROLE = {
    RaftRole.PROSPECTIVE: RaftRequestType.PRE_VOTE,
    RaftRole.CANDIDATE: RaftRequestType.VOTE,
    RaftRole.LEADER: RaftRequestType.BEGIN_EPOCH,
    RaftRole.RESIGNED: RaftRequestType.END_EPOCH,
}


class RaftRequest(NamedTuple):
    """A request to send. Report its outcome with `on_vote_response`, `on_epoch_response` or `on_request_failed`."""

    ask: RaftRequestType
    to: Voter
    epoch: int
    successors: tuple[ReplicaKey, ...] = ()


@dataclass(slots=True)
class RaftActions:
    """The I/O that the caller of `Raft` must perform, in the order of the fields."""

    election: ElectionState | None = None
    # If set, the caller must append a LeaderChange batch. The value lists the voters that voted for this leader.
    opening: tuple[int, ...] | None = None
    high_watermark: int | None = None
    moved: bool = False  # the role, epoch or leader changed
    sending: list[RaftRequest] = field(default_factory=list)


class Raft:
    """The Raft state machine of one replica. `random(n)` must return a number in `range(n)`."""

    def __init__(
        self,
        me: ReplicaKey,
        voters: VoterSet,
        election: ElectionState,
        log_end: Callable[[], LogEnd],
        random: Callable[[int], int],
        timing: RaftTimeouts,
        endpoints: tuple[VoterEndpoint, ...] = (),
    ) -> None:
        self.me = me
        self.voters = voters  # the latest voter set, committed or not
        self.votes = voters.includes(me)
        self.alone = voters.is_alone(me)  # there is no other voter
        # Whether this replica may become a candidate. A voter that is being removed may do so until its removal is
        # committed, because its log may be the only one with the removal record. Its own vote does not count then.
        self.may_be_candidate = self.votes
        self.election = election
        self.role = RaftRole.UNATTACHED
        self.high_watermark = 0
        self.endpoints = endpoints  # where this node's controller listens
        self.leader_endpoints: tuple[VoterEndpoint, ...] = ()
        self.progress: LeaderState | None = None  # set while this replica leads
        # A replica with an empty log waits this long for all voters before its first election. The reason is that a
        # majority may have lost their disks. A missing voter may then have the only copy of the metadata.
        self.first_wait_ms = 0
        self._first_wait_ends_ms = NEVER_MS
        self._log_end = log_end
        self._random = random
        self._timing = timing
        self._ready = RaftActions()
        self._deadline_ms = NEVER_MS
        self._heard_ms = NEVER  # when this epoch's leader last responded to a fetch
        self._leader_left = False  # the leader has resigned or exited, so no pre-vote is needed
        self._losses = 0
        self._granted: set[int] = set()
        self._rejected: set[int] = set()
        self._asked: set[int] = set()
        self._retry_ms: dict[int, int] = {}
        self._successors: tuple[ReplicaKey, ...] = ()

    @property
    def epoch(self) -> int:
        return self.election.epoch

    @property
    def leader_id(self) -> int:
        """The id of this epoch's leader, or -1. It stays set after a resignation, because an epoch has one leader."""
        return self.election.leader_id

    def take(self) -> RaftActions:
        """Return and clear the pending work."""
        ready = self._ready
        self._ready = RaftActions()
        return ready

    # --- time --------------------------------------------------------------------------------------------------------

    def start(self, now_ms: int) -> None:
        """Resume from the stored election state. A sole voter becomes the leader of a new epoch at once."""
        election = self.election
        end = self._log_end()
        if self.alone:
            self.election = election._replace(epoch=max(election.epoch, end.epoch))
            self._become_candidate(now_ms)
        elif election.epoch < end.epoch:
            self._become_unattached(end.epoch, now_ms)
        elif election.leader_id == self.me.id:
            self._resign(now_ms)
        else:
            # Do not continue as a candidate. The votes were granted for the log as it was before the restart, and the
            # log may be shorter now.
            leader = self.voters.find(election.leader_id)
            if leader is not None and leader.endpoints:
                self._become_follower(election.epoch, leader.key.id, leader.endpoints, now_ms)
            else:
                self._reset_election_timer(now_ms)

    @property
    def deadline_ms(self) -> int:
        """The time at which `tick` must be called next."""
        if self.role is RaftRole.LEADER:
            return NEVER_MS if self.alone else min(self._quorum_lost_ms, self._next_retry_ms)
        if self.role is RaftRole.FOLLOWER or self.role is RaftRole.UNATTACHED:
            return self._deadline_ms if self.may_be_candidate else NEVER_MS
        return min(self._deadline_ms, self._next_retry_ms)

    @property
    def _next_retry_ms(self) -> int:
        return min(self._retry_ms.values(), default=NEVER_MS)

    @property
    def _quorum_lost_ms(self) -> int:
        """The time at which this leader must resign if no majority has fetched by then."""
        if self.progress is None or self.alone:
            return NEVER_MS
        return self.progress.quorum_heard_ms + self._timing.fetch_timeout_ms * 3 // 2

    def tick(self, now_ms: int) -> None:
        """Handle expired timers."""
        if self.role is RaftRole.LEADER:
            if now_ms >= self._quorum_lost_ms:
                log.warning("a majority of the voters has stopped fetching: resigning from epoch %d", self.epoch)
                self.resign(now_ms)
        elif now_ms >= self._deadline_ms:
            self._on_timeout(now_ms)
        self._send_again(now_ms)

    def _on_timeout(self, now_ms: int) -> None:
        """Change the role after the election or fetch timeout has expired, usually by starting an election."""
        if self.role is RaftRole.RESIGNED:
            self._become_unattached(self.epoch + 1, now_ms)
        elif not self.may_be_candidate or self._has_missed_recovery:
            self._deadline_ms = NEVER_MS
        elif self.role is RaftRole.PROSPECTIVE:
            self._lose_pre_vote(now_ms)
        elif self._leader_left and not self._needs_all_voters:
            self._become_candidate(now_ms)
        else:
            self._become_prospective(now_ms)

    @property
    def _has_missed_recovery(self) -> bool:
        """Whether a forced recovery of the quorum happened after this log's last record.

        The voter set in this log is then obsolete.
        """
        return recovered_between(self._log_end().epoch, self.epoch)

    def _send_again(self, now_ms: int) -> None:
        """Resend the requests to voters whose retry time has come."""
        due = [id for id, retry_ms in self._retry_ms.items() if retry_ms <= now_ms]
        for id in due:
            del self._retry_ms[id]
            voter = self.voters.find(id)
            if voter is not None:
                self._send(voter)

    def _reset_election_timer(self, now_ms: int) -> None:
        """Start a randomized election timeout, so that two candidates rarely run at once."""
        timeout_ms = self._timing.election_timeout_ms
        self._deadline_ms = now_ms + timeout_ms + self._random(max(timeout_ms, 1))

    # --- transitions -------------------------------------------------------------------------------------------------

    def _enter(self, role: RaftRole, election: ElectionState) -> None:
        """Switch to `role` with this election state, and drop the pending work of the previous role."""
        if election != self.election:
            self.election = self._ready.election = election
        self.role = role
        self.progress = None
        self._ready.moved = True
        self._ready.opening = None
        self._ready.sending = []
        self._asked.clear()
        self._retry_ms.clear()

    def _become_unattached(self, epoch: int, now_ms: int) -> None:
        """Enter `epoch` without a known leader, and make sure that an election timer is running."""
        keeps_time = (
            self.role in (RaftRole.UNATTACHED, RaftRole.CANDIDATE, RaftRole.RESIGNED) and self._deadline_ms < NEVER_MS
        )
        self._enter(RaftRole.UNATTACHED, self.election if epoch == self.epoch else ElectionState(epoch))
        self.leader_endpoints = ()
        self._leader_left = False
        if not keeps_time or self._deadline_ms <= now_ms:
            self._reset_election_timer(now_ms)

    def _become_follower(self, epoch: int, leader_id: int, endpoints: tuple[VoterEndpoint, ...], now_ms: int) -> None:
        if epoch == self.epoch:
            election = self.election._replace(leader_id=leader_id)  # keep this epoch's vote
        else:
            election = ElectionState(epoch, leader_id)
        self._enter(RaftRole.FOLLOWER, election)
        self.leader_endpoints = endpoints
        self._heard_ms = NEVER
        self._leader_left = False
        self._losses = 0
        self._deadline_ms = now_ms + self._timing.fetch_timeout_ms

    def _become_prospective(self, now_ms: int) -> None:
        """Start a pre-vote. It keeps a node that cannot win an election from disrupting the quorum."""
        if self.alone:
            self._become_candidate(now_ms)
            return
        self._enter(RaftRole.PROSPECTIVE, self.election)
        self._reset_election_timer(now_ms)
        self._request_votes(now_ms)

    def _lose_pre_vote(self, now_ms: int) -> None:
        """Give up the pre-vote. Follow the known leader again, or wait for the next election if there is none."""
        if self.leader_id not in (NO_NODE, self.me.id) and self.leader_endpoints:
            self._become_follower(self.epoch, self.leader_id, self.leader_endpoints, now_ms)
        else:
            self._enter(RaftRole.UNATTACHED, self.election)
            self._reset_election_timer(now_ms)

    def _become_candidate(self, now_ms: int) -> None:
        """Start an election in the next epoch. A sole voter wins it at once."""
        if self.alone:
            self.election = ElectionState(self.epoch + 1)
            self._granted = {self.me.id}
            self._become_leader(now_ms)
            return
        self._leader_left = False
        self.leader_endpoints = ()
        candidate = ElectionState(self.epoch + 1, voted_id=self.me.id, voted_directory_id=self.me.directory_id)
        self._enter(RaftRole.CANDIDATE, candidate)
        self._request_votes(now_ms)

    def _request_votes(self, now_ms: int) -> None:
        self._granted, self._rejected = {self.me.id}, set()  # this replica's own vote counts only if it is a voter
        if self.role is RaftRole.CANDIDATE:
            self._reset_election_timer(now_ms)
        for voter in self.voters.voters:
            self._send(voter)

    def _become_leader(self, now_ms: int) -> None:
        granted = tuple(sorted(self._granted))
        self._enter(RaftRole.LEADER, ElectionState(self.epoch, self.me.id))
        self._ready.election = self.election
        self._ready.opening = granted
        self.leader_endpoints = self.endpoints
        self._losses = 0
        self.progress = LeaderState(self.me, self._log_end().offset, now_ms)
        for voter in self.voters.voters:
            self._send(voter)

    def resign(self, now_ms: int) -> None:
        """Step down, and ask the others to elect a successor, preferring the longest log."""
        if self.role is RaftRole.LEADER and self.progress is not None and not self.alone:
            self._successors = tuple(self.progress.successors_by_log_end(self.voters))
            self._resign(now_ms)

    def _resign(self, now_ms: int) -> None:
        self._enter(RaftRole.RESIGNED, self.election)
        self._reset_election_timer(now_ms)
        for voter in self.voters.voters:
            self._send(voter)

    # --- requests to other voters, and their responses ---------------------------------------------------------------

    def _send(self, voter: Voter) -> None:
        """Send this role's request to a voter, unless it is in flight or already has a response."""
        id = voter.key.id
        ask = _REQUEST_OF_ROLE.get(self.role)
        if ask is None or id == self.me.id or id in self._asked:
            return
        if self.role in (RaftRole.PROSPECTIVE, RaftRole.CANDIDATE) and id in self._granted | self._rejected:
            return
        self._asked.add(id)
        successors = self._successors if ask is RaftRequestType.END_EPOCH else ()
        self._ready.sending.append(RaftRequest(ask, voter, self.epoch, successors))

    def on_request_failed(self, sent: RaftRequest, now_ms: int, *, knows: bool = True) -> None:
        """Schedule a retry of a failed request.

        `knows` is False if the voter does not support the request's version. An unsupported pre-vote is not retried:
        this replica becomes a candidate at once.
        """
        if not self._is_current(sent):
            return
        self._asked.discard(sent.to.key.id)
        if not knows and sent.ask is RaftRequestType.PRE_VOTE:
            self._become_candidate(now_ms)  # Kafka before 4.0 has no pre-vote
        else:
            self._retry_ms[sent.to.key.id] = now_ms + self._timing.retry_backoff_ms

    def on_vote_response(self, sent: RaftRequest, now_ms: int, *, granted: bool) -> None:
        """Count a vote or pre-vote, and change the role once the outcome is decided.

        The caller must first pass the response's epoch and leader to `observe_leader`.
        """
        if not self._is_current(sent) or self.role not in (RaftRole.PROSPECTIVE, RaftRole.CANDIDATE):
            return
        (self._granted if granted else self._rejected).add(sent.to.key.id)
        if not granted:
            # Restart the wait before the first election. The voter that said no may have metadata that this replica
            # lacks.
            self._first_wait_ends_ms = NEVER_MS
        if self.voters.is_majority(self._granted):
            if self.role is RaftRole.CANDIDATE:
                self._become_leader(now_ms)
            elif not self._waits_for_voters(now_ms):
                self._become_candidate(now_ms)
        elif len(self._rejected & set(self.voters.ids)) > len(self.voters.voters) - self.voters.majority:
            if self.role is RaftRole.CANDIDATE:
                self._back_off(now_ms)
            else:
                self._lose_pre_vote(now_ms)

    @property
    def _needs_all_voters(self) -> bool:
        """Whether this is the first election with an empty log, which waits for all voters and not just a majority."""
        return self.first_wait_ms > 0 and self._log_end().offset == 0

    def _waits_for_voters(self, now_ms: int) -> bool:
        """Return whether the first election must still wait for missing voters, although a majority has agreed."""
        missing = ", ".join(str(id) for id in self.voters.ids if id not in self._granted)
        if not missing or not self._needs_all_voters:
            return False
        if self._rejected:
            return True
        if self._first_wait_ends_ms == NEVER_MS:
            self._first_wait_ends_ms = now_ms + self.first_wait_ms
            log.info("the first election waits up to %d ms for voters %s", self.first_wait_ms, missing)
        if now_ms < self._first_wait_ends_ms:
            return True
        log.warning(
            "holding the first election without voters %s, which did not answer in %d ms. This starts a new, empty "
            "cluster. If the cluster existed before, stop this node: its disk is lost or not mounted",
            missing,
            self.first_wait_ms,
        )
        return False

    def _back_off(self, now_ms: int) -> None:
        """After a lost election, wait a random and growing time before the next."""
        most_ms = max(min(BACKOFF_MIN_MS << min(self._losses, 20), self._timing.election_backoff_max_ms), 1)
        self._losses += 1
        self._deadline_ms = min(self._deadline_ms, now_ms + BACKOFF_MIN_MS + self._random(most_ms))

    def on_epoch_response(self, sent: RaftRequest, now_ms: int) -> None:
        """Handle a voter's response to BeginQuorumEpoch or EndQuorumEpoch."""
        if self._is_current(sent) and self.role is RaftRole.LEADER:
            # Plan to send BeginQuorumEpoch again. Each fetch from the voter postpones this.
            self._asked.discard(sent.to.key.id)
            self._retry_ms[sent.to.key.id] = now_ms + self._timing.fetch_timeout_ms // 2

    def _is_current(self, sent: RaftRequest) -> bool:
        """Return whether a request was sent in the current epoch and role. Only then does its outcome matter."""
        return sent.epoch == self.epoch and _REQUEST_OF_ROLE.get(self.role) is sent.ask

    # --- messages from other replicas --------------------------------------------------------------------------------

    def observe_leader(self, epoch: int, leader_id: int, endpoints: Sequence[VoterEndpoint], now_ms: int) -> bool:
        """Adopt the epoch and leader that another replica reports. `leader_id` is -1 if it knows no leader.

        Return False if a different node is already known to lead that epoch.
        """
        if epoch < self.epoch:
            return True
        if leader_id == self.me.id and (epoch > self.epoch or self.role not in (RaftRole.LEADER, RaftRole.RESIGNED)):
            if epoch > self.epoch:  # this node led that epoch, but has lost its data since
                self._become_unattached(epoch, now_ms)
            return True
        voter = self.voters.find(leader_id)
        where = tuple(endpoints) or (voter.endpoints if voter is not None else ())
        if epoch > self.epoch:
            if leader_id >= 0 and where:
                self._become_follower(epoch, leader_id, where, now_ms)
            else:
                self._become_unattached(epoch, now_ms)
        elif leader_id >= 0:
            if self.leader_id not in (NO_NODE, leader_id):
                log.error("node %d claims to lead epoch %d, but node %d leads it", leader_id, epoch, self.leader_id)
                return False
            knows_nobody = self.role is not RaftRole.PROSPECTIVE or self.leader_id == NO_NODE
            if self.role is RaftRole.FOLLOWER:
                if len(where) > len(self.leader_endpoints):
                    self.leader_endpoints = where
            elif leader_id != self.me.id and where and knows_nobody:
                self._become_follower(epoch, leader_id, where, now_ms)
        return True

    def vote(self, candidate: ReplicaKey, epoch: int, end: LogEnd, now_ms: int, *, pre_vote: bool) -> bool:
        """Decide whether to grant a vote or pre-vote, and record a granted vote. `epoch` must not be outdated."""
        if epoch > self.epoch:
            self._become_unattached(epoch, now_ms)
        up_to_date = end >= self._log_end()
        if pre_vote:
            return up_to_date and not self._leader_is_alive(now_ms)
        if self.role not in (RaftRole.UNATTACHED, RaftRole.PROSPECTIVE):
            return False
        if self.election.voted_id != NO_NODE:
            return ReplicaKey(self.election.voted_id, self.election.voted_directory_id).matches(candidate)
        if self.leader_id != NO_NODE or not up_to_date:
            return False
        voted = self.election._replace(voted_id=candidate.id, voted_directory_id=candidate.directory_id)
        self.election = self._ready.election = voted
        self._reset_election_timer(now_ms)  # give the candidate time to win
        return True

    def _leader_is_alive(self, now_ms: int) -> bool:
        """Return whether this node is the leader, or has recently heard from the leader.

        A healthy leader answers every fetch within 500 ms.
        """
        if self.role is RaftRole.FOLLOWER:
            return self._heard_ms != NEVER and now_ms - self._heard_ms < self._timing.fetch_timeout_ms // 2
        return self.role is RaftRole.LEADER

    def on_end_epoch(self, leader_id: int, successors: Sequence[ReplicaKey], now_ms: int) -> None:
        """Schedule an election because the leader has resigned. Replicas earlier in `successors` start sooner."""
        if self.role is not RaftRole.FOLLOWER or self.leader_id != leader_id:
            return
        place = next((place for place, key in enumerate(successors) if key.matches(self.me)), len(successors))
        self._heard_ms = NEVER
        self._leader_left = True
        most_ms = self._timing.election_backoff_max_ms
        wait_ms = 0 if place == 0 else min(most_ms, most_ms >> max(len(successors) - place, 0))
        self._deadline_ms = min(self._deadline_ms, now_ms + wait_ms)

    # --- following ---------------------------------------------------------------------------------------------------

    def fetched(self, now_ms: int) -> None:
        """Restart the fetch timeout, because the leader has responded to a fetch."""
        if self.role is RaftRole.FOLLOWER:
            self._heard_ms = now_ms
            self._leader_left = False
            self._deadline_ms = now_ms + self._timing.fetch_timeout_ms

    def on_leader_exited(self, now_ms: int) -> None:
        """Schedule an early election, because the leader has exited. A refused connection is the sign of that exit.

        The other voters notice the exit too, so no pre-vote is needed. They become candidates one after another, to
        avoid a split vote.

        Do nothing if this replica has never reached the leader, because the replica's own configuration may then be
        wrong.
        """
        if self.role is not RaftRole.FOLLOWER or self._heard_ms == NEVER or not self.may_be_candidate:
            return
        self._leader_left = True
        self._heard_ms = NEVER
        earlier = [id for id in self.voters.ids if id < self.me.id and id != self.leader_id]
        wait_ms = len(earlier) * SUCCESSION_MS + self._random(SUCCESSION_MS // 2)
        self._deadline_ms = min(self._deadline_ms, now_ms + wait_ms)

    def advance_high_watermark(self, offset: int) -> None:
        """Raise the high watermark to `offset`, which must be committed and present in this log."""
        if offset > self.high_watermark:
            self.high_watermark = self._ready.high_watermark = offset

    def set_voters(self, voters: VoterSet, now_ms: int, *, stands: bool) -> None:
        """Switch to a new voter set. `stands` tells whether this replica may become a candidate.

        A leader restarts its timers, so that new voters have time to fetch.
        """
        if voters != self.voters and self.progress is not None:
            self.progress.quorum_heard_ms = now_ms
            for id in set(voters.ids) - set(self.voters.ids):
                self._retry_ms[id] = now_ms + self._timing.fetch_timeout_ms // 2
        if stands and not self.may_be_candidate and self._deadline_ms == NEVER_MS:
            self._reset_election_timer(now_ms)  # a replica that could not be a candidate had no timer
        self.voters = voters
        self.may_be_candidate = stands
        self.votes, self.alone = voters.includes(self.me), voters.is_alone(self.me)

    # --- leading -----------------------------------------------------------------------------------------------------

    def synced(self, end_offset: int) -> None:
        """Note that the leader's own log is durable below `end_offset`. Commit the records now held by a majority."""
        if self.progress is not None:
            self.progress.me.end_offset = end_offset
            self._maybe_commit(self.progress)

    def replica_fetched(self, key: ReplicaKey, offset: int, now_ms: int) -> None:
        """Note that a replica has all records below `offset`. Commit the records now held by a majority."""
        if self.progress is not None:
            self.progress.fetched(key, offset, self._log_end().offset, now_ms)
            self.on_replica_contact(key, now_ms)
            self._maybe_commit(self.progress)

    def on_replica_contact(self, key: ReplicaKey, now_ms: int) -> None:
        """Record that a replica has contacted this leader, and postpone announcing the epoch to it again."""
        if self.progress is not None:
            self.progress.record_contact(key, self.voters, now_ms)
            if key.id in self._retry_ms and self.voters.includes(key):
                self._retry_ms[key.id] = now_ms + self._timing.fetch_timeout_ms // 2

    def _maybe_commit(self, progress: LeaderState) -> None:
        """Advance the high watermark if a majority of the voters now has more of the log."""
        agreed = progress.update_high_watermark_alone() if self.alone else progress.update_high_watermark(self.voters)
        if agreed and progress.high_watermark is not None:
            self.advance_high_watermark(progress.high_watermark)
