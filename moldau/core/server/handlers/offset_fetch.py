"""OffsetFetch v1-10: returns a group's committed offsets.

A partition without an offset gets -1, even if the group or topic is unknown.

v2: null topics mean all, a top-level error. v5: leader epoch. v6: flexible. v7: require_stable fails partitions with
pending transactional offsets. v8: several groups. v9: the member id and epoch of KIP-848 members, which are validated.
v10: topics by id.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.requests import FetchedOffset, FetchedTopic, RequestedPartitions
from moldau.core.coordinators.pending_results import gather_pending, map_pending
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import to_response
from moldau.core.server.handlers.common.duplicates import limit_duplicates


@handles(OffsetFetchRequest)
def offset_fetch(
    ctx: RequestContext, request: OffsetFetchRequest, version: int
) -> OffsetFetchResponse | Pending[OffsetFetchResponse]:
    if version < 8:
        return _fetch_one(ctx, request, version)
    limit_duplicates([group.group_id for group in request.groups if group.topics is None])
    groups = gather_pending([_fetch_group(ctx, group, version, request.require_stable) for group in request.groups])
    return map_pending(groups, lambda answers: OffsetFetchResponse(groups=answers))


# One group, up to v7


def _fetch_one(
    ctx: RequestContext, request: OffsetFetchRequest, version: int
) -> OffsetFetchResponse | Pending[OffsetFetchResponse]:
    """Handle an OffsetFetch request before version 8, which names only one group."""
    wanted = None
    if request.topics is not None:
        wanted = [_requested_partitions(ctx, topic.name, topic.partition_indexes) for topic in request.topics]

    def accepted(topics: list[FetchedTopic]) -> OffsetFetchResponse:
        return OffsetFetchResponse(topics=[_topic(topic) for topic in topics])

    def refused(error: ErrorCode) -> OffsetFetchResponse:
        if version >= 2:
            return OffsetFetchResponse(error_code=error)
        return accepted([_refused_topic(topic, error) for topic in wanted or []])

    answer = ctx.groups.fetch(request.group_id, wanted, require_stable=request.require_stable)
    return to_response(answer, accepted, refused)


def _topic(topic: FetchedTopic) -> OffsetFetchResponseTopic:
    partitions = [OffsetFetchResponsePartition(*part) for part in topic.partitions]
    return OffsetFetchResponseTopic(topic.topic, partitions)


# Several groups, from v8


def _fetch_group(
    ctx: RequestContext, group: OffsetFetchRequestGroup, version: int, require_stable: bool
) -> OffsetFetchResponseGroup | Pending[OffsetFetchResponseGroup]:
    """Fetch the committed offsets of one group in a request of v8 or later."""
    wanted: list[RequestedPartitions] | None = None
    unknown: list[FetchedTopic] = []
    if group.topics is not None:
        wanted = []
        for topic in group.topics:
            if version < 10:
                wanted.append(_requested_partitions(ctx, topic.name, topic.partition_indexes))
                continue
            image = ctx.image.topics_by_id.get(topic.topic_id)
            ask = RequestedPartitions("" if image is None else image.name, topic.topic_id, topic.partition_indexes)
            if image is None:
                unknown.append(_refused_topic(ask, ErrorCode.UNKNOWN_TOPIC_ID))
            else:
                wanted.append(ask)

    def accepted(topics: list[FetchedTopic]) -> OffsetFetchResponseGroup:
        if version >= 10 and wanted is None:
            topics = _with_ids(ctx, topics)
        return OffsetFetchResponseGroup(group.group_id, [_topic_v8(topic) for topic in [*topics, *unknown]])

    def refused(error: ErrorCode) -> OffsetFetchResponseGroup:
        return OffsetFetchResponseGroup(group.group_id, error_code=error)

    member = (group.member_id, group.member_epoch)
    answer = ctx.groups.fetch(group.group_id, wanted, require_stable=require_stable, member=member)
    return to_response(answer, accepted, refused)


def _with_ids(ctx: RequestContext, topics: list[FetchedTopic]) -> list[FetchedTopic]:
    """Add topic ids. Deleted topics have none and are omitted."""
    named = [(topic, ctx.image.topics_by_name.get(topic.topic)) for topic in topics]
    return [topic._replace(topic_id=image.id) for topic, image in named if image is not None]


def _topic_v8(topic: FetchedTopic) -> OffsetFetchResponseTopics:
    partitions = [OffsetFetchResponsePartitions(*part) for part in topic.partitions]
    return OffsetFetchResponseTopics(topic.topic, topic.topic_id, partitions)


# All versions


def _requested_partitions(ctx: RequestContext, name: str, partitions: list[int]) -> RequestedPartitions:
    image = ctx.image.topics_by_name.get(name)
    return RequestedPartitions(name, ZERO_UUID if image is None else image.id, partitions)


def _refused_topic(topic: RequestedPartitions, error: ErrorCode) -> FetchedTopic:
    partitions = tuple(FetchedOffset(partition, error=error) for partition in topic.partitions)
    return FetchedTopic(topic.topic, topic.topic_id, partitions)
