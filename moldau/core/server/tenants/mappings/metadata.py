"""Translates the topic names in a tenant's Metadata and DescribeTopicPartitions requests and responses.

A request for all topics returns only the tenant's topics.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from moldau.core.base.ids import ZERO_UUID
from moldau.core.protocol import codec
from moldau.core.protocol.messages.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    NextCursor,
    TopicRequest,
)
from moldau.core.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from moldau.core.server.authorization.access_check import AccessCheck
from moldau.core.server.handlers.metadata import CACHED_TOPICS_MAX
from moldau.core.server.tenants.declarations import Serve, declare
from moldau.core.server.tenants.fields import changed
from moldau.core.server.tenants.scope import TenantScope
from moldau.core.server.tenants.topic_names import stored_topic
from moldau.security.acl import AclOperation


def _describable(scope: TenantScope) -> list[str]:
    """Return the sorted names, as the tenant sees them, of the topics that the client may describe."""
    ask = AccessCheck(scope.ctx)
    own_topic = scope.tenant.own_topic
    return sorted(own_topic(name) or "" for name in scope.view.topics() if ask.topic(AclOperation.DESCRIBE, name))


def _cached_metadata(scope: TenantScope, request: MetadataRequest, serve: Serve) -> Any:
    """Serve a tenant's Metadata request, and cache the response with the tenant's topic names.

    A response with an error is not cached, because the next such request may have to be audited, or may create a topic.
    """
    ctx = scope.ctx
    version = scope.version
    topics = request.topics or []
    asks_for_all = request.topics is None or (version == 0 and not topics)
    if len(topics) > CACHED_TOPICS_MAX:
        return serve(request)
    question = None if asks_for_all else tuple([(topic.name, topic.topic_id) for topic in topics])
    operations = (request.include_cluster_authorized_operations, request.include_topic_authorized_operations)
    client = (ctx.principal, ctx.principal_groups, ctx.client_host, ctx.listener_name, ctx.advertised_host())
    key = (scope.tenant.id, client, version, operations, question)
    cache = ctx.services.answer_cache
    encoded = cache.get(ctx.image, ctx.services.authorizer, key)
    if encoded is not None:
        return encoded
    answer = _all_topics(scope, request, serve) if asks_for_all else serve(request)
    if type(answer) is not MetadataResponse or answer.error_code or any(topic.error_code for topic in answer.topics):
        return answer
    encoded = codec.encoder(MetadataResponse, version)(answer)
    cache.put(key, encoded, popular=asks_for_all)
    return encoded


def _all_topics(scope: TenantScope, request: MetadataRequest, serve: Serve) -> Any:
    """Serve a request for all topics as a request for the tenant's topics.

    If the tenant has no topics, the new request has an empty list, which in v0 again means all topics. That is safe,
    because topics that the tenant may not see are later removed from the response.
    """
    return serve(changed(request, topics=[MetadataRequestTopic(ZERO_UUID, name) for name in _describable(scope)]))


def _pages_in_own_order(scope: TenantScope, request: DescribeTopicPartitionsRequest, serve: Serve) -> Any:
    """Serve one page of DescribeTopicPartitions, sorted by the tenant's topic names.

    The broker's handler sorts by full names, which include the owner's prefix. The two orders can differ if other
    tenants share topics with this tenant.
    """
    cursor = request.cursor
    asked = {topic.name for topic in request.topics}
    if cursor is not None and (cursor.partition_index < 0 or (asked and cursor.topic_name not in asked)):
        return serve(request)  # the handler rejects the invalid cursor
    first = "" if cursor is None else cursor.topic_name
    names = [name for name in sorted(asked) or _describable(scope) if name >= first]
    left = max(1, min(request.response_partition_limit, scope.ctx.config.request_partitions_max))
    response = DescribeTopicPartitionsResponse()
    for run in _ascending_runs(scope, names):
        if not left:
            response.next_cursor = NextCursor(run[0], 0)
            break
        topics = [TopicRequest(name) for name in run]
        start = cursor if run[0] == first else None
        page = serve(changed(request, topics=topics, response_partition_limit=left, cursor=start))
        response.topics += page.topics
        response.next_cursor = page.next_cursor
        if page.next_cursor is not None:
            break
        left -= sum(len(topic.partitions) for topic in page.topics)
    return response


def _ascending_runs(scope: TenantScope, names: list[str]) -> Iterator[list[str]]:
    """Split a tenant's sorted topic names into runs.

    Within a run, the stored names (with their tenant prefixes) are in ascending order too.
    """
    run: list[str] = []
    last = ""
    for name in names:
        stored = stored_topic(scope.tenant, name)
        if stored < last:
            yield run
            run = []
        run.append(name)
        last = stored
    if run:
        yield run


declare(MetadataRequest, plain="host rack", outside=_cached_metadata)
declare(DescribeTopicPartitionsRequest, outside=_pages_in_own_order)
