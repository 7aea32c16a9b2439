"""The file `quorum-state`."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.quorum.quorum_state import ElectionState, decode, encode


def test_the_state_file_has_the_bytes_of_kafka() -> None:
    assert encode(ElectionState(epoch=2, leader_id=1)) == (
        b'{"leaderId":1,"leaderEpoch":2,"votedId":-1,"votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAA","data_version":1}'
    )


def test_the_election_state_round_trips() -> None:
    state = ElectionState(epoch=7, leader_id=-1, voted_id=3, voted_directory_id=bytes(range(16)))
    assert decode(encode(state)) == state


def test_the_older_version_has_no_directories() -> None:
    content = (
        b'{"clusterId":"","leaderId":1,"leaderEpoch":9,"votedId":-1,"appliedOffset":0,'
        b'"currentVoters":[{"voterId":1}],"data_version":0}'
    )
    assert decode(content) == ElectionState(9, 1)


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"{}",
        b"[]",
        b"\xff",
        b'{"leaderId":1,"leaderEpoch":"x","votedId":-1,"data_version":1}',
        b'{"data_version":2}',
    ],
)
def test_a_malformed_state_file_raises_corrupt_data(content: bytes) -> None:
    with pytest.raises(CorruptData):
        decode(content)
