"""Metadata v0-13: returns the brokers, topics and partition leaders, and can create missing topics.

v4: auto-creation is the client's choice. v9: flexible. v10: topic ids. v12: lookup by id.

Encoded responses are cached, so that a thousand clients that reconnect at once do not stall the event loop. A response
is reused if the metadata, the API version, the address and the requested topics are the same.

Deviations: auto-creation waits for its commit and returns the topic; Kafka returns UNKNOWN_TOPIC_OR_PARTITION first.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.pending import Pending
from moldau.core.metadata.brokers.log_directories import offline_replicas
from moldau.core.metadata.controller.controller_client import create_topics_request
from moldau.core.metadata.image.metadata_image import MetadataImage, TopicImage
from moldau.core.metadata.topics.topic_names import (
    INTERNAL_TOPICS,
    topic_name_problem,
)
from moldau.core.protocol import codec
from moldau.core.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.dispatch.forwarding import forward_to_controller, is_active_controller

# All operations on a topic, one bit per AclOperation code. This value is reported if there is no authorizer.
TOPIC_OPERATIONS = 3576
CLUSTER_OPERATIONS = 8096
LOOKUP_BY_ID_SINCE = 12
WHOLE_ERROR_SINCE = 13
WEIGHT_EACH = 300  # bytes of memory that one topic of a request takes
CREATE_TOPICS_VERSION = 7
CREATED_MAX = 1000  # topics created per request; the rest are reported as unknown, and clients retry

# Called with the context, the request and its response.
Look = Callable[[RequestContext, MetadataRequest, MetadataResponse], None]

# Responses for more topics are not cached, because other clients are unlikely to ask for the same list.
CACHED_TOPICS_MAX = 100


@handles(MetadataRequest)
def metadata(ctx: RequestContext, request: MetadataRequest, version: int) -> bytes | MetadataResponse | Pending[bytes]:
    topics = request.topics
    if topics and (refused := refuse_ids(topics, version)) is not None:
        return refused
    missing = to_create(ctx, request)
    if not missing:
        return answer(ctx, request, version)
    pending = _create(ctx, missing).map(lambda _outcome: answer(ctx, request, version))
    pending.weight += WEIGHT_EACH * len(request.topics or ())
    return pending


def _create(ctx: RequestContext, names: list[str]) -> Pending[Any]:
    """Ask the controller to create topics on behalf of the client. The client's ACLs and quota apply."""
    if is_active_controller(ctx):
        return ctx.controller.ensure_topics(names, ctx.mutations(strict=True).admit)
    return forward_to_controller(
        ctx, create_topics_request(ctx.controller.auto_create_specs(names)), CREATE_TOPICS_VERSION
    )


def refuse_ids(topics: list[MetadataRequestTopic], version: int) -> MetadataResponse | None:
    """Return an error response if a topic has neither an id nor a name, or is requested by id before v12."""
    if not any(topic.topic_id != ZERO_UUID or topic.name is None for topic in topics):
        return None
    if version < LOOKUP_BY_ID_SINCE:
        code = ErrorCode.INVALID_REQUEST
    elif any(topic.topic_id == ZERO_UUID and topic.name is None for topic in topics):
        code = ErrorCode.UNKNOWN_SERVER_ERROR
    else:
        return None
    answers = [MetadataResponseTopic(code, topic.name or "", topic.topic_id) for topic in topics]
    response = MetadataResponse(topics=answers)
    if version >= WHOLE_ERROR_SINCE:
        response.error_code = code
    return response


def to_create(ctx: RequestContext, request: MetadataRequest) -> list[str]:
    """Return the requested topics that do not exist and are to be created automatically."""
    if not request.topics or not request.allow_auto_topic_creation or not ctx.config.auto_create_topics_enable:
        return []
    known = ctx.image.topics_by_name
    names = {topic.name: None for topic in request.topics if topic.name and topic.topic_id == ZERO_UUID}
    missing = (name for name in names if name not in known and topic_name_problem(name) is None)
    return list(islice(missing, CREATED_MAX))


