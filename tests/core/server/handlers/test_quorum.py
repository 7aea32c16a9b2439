"""The requests of other replicas reach the quorum."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.api_spec import ListenerKind
from moldau.core.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest, RemoveRaftVoterResponse
from moldau.core.quorum import raft_messages
from moldau.core.quorum.raft import LogEnd, RaftRequest, RaftRequestType
from moldau.core.quorum.voters import ReplicaKey, Voter
from moldau.core.server.dispatch.api_registry import DispatchTable
from moldau.core.server.handlers.quorum import raft_request
from tests.support.metadata.handler_context import context, started
from tests.support.wire.connection import Wire


def test_a_candidate_with_a_shorter_log_gets_no_vote() -> None:
    node = started()
    asked = RaftRequest(RaftRequestType.VOTE, Voter(node.me), 7)
    request = raft_messages.election_request(asked, None, ReplicaKey(2, b"x" * 16), LogEnd(0, 0), ())
    answer = raft_request(context(node), request, 2)
    (partition,) = answer.topics[0].partitions
    assert (partition.leader_epoch, partition.vote_granted) == (7, False)  # the other log is shorter


def test_controllers_serve_all_quorum_apis() -> None:
    served = DispatchTable(ListenerKind.CONTROLLER).apis
    names = ("Vote", "BeginQuorumEpoch", "EndQuorumEpoch", "Fetch", "FetchSnapshot", "UpdateRaftVoter")
    assert {*names, "AddRaftVoter", "RemoveRaftVoter"} <= {api.name for api in served.values()}
    assert served[1] is APIS[1]


def test_removing_the_only_voter_is_rejected(wire: Wire) -> None:
    answer = wire.call(RemoveRaftVoterRequest(None, 1, b"x" * 16), RemoveRaftVoterResponse, 0)
    assert answer.error_code in (ErrorCode.VOTER_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION)
