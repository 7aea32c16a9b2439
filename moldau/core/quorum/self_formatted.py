"""The marker file `self-formatted`: this node found an empty directory and formatted it by itself.

Such a node may be an old member that lost its disk. The file is empty until another cluster addresses the node as its
member. From then on it holds that cluster's id, and the node does not start. Crash safety: it is written before
meta.properties, and replaced atomically.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.ids import ZERO_UUID
from moldau.core.protocol.messages.begin_quorum_epoch import BeginQuorumEpochRequest
from moldau.core.protocol.messages.fetch import FetchRequest
from moldau.core.protocol.messages.vote import VoteRequest
from moldau.core.quorum import raft_messages
from moldau.core.quorum.voters import ReplicaKey

FILE = "self-formatted"


def is_claim(request: Any, cluster_id: str, me: ReplicaKey, *, alone: bool, just_founded: bool) -> bool:
    """Whether a request shows that a cluster other than this node's own counts it as a member.

    `alone`: it is the only voter. `just_founded`: it also runs for the first time, and no node has joined it.
    """
    asked = raft_messages.partition_of(request)
    if asked is None:
        return False
    foreign = request.cluster_id not in (None, cluster_id)
    if isinstance(request, VoteRequest | BeginQuorumEpochRequest):
        # With moldau.cluster.id both clusters have one id. The other one still names the directory that was lost.
        replaced = alone and asked.voter_directory_id not in (ZERO_UUID, me.directory_id)
        return request.voter_id == me.id and (foreign or replaced)
    # Brokers whose only controller lost its disk send nothing but fetches, and a fetch does not say whom it is for. One
    # broker with a wrong address must not stop an established cluster.
    return isinstance(request, FetchRequest) and foreign and just_founded and asked.fetch_offset > 0


def claimed_message(directory: str, node_id: int, other_cluster_id: str) -> str:
    """Why the node stops, and what to do."""
    return (
        f"node {node_id} found an empty data directory and formatted it, but the existing cluster {other_cluster_id} "
        "addresses it as its member: its disk was probably lost or is not mounted. Mount the disk. If it is lost, move "
        "this data directory aside (records that it accepted are not in that cluster) and start the node with the "
        f"settings from `moldau cluster join --id {node_id}`, or restore a backup if it was the only controller. If "
        f"the other cluster is the one that is wrong, stop it and remove {directory}/{FILE}"
    )
