"""Nodes that formatted themselves: they wait for all voters, and stop when another cluster claims them."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode, StorageError
from moldau.core.quorum import raft_messages, self_formatted
from moldau.core.quorum.raft import LogEnd, RaftRequest, RaftRequestType
from moldau.core.quorum.voters import ReplicaKey, Voter
from tests.core.quorum.test_committed_offset import stopped_cluster, wipe
from tests.support.simulation.quorum_simulation import CLUSTER, DIRECTORY, Broken, Node, World

STRANGER = ReplicaKey(2, b"s" * 16)


def start_self_formatted(node: Node) -> None:
    node.files.make_directory(DIRECTORY)
    node.files.write_file(f"{DIRECTORY}/{self_formatted.FILE}", b"")
    node.start()


@pytest.mark.slow
def test_a_majority_waits_for_the_last_voter_and_warns_when_it_goes_on(caplog: pytest.LogCaptureFixture) -> None:
    world = World(1, 3, logged=0, calm=True)
    start_self_formatted(world.nodes[1])
    world.run(30_000)  # time without a majority does not count
    start_self_formatted(world.nodes[2])
    world.run(19_000)
    assert not any(node.machine.leads for node in world.nodes.values() if node.up)
    world.run(8000)
    assert world.leader is not None
    assert "first election without voters 3" in caplog.text


def test_all_voters_together_do_not_wait() -> None:
    world = World(1, 3, logged=0, calm=True)
    for node in world.nodes.values():
        start_self_formatted(node)
    world.run(3000)
    assert world.leader is not None


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "survivor"), [(0, 1), (1, 2), (3, 3)])
def test_the_voter_with_data_is_elected(seed: int, survivor: int) -> None:
    world = stopped_cluster(seed)
    for node in world.nodes.values():
        if node.id != survivor:
            wipe(node)
            start_self_formatted(node)
    world.run(seed * 5000)
    world.nodes[survivor].start()
    world.run(8000)
    assert world.leader is world.nodes[survivor]
    world.settle()


def founder(*, by_itself: bool = True) -> Node:
    node = World(1, 1, logged=1, calm=True).nodes[1]
    (start_self_formatted if by_itself else Node.start)(node)
    node.world.run(100)
    return node


def asking(ask: RaftRequestType, cluster_id: str, to: int = 1) -> Any:
    return raft_messages.election_request(
        RaftRequest(ask, Voter(ReplicaKey(to, b"d" * 16)), 5), cluster_id, STRANGER, LogEnd(4, 9), ()
    )


def fetching(cluster_id: str, offset: int) -> Any:
    return raft_messages.fetch_request(cluster_id, STRANGER, 1, LogEnd(1, offset), 0, 0, max_wait_ms=0, max_bytes=100)


@pytest.mark.parametrize(
    "claim",
    [
        asking(RaftRequestType.BEGIN_EPOCH, "old"),
        asking(RaftRequestType.PRE_VOTE, "old"),
        asking(RaftRequestType.BEGIN_EPOCH, CLUSTER),
        fetching("old", 9),
    ],
)
def test_a_claimed_node_stops_and_does_not_start_again(claim: Any) -> None:
    node = founder()
    with pytest.raises(Broken, match=f"is a member of the existing cluster {claim.cluster_id}"):
        node.quorum.handle(claim, 1)
    node.stop(power=True)
    with pytest.raises(StorageError, match="moldau cluster join --id 1"):
        node.start()


def test_other_requests_of_a_foreign_cluster_are_only_rejected() -> None:
    joined = founder()
    joined.quorum.handle(fetching(CLUSTER, 0), 18)
    for node, request in [
        (founder(by_itself=False), asking(RaftRequestType.BEGIN_EPOCH, "old")),
        (founder(), asking(RaftRequestType.BEGIN_EPOCH, "old", to=7)),
        (founder(), fetching("old", 0)),
        (joined, fetching("old", 9)),
    ]:
        assert node.quorum.handle(request, 1).error_code == ErrorCode.INCONSISTENT_CLUSTER_ID
        assert node.quorum.leading
