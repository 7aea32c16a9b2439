"""DeleteTopics v1-6. v3: TOPIC_DELETION_DISABLED where `delete.topic.enable` is off. v4: flexible. v5: error
messages. v6: topics by id.

Responds once the deletion is committed; the files are removed afterwards. v5: topics over the client's
`controller_mutation_rate` are rejected; older versions are throttled. Deviations: none.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import ENTRY_WEIGHT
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
    answer: Pending[DeleteTopicsResponse] = Pending()
    answer.weight += ENTRY_WEIGHT * (len(request.topics) + len(request.topic_names))
    quota = ctx.mutations(strict=version >= STRICT_SINCE)
    disabled = None if ctx.config.delete_topic_enable else _disabled(version)
    if version < IDS_SINCE:
        doomed = [TopicToDelete(name) for name in request.topic_names]
    else:
        doomed = [TopicToDelete(topic.name, topic.topic_id) for topic in request.topics]

    def decided(outcome: list[TopicDeletionResult] | Refusal) -> None:
        if isinstance(outcome, Refusal):
            outcome = [
                TopicDeletionResult(each.name, each.id, outcome) for each in doomed
            ]  # a top-level error applies to all
        answer.complete(DeleteTopicsResponse(quota.wait_ms, [_result(deletion) for deletion in outcome]))

    if disabled is not None:
        decided(disabled)
    else:
        ctx.controller.delete_topics(doomed, timeout_ms=request.timeout_ms, admit=quota.admit).then(decided)
    return answer


def _disabled(version: int) -> Refusal:
    return Refusal(ErrorCode.TOPIC_DELETION_DISABLED if version >= DISABLED_SINCE else ErrorCode.INVALID_REQUEST)


def _result(deletion: TopicDeletionResult) -> DeletableTopicResult:
    refusal = deletion.refusal
    if refusal is None:
        return DeletableTopicResult(deletion.name, deletion.id, ErrorCode.NONE)
    return DeletableTopicResult(deletion.name, deletion.id, refusal.code, refusal.message)
