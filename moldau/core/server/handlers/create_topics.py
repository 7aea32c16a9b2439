"""CreateTopics v2-7. v5: the resulting configs in the response, flexible. v7: topic ids.

v4: -1 for the broker's defaults (accepted from v2 on, as in Kafka). Responds once the topics are committed. v6: topics
over the client's `controller_mutation_rate` are rejected; older versions are throttled. Deviations: results are in
request order.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import with_weight
from moldau.core.metadata.topics.topic_creation import CreatedTopic, NewTopic, TopicCreationResults
from moldau.core.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

STRICT_SINCE = 6


@handles(CreateTopicsRequest)
def create_topics(ctx: RequestContext, request: CreateTopicsRequest, version: int) -> Pending[CreateTopicsResponse]:
    quota = ctx.mutations(strict=version >= STRICT_SINCE)

    def decided(outcome: TopicCreationResults | Refusal) -> CreateTopicsResponse:
        if isinstance(outcome, Refusal):  # a top-level error applies to every entry
            results = [_result(ctx, topic.name, outcome) for topic in request.topics]
        else:
            results = [_result(ctx, name, made) for name, made in outcome.items()]
        return CreateTopicsResponse(quota.wait_ms, results)

    wanted = [_new_topic(topic) for topic in request.topics]
    creating = ctx.controller.create_topics(
        wanted, validate_only=request.validate_only, timeout_ms=request.timeout_ms, admit=quota.admit
    )
    return with_weight(creating.map(decided), len(wanted))


def _new_topic(topic: CreatableTopic) -> NewTopic:
    return NewTopic(
        topic.name,
        topic.num_partitions,
        topic.replication_factor,
        [(assignment.partition_index, assignment.broker_ids) for assignment in topic.assignments],
        [(config.name, config.value) for config in topic.configs],
    )


def _result(ctx: RequestContext, name: str, made: CreatedTopic | Refusal) -> CreatableTopicResult:
    if isinstance(made, Refusal):
        return CreatableTopicResult(name, error_code=made.code, error_message=made.message)
    rows = ctx.config_view.topic_rows(ctx.image, made.configs)
    return CreatableTopicResult(
        name,
        made.id,
        ErrorCode.NONE,
        None,
        num_partitions=made.num_partitions,
        replication_factor=made.replication_factor,
        configs=[CreatableTopicConfigs(row.name, row.value, row.read_only, row.source) for row in rows],
    )
