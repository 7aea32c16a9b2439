"""AddRaftVoter, RemoveRaftVoter, and DescribeQuorum with more nodes than votes. Node 1 votes, 2 and 3 look on."""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.core.protocol.messages.add_raft_voter import AddRaftVoterRequest, AddRaftVoterResponse, Listener
from moldau.core.protocol.messages.describe_quorum import (
    AskedPartition,
    AskedTopic,
    DescribeQuorumRequest,
    DescribeQuorumResponse,
    PartitionData,
)
from moldau.core.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest, RemoveRaftVoterResponse
from tests.conformance.clustered import ClusterAsk, changing_all, row
from tests.support.waiting import wait_until

NOBODYS = b"nobody's folder "


def quorum(ask: ClusterAsk) -> PartitionData:
    request = DescribeQuorumRequest([AskedTopic("__cluster_metadata", [AskedPartition(0)])])
    answer: DescribeQuorumResponse = ask.quiet(request, DescribeQuorumResponse, 2)
    return answer.topics[0].partitions[0]


def complete_quorum(ask: ClusterAsk) -> PartitionData:
    """Wait until the leader has heard from all three nodes, and return its description of the quorum."""

    def if_complete() -> PartitionData | None:
        state = quorum(ask)
        return state if len(state.observers) + len(state.current_voters) == 3 else None

    return wait_until(if_complete, "the leader knows all nodes", state=partial(quorum, ask))


def directory(ask: ClusterAsk, id: int) -> bytes:
    """The directory in which a node has the metadata."""
    state = complete_quorum(ask)
    return next(
        each.replica_directory_id for each in (*state.current_voters, *state.observers) if each.replica_id == id
    )


def show(ask: ClusterAsk) -> None:
    """Who votes and who looks on."""
    state = complete_quorum(ask)
    ask.note("voters", sorted(each.replica_id for each in state.current_voters))
    ask.note("observers", sorted(each.replica_id for each in state.observers))


def add(ask: ClusterAsk, id: int, *, node: int = 1, controller: bool = True, version: int = 1, **changes: Any) -> Any:
    """A vote for node `id`, right unless `changes` say otherwise."""
    at = ask.place.nodes.get(id, ask.place.nodes[2])
    fields = {
        "cluster_id": ask.place.cluster_id,
        "timeout_ms": 30_000,
        "voter_id": id,
        "voter_directory_id": directory(ask, id) if id in ask.place.nodes else NOBODYS,
        "listeners": [Listener("CONTROLLER", at.host, at.controller_port)],
    }
    request = AddRaftVoterRequest(**{**fields, **changes})
    wire = ask.node(node, controller=controller)
    return ask.call(request, AddRaftVoterResponse, version, wire=wire)


def remove(ask: ClusterAsk, id: int, *, node: int = 1, controller: bool = True, **changes: Any) -> Any:
    fields = {
        "cluster_id": ask.place.cluster_id,
        "voter_id": id,
        "voter_directory_id": directory(ask, id) if id in ask.place.nodes else NOBODYS,
    }
    request = RemoveRaftVoterRequest(**{**fields, **changes})
    return ask.call(request, RemoveRaftVoterResponse, 0, wire=ask.node(node, controller=controller))


NOT_ADDED: dict[str, tuple[str, int, dict[str, Any]]] = {
    "of_another_cluster": ("INCONSISTENT_CLUSTER_ID", 2, {"cluster_id": "another"}),
    "who_votes": ("DUPLICATE_VOTER", 1, {}),
    "who_votes_elsewhere": ("DUPLICATE_VOTER, in another directory, too", 1, {"voter_directory_id": NOBODYS}),
    "without_an_address": ("INVALID_REQUEST", 2, {"listeners": []}),
    "of_an_unknown_listener": ("it has no listener for controllers", 2, {"listeners": [Listener("X", "127.0.0.1", 1)]}),
    "with_a_negative_id": ("no node has a negative id", -1, {}),
    "without_a_directory": ("it has to name its directory", 2, {"voter_directory_id": bytes(16)}),
}


def not_added(ask: ClusterAsk, id: int, changes: dict[str, Any]) -> None:
    add(ask, id, **changes)


for name, (behaviour, id, changes) in NOT_ADDED.items():
    row(f"vote_for_one_{name}", f"A node gets no vote: {behaviour}.", partial(not_added, id=id, changes=changes))


NOT_REMOVED: dict[str, tuple[str, int, dict[str, Any]]] = {
    "of_another_cluster": ("INCONSISTENT_CLUSTER_ID", 1, {"cluster_id": "another"}),
    "who_does_not_vote": ("VOTER_NOT_FOUND", 2, {}),
    "nobody_knows": ("VOTER_NOT_FOUND of a node that is not there", 9, {}),
    "in_another_directory": ("VOTER_NOT_FOUND of another directory", 1, {"voter_directory_id": NOBODYS}),
    "who_is_the_last": ("somebody has to vote", 1, {}),
}


def not_removed(ask: ClusterAsk, id: int, changes: dict[str, Any]) -> None:
    remove(ask, id, **changes)


for name, (behaviour, id, changes) in NOT_REMOVED.items():
    row(f"vote_kept_by_one_{name}", f"A vote is not taken: {behaviour}.", partial(not_removed, id=id, changes=changes))


@changing_all
def votes_come_and_go(ask: ClusterAsk) -> None:
    """A node that looks on gets a vote, and only one; without it, it looks on again."""
    show(ask)
    add(ask, 2)
    show(ask)
    remove(ask, 2, controller=False)
    show(ask)
    remove(ask, 2)


@changing_all
def votes_asked_of_another_node(ask: ClusterAsk) -> None:
    """A controller that does not lead names nobody; a broker hands the wish on."""
    add(ask, 3, node=2)
    remove(ask, 3, node=2)
    add(ask, 3, node=2, controller=False, version=0)
    show(ask)
    remove(ask, 3, node=3, controller=False)
    show(ask)
