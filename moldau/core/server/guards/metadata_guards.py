"""ACL guards for Metadata and DescribeTopicPartitions. A request for all topics omits denied topics."""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.metadata.topics.topic_names import INTERNAL_TOPICS
from moldau.core.protocol.messages.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponseTopic,
    TopicRequest,
)
from moldau.core.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseTopic,
)
from moldau.core.server.authorization.access_check import AccessCheck
from moldau.core.server.dispatch.api_registry import Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.guards.redaction import RedactedResponse, redact
from moldau.core.server.handlers import metadata as metadata_handler
from moldau.security.acl import AclOperation, AclResourceType

DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED


def metadata(_handler: Handler, ctx: RequestContext, request: MetadataRequest, version: int) -> Any:
    """Serve Metadata, requiring DESCRIBE on each topic and CREATE on topics to auto-create.

    Clients that see the same topics share an encoded response. Responses with authorized operations are not cached.
    """
    topics = request.topics
    if topics and (refused := metadata_handler.refuse_ids(topics, version)) is not None:
        return refused
    ask = AccessCheck(ctx)
    if topics is None or (version == 0 and not topics):
        return _all_visible_topics(ctx, ask, request, version)
    denied = _remove_denied(ctx, ask, request)
    missing = metadata_handler.to_create(ctx, request)
    if missing:
        uncreatable = set(ask.uncreatable(missing))
        denied += [_denied(name, ZERO_UUID) for name in missing if name in uncreatable]
        request.topics = [topic for topic in request.topics or () if topic.name not in uncreatable]
        missing = [name for name in missing if name not in uncreatable]
    if not missing:
        is_client_specific = denied or _wants_authorized_operations(request)
        if is_client_specific:
            return _visible_metadata(ctx, ask, request, denied)
        return RedactedResponse(metadata_handler.answer(ctx, request, version, look=redact))
    creating = ctx.controller.ensure_topics(missing, ctx.mutations(strict=True).admit)
    pending = creating.map(lambda _outcome: _visible_metadata(ctx, ask, request, denied))
    pending.weight += metadata_handler.WEIGHT_EACH * len(topics)
    return pending


def _wants_authorized_operations(request: MetadataRequest) -> bool:
    return request.include_cluster_authorized_operations or request.include_topic_authorized_operations


def _all_visible_topics(
    ctx: RequestContext, ask: AccessCheck, request: MetadataRequest, version: int
) -> MetadataResponse | RedactedResponse:
    """Return the metadata of all topics that the client may describe, from the cache if possible."""
    image = ctx.image
    cache = ctx.services.answer_cache
    client = (ctx.principal, ctx.principal_groups, ctx.client_host, ctx.listener_name, ctx.advertised_host())
    cache_key = (MetadataRequest, *client, version)
    is_cacheable = not _wants_authorized_operations(request)
    cached = cache.get(image, ctx.services.authorizer, cache_key) if is_cacheable else None
    if cached is not None:
        return RedactedResponse(cached)
    names = [name for name in sorted(image.topics_by_name) if ask.topic(AclOperation.DESCRIBE, name)]
    request.topics = [MetadataRequestTopic(ZERO_UUID, name) for name in names]
    if not is_cacheable or not names:  # in v0, an empty list would mean all topics
        return _visible_metadata(ctx, ask, request, [])
    encoded = metadata_handler.answer(ctx, request, version, popular=True, look=redact)
    cache.share(cache_key, encoded)
    return RedactedResponse(encoded)


def _remove_denied(ctx: RequestContext, ask: AccessCheck, request: MetadataRequest) -> list[MetadataResponseTopic]:
    """Remove unauthorized topics from the request and return their error rows."""
    asked = request.topics or []
    if any(topic.topic_id != ZERO_UUID for topic in asked):  # topic ids take precedence over names
        asked = [topic for topic in asked if topic.topic_id != ZERO_UUID]
    denied: dict[object, MetadataResponseTopic] = {}
    kept = []
    for topic in asked:
        name = topic.name
        if topic.topic_id != ZERO_UUID:
            image = ctx.image.topics_by_id.get(topic.topic_id)
            name = None if image is None else image.name
        if name is None or ask.topic(AclOperation.DESCRIBE, name):
            kept.append(topic)
        elif topic.topic_id != ZERO_UUID:
            denied[topic.topic_id] = _denied(None, topic.topic_id)
        else:
            denied[name] = _denied(name, ZERO_UUID)
    request.topics = kept
    return list(denied.values())


def _denied(name: str | None, topic_id: bytes) -> MetadataResponseTopic:
    return MetadataResponseTopic(DENIED, name, topic_id, name in INTERNAL_TOPICS)


def _visible_metadata(
    ctx: RequestContext, ask: AccessCheck, request: MetadataRequest, denied: list[MetadataResponseTopic]
) -> MetadataResponse:
    """Build a Metadata response with the client's authorized operations and the `denied` topics."""
    response = metadata_handler.build(ctx, ctx.image, request, asks_for_all=False)
    if request.include_topic_authorized_operations:
        for topic in response.topics:
            if topic.name is not None:
                topic.topic_authorized_operations = ask.operations(AclResourceType.TOPIC, topic.name)
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = ask.cluster_operations()
    response.topics += denied
    return response


def describe_topic_partitions(
    handler: Handler, ctx: RequestContext, request: DescribeTopicPartitionsRequest, version: int
) -> Any:
    """Require DESCRIBE on each topic, and add the authorized operations to the response."""
    ask = AccessCheck(ctx)
    cursor = request.cursor
    first = "" if cursor is None else cursor.topic_name
    asked = list(dict.fromkeys(topic.name for topic in request.topics))
    bad = cursor is not None and (cursor.partition_index < 0 or (asked and first not in asked))
    if bad:
        return handler(ctx, request, version)  # the handler rejects the invalid cursor
    names = [name for name in asked or ctx.image.topics_by_name if name >= first]
    allowed = [name for name in names if ask.topic(AclOperation.DESCRIBE, name)]
    denied = sorted(set(names).difference(allowed)) if asked else []
    if first not in allowed:
        request.cursor = None
    request.topics = [TopicRequest(name) for name in allowed]
    # An empty list would mean all topics.
    response = handler(ctx, request, version) if allowed else DescribeTopicPartitionsResponse()
    for topic in response.topics:
        topic.topic_authorized_operations = ask.operations(AclResourceType.TOPIC, topic.name or "")
    response.topics += [DescribeTopicPartitionsResponseTopic(DENIED, name) for name in denied]
    return response
