"""ElectLeaders v0-2: elects partition leaders. v1: unclean elections, a top-level error. v2: flexible.

A null partition list means all partitions. In that case the response lists every topic, but only the partitions that
needed an election. The response is sent once the new leaders are committed. Deviations: none known.
"""

from __future__ import annotations

from functools import partial

from moldau.core.base.errors import ErrorCode, Refusal, code_and_message
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import with_weight
from moldau.core.metadata.partitions.leader_elections import ElectionResults, ElectionType, PartitionElectionResult
from moldau.core.protocol.messages.elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

KINDS = frozenset(ElectionType)
WHOLE_ERROR_SINCE = 1


@handles(ElectLeadersRequest)
def elect_leaders(
    ctx: RequestContext, request: ElectLeadersRequest, version: int
) -> ElectLeadersResponse | Pending[ElectLeadersResponse]:
    asked = request.topic_partitions
    wanted = None if asked is None else [(topic.topic, topic.partitions) for topic in asked]
    respond = partial(election_response, request, version)
    if request.election_type not in KINDS:
        return respond(Refusal(ErrorCode.INVALID_REQUEST, f"Unknown election type {request.election_type}"))

    electing = ctx.controller.elect_leaders(wanted, ElectionType(request.election_type), timeout_ms=request.timeout_ms)
    return with_weight(electing.map(respond), sum(len(indexes) for _, indexes in wanted or ()))


def election_response(
    request: ElectLeadersRequest, version: int, outcome: ElectionResults | Refusal
) -> ElectLeadersResponse:
    """Build the response from the election results. A refusal applies to every requested partition."""
    response = ElectLeadersResponse()
    if isinstance(outcome, Refusal):
        if version >= WHOLE_ERROR_SINCE:
            response.error_code = outcome.code
        outcome = [
            (topic.topic, [PartitionElectionResult(index, outcome) for index in topic.partitions])
            for topic in request.topic_partitions or ()
        ]
    for name, parts in outcome:
        results = [PartitionResult(index, *code_and_message(refusal)) for index, refusal in parts]
        response.replica_election_results.append(ReplicaElectionResult(name, results))
    return response
