"""DescribeCluster v0-2 on controller listeners: lists all controllers and their leader.

Kafka's tools use it to find the active controller (`--bootstrap-controller`). v0 can only ask for brokers, which is
rejected. Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image.verbatim_records import registered_controllers
from moldau.core.protocol.api_spec import ListenerKind
from moldau.core.protocol.messages.describe_cluster import (
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from moldau.core.quorum.raft_messages import QuorumLeadership
from moldau.core.quorum.voters import VoterEndpoint
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.describe_cluster import BROKERS, CONTROLLERS

ENDPOINT_TYPES_SINCE = 1


@handles(DescribeClusterRequest, ListenerKind.CONTROLLER)
def describe_controllers(ctx: RequestContext, request: DescribeClusterRequest, version: int) -> DescribeClusterResponse:
    """List the voting and non-voting controllers, with their addresses on the client's listener."""
    if request.endpoint_type == BROKERS:
        text = "The request was sent to an endpoint of type CONTROLLER, but we wanted an endpoint of type BROKER"
        code = ErrorCode.MISMATCHED_ENDPOINT_TYPE if version >= ENDPOINT_TYPES_SINCE else ErrorCode.INVALID_REQUEST
        return DescribeClusterResponse(0, code, text)
    if request.endpoint_type != CONTROLLERS:
        text = f"Unsupported endpoint type {request.endpoint_type}"
        return DescribeClusterResponse(0, ErrorCode.UNSUPPORTED_ENDPOINT_TYPE, text)
    quorum = ctx.controller.quorum
    places = {voter.key.id: voter.endpoints for voter in quorum.voters.voters}
    # Prefer the registered endpoints, because a static voter's entry has only one address.
    for controller in registered_controllers(ctx.image):
        endpoints = tuple(VoterEndpoint(point.name, point.host, point.port) for point in controller.end_points)
        places[controller.controller_id] = endpoints
    return DescribeClusterResponse(
        endpoint_type=CONTROLLERS,
        cluster_id=ctx.image.cluster_id,
        controller_id=quorum.leader_id,
        brokers=[
            DescribeClusterBroker(*place)
            for id, endpoints in sorted(places.items())
            if (place := QuorumLeadership(0, id, endpoints).at(ctx.listener_name)) is not None
        ],
    )
