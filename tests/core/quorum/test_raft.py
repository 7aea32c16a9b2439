"""Elections as a pure step: who votes for whom, when, and what is kept before it is said."""

from __future__ import annotations

import pytest

from moldau.core.quorum.quorum_state import ElectionState
from moldau.core.quorum.raft import SUCCESSION_MS, LogEnd, Raft, RaftActions, RaftRequestType, RaftRole, RaftTimeouts
from moldau.core.quorum.voters import ReplicaKey, Voter, VoterEndpoint, VoterSet

KEYS = {id: ReplicaKey(id, bytes([id]) * 16) for id in range(1, 6)}
HERE = (VoterEndpoint("CONTROLLER", "here", 1),)
TIMING = RaftTimeouts()


def replica(voters: int = 3, election: ElectionState | None = None, end: LogEnd | None = None, me: int = 1) -> Raft:
    """Replica `me` of a quorum, started at 0 ms."""
    members = VoterSet(tuple(Voter(KEYS[id], HERE) for id in range(1, voters + 1)))
    ends = end or LogEnd(0, 0)
    raft = Raft(
        me=KEYS[me],
        voters=members,
        election=election or ElectionState(),
        log_end=lambda: ends,
        random=lambda _count: 0,
        timing=TIMING,
        endpoints=HERE,
    )
    raft.start(0)
    return raft


def candidate() -> Raft:
    """A replica that won its pre-votes."""
    raft = replica()
    raft.take()
    raft.tick(TIMING.election_timeout_ms)
    raft.on_vote_response(raft.take().sending[0], 1000, granted=True)
    return raft


def leader() -> Raft:
    raft = candidate()
    raft.on_vote_response(raft.take().sending[0], 1000, granted=True)
    return raft


def asks(ready: RaftActions) -> list[tuple[RaftRequestType, int]]:
    return [(sending.ask, sending.to.key.id) for sending in ready.sending]


def test_a_lone_voter_leads_at_once_in_a_new_epoch() -> None:
    ready = replica(1, ElectionState(7)).take()
    assert (ready.election, ready.opening, ready.sending) == (ElectionState(8, 1), (1,), [])


def test_an_election_asks_first_whether_it_can_be_won() -> None:
    raft = replica()
    assert raft.deadline_ms == TIMING.election_timeout_ms
    raft.tick(raft.deadline_ms - 1)
    assert raft.role is RaftRole.UNATTACHED
    raft.tick(raft.deadline_ms)
    ready = raft.take()
    assert asks(ready) == [(RaftRequestType.PRE_VOTE, 2), (RaftRequestType.PRE_VOTE, 3)]
    assert (raft.epoch, ready.election) == (0, None)  # nobody is disturbed by it
    raft.on_vote_response(ready.sending[0], 1000, granted=True)
    ready = raft.take()
    assert asks(ready) == [(RaftRequestType.VOTE, 2), (RaftRequestType.VOTE, 3)]
    assert ready.election == ElectionState(
        epoch=1, leader_id=-1, voted_id=1, voted_directory_id=KEYS[1].directory_id
    )  # kept before it is sent
    raft.on_vote_response(ready.sending[1], 1000, granted=True)
    ready = raft.take()
    assert (ready.election, ready.opening) == (ElectionState(1, 1), (1, 3))
    assert asks(ready) == [(RaftRequestType.BEGIN_EPOCH, 2), (RaftRequestType.BEGIN_EPOCH, 3)]


def test_an_answer_to_an_older_question_counts_for_nothing() -> None:
    raft = replica()
    raft.tick(1000)
    (old, _) = raft.take().sending
    raft.observe_leader(epoch=5, leader_id=-1, endpoints=(), now_ms=1000)
    raft.on_vote_response(old, 1000, granted=True)
    assert (raft.role, raft.epoch) == (RaftRole.UNATTACHED, 5)


def test_a_request_that_failed_is_sent_again() -> None:
    raft = replica()
    raft.tick(1000)
    first, _ = raft.take().sending
    raft.on_request_failed(first, 1000)
    assert raft.deadline_ms == 1000 + TIMING.retry_backoff_ms
    raft.tick(raft.deadline_ms)
    assert asks(raft.take()) == [(RaftRequestType.PRE_VOTE, 2)]