def answer(
    ctx: RequestContext, request: MetadataRequest, version: int, *, popular: bool = False, look: Look | None = None
) -> bytes:
    """Return the encoded Metadata response, from the cache if possible.

    A `popular` response is cached regardless of its size. `look` is called with a new response before it is encoded.
    """
    image = ctx.image
    cache = ctx.services.answer_cache
    topics = request.topics
    asks_for_all = topics is None or (version == 0 and not topics)
    operations = (request.include_cluster_authorized_operations, request.include_topic_authorized_operations)
    question = None if asks_for_all or topics is None else tuple((topic.name, topic.topic_id) for topic in topics)
    key = (MetadataRequest, version, ctx.listener_name, ctx.advertised_host(), operations, question)
    encoded = cache.get(image, ctx.services.authorizer, key)
    if encoded is None:
        response = build(ctx, image, request, asks_for_all=asks_for_all)
        if look is not None:
            look(ctx, request, response)
        encoded = codec.encoder(MetadataResponse, version)(response)
        popular = popular or asks_for_all
        if popular or len(topics or ()) <= CACHED_TOPICS_MAX:
            cache.put(key, encoded, popular=popular)
    return encoded


def build(
    ctx: RequestContext, image: MetadataImage, request: MetadataRequest, *, asks_for_all: bool
) -> MetadataResponse:
    """Build a Metadata response with the live brokers and the requested topics."""
    brokers = [MetadataResponseBroker(*node) for node in ctx.live_nodes()]
    operations = TOPIC_OPERATIONS if request.include_topic_authorized_operations else -(1 << 31)
    if asks_for_all:
        topics = [_topic(image, topic, operations) for _, topic in sorted(image.topics_by_name.items())]
    else:
        topics = _requested_topics(image, request.topics or [], operations)
    response = MetadataResponse(0, brokers, image.cluster_id, ctx.config.node_id, topics)
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = CLUSTER_OPERATIONS
    return response


def _requested_topics(
    image: MetadataImage, asked: list[MetadataRequestTopic], operations: int
) -> list[MetadataResponseTopic]:
    """Describe each requested topic once. As in Kafka, if any entry has an id, names are ignored."""
    if ids := dict.fromkeys(topic.topic_id for topic in asked if topic.topic_id != ZERO_UUID):
        return [_topic_by_id(image, topic_id, operations) for topic_id in ids]
    return [_topic_by_name(image, name or "", operations) for name in dict.fromkeys(topic.name for topic in asked)]


def _topic_by_id(image: MetadataImage, topic_id: bytes, operations: int) -> MetadataResponseTopic:
    if topic_id in image.topics_by_id:
        return _topic(image, image.topics_by_id[topic_id], operations)
    return MetadataResponseTopic(ErrorCode.UNKNOWN_TOPIC_ID, None, topic_id)


def _topic_by_name(image: MetadataImage, name: str, operations: int) -> MetadataResponseTopic:
    if name in image.topics_by_name:
        return _topic(image, image.topics_by_name[name], operations)
    bad = topic_name_problem(name) is not None
    code = ErrorCode.INVALID_TOPIC_EXCEPTION if bad else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return MetadataResponseTopic(
        code, name, is_internal=name in INTERNAL_TOPICS, topic_authorized_operations=operations
    )


def _topic(image: MetadataImage, topic: TopicImage, operations: int) -> MetadataResponseTopic:
    partitions = [
        MetadataResponsePartition(
            ErrorCode.NONE if state.leader >= 0 else ErrorCode.LEADER_NOT_AVAILABLE,
            index,
            state.leader,
            state.leader_epoch,
            list(state.replicas),
            list(state.isr),
            offline_replicas(image, state),
        )
        for index, state in enumerate(topic.partitions)
    ]
    return MetadataResponseTopic(
        ErrorCode.NONE, topic.name, topic.id, topic.name in INTERNAL_TOPICS, partitions, operations
    )
