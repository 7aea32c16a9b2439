"""Checks before a quorum recovery whether other nodes still have a quorum or a longer metadata log.

The checks change nothing on those nodes. A controller without a leader cannot be asked for its state directly, so it is
probed with pre-votes, which are not binding. A broker's metadata offset is read from `finalized_features_epoch` in its
ApiVersions response.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from enum import Enum
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.options import LONG_MAX
from moldau.core.config.cluster_config import inter_broker_listener
from moldau.core.config.node_config import NodeConfig
from moldau.core.metadata.image.verbatim_records import registered_controllers
from moldau.core.net.network_client import NetworkClient
from moldau.core.net.node_client import NodeAddress, RequestFailure, RequestOutcome
from moldau.core.offline.quorum_recovery.stored_log import StoredLog
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest
from moldau.core.quorum import raft_messages
from moldau.core.quorum.environment import QuorumNodes
from moldau.core.quorum.quorum_state import NO_NODE
from moldau.core.quorum.raft import LogEnd, RaftRequest, RaftRequestType
from moldau.core.quorum.voters import ReplicaKey, Voter, VoterEndpoint
from moldau.core.server.authentication.inter_node_login import inter_node_logins
from moldau.core.server.cluster.metadata_replica import known_nodes

TIMEOUT_MS = 5000
_ANYONE = ReplicaKey(NO_NODE, ZERO_UUID)

Ask = Callable[[NodeAddress, Any], Awaitable[RequestOutcome]]


class PeerState(Enum):
    ABSENT = "absent"  # there was no response, or the node belongs to another cluster
    HAS_LEADER = "has a leader"
    AHEAD = "ahead"  # its metadata log is longer
    NOT_AHEAD = "not ahead"
    UNKNOWN = "unknown"  # the node is running, but its state could not be determined


class Peer(NamedTuple):
    """The result of probing another node.

    `id` is -1 for a bootstrap server. `votes` says whether the node is a voter of the old quorum.
    """

    id: int
    address: NodeAddress
    state: PeerState
    votes: bool = False
    detail: str = ""

    def __str__(self) -> str:
        return f"{'the node' if self.id == NO_NODE else f'node {self.id}'} at {self.address.host}:{self.address.port}"


def probe_peers(configs: NodeConfig, stored: StoredLog) -> list[Peer]:
    """Probe every controller and broker in the settings or the metadata, using this node's credentials."""
    return asyncio.run(_probe_peers(configs, stored))


async def _probe_peers(configs: NodeConfig, stored: StoredLog) -> list[Peer]:
    """Ask all other controllers and brokers concurrently for the state of their metadata."""
    loop = asyncio.get_running_loop()
    node_id = configs.broker.node_id
    links = NetworkClient(loop, f"node-{node_id}", inter_node_logins(configs.given, configs.broker, configs.cluster))

    def ask(address: NodeAddress, request: Any) -> asyncio.Future[RequestOutcome]:
        outcome: asyncio.Future[RequestOutcome] = loop.create_future()
        links.send(address, request, outcome.set_result, TIMEOUT_MS)
        return outcome

    controllers = _controllers(known_nodes(configs, stored.meta.cluster_id), stored, node_id)
    probes = [probe_controller(ask, id, address, stored) for address, id in controllers.items()]
    listener = inter_broker_listener(configs.broker, configs.cluster)
    for broker in stored.image.brokers.values():
        # Fall back to any listener, because a controller-only node does not know the inter-broker listener.
        endpoint = broker.endpoints.get(listener) or next(iter(broker.endpoints.values()), None)
        if broker.id != node_id and endpoint is not None:
            probes.append(probe_broker(ask, broker.id, NodeAddress(endpoint.host, endpoint.port, listener), stored))
    try:
        return await asyncio.gather(*probes)
    finally:
        links.close()


def _controllers(nodes: QuorumNodes, stored: StoredLog, own_id: int) -> dict[NodeAddress, int]:
    """Map the addresses of the other controllers to their ids. An unknown id is NO_NODE."""
    endpoints = [
        (record.controller_id, VoterEndpoint(endpoint.name, endpoint.host, endpoint.port))
        for record in registered_controllers(stored.image)
        for endpoint in record.end_points
    ]
    endpoints += [(voter.key.id, endpoint) for voter in stored.voters.voters for endpoint in voter.endpoints]
    endpoints += [(own_id, endpoint) for endpoint in nodes.endpoints]
    ids = dict.fromkeys(nodes.bootstrap, NO_NODE)
    ids |= {NodeAddress(host, port, name): id for id, (name, host, port) in endpoints if name == nodes.listener}
    return {address: id for address, id in ids.items() if id != own_id}


class _NoResponse(Exception):
    def __init__(self, state: PeerState, detail: str) -> None:
        super().__init__(detail)
        self.state = state


async def probe_controller(ask: Ask, id: int, address: NodeAddress, stored: StoredLog) -> Peer:
    """Find out with pre-votes whether a controller has a leader or a longer log."""
    me = ReplicaKey(stored.meta.node_id, stored.meta.directory_id)

    async def pre_vote(epoch: int, end: LogEnd, to: ReplicaKey = _ANYONE) -> Any:
        """Send a pre-vote as if this node's log ended at `end`, and return the result or raise _NoResponse."""
        sending = RaftRequest(RaftRequestType.PRE_VOTE, Voter(to), epoch)
        response = await ask(address, raft_messages.election_request(sending, stored.meta.cluster_id, me, end, ()))
        if isinstance(response, RequestFailure):
            runs = response in (RequestFailure.LOGIN, RequestFailure.UNSUPPORTED)
            raise _NoResponse(PeerState.UNKNOWN if runs else PeerState.ABSENT, response.value)
        if response.error_code:
            foreign = response.error_code == ErrorCode.INCONSISTENT_CLUSTER_ID
            raise _NoResponse(PeerState.ABSENT if foreign else PeerState.UNKNOWN, ErrorCode(response.error_code).name)
        return raft_messages.partition_of(response)

    try:
        # Learn the peer's epoch by asking with epoch 0. Sending a higher epoch could change the peer's state.
        epoch = (await pre_vote(0, LogEnd(0, 0))).leader_epoch
        if not (await pre_vote(epoch, LogEnd(epoch, LONG_MAX))).vote_granted:
            return Peer(id, address, PeerState.HAS_LEADER)
        not_ahead = epoch < stored.end.epoch or (await pre_vote(epoch, stored.end)).vote_granted
        voter = stored.voters.find(id)
        votes = voter is not None and (await pre_vote(epoch, LogEnd(epoch, LONG_MAX), voter.key)).vote_granted
    except _NoResponse as failure:
        return Peer(id, address, failure.state, detail=str(failure))
    return Peer(id, address, PeerState.NOT_AHEAD if not_ahead else PeerState.AHEAD, votes)


async def probe_broker(ask: Ask, id: int, address: NodeAddress, stored: StoredLog) -> Peer:
    """Find out whether a broker has applied more metadata than `stored` contains.

    If the broker is unreachable now, it makes the same check itself when it first contacts the recovered quorum.
    """
    response = await ask(address, ApiVersionsRequest("moldau", "recover-quorum"))
    if isinstance(response, RequestFailure):
        return Peer(id, address, PeerState.ABSENT, detail=response.value)
    if response.error_code:
        return Peer(id, address, PeerState.ABSENT, detail=ErrorCode(response.error_code).name)
    ahead = response.finalized_features_epoch >= stored.end.offset
    return Peer(id, address, PeerState.AHEAD if ahead else PeerState.NOT_AHEAD)