def test_a_voter_that_knows_no_pre_votes_is_asked_for_a_vote() -> None:
    raft = replica()
    raft.tick(1000)
    raft.on_request_failed(raft.take().sending[0], 1000, knows=False)
    assert (raft.role, raft.epoch) == (RaftRole.CANDIDATE, 1)


def test_a_replica_votes_for_one_candidate_per_epoch() -> None:
    raft = replica()
    raft.take()
    assert raft.vote(KEYS[2], 4, LogEnd(0, 0), 0, pre_vote=False)
    assert raft.take().election == ElectionState(
        epoch=4, leader_id=-1, voted_id=2, voted_directory_id=KEYS[2].directory_id
    )
    assert raft.vote(KEYS[2], 4, LogEnd(0, 0), 0, pre_vote=False)
    assert not raft.vote(KEYS[3], 4, LogEnd(9, 9), 0, pre_vote=False)
    assert not raft.vote(ReplicaKey(2, b"n" * 16), 4, LogEnd(0, 0), 0, pre_vote=False)
    assert raft.vote(KEYS[3], 5, LogEnd(0, 0), 0, pre_vote=False)


@pytest.mark.parametrize(("end", "granted"), [(LogEnd(3, 9), True), (LogEnd(4, 1), True), (LogEnd(3, 8), False)])
def test_nobody_votes_for_a_shorter_log(end: LogEnd, granted: bool) -> None:
    raft = replica(end=LogEnd(3, 9))
    assert raft.vote(KEYS[2], 5, end, 0, pre_vote=True) == granted
    assert raft.vote(KEYS[2], 5, end, 0, pre_vote=False) == granted


def test_a_follower_that_hears_from_its_leader_denies_pre_votes() -> None:
    raft = replica()
    raft.observe_leader(epoch=2, leader_id=3, endpoints=HERE, now_ms=0)
    assert raft.vote(KEYS[2], 2, LogEnd(0, 0), 0, pre_vote=True)  # it was only told of a leader
    raft.fetched(0)
    assert not raft.vote(KEYS[2], 2, LogEnd(0, 0), 0, pre_vote=True)
    assert not raft.vote(KEYS[2], 2, LogEnd(0, 0), 0, pre_vote=False)
    silent_ms = TIMING.fetch_timeout_ms // 2
    assert raft.vote(KEYS[2], 2, LogEnd(0, 0), silent_ms, pre_vote=True)  # the other one noticed first


def test_a_leader_that_is_silent_is_replaced() -> None:
    raft = replica()
    raft.observe_leader(epoch=2, leader_id=3, endpoints=HERE, now_ms=0)
    raft.fetched(100)
    assert raft.deadline_ms == 100 + TIMING.fetch_timeout_ms
    raft.tick(raft.deadline_ms)
    assert raft.role is RaftRole.PROSPECTIVE
    for sending in raft.take().sending:
        raft.on_vote_response(sending, 3000, granted=False)
    assert (raft.role, raft.leader_id) == (RaftRole.FOLLOWER, 3)  # the others still hear it


def test_a_leader_whose_process_is_gone_is_replaced_without_a_pre_vote() -> None:
    """The voters stand one after the other, so that one of them has all the votes."""
    second = replica(me=2)
    third = replica(me=3)
    for raft in (second, third):
        raft.observe_leader(epoch=2, leader_id=1, endpoints=HERE, now_ms=0)
        raft.fetched(0)
        raft.on_leader_exited(50)
        raft.take()
    assert (second.deadline_ms, third.deadline_ms) == (50, 50 + SUCCESSION_MS)
    second.tick(50)
    assert (second.role, second.epoch) == (RaftRole.CANDIDATE, 3)
    assert third.vote(KEYS[2], 3, LogEnd(0, 0), 60, pre_vote=False)


def test_a_leader_that_was_never_reached_is_not_taken_for_gone() -> None:
    raft = replica()
    raft.observe_leader(epoch=2, leader_id=3, endpoints=HERE, now_ms=0)
    raft.on_leader_exited(50)
    raft.tick(1000)
    assert raft.role is RaftRole.FOLLOWER


def test_a_candidate_does_not_go_on_after_a_restart() -> None:
    """It was voted for with a log that may be shorter now."""
    raft = replica(election=ElectionState(epoch=4, leader_id=-1, voted_id=1, voted_directory_id=KEYS[1].directory_id))
    assert (raft.role, raft.take().sending) == (RaftRole.UNATTACHED, [])
    assert not raft.vote(KEYS[2], 4, LogEnd(9, 9), 0, pre_vote=False)


