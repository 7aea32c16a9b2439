"""The Raft APIs of the metadata quorum, all handled by `moldau.core.quorum`.

On controller listeners only:
    Vote v0-2               v1: directories, leader endpoints. v2: pre-votes
    BeginQuorumEpoch v0-1   announces a new leader. v1: directories, leader endpoints
    EndQuorumEpoch v0-1     the leader resigns. v1: directories, leader endpoints
    Fetch v4-18             the metadata log only, without fetch sessions, as in Kafka
    FetchSnapshot v0-1      a chunk of the newest metadata snapshot
    UpdateRaftVoter v0      a voter's endpoints and supported levels of kraft.version
On broker listeners too:
    AddRaftVoter v0-1       v1: can respond before the change is committed
    RemoveRaftVoter v0
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.configs.dead_letters import kafka_node_problem
from moldau.core.metadata.features import NEEDS_TENANTS, controllers_with_tenants, moldau_controllers
from moldau.core.protocol.api_spec import ListenerKind
from moldau.core.protocol.messages.add_raft_voter import AddRaftVoterRequest, AddRaftVoterResponse
from moldau.core.protocol.messages.begin_quorum_epoch import BeginQuorumEpochRequest
from moldau.core.protocol.messages.end_quorum_epoch import EndQuorumEpochRequest
from moldau.core.protocol.messages.fetch import FetchRequest
from moldau.core.protocol.messages.fetch_snapshot import FetchSnapshotRequest
from moldau.core.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from moldau.core.protocol.messages.update_raft_voter import UpdateRaftVoterRequest
from moldau.core.protocol.messages.vote import VoteRequest
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(VoteRequest)
@handles(BeginQuorumEpochRequest)
@handles(EndQuorumEpochRequest)
@handles(FetchRequest, ListenerKind.CONTROLLER)
@handles(FetchSnapshotRequest)
@handles(UpdateRaftVoterRequest)
@handles(RemoveRaftVoterRequest)
def raft_request(ctx: RequestContext, request: Any, version: int) -> Any:
    return ctx.controller.quorum.handle(request, version, ctx.listener_name)


@handles(AddRaftVoterRequest)
def add_raft_voter(ctx: RequestContext, request: AddRaftVoterRequest, version: int) -> Any:
    """Add a voter to the quorum. The voter is rejected if it does not support the cluster's features."""
    image = ctx.controller.latest
    if image.tenants and ctx.controller.writer.active and request.voter_id not in controllers_with_tenants(image):
        text = f"Controller {request.voter_id} has not registered as one that supports tenants. {NEEDS_TENANTS}"
        return AddRaftVoterResponse(0, ErrorCode.INVALID_REQUEST, text)
    is_foreign = ctx.controller.writer.active and request.voter_id not in moldau_controllers(image)
    if is_foreign and (problem := kafka_node_problem(image)):
        text = f"Controller {request.voter_id} has not registered as a node of Moldau. {problem.message}"
        return AddRaftVoterResponse(0, ErrorCode.INVALID_REQUEST, text)
    return raft_request(ctx, request, version)
