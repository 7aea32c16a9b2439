"""The messages between replicas, in every version that they have."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol import codec
from moldau.core.protocol.messages.fetch import PartitionData
from moldau.core.protocol.messages.fetch_snapshot import PartitionSnapshot
from moldau.core.quorum import raft_messages
from moldau.core.quorum.raft_messages import QuorumLeadership
from moldau.core.quorum.voters import VoterEndpoint

LEADER = QuorumLeadership(7, 3, (VoterEndpoint("OTHER", "o", 1), VoterEndpoint("CONTROLLER", "here", 9093)))


def sent(message: Any, version: int) -> Any:
    """What arrives."""
    encoded = codec.encoder(type(message), version)(message)
    return codec.decoder(type(message), version)(encoded, 0, len(encoded))[0]


@pytest.mark.parametrize(
    ("answer", "versions", "names_leader_since"),
    [
        (
            lambda version: raft_messages.vote_response(ErrorCode.NONE, LEADER, "CONTROLLER", version, granted=True),
            range(3),
            1,
        ),
        (
            lambda version: raft_messages.begin_epoch_response(ErrorCode.NONE, LEADER, "CONTROLLER", version),
            range(2),
            1,
        ),
        (lambda version: raft_messages.end_epoch_response(ErrorCode.NONE, LEADER, "CONTROLLER", version), range(2), 1),
        (
            lambda version: raft_messages.fetch_response(PartitionData(0), LEADER, "CONTROLLER", version),
            range(12, 19),
            17,
        ),
        (
            lambda version: raft_messages.fetch_snapshot_response(
                PartitionSnapshot(0, unaligned_records=b""), LEADER, "CONTROLLER", version
            ),
            range(2),
            1,
        ),
    ],
)
def test_answers_name_the_leader(answer: Any, versions: range, names_leader_since: int) -> None:
    for version in versions:
        leads = raft_messages.leadership_of(sent(answer(version), version), "CONTROLLER")
        where = LEADER.endpoints[1:] if version >= names_leader_since else ()
        assert leads == QuorumLeadership(7, 3, where)


def test_a_response_about_another_topic_has_no_partition() -> None:
    answer = raft_messages.begin_epoch_response(ErrorCode.NONE, LEADER, "CONTROLLER", 1)
    answer.topics[0].topic_name = "t"
    assert raft_messages.partition_of(answer) is None
    answer.topics = []
    assert raft_messages.partition_of(answer) is None


def test_a_listener_that_the_leader_does_not_have_gets_its_first_address() -> None:
    assert LEADER.at("CONTROLLER") == (3, "here", 9093)
    assert LEADER.at("THIRD") == (3, "o", 1)
    assert LEADER._replace(leader_id=-1).at("CONTROLLER") is None
