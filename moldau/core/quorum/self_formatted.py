"""Detects a node that formatted an empty directory by itself, but is a member of an existing cluster.

Such a node has probably lost its disk. A node that formats itself writes the empty marker file `self-formatted`.
Another cluster may later treat the node as a member. The node then writes that cluster's id into the file, and refuses
to start from then on.

Crash safety: the file is written before meta.properties, and replaced atomically.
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
    """Return whether a request shows that another cluster counts this node as its member.

    `alone` means that this node is the only voter. `just_founded` means that this node is the only voter, is running
    for the first time, and has not been joined by another node.
    """
    asked = raft_messages.partition_of(request)
    if asked is None:
        return False
    foreign = request.cluster_id not in (None, cluster_id)
    if isinstance(request, VoteRequest | BeginQuorumEpochRequest):
        # If moldau.cluster.id is set, the old and the new cluster have the same id. The old cluster can still be
        # recognized, because its requests name the id of the lost directory.
        replaced = alone and asked.voter_directory_id not in (ZERO_UUID, me.directory_id)
        return request.voter_id == me.id and (foreign or replaced)
    # If a cluster's only controller has lost its disk, the only sign is that the old brokers keep fetching from it. But
    # a fetch may also come from an unrelated broker with a wrong address, which must not stop an established cluster.
    # So a fetch counts as evidence only if this cluster was just founded.
    return isinstance(request, FetchRequest) and foreign and just_founded and asked.fetch_offset > 0


def claimed_message(directory: str, node_id: int, other_cluster_id: str) -> str:
    """Return the message for a node that formatted itself, although another cluster counts it as a member."""
    return (
        f"node {node_id} found an empty data directory and formatted it, but is a member of the existing cluster "
        f"{other_cluster_id}. Its disk is probably lost or not mounted. Mount the disk. If the disk is lost, move "
        "this data directory aside (its records are not in that cluster). Then start the node with the settings from "
        f"`moldau cluster join --id {node_id}`, or restore a backup if it was the only controller. If that cluster "
        f"contacts this node by mistake, stop that cluster and remove {directory}/{FILE}"
    )