def test_a_restarted_leader_does_not_lead_the_same_epoch_again() -> None:
    """Records may be lost that were given out with this epoch."""
    raft = replica(election=ElectionState(4, 1))
    ready = raft.take()
    assert raft.role is RaftRole.RESIGNED
    assert asks(ready) == [(RaftRequestType.END_EPOCH, 2), (RaftRequestType.END_EPOCH, 3)]
    assert not raft.vote(KEYS[2], 4, LogEnd(0, 0), 0, pre_vote=False)
    raft.tick(raft.deadline_ms)
    assert (raft.role, raft.epoch, raft.take().election) == (RaftRole.UNATTACHED, 5, ElectionState(5))


def test_a_vote_survives_a_restart() -> None:
    raft = replica(election=ElectionState(epoch=4, leader_id=-1, voted_id=2, voted_directory_id=KEYS[2].directory_id))
    assert not raft.vote(KEYS[3], 4, LogEnd(0, 0), 0, pre_vote=False)
    assert raft.vote(KEYS[2], 4, LogEnd(0, 0), 0, pre_vote=False)


def test_a_leader_without_a_majority_resigns() -> None:
    raft = leader()
    raft.take()
    for now_ms in range(1000, 9000, 1000):
        raft.replica_fetched(KEYS[2], 0, now_ms)
        raft.tick(now_ms)
    assert raft.take().election is None
    raft.tick(8000 + 3 * TIMING.fetch_timeout_ms // 2)
    assert raft.role is RaftRole.RESIGNED
    (to_second, _) = raft.take().sending
    assert to_second.successors == (KEYS[2], KEYS[3])


def test_successors_stand_in_their_order() -> None:
    raft = replica()
    raft.observe_leader(epoch=2, leader_id=3, endpoints=HERE, now_ms=0)
    raft.on_end_epoch(3, [KEYS[2], KEYS[1]], 10)
    assert raft.deadline_ms == 10 + TIMING.election_backoff_max_ms // 2
    raft.on_end_epoch(3, [KEYS[1]], 10)
    assert raft.deadline_ms == 10
    raft.tick(10)
    assert raft.role is RaftRole.CANDIDATE  # nobody is disturbed: the others may not have heard of it yet


def test_a_lost_election_is_tried_again_after_a_while_that_grows() -> None:
    raft = candidate()
    waits = []
    for _ in range(3):
        for sending in raft.take().sending:
            raft.on_vote_response(sending, 1000, granted=False)
        waits.append(raft.deadline_ms - 1000)
        raft.tick(raft.deadline_ms)
        assert raft.role is RaftRole.PROSPECTIVE
        raft.on_vote_response(raft.take().sending[0], 1000, granted=True)
    assert all(wait_ms < TIMING.election_timeout_ms for wait_ms in waits)


def test_a_second_leader_in_one_epoch_is_ignored() -> None:
    raft = replica()
    assert raft.observe_leader(epoch=2, leader_id=3, endpoints=HERE, now_ms=0)
    assert not raft.observe_leader(epoch=2, leader_id=2, endpoints=HERE, now_ms=0)
    assert raft.leader_id == 3


def test_observers_follow_and_never_stand() -> None:
    raft = replica(3, me=5)
    raft.observe_leader(epoch=2, leader_id=3, endpoints=HERE, now_ms=0)
    raft.on_leader_exited(0)
    raft.tick(1 << 40)
    assert (raft.role, raft.epoch) == (RaftRole.FOLLOWER, 2)


def test_an_observer_that_becomes_a_voter_late_gets_an_election_timeout() -> None:
    """Its leader was gone before it had the record that says so."""
    raft = replica(me=4)
    raft.observe_leader(epoch=1, leader_id=1, endpoints=(), now_ms=0)
    raft.tick(TIMING.fetch_timeout_ms)
    raft.set_voters(raft.voters.with_voter(Voter(KEYS[4], HERE)), 3000, stands=True)
    assert raft.deadline_ms == 3000 + TIMING.election_timeout_ms


def test_the_high_watermark_never_goes_back() -> None:
    raft = replica()
    raft.advance_high_watermark(9)
    raft.advance_high_watermark(7)
    assert raft.high_watermark == raft.take().high_watermark == 9
