"""What settings say of the metadata quorum."""

from __future__ import annotations

from moldau.core.config.node_config import parse_node_config
from moldau.core.net.node_client import NodeAddress
from moldau.core.quorum.environment import QuorumNodes
from moldau.core.quorum.voters import VoterEndpoint
from moldau.core.server.cluster.metadata_replica import known_nodes

LISTENERS = {
    "log.dirs": "/x",
    "node.id": "2",
    "listeners": "PLAINTEXT://127.0.0.1:1,INSIDE://127.0.0.1:9093",
    "controller.listener.names": "INSIDE",
}


def test_static_voters_come_from_the_voters_setting() -> None:
    nodes = known_nodes(parse_node_config({**LISTENERS, "controller.quorum.voters": "1@a:9093,2@b:9093"}), "the id")
    assert [(voter.key.id, voter.endpoints) for voter in nodes.voters] == [
        (1, (VoterEndpoint("INSIDE", "a", 9093),)),
        (2, (VoterEndpoint("INSIDE", "b", 9093),)),
    ]
    assert nodes.endpoints == (VoterEndpoint("INSIDE", "127.0.0.1", 9093),)
    assert (nodes.cluster_id, nodes.listener, nodes.bootstrap) == ("the id", "INSIDE", ())


def test_bootstrap_addresses_come_from_the_bootstrap_setting() -> None:
    nodes = known_nodes(parse_node_config({**LISTENERS, "controller.quorum.bootstrap.servers": "a:1,[::1]:2"}), "")
    assert nodes.bootstrap == (NodeAddress("a", 1, "INSIDE"), NodeAddress("::1", 2, "INSIDE"))


def test_a_single_node_knows_no_other_nodes() -> None:
    assert known_nodes(parse_node_config({"log.dirs": "/x"}), "the id") == QuorumNodes("the id")
