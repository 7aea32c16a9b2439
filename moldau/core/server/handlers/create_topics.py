"""CreateTopics v2-7: creates topics, and responds once they are committed.

v4: -1 selects the broker's defaults (accepted from v2 on, as in Kafka). v5: flexible, and returns the resulting
configs. v6: topics over the client's `controller_mutation_rate` are rejected; older versions are throttled. v7: topic
ids.
Deviations: results are in request order.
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
            results = [_result(ctx, name, created) for name, created in outcome.items()]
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


def _result(ctx: RequestContext, name: str, created: CreatedTopic | Refusal) -> CreatableTopicResult:
    if isinstance(created, Refusal):
        return CreatableTopicResult(name, error_code=created.code, error_message=created.message)
    rows = ctx.config_view.topic_rows(ctx.image, created.configs)
    return CreatableTopicResult(
        name,
        created.id,
        ErrorCode.NONE,
        None,
        num_partitions=created.num_partitions,
        replication_factor=created.replication_factor,
        configs=[CreatableTopicConfigs(row.name, row.value, row.read_only, row.source) for row in rows],
    )
