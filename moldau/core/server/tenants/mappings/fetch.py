"""Adds a tenant's prefix to the topic names in Fetch requests, and removes it from the responses.

The prefix is removed only when a response is encoded. Fetch sessions, quotas and counters therefore see the names with
the prefix. Access to a shared topic can be revoked while a fetch waits, so access is checked again during encoding.

Topic ids are left unchanged, because fetch sessions remember them. If a tenant asks for a topic id that it may not see,
the authorizer denies the fetch, and the response reports the id as unknown.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol import codec
from moldau.core.protocol.messages.fetch import FetchableTopicResponse, FetchRequest, FetchResponse
from moldau.core.replication.fetch_sessions import NO_SESSION
from moldau.core.server.dispatch.api_registry import ApiEndpoint, Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.dispatch.counters import FetchCounters
from moldau.core.server.fetch.fetch_reader import TOPIC_IDS_SINCE, partition_error
from moldau.core.server.tenants.declarations import declare, rejection
from moldau.core.server.tenants.topic_names import INVALID_MARK, LONGEST_RESERVED, own_topic, stored_topic
from moldau.core.server.tenants.view import TenantView

DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED


def _map_in_place(endpoint: ApiEndpoint, view: TenantView, handler: Handler) -> None:
    """Make a tenant's Fetch endpoint add and remove the tenant's topic prefix, and reject follower fetches."""
    api = endpoint.api
    by_id = endpoint.version >= TOPIC_IDS_SINCE

    def fetch(ctx: RequestContext, request: FetchRequest, version: int) -> Any:
        """Handle a tenant's Fetch request, after converting its topic names to the stored names."""
        if not by_id:
            tenant = view.tenant
            for topic in request.topics:
                name = topic.topic
                plain = len(name) > LONGEST_RESERVED and name[0] != INVALID_MARK and name not in tenant.shares
                topic.topic = tenant.prefix + name if plain else stored_topic(tenant, name)
            for forgotten in request.forgotten_topics_data:
                forgotten.topic = stored_topic(tenant, forgotten.topic)
        # A tenant may not fetch as a follower, because that would affect the real follower's fetch sessions.
        if request.replica_id >= 0 or request.replica_state.replica_id >= 0:
            return rejection(api, request, version, DENIED)
        return handler(ctx, request, version)

    # Use the general decoder, because only followers benefit from the fast one.
    endpoint.decode = codec.decoder(FetchRequest, endpoint.version)
    endpoint.handle = fetch
    (_encode_by_id if by_id else _encode_by_name)(endpoint, view)


def _encode_by_id(endpoint: ApiEndpoint, view: TenantView) -> None:
    """Wrap the Fetch encoder to hide topics from the tenant. A forbidden topic id is reported as unknown."""
    encode = endpoint.encode_chunks
    metadata = view.services.controller.writer
    prefix = view.tenant.prefix

    def checked(answer: FetchResponse) -> list[Any]:
        """Encode a Fetch response. Topics that the tenant may not see are reported as unknown."""
        for topic in answer.responses:
            known = metadata.image.topics_by_id.get(topic.topic_id)
            if known is None:
                # The topic was deleted, so its owner can no longer be looked up. If the fetch was denied, the topic may
                # have belonged to someone else, so hide it.
                visible = not any(part.error_code == DENIED for part in topic.partitions)
            else:
                visible = known.name.startswith(prefix) or known.name in view.tenant.aliases
            if not visible:
                _fail(answer, topic, ErrorCode.UNKNOWN_TOPIC_ID)
        return encode(answer)

    endpoint.encode_chunks = checked


def _encode_by_name(endpoint: ApiEndpoint, view: TenantView) -> None:
    """Replace the Fetch encoder by one that first converts stored topic names to the tenant's names."""
    encode = codec.chunk_encoder(FetchResponse, endpoint.version)

    def renamed(answer: FetchResponse) -> list[Any]:
        """Encode a Fetch response with the tenant's own topic names."""
        tenant = view.tenant
        for topic in answer.responses:
            name: str | None = topic.topic.removeprefix(tenant.prefix)
            if name == topic.topic or INVALID_MARK in topic.topic:
                name = own_topic(tenant, topic.topic)
            if name is None or (tenant.shares and stored_topic(tenant, name) != topic.topic):
                # This topic's name is no longer valid for the tenant, because topics were shared or unshared after the
                # client sent its request.
                if name is None:
                    name = view.former_aliases.get(topic.topic)
                if name is None or answer.session_id != NO_SESSION:
                    return encode(_start_over(answer))
                _fail(answer, topic, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
            topic.topic = name
        return encode(answer)

    assert isinstance(endpoint.counts, FetchCounters)
    endpoint.encode_chunks = endpoint.counts.counting_chunks(renamed, by_id=False)


def _release(topic: FetchableTopicResponse) -> None:
    for part in topic.partitions:
        if part.records:
            part.records.release()


def _fail(answer: FetchResponse, topic: FetchableTopicResponse, code: ErrorCode) -> None:
    """Report a topic exactly as the handler reports one that does not exist."""
    if answer.stream_results:
        answer.stream_results = []
    _release(topic)
    topic.partitions = [
        partition_error(part.partition_index, code, part.aborted_transactions if part.error_code else [])
        for part in topic.partitions
    ]


def _start_over(answer: FetchResponse) -> FetchResponse:
    """Drop a Fetch response, and return the error that makes the client start a new session."""
    for topic in answer.responses:
        _release(topic)
    return FetchResponse(error_code=ErrorCode.INVALID_FETCH_SESSION_EPOCH)


declare(
    FetchRequest,
    plain="replica_directory_id rack_id stream_queries.key stream_queries.id host rack",
    tune=_map_in_place,
)
