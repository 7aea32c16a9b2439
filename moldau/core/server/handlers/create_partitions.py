"""CreatePartitions v0-3: adds partitions to existing topics. v2: flexible.

Responds once they are committed. v3: topics over the client's `controller_mutation_rate` are rejected; older versions
are throttled. Deviations: results are in request order; more than 10,000 new partitions in one request are rejected
with POLICY_VIOLATION, where Kafka returns UNKNOWN_SERVER_ERROR and creates some of them.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import ENTRY_WEIGHT
from moldau.core.metadata.topics.partition_creation import NewPartitions, PartitionCreationResults
from moldau.core.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

STRICT_SINCE = 3


@handles(CreatePartitionsRequest)
def create_partitions(
    ctx: RequestContext, request: CreatePartitionsRequest, version: int
) -> Pending[CreatePartitionsResponse]:
    answer: Pending[CreatePartitionsResponse] = Pending()
    answer.weight += ENTRY_WEIGHT * len(request.topics)
    quota = ctx.mutations(strict=version >= STRICT_SINCE)
    wanted = [_new_partitions(topic) for topic in request.topics]

    def decided(outcome: PartitionCreationResults | Refusal) -> None:
        if isinstance(outcome, Refusal):  # a top-level error applies to every entry
            results = [_result(topic.name, outcome) for topic in wanted]
        else:
            results = [_result(name, refusal) for name, refusal in outcome.items()]
        answer.complete(CreatePartitionsResponse(quota.wait_ms, results))

    ctx.controller.create_partitions(
        wanted, validate_only=request.validate_only, timeout_ms=request.timeout_ms, admit=quota.admit
    ).then(decided)
    return answer


def _new_partitions(topic: CreatePartitionsTopic) -> NewPartitions:
    assignments = topic.assignments
    return NewPartitions(
        topic.name, topic.count, None if assignments is None else [each.broker_ids for each in assignments]
    )


def _result(name: str, refusal: Refusal | None) -> CreatePartitionsTopicResult:
    if refusal is None:
        return CreatePartitionsTopicResult(name, ErrorCode.NONE)
    return CreatePartitionsTopicResult(name, refusal.code, refusal.message)
