"""AlterPartitionReassignments v0-1: starts or cancels reassignments. v1: can forbid changing the replica count.

The response means that a reassignment has started; ListPartitionReassignments shows it until it is complete.
Deviations: a second reassignment of the same partition drops the replicas that the first one was adding.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.core.base.errors import Refusal, code_and_message
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import with_weight
from moldau.core.metadata.partitions.partition_reassignment import ReassignmentTarget
from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(AlterPartitionReassignmentsRequest)
def alter_partition_reassignments(
    ctx: RequestContext, request: AlterPartitionReassignmentsRequest, version: int
) -> Pending[AlterPartitionReassignmentsResponse]:
    """Start or cancel reassignments through the controller, and return one result per partition."""
    wanted = [
        ReassignmentTarget(topic.name, part.partition_index, part.replicas)
        for topic in request.topics
        for part in topic.partitions
    ]
    may_change = request.allow_replication_factor_change

    def decided(outcome: Sequence[Refusal | None] | Refusal) -> AlterPartitionReassignmentsResponse:
        response = AlterPartitionReassignmentsResponse(allow_replication_factor_change=may_change)
        if isinstance(outcome, Refusal):  # a top-level error applies to every entry
            response.error_code = outcome.code
            response.error_message = outcome.message
            outcome = [outcome] * len(wanted)
        elif request.topics:
            response.error_message = None
        outcomes = iter(outcome)
        for topic in request.topics:
            rows = [
                ReassignablePartitionResponse(part.partition_index, *code_and_message(next(outcomes)))
                for part in topic.partitions
            ]
            response.responses.append(ReassignableTopicResponse(topic.name, rows))
        return response

    reassigning = ctx.controller.reassign(wanted, factor_may_change=may_change, timeout_ms=request.timeout_ms)
    return with_weight(reassigning.map(decided), len(wanted))
