"""KRaft as a pure step: who leads the metadata log. No disk, clock or network; the driver carries out what it says.

    UNATTACHED --time--> PROSPECTIVE --pre-votes--> CANDIDATE --votes--> LEADER --time, stop--> RESIGNED
         ^                    |  ^                      |                                           |
         +------- epoch ------+  +-- time -- FOLLOWER <-+-- somebody else leads                     +--> UNATTACHED

Every call may leave work, which `take` gives. It is to be done in this order, as every voter must:

    1. make `election` durable     2. append `opening`     3. let others see up to `high_watermark`     4. send

Invariants: a voter has one vote in an epoch, and leads an epoch only with a majority's votes: so each has one leader.
A leader never leads its epoch again after a restart: what it had appended may be lost, and an epoch and an offset name
one record for ever. The epoch never goes back, and neither does the high watermark (`progress.py`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from moldau.core.quorum.election import NOBODY, ElectionState
from moldau.core.quorum.progress import NEVER, Progress
from moldau.core.quorum.voters import ReplicaKey, Voter, VoterEndpoint, VoterSet

log = logging.getLogger("moldau.quorum")

NEVER_MS = 1 << 62

# When a leader's process is gone, its voters stand for election one after the other, this far apart.
SUCCESSION_MS = 100

# A candidate that lost waits for at least this long, and for twice as long after each further loss.
BACKOFF_MIN_MS = 50


class Role(Enum):
    """What a replica is in its epoch."""

    UNATTACHED = "unattached"  # it knows no leader
    PROSPECTIVE = "prospective"  # it asks whether it would be elected (KIP-996)
    CANDIDATE = "candidate"
    LEADER = "leader"
    FOLLOWER = "follower"
    RESIGNED = "resigned"  # it led this epoch, and must not lead it again


class LogEnd(NamedTuple):
    """Where a log ends. The greater of two has everything that can be committed in the other."""

    epoch: int
    offset: int


class Timing(NamedTuple):
    """How long replicas wait for each other."""

    election_timeout_ms: int = 1000
    fetch_timeout_ms: int = 2000
    election_backoff_max_ms: int = 1000
    retry_backoff_ms: int = 20


class Ask(Enum):
    """What one voter asks of another."""

    PRE_VOTE = "pre-vote"
    VOTE = "vote"
    BEGIN_EPOCH = "begin epoch"
    END_EPOCH = "end epoch"


class Sending(NamedTuple):
    """One request to send. Its outcome comes back by `voted`, `acknowledged` or `unanswered`."""

    ask: Ask
    to: Voter
    epoch: int
    successors: tuple[ReplicaKey, ...] = ()


@dataclass(slots=True)
class Ready:
    """What to do now, in the order of the fields."""

    election: ElectionState | None = None
    opening: tuple[int, ...] | None = None  # append the batch that opens the epoch; who voted for it
    high_watermark: int | None = None
    moved: bool = False  # another role, epoch or leader than before
    sending: list[Sending] = field(default_factory=list)


class Raft:
    """One replica's state. `log_end` says where its log ends; `random(n)` gives one of 0 to n - 1."""

    __slots__ = (
        "_asked",
        "_deadline_ms",
        "_first_wait_ends_ms",
        "_granted",
        "_heard_ms",
        "_leader_left",
        "_log_end",
        "_losses",
        "_random",
        "_ready",
        "_rejected",
        "_retry_ms",
        "_successors",
        "_timing",
        "alone",
        "election",
        "endpoints",
        "first_wait_ms",
        "high_watermark",
        "leader_endpoints",
        "me",
        "progress",
        "role",
        "stands",
        "voters",
        "votes",
    )

    def __init__(
        self,
        me: ReplicaKey,
        voters: VoterSet,
        election: ElectionState,
        log_end: Callable[[], LogEnd],
        random: Callable[[int], int],
        timing: Timing,
        endpoints: tuple[VoterEndpoint, ...] = (),
    ) -> None:
        self.me = me
        self.voters = voters  # the newest ones, committed or not
        self.votes = voters.includes(me)
        self.alone = voters.is_alone(me)  # there is no other voter
        # Whether this replica stands for election. One that is being removed may still be needed: only its log may have
        # the record that says so. It does not vote for itself then.
        self.stands = self.votes
        self.election = election
        self.role = Role.UNATTACHED
        self.high_watermark = 0
        self.endpoints = endpoints  # where this node's controller listens
        self.leader_endpoints: tuple[VoterEndpoint, ...] = ()
        self.progress: Progress | None = None  # of the replicas, while this one leads
        # With an empty log this replica waits so long for all voters: a majority may have lost their disks.
        self.first_wait_ms = 0
        self._first_wait_ends_ms = NEVER_MS
        self._log_end = log_end
        self._random = random
        self._timing = timing
        self._ready = Ready()
        self._deadline_ms = NEVER_MS
        self._heard_ms = NEVER  # when the leader of this epoch last answered a fetch
        self._leader_left = False  # it resigned, or its process is gone: no pre-vote is needed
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
        """Who leads this epoch, or -1. A leader that resigned is still named: nobody else can lead its epoch."""
        return self.election.leader_id

    def take(self) -> Ready:
        """What is to be done since the last call."""
        ready, self._ready = self._ready, Ready()
        return ready

    # --- time --------------------------------------------------------------------------------------------------------

    def start(self, now_ms: int) -> None:
        """Go on from what is stored. A lone voter leads a new epoch at once."""
        election, end = self.election, self._log_end()
        if self.alone:
            self.election = election._replace(epoch=max(election.epoch, end.epoch))
            self._stand(now_ms)
        elif election.epoch < end.epoch:
            self._unattached(end.epoch, now_ms)
        elif election.leader_id == self.me.id:
            self._resign(now_ms)
        else:
            # A candidate does not go on: it was voted for with a log of which the last part may be lost.
            leader = self.voters.find(election.leader_id)
            if leader is not None and leader.endpoints:
                self._follow(election.epoch, leader.key.id, leader.endpoints, now_ms)
            else:
                self._restart_clock(now_ms)

    @property
    def deadline_ms(self) -> int:
        """When `tick` has something to do, if nothing else happens before."""
        if self.role is Role.LEADER:
            return NEVER_MS if self.alone else min(self._quorum_lost_ms, self._next_retry_ms)
        if self.role is Role.FOLLOWER or self.role is Role.UNATTACHED:
            return self._deadline_ms if self.stands else NEVER_MS
        return min(self._deadline_ms, self._next_retry_ms)

    @property
    def _next_retry_ms(self) -> int:
        return min(self._retry_ms.values(), default=NEVER_MS)

    @property
    def _quorum_lost_ms(self) -> int:
        if self.progress is None or self.alone:
            return NEVER_MS
        return self.progress.quorum_heard_ms + self._timing.fetch_timeout_ms * 3 // 2

    def tick(self, now_ms: int) -> None:
        """Time went by."""
        if self.role is Role.LEADER:
            if now_ms >= self._quorum_lost_ms:
                log.warning("a majority of the voters does not follow: resigning from epoch %d", self.epoch)
                self.resign(now_ms)
        elif now_ms >= self._deadline_ms:
            self._time_is_up(now_ms)
        self._send_again(now_ms)

    def _time_is_up(self, now_ms: int) -> None:
        if self.role is Role.RESIGNED:
            self._unattached(self.epoch + 1, now_ms)
        elif not self.stands:
            self._deadline_ms = NEVER_MS
        elif self.role is Role.PROSPECTIVE:
            self._lose_pre_vote(now_ms)
        elif self._leader_left and not self._needs_all_voters:
            self._stand(now_ms)
        else:
            self._prospect(now_ms)

    def _send_again(self, now_ms: int) -> None:
        due = [id for id, retry_ms in self._retry_ms.items() if retry_ms <= now_ms]
        for id in due:
            del self._retry_ms[id]
            voter = self.voters.find(id)
            if voter is not None:
                self._send(voter)

    def _restart_clock(self, now_ms: int) -> None:
        """An election timeout, never the same one twice: so two candidates seldom stand at once."""
        timeout_ms = self._timing.election_timeout_ms
        self._deadline_ms = now_ms + timeout_ms + self._random(max(timeout_ms, 1))

    # --- transitions -------------------------------------------------------------------------------------------------

    def _enter(self, role: Role, election: ElectionState) -> None:
        if election != self.election:
            self.election = self._ready.election = election
        self.role = role
        self.progress = None
        self._ready.moved = True
        self._ready.opening = None
        self._ready.sending = []
        self._asked.clear()
        self._retry_ms.clear()

    def _unattached(self, epoch: int, now_ms: int) -> None:
        """No leader is known in this epoch."""
        keeps_time = self.role in (Role.UNATTACHED, Role.CANDIDATE, Role.RESIGNED) and self._deadline_ms < NEVER_MS
        self._enter(Role.UNATTACHED, self.election if epoch == self.epoch else ElectionState(epoch))
        self.leader_endpoints = ()
        self._leader_left = False
        if not keeps_time or self._deadline_ms <= now_ms:
            self._restart_clock(now_ms)

    def _follow(self, epoch: int, leader_id: int, endpoints: tuple[VoterEndpoint, ...], now_ms: int) -> None:
        if epoch == self.epoch:
            election = self.election._replace(leader_id=leader_id)  # a vote of this epoch stays given
        else:
            election = ElectionState(epoch, leader_id)
        self._enter(Role.FOLLOWER, election)
        self.leader_endpoints = endpoints
        self._heard_ms = NEVER
        self._leader_left = False
        self._losses = 0
        self._deadline_ms = now_ms + self._timing.fetch_timeout_ms

    def _prospect(self, now_ms: int) -> None:
        """Ask whether an election could be won: an epoch that nobody can lead would only disturb the others."""
        if self.alone:
            self._stand(now_ms)
            return
        self._enter(Role.PROSPECTIVE, self.election)
        self._restart_clock(now_ms)
        self._ask_voters(now_ms)

    def _lose_pre_vote(self, now_ms: int) -> None:
        """Go back to the leader, if there is one: others still hear of it."""
        if self.leader_id not in (NOBODY, self.me.id) and self.leader_endpoints:
            self._follow(self.epoch, self.leader_id, self.leader_endpoints, now_ms)
        else:
            self._enter(Role.UNATTACHED, self.election)
            self._restart_clock(now_ms)

    def _stand(self, now_ms: int) -> None:
        """Stand for election in a new epoch."""
        if self.alone:
            self.election = ElectionState(self.epoch + 1)
            self._granted = {self.me.id}
            self._lead(now_ms)
            return
        self._leader_left = False
        self.leader_endpoints = ()
        candidate = ElectionState(self.epoch + 1, voted_id=self.me.id, voted_directory_id=self.me.directory_id)
        self._enter(Role.CANDIDATE, candidate)
        self._ask_voters(now_ms)

    def _ask_voters(self, now_ms: int) -> None:
        self._granted, self._rejected = {self.me.id}, set()  # it counts only if this replica votes
        if self.role is Role.CANDIDATE:
            self._restart_clock(now_ms)
        for voter in self.voters.voters:
            self._send(voter)

    def _lead(self, now_ms: int) -> None:
        granted = tuple(sorted(self._granted))
        self._enter(Role.LEADER, ElectionState(self.epoch, self.me.id))
        self._ready.election = self.election
        self._ready.opening = granted
        self.leader_endpoints = self.endpoints
        self._losses = 0
        self.progress = Progress(self.me, self._log_end().offset, now_ms)
        for voter in self.voters.voters:
            self._send(voter)

    def resign(self, now_ms: int) -> None:
        """Lead no longer, and have the others elect somebody: the one whose log is longest first."""
        if self.role is Role.LEADER and self.progress is not None and not self.alone:
            self._successors = tuple(self.progress.furthest(self.voters))
            self._resign(now_ms)

    def _resign(self, now_ms: int) -> None:
        self._enter(Role.RESIGNED, self.election)
        self._restart_clock(now_ms)
        for voter in self.voters.voters:
            self._send(voter)

    # --- what is sent to other voters, and their answers -------------------------------------------------------------

    def _send(self, voter: Voter) -> None:
        """Ask a voter what this role asks of voters, unless it was asked or has answered."""
        id = voter.key.id
        if id == self.me.id or id in self._asked:
            return
        if self.role is Role.LEADER:
            ask = Ask.BEGIN_EPOCH
        elif self.role is Role.RESIGNED:
            ask = Ask.END_EPOCH
        elif self.role in (Role.PROSPECTIVE, Role.CANDIDATE) and id not in self._granted | self._rejected:
            ask = Ask.VOTE if self.role is Role.CANDIDATE else Ask.PRE_VOTE
        else:
            return
        self._asked.add(id)
        self._ready.sending.append(Sending(ask, voter, self.epoch, self._successors if ask is Ask.END_EPOCH else ()))

    def unanswered(self, sent: Sending, now_ms: int, *, knows: bool = True) -> None:
        """A request had no answer, or none that says anything. It does not know pre-votes where not `knows`."""
        if not self._concerns(sent):
            return
        self._asked.discard(sent.to.key.id)
        if not knows and sent.ask is Ask.PRE_VOTE:
            self._stand(now_ms)  # Kafka before 4.0: it must be asked for a real vote
        else:
            self._retry_ms[sent.to.key.id] = now_ms + self._timing.retry_backoff_ms

    def voted(self, sent: Sending, now_ms: int, *, granted: bool) -> None:
        """A voter has answered, and its epoch and leader were taken in (`learn`)."""
        if not self._concerns(sent) or self.role not in (Role.PROSPECTIVE, Role.CANDIDATE):
            return
        (self._granted if granted else self._rejected).add(sent.to.key.id)
        if not granted:
            self._first_wait_ends_ms = NEVER_MS  # that voter may have the metadata: it is the one to be elected
        if self.voters.agrees(self._granted):
            if self.role is Role.CANDIDATE:
                self._lead(now_ms)
            elif not self._waits_for_voters(now_ms):
                self._stand(now_ms)
        elif len(self._rejected & set(self.voters.ids)) > len(self.voters.voters) - self.voters.majority:
            if self.role is Role.CANDIDATE:
                self._back_off(now_ms)
            else:
                self._lose_pre_vote(now_ms)

    @property
    def _needs_all_voters(self) -> bool:
        return self.first_wait_ms > 0 and self._log_end().offset == 0

    def _waits_for_voters(self, now_ms: int) -> bool:
        """A majority granted the pre-vote: whether the first election still has to wait for the others."""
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
            *(missing, self.first_wait_ms),
        )
        return False

    def _back_off(self, now_ms: int) -> None:
        """This election is lost: wait a random time, and longer each time, before the next one."""
        most_ms = max(min(BACKOFF_MIN_MS << min(self._losses, 20), self._timing.election_backoff_max_ms), 1)
        self._losses += 1
        self._deadline_ms = min(self._deadline_ms, now_ms + BACKOFF_MIN_MS + self._random(most_ms))

    def acknowledged(self, sent: Sending, now_ms: int) -> None:
        """A voter knows that this one leads, or that it does so no longer."""
        if self._concerns(sent) and self.role is Role.LEADER:
            # It is told again if it does not fetch.
            self._asked.discard(sent.to.key.id)
            self._retry_ms[sent.to.key.id] = now_ms + self._timing.fetch_timeout_ms // 2

    def _concerns(self, sent: Sending) -> bool:
        expected = {
            Role.PROSPECTIVE: Ask.PRE_VOTE,
            Role.CANDIDATE: Ask.VOTE,
            Role.LEADER: Ask.BEGIN_EPOCH,
            Role.RESIGNED: Ask.END_EPOCH,
        }
        return sent.epoch == self.epoch and expected.get(self.role) is sent.ask

    # --- what other replicas say -------------------------------------------------------------------------------------

    def learn(self, epoch: int, leader_id: int, endpoints: Sequence[VoterEndpoint], now_ms: int) -> bool:
        """Another replica is in this epoch and knows this leader (or -1). False if that cannot be."""
        if epoch < self.epoch:
            return True
        if leader_id == self.me.id and (epoch > self.epoch or self.role not in (Role.LEADER, Role.RESIGNED)):
            if epoch > self.epoch:  # this directory has forgotten that it led
                self._unattached(epoch, now_ms)
            return True
        voter = self.voters.find(leader_id)
        where = tuple(endpoints) or (voter.endpoints if voter is not None else ())
        if epoch > self.epoch:
            if leader_id >= 0 and where:
                self._follow(epoch, leader_id, where, now_ms)
            else:
                self._unattached(epoch, now_ms)
        elif leader_id >= 0:
            if self.leader_id not in (NOBODY, leader_id):
                log.error("node %d is said to lead epoch %d, which node %d leads", leader_id, epoch, self.leader_id)
                return False
            knows_nobody = self.role is not Role.PROSPECTIVE or self.leader_id == NOBODY
            if self.role is Role.FOLLOWER:
                if len(where) > len(self.leader_endpoints):
                    self.leader_endpoints = where
            elif leader_id != self.me.id and where and knows_nobody:
                self._follow(epoch, leader_id, where, now_ms)
        return True

    def vote(self, candidate: ReplicaKey, epoch: int, end: LogEnd, now_ms: int, *, pre_vote: bool) -> bool:
        """Whether this replica votes for `candidate`, or would. `epoch` is not below this one's."""
        if epoch > self.epoch:
            self._unattached(epoch, now_ms)
        up_to_date = end >= self._log_end()
        if pre_vote:
            return up_to_date and not self._hears_leader(now_ms)
        if self.role not in (Role.UNATTACHED, Role.PROSPECTIVE):
            return False
        if self.election.voted_id != NOBODY:
            return ReplicaKey(self.election.voted_id, self.election.voted_directory_id).matches(candidate)
        if self.leader_id != NOBODY or not up_to_date:
            return False
        voted = self.election._replace(voted_id=candidate.id, voted_directory_id=candidate.directory_id)
        self.election = self._ready.election = voted
        self._restart_clock(now_ms)  # the candidate's chances are as good as one's own
        return True

    def _hears_leader(self, now_ms: int) -> bool:
        """Whether an election would only disturb. A leader that lives answers each fetch within half a second."""
        if self.role is Role.FOLLOWER:
            return self._heard_ms != NEVER and now_ms - self._heard_ms < self._timing.fetch_timeout_ms // 2
        return self.role is Role.LEADER

    def ended(self, leader_id: int, successors: Sequence[ReplicaKey], now_ms: int) -> None:
        """The leader resigned: elect another, this replica as early as its place among `successors` says."""
        if self.role is not Role.FOLLOWER or self.leader_id != leader_id:
            return
        place = next((place for place, each in enumerate(successors) if each.matches(self.me)), len(successors))
        self._heard_ms = NEVER
        self._leader_left = True
        most_ms = self._timing.election_backoff_max_ms
        wait_ms = 0 if place == 0 else min(most_ms, most_ms >> max(len(successors) - place, 0))
        self._deadline_ms = min(self._deadline_ms, now_ms + wait_ms)

    # --- following ---------------------------------------------------------------------------------------------------

    def fetched(self, now_ms: int) -> None:
        """The leader has answered a fetch."""
        if self.role is Role.FOLLOWER:
            self._heard_ms = now_ms
            self._leader_left = False
            self._deadline_ms = now_ms + self._timing.fetch_timeout_ms

    def leader_gone(self, now_ms: int) -> None:
        """Nobody listens where the leader did: its process is gone, and the others see that too.

        So no pre-vote is needed. The voters stand one after the other, that their votes are not split. Who never
        reached this leader learns nothing from it: its settings may be wrong.
        """
        if self.role is not Role.FOLLOWER or self._heard_ms == NEVER or not self.stands:
            return
        self._leader_left = True
        self._heard_ms = NEVER
        earlier = [id for id in self.voters.ids if id < self.me.id and id != self.leader_id]
        wait_ms = len(earlier) * SUCCESSION_MS + self._random(SUCCESSION_MS // 2)
        self._deadline_ms = min(self._deadline_ms, now_ms + wait_ms)

    def follow_watermark(self, offset: int) -> None:
        """The leader says that everything below `offset` is committed, and this log has it."""
        if offset > self.high_watermark:
            self.high_watermark = self._ready.high_watermark = offset

    def count_voters(self, voters: VoterSet, now_ms: int, *, stands: bool) -> None:
        """These voters count from now on; a leader gives new ones time to be heard."""
        if voters != self.voters and self.progress is not None:
            self.progress.quorum_heard_ms = now_ms
            for id in set(voters.ids) - set(self.voters.ids):
                self._retry_ms[id] = now_ms + self._timing.fetch_timeout_ms // 2
        if stands and not self.stands and self._deadline_ms == NEVER_MS:
            self._restart_clock(now_ms)  # who does not stand for election stops looking at its clock
        self.voters, self.stands = voters, stands
        self.votes, self.alone = voters.includes(self.me), voters.is_alone(self.me)

    # --- leading -----------------------------------------------------------------------------------------------------

    def synced(self, end_offset: int) -> None:
        """This replica's own log is durable up to `end_offset` (exclusive)."""
        if self.progress is not None:
            self.progress.me.end_offset = end_offset
            self._agree(self.progress)

    def replica_fetched(self, key: ReplicaKey, offset: int, now_ms: int) -> None:
        """A replica of this leader's log has everything below `offset`."""
        if self.progress is not None:
            self.progress.fetched(key, offset, self._log_end().offset, now_ms)
            self.replica_heard(key, now_ms)
            self._agree(self.progress)

    def replica_heard(self, key: ReplicaKey, now_ms: int) -> None:
        """A replica follows this leader."""
        if self.progress is not None:
            self.progress.heard(key, self.voters, now_ms)
            if key.id in self._retry_ms and self.voters.includes(key):
                self._retry_ms[key.id] = now_ms + self._timing.fetch_timeout_ms // 2

    def _agree(self, progress: Progress) -> None:
        agreed = progress.agree_alone() if self.alone else progress.agree(self.voters)
        if agreed and progress.high_watermark is not None:
            self.follow_watermark(progress.high_watermark)
