"""DeleteShareGroupOffsets v0: deletes an empty share group's state for the given topics.

Deviations: results are in request order.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, KafkaError, Refusal
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import with_weight
from moldau.core.metadata.topics.topic_records import UNKNOWN_PARTITION
from moldau.core.protocol.messages.delete_share_group_offsets import (
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.share_requests import group_problem
from moldau.core.services.share.group_state import Results, by_topic

_NO_STATE = Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "There is no offset information to delete.")


@handles(DeleteShareGroupOffsetsRequest)
def delete_share_group_offsets(
    ctx: RequestContext, request: DeleteShareGroupOffsetsRequest, version: int
) -> Pending[DeleteShareGroupOffsetsResponse]:
    if problem := group_problem(ctx, request.group_id):
        raise KafkaError(problem.code, problem.message)
    names = [topic.topic_name for topic in request.topics]
    known = ctx.image.topics_by_name
    ids = {name: known[name].id for name in names if name in known}

    def respond(results: Results | Refusal) -> DeleteShareGroupOffsetsResponse:
        if isinstance(results, Refusal):
            return DeleteShareGroupOffsetsResponse(error_code=results.code, error_message=results.message)
        response = DeleteShareGroupOffsetsResponse()
        outcomes = by_topic(results)
        for name in names:
            topic_id = ids[name] if ids.get(name) in outcomes else ZERO_UUID
            outcome = outcomes.get(topic_id, _NO_STATE if name in ids else UNKNOWN_PARTITION)
            response.responses.append(DeleteShareGroupOffsetsResponseTopic(name, topic_id, *outcome[:2]))
        return response

    return with_weight(ctx.services.share.states.delete_topics(request.group_id, ids.values()).map(respond), len(names))
