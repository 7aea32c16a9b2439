"""ListPartitionReassignments v0: lists the reassignments in progress.

Deviations: a tagged field asks for the status of the balancer.
"""

from __future__ import annotations

import msgspec

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment,
    OngoingTopicReassignment,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.services.balancer.report import balancer_status

PLAN_WAIT_S = 3


@handles(ListPartitionReassignmentsRequest)
def list_partition_reassignments(
    ctx: RequestContext, request: ListPartitionReassignmentsRequest, version: int
) -> ListPartitionReassignmentsResponse | Pending[ListPartitionReassignmentsResponse]:
    """List the running reassignments, and add the balancer's status if an operator asks for it."""
    response = ListPartitionReassignmentsResponse(error_message=None)
    if request.topics is None:
        wanted = [(name, list(range(len(topic.partitions)))) for name, topic in ctx.image.topics_by_name.items()]
    else:
        wanted = [(topic.name, topic.partition_indexes) for topic in request.topics]
    for name, indexes in wanted:
        parts = [
            OngoingPartitionReassignment(index, list(state.replicas), list(state.adding), list(state.removing))
            for index in indexes
            if (state := ctx.image.partition(name, index)) is not None and (state.adding or state.removing)
        ]
        if parts:
            response.topics.append(OngoingTopicReassignment(name, parts))
    if not request.wants_balancer or ctx.tenant is not None:
        return response
    balancer = ctx.services.balancer
    planned = ctx.services.balancer.when_planned()

    def with_status(_: bool) -> ListPartitionReassignmentsResponse:
        if not ctx.controller.writer.active:
            return ListPartitionReassignmentsResponse(error_code=ErrorCode.NOT_CONTROLLER)
        response.balancer = msgspec.json.encode(balancer_status(balancer))
        return response

    if not planned.done:
        ctx.services.loop.call_later(PLAN_WAIT_S, planned.complete, False)
    return planned.map(with_status)
