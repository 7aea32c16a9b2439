"""DeleteTopics v1-6: deletes topics.

v3: TOPIC_DELETION_DISABLED if `delete.topic.enable` is off. v4: flexible. v5: error messages. v6: topics by id.

Responds once the deletion is committed; the files are removed afterwards. v5: topics over the client's
`controller_mutation_rate` are rejected; older versions are throttled. Deviations: remote objects stay for
`moldau.remote.delete.delay.ms`, unless the tagged field `purge` is set.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal, code_and_message
from moldau.core.base.pending import Pending, completed
from moldau.core.coordinators.pending_results import with_weight
from moldau.core.log.remote.config import RemoteConfig
from moldau.core.metadata.topics.topic_records import TopicDeletionResult, TopicToDelete
from moldau.core.protocol.messages.delete_topics import (
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

DISABLED_SINCE = 3
STRICT_SINCE = 5
IDS_SINCE = 6


@handles(DeleteTopicsRequest)
def delete_topics(ctx: RequestContext, request: DeleteTopicsRequest, version: int) -> Pending[DeleteTopicsResponse]:
    quota = ctx.mutations(strict=version >= STRICT_SINCE)
    if version < IDS_SINCE:
        doomed = [TopicToDelete(name) for name in request.topic_names]
    else:
        doomed = [TopicToDelete(topic.name, topic.topic_id) for topic in request.topics]

    def decided(outcome: list[TopicDeletionResult] | Refusal) -> DeleteTopicsResponse:
        if isinstance(outcome, Refusal):  # a top-level error applies to every entry
            outcome = [TopicDeletionResult(topic.name, topic.id, outcome) for topic in doomed]
        results = [DeletableTopicResult(topic.name, topic.id, *code_and_message(topic.refusal)) for topic in outcome]
        return DeleteTopicsResponse(quota.wait_ms, results)

    if not ctx.config.delete_topic_enable:
        return completed(decided(_disabled(version)))
    remote = RemoteConfig() if ctx.services.remote is None else ctx.services.remote.context.config
    deleting = ctx.controller.delete_topics(
        doomed,
        timeout_ms=request.timeout_ms,
        admit=quota.admit,
        remote_delay_ms=remote.delete_delay_ms,
        purge=request.purge,
    )
    return with_weight(deleting.map(decided), len(doomed))


def _disabled(version: int) -> Refusal:
    return Refusal(ErrorCode.TOPIC_DELETION_DISABLED if version >= DISABLED_SINCE else ErrorCode.INVALID_REQUEST)
