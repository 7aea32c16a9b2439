"""CreatePartitions v0-3: adds partitions to existing topics. v2: flexible.

Responds once the new partitions are committed. v3: topics over the client's `controller_mutation_rate` are rejected;
older versions are throttled. Deviations: results are in request order. More than 10,000 new partitions in one request
are rejected with POLICY_VIOLATION. Kafka instead returns UNKNOWN_SERVER_ERROR, and creates some of the partitions.
"""

from __future__ import annotations

from moldau.core.base.errors import Refusal, code_and_message
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import with_weight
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
    quota = ctx.mutations(strict=version >= STRICT_SINCE)
    wanted = [_new_partitions(topic) for topic in request.topics]

    def decided(outcome: PartitionCreationResults | Refusal) -> CreatePartitionsResponse:
        # A top-level error applies to every entry.
        outcomes = [(topic.name, outcome) for topic in wanted] if isinstance(outcome, Refusal) else outcome.items()
        results = [CreatePartitionsTopicResult(name, *code_and_message(refusal)) for name, refusal in outcomes]
        return CreatePartitionsResponse(quota.wait_ms, results)

    creating = ctx.controller.create_partitions(
        wanted, validate_only=request.validate_only, timeout_ms=request.timeout_ms, admit=quota.admit
    )
    return with_weight(creating.map(decided), len(wanted))


def _new_partitions(topic: CreatePartitionsTopic) -> NewPartitions:
    assignments = topic.assignments
    return NewPartitions(
        topic.name, topic.count, None if assignments is None else [assignment.broker_ids for assignment in assignments]
    )
