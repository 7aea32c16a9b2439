"""ElectLeaders v0-2. v1: unclean elections, and a top-level error. v2: flexible.

Null partitions mean all; partitions that needed no election are then omitted, but their topics are not. Responds once
the new leaders are committed. Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import ENTRY_WEIGHT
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

    def refused(refusal: Refusal) -> ElectLeadersResponse:
        results = [
            (name, [PartitionElectionResult(index, refusal) for index in indexes]) for name, indexes in wanted or ()
        ]
        response = respond(results)
        if version >= WHOLE_ERROR_SINCE:
            response.error_code = refusal.code
        return response

    if request.election_type not in KINDS:
        return refused(Refusal(ErrorCode.INVALID_REQUEST, f"Unknown election type {request.election_type}"))
    answer: Pending[ElectLeadersResponse] = Pending()
    answer.weight += ENTRY_WEIGHT * sum(len(indexes) for _, indexes in wanted or ())

    def decided(outcome: ElectionResults | Refusal) -> None:
        answer.complete(refused(outcome) if isinstance(outcome, Refusal) else respond(outcome))

    kind = ElectionType(request.election_type)
    ctx.controller.elect_leaders(wanted, kind, timeout_ms=request.timeout_ms).then(decided)
    return answer


def respond(outcome: ElectionResults) -> ElectLeadersResponse:
    return ElectLeadersResponse(
        replica_election_results=[
            ReplicaElectionResult(name, [_part(each) for each in parts]) for name, parts in outcome
        ]
    )


def _part(elected: PartitionElectionResult) -> PartitionResult:
    refusal = elected.refusal
    if refusal is None:
        return PartitionResult(elected.partition, ErrorCode.NONE, None)
    return PartitionResult(elected.partition, refusal.code, refusal.message)
