"""OffsetDelete v0: deletes a group's offsets. The offsets of subscribed topics cannot be deleted.

Unknown partitions fail individually and come first in the response, as in Kafka. If a group has members and its
protocol type is not "consumer", its subscriptions are unknown. Such a group keeps all its offsets.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import with_weight
from moldau.core.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import to_response


@handles(OffsetDeleteRequest)
def offset_delete(
    ctx: RequestContext, request: OffsetDeleteRequest, version: int
) -> OffsetDeleteResponse | Pending[OffsetDeleteResponse]:
    """Delete the offsets of existing partitions through the group coordinator, and fail the rest."""
    unknown: list[OffsetDeleteResponseTopic] = []
    known: list[tuple[str, list[int]]] = []
    for topic in request.topics:
        image = ctx.image.topics_by_name.get(topic.name)
        count = 0 if image is None else len(image.partitions)
        indexes = [part.partition_index for part in topic.partitions]
        missing = [index for index in indexes if not 0 <= index < count]
        if missing:
            unknown.append(_topic(topic.name, missing, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
        if len(missing) < len(indexes):
            known.append((topic.name, [index for index in indexes if 0 <= index < count]))

    def accepted(codes: list[ErrorCode]) -> OffsetDeleteResponse:
        topics = [_topic(name, indexes, code) for (name, indexes), code in zip(known, codes, strict=True)]
        if not unknown:
            return OffsetDeleteResponse(topics=topics)
        merged: dict[str, OffsetDeleteResponseTopic] = {}
        for result in unknown + topics:
            merged.setdefault(result.name, OffsetDeleteResponseTopic(result.name)).partitions.extend(result.partitions)
        return OffsetDeleteResponse(topics=list(merged.values()))

    entries = sum(len(indexes) for _, indexes in known)
    return with_weight(
        to_response(ctx.groups.delete_offsets(request.group_id, known), accepted, OffsetDeleteResponse), entries
    )


def _topic(name: str, indexes: list[int], code: ErrorCode) -> OffsetDeleteResponseTopic:
    return OffsetDeleteResponseTopic(name, [OffsetDeleteResponsePartition(index, code) for index in indexes])
