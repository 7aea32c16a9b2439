"""DescribeCluster v0-2 on broker listeners: returns the cluster id and the brokers.

v1: the endpoint type. v2: fenced brokers, on request.

`describe_controllers.py` handles DescribeCluster on controller listeners.
Deviations: this broker is reported as the controller; Kafka reports any live broker.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.api_spec import ListenerKind
from moldau.core.protocol.messages.describe_cluster import (
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.metadata import CLUSTER_OPERATIONS

BROKERS = 1
CONTROLLERS = 2


@handles(DescribeClusterRequest, ListenerKind.BROKER)
def describe_cluster(ctx: RequestContext, request: DescribeClusterRequest, version: int) -> DescribeClusterResponse:
    if request.endpoint_type == CONTROLLERS:
        text = "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER"
        return DescribeClusterResponse(0, ErrorCode.MISMATCHED_ENDPOINT_TYPE, text)
    if request.endpoint_type != BROKERS:
        text = f"Unsupported endpoint type {request.endpoint_type}"
        return DescribeClusterResponse(0, ErrorCode.UNSUPPORTED_ENDPOINT_TYPE, text)
    response = DescribeClusterResponse(cluster_id=ctx.image.cluster_id, controller_id=ctx.config.node_id)
    for broker_id, broker in sorted(ctx.image.brokers.items()):
        address = ctx.address_of(broker_id)  # None if it does not have the client's listener
        if address is not None and (request.include_fenced_brokers or not broker.fenced):
            response.brokers.append(DescribeClusterBroker(broker_id, *address, broker.rack, broker.fenced))
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = CLUSTER_OPERATIONS
    return response
