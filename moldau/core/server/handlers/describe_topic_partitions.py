"""DescribeTopicPartitions v0: describes topics in pages with a limited number of partitions.

An empty topic list means all topics. A page begins at the request's cursor, and includes the cursor for the next page.
Topics are sorted by name.

Deviations: an empty topic name gets INVALID_TOPIC_EXCEPTION. Kafka fails the whole request with UNKNOWN_SERVER_ERROR,
except when the cursor's topic name is empty too.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.brokers.log_directories import offline_replicas
from moldau.core.metadata.image.metadata_image import MetadataImage, PartitionImage, TopicImage
from moldau.core.metadata.topics.topic_names import INTERNAL_TOPICS, topic_name_problem
from moldau.core.protocol.messages.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
    NextCursor,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.metadata import TOPIC_OPERATIONS


@handles(DescribeTopicPartitionsRequest)
def describe_topic_partitions(
    ctx: RequestContext, request: DescribeTopicPartitionsRequest, version: int
) -> DescribeTopicPartitionsResponse:
    """Return one page of topics and partitions, starting at the request's cursor."""
    image = ctx.image
    cursor = request.cursor
    asked = {topic.name for topic in request.topics}
    # When paging through all topics, the cursor's topic may have been deleted. The page then starts at the next topic.
    if cursor is not None and (cursor.partition_index < 0 or (asked and cursor.topic_name not in asked)):
        failed = [
            DescribeTopicPartitionsResponseTopic(ErrorCode.INVALID_REQUEST, topic.name) for topic in request.topics
        ]
        return DescribeTopicPartitionsResponse(topics=failed)
    first = cursor.topic_name if cursor is not None else ""
    names = sorted(name for name in asked or image.topics_by_name if name >= first)
    left = max(1, min(request.response_partition_limit, ctx.config.request_partitions_max))
    response = DescribeTopicPartitionsResponse()
    for name in names:
        topic = image.topics_by_name.get(name)
        if not left:
            response.next_cursor = NextCursor(name, 0)
            break
        if topic is None:
            response.topics.append(_unknown(name))
            continue
        start = cursor.partition_index if cursor is not None and name == first else 0
        parts = topic.partitions[start : start + left]
        response.topics.append(_topic(image, topic, start, parts))
        left -= len(parts)
        if start + len(parts) < len(topic.partitions):
            response.next_cursor = NextCursor(name, start + len(parts))
            break
    return response


def _unknown(name: str) -> DescribeTopicPartitionsResponseTopic:
    bad = topic_name_problem(name) is not None
    code = ErrorCode.INVALID_TOPIC_EXCEPTION if bad else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return DescribeTopicPartitionsResponseTopic(
        code, name, is_internal=name in INTERNAL_TOPICS, topic_authorized_operations=TOPIC_OPERATIONS
    )


def _topic(
    image: MetadataImage, topic: TopicImage, start: int, parts: tuple[PartitionImage, ...]
) -> DescribeTopicPartitionsResponseTopic:
    return DescribeTopicPartitionsResponseTopic(
        ErrorCode.NONE,
        topic.name,
        topic.id,
        topic.name in INTERNAL_TOPICS,
        [_partition(image, index, state) for index, state in enumerate(parts, start)],
        TOPIC_OPERATIONS,
    )


def _partition(image: MetadataImage, index: int, state: PartitionImage) -> DescribeTopicPartitionsResponsePartition:
    return DescribeTopicPartitionsResponsePartition(
        ErrorCode.NONE,  # unlike in Metadata, a missing leader is not an error
        index,
        state.leader,
        state.leader_epoch,
        list(state.replicas),
        list(state.isr),
        list(state.eligible),
        list(state.last_known_eligible),
        offline_replicas(image, state),
    )
