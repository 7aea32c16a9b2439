"""Voter sets and their arithmetic."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.core.quorum.voters import (
    ReplicaKey,
    Voter,
    VoterEndpoint,
    VoterHistory,
    VoterSet,
    from_record,
    leader_change_voters,
    to_record,
)


def voters(count: int) -> VoterSet:
    return VoterSet(tuple(Voter(ReplicaKey(id, bytes([id] * 16))) for id in range(1, count + 1)))


@pytest.mark.parametrize(("count", "majority"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)])
def test_a_majority_is_more_than_half_of_the_voters(count: int, majority: int) -> None:
    assert voters(count).majority == majority


def test_only_voters_count_towards_a_majority() -> None:
    assert voters(3).is_majority({1, 3})
    assert not voters(3).is_majority({1, 9})
    assert voters(1).is_majority({1})


def test_one_voter_agrees_with_itself() -> None:
    assert voters(1).majority_offset({1: 42}) == 42
    assert voters(1).majority_offset({}) == 0


@given(st.integers(1, 7), st.data())
def test_a_majority_has_reached_the_agreed_offset_and_no_higher_one(count: int, data: st.DataObject) -> None:
    quorum = voters(count)
    ends = {id: data.draw(st.integers(0, 20)) for id in quorum.ids}
    agreed = quorum.majority_offset(ends)
    assert sum(end >= agreed for end in ends.values()) >= quorum.majority
    assert sum(end > agreed for end in ends.values()) < quorum.majority


def test_the_record_makes_the_same_set() -> None:
    quorum = VoterSet((Voter(ReplicaKey(1, bytes(range(16))), (VoterEndpoint("CONTROLLER", "localhost", 9093),)),))
    record = to_record(quorum)
    assert from_record(record) == quorum
    assert record.voters[0].kraft_version_feature.max_supported_version == 1
    assert [voter.voter_id for voter in leader_change_voters(quorum.ids)] == [1]


def test_the_newest_set_counts_until_it_is_cut_off() -> None:
    one, two, three = (VoterSet((Voter(ReplicaKey(id, b"d" * 16)),)) for id in (1, 2, 3))
    history = VoterHistory(one)
    history.add(5, two)
    history.add(9, three)
    assert (history.latest, history.offset) == (three, 9)
    assert [history.at(end) for end in (0, 5, 6, 9, 10)] == [one, one, two, two, three]
    assert [history.names(ReplicaKey(1, b"d" * 16), watermark) for watermark in (0, 5, 6)] == [True, True, False]
    history.truncate_to(9)
    assert (history.latest, history.offset) == (two, 5)
    history.forget_before(8)
    assert history.at(6) == two
    history.truncate_to(0)
    assert history.latest == two


def test_a_voter_is_matched_by_its_directory_once_that_is_known() -> None:
    named = ReplicaKey(1, b"a" * 16)
    static = ReplicaKey(1, bytes(16))
    assert static.matches(named)
    assert not named.matches(static)
    voters = VoterSet((Voter(named),))
    assert voters.is_alone(named)
    assert not voters.includes(ReplicaKey(1, b"b" * 16))
    more = voters.with_voter(Voter(ReplicaKey(2, b"c" * 16)))
    assert more.ids == (1, 2)
    assert more.without(named).ids == (2,)
    assert more.without(ReplicaKey(2, b"x" * 16)) == more
