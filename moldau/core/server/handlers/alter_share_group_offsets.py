"""AlterShareGroupOffsets v0: sets the start offsets of an empty share group, creating it if needed.

Deviations: the request bumps the group epoch. If a topic is new to the group, all its partitions are initialized, but
only the requested partitions get a start offset.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, KafkaError, Refusal
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import with_weight
from moldau.core.metadata.topics.topic_records import UNKNOWN_PARTITION
from moldau.core.protocol.messages.alter_share_group_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponsePartition,
    AlterShareGroupOffsetsResponseTopic,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.share_requests import group_problem
from moldau.core.services.share.group_state import Results, by_topic


@handles(AlterShareGroupOffsetsRequest)
def alter_share_group_offsets(
    ctx: RequestContext, request: AlterShareGroupOffsetsRequest, version: int
) -> Pending[AlterShareGroupOffsetsResponse]:
    """Set a share group's start offsets, and return one result per partition."""
    if problem := group_problem(ctx, request.group_id):
        raise KafkaError(problem.code, problem.message)
    if full := ctx.group_limit_problem(request.group_id):
        raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, full)
    known = ctx.image.topics_by_name
    offsets = {
        (known[topic.topic_name].id, part.partition_index): part.start_offset
        for topic in request.topics
        for part in topic.partitions
        if topic.topic_name in known and 0 <= part.partition_index < len(known[topic.topic_name].partitions)
    }

    def respond(results: Results | Refusal) -> AlterShareGroupOffsetsResponse:
        if isinstance(results, Refusal):
            return AlterShareGroupOffsetsResponse(error_code=results.code, error_message=results.message)
        response = AlterShareGroupOffsetsResponse()
        outcomes = by_topic(results)
        for topic in request.topics:
            topic_id = known[topic.topic_name].id if topic.topic_name in known else ZERO_UUID
            parts = []
            for part in topic.partitions:
                outcome = outcomes[topic_id] if (topic_id, part.partition_index) in results else UNKNOWN_PARTITION
                parts.append(AlterShareGroupOffsetsResponsePartition(part.partition_index, *outcome[:2]))
            response.responses.append(AlterShareGroupOffsetsResponseTopic(topic.topic_name, topic_id, parts))
        return response

    entries = sum(1 + len(topic.partitions) for topic in request.topics)
    return with_weight(ctx.services.share.states.alter(request.group_id, offsets).map(respond), entries)
