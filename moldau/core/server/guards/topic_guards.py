"""ACL guards for the APIs that list topics in the request."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.coordinators.pending_results import map_pending
from moldau.core.protocol import produce_fast_path
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.create_topics import CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_topics import (
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from moldau.core.protocol.messages.offset_for_leader_epoch import OffsetForLeaderEpochRequest
from moldau.core.protocol.messages.produce import ProduceRequest, ProduceResponse, TopicProduceData
from moldau.core.protocol.produce_fast_path import SingleBatchProduce
from moldau.core.protocol.schema import schema_of
from moldau.core.server.authorization.access_check import AccessCheck, Guard
from moldau.core.server.dispatch.api_registry import PRODUCE, DispatchTable, Handler, decodes_with
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.dispatch.outcomes import NO_RESPONSE, CloseConnection
from moldau.core.server.guards.denied_topics import (
    add_denied_topics,
    remove_denied_topics,
    topic_fields,
    topic_name_of,
)
from moldau.security.acl import AclOperation, AclResourceType

DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED
DENIED_TEXT = "Topic authorization failed."

ATTRIBUTES_LOW_BYTE = 22  # the position in a batch header
TRANSACTIONAL = 0x10
WRITABLE_MAX = 16  # cached writable topics per connection
IDS_SINCE = 6

# Maps each Produce fast path to the handler that it wraps. For a tenant's request with one batch, the tenant code
# checks the ACLs itself, and then calls the wrapped handler directly.
AFTER_FAST_PATH: WeakKeyDictionary[Handler, Handler] = WeakKeyDictionary()


def topics(operation: AclOperation, **values: Any) -> Guard:
    """Return a guard that requires `operation` on each topic of a request.

    Keyword arguments, such as `low_watermark=-1`, set further fields in the response for a denied topic.
    """

    def guard(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
        allowed = partial(AccessCheck(ctx).topic, operation)
        return serve_allowed_topics(handler, ctx, request, version, allowed, **values)

    return guard


def serve_allowed_topics(
    handler: Handler, ctx: RequestContext, request: Any, version: int, allowed: Callable[[str], bool], **values: Any
) -> Any:
    """Let the handler serve the allowed topics, and add errors for the others."""
    kind = type(request)
    refused = remove_denied_topics(ctx, request, allowed)
    if not refused:
        return handler(ctx, request, version)

    def add(answer: Any) -> Any:
        add_denied_topics(answer, kind, refused, DENIED, **values)
        return answer

    if not getattr(request, topic_fields(kind).array):
        return add(APIS[schema_of(kind).key].response())
    return map_pending(handler(ctx, request, version), add)


def offset_for_leader_epoch(
    handler: Handler, ctx: RequestContext, request: OffsetForLeaderEpochRequest, version: int
) -> Any:
    """Require either CLUSTER_ACTION, or DESCRIBE on each topic."""
    ask = AccessCheck(ctx)
    if ask.cluster(AclOperation.CLUSTER_ACTION):
        return handler(ctx, request, version)
    return serve_allowed_topics(handler, ctx, request, version, partial(ask.topic, AclOperation.DESCRIBE))


def produce(handler: Handler, ctx: RequestContext, request: ProduceRequest, version: int) -> Any:
    """Require WRITE on each topic, and on the transactional id if a batch is transactional."""
    ask = AccessCheck(ctx)
    name = request.transactional_id
    if _transactional(request) and (
        name is None or not ask.may(AclOperation.WRITE, AclResourceType.TRANSACTIONAL_ID, name)
    ):
        code = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        refused, request.topic_data = request.topic_data, []  # unknown topic ids are rejected too
    else:
        code = DENIED
        refused = remove_denied_topics(ctx, request, partial(_is_writable, ctx, ask))
    if not refused:
        return handler(ctx, request, version)
    for topic in refused:
        for _ in topic.partition_data:
            ctx.services.replicas.count_failure(code)

    def add(answer: ProduceResponse) -> ProduceResponse:
        add_denied_topics(answer, ProduceRequest, refused, code, base_offset=-1)
        return answer

    answer = handler(ctx, request, version) if request.topic_data else ProduceResponse()
    if answer is NO_RESPONSE or request.acks == 0:
        raise CloseConnection(f"acks=0 was rejected: {code.name}")
    return map_pending(answer, add)


def _is_writable(ctx: RequestContext, ask: AccessCheck, topic: str) -> bool:
    """Return whether the client may produce to a topic, and report a permitted write to the audit log."""
    allowed = ask.topic(AclOperation.WRITE, topic) or (
        _is_written_by_nodes(ctx, topic) and ask.cluster(AclOperation.CLUSTER_ACTION)
    )
    if ctx.services.audit_access is not None and allowed:
        ctx.services.audit_access(ctx, "write", topic)
    return allowed


def _is_written_by_nodes(ctx: RequestContext, topic: str) -> bool:
    """Return whether nodes produce to this topic at its leader, as they do with dead letters and audit events."""
    if ctx.services.audit is not None and topic == ctx.services.audit.topic:
        return True
    return topic in ctx.image.topics_by_name and ctx.config_view.log_config(ctx.image, topic).takes_dead_letters


def install_produce_fast_path(table: DispatchTable) -> None:
    """Add a fast path that takes a fully authorized Produce directly to its handler.

    Call this after installing all other wrappers. The fast path bypasses them, which is safe because they do nothing
    for a fully authorized request.
    """
    handler = table.unwrapped_handler(PRODUCE)
    guarded = table.handler(PRODUCE)

    @decodes_with(produce_fast_path.decoder)
    def produce(ctx: RequestContext, request: ProduceRequest | SingleBatchProduce, version: int) -> Any:
        known = ctx.writable
        if known is None or known[0] is not ctx.services.authorizer or known[1] is not ctx.principal:
            known = ctx.writable = (ctx.services.authorizer, ctx.principal, set())
        topics = known[2]
        if isinstance(request, SingleBatchProduce):
            if (request.topic or request.key) in topics and not _is_transactional_batch(request.records):
                return handler(ctx, request, version)
            request = request.whole()
        for topic in request.topic_data:
            key = topic.name or topic.topic_id
            if key not in topics:
                if not _may_write(ctx, topic):
                    return guarded(ctx, request, version)
                if len(topics) >= WRITABLE_MAX:
                    topics.clear()
                topics.add(key)
        return (guarded if _transactional(request) else handler)(ctx, request, version)

    AFTER_FAST_PATH[produce] = handler
    table.set_handler(PRODUCE, produce)


def _may_write(ctx: RequestContext, topic: TopicProduceData) -> bool:
    """Return whether the client has a permission to write that may be cached, and report it to the audit log."""
    name = topic_name_of(ctx, topic, topic_fields(ProduceRequest))
    if name is None or not AccessCheck(ctx).topic(AclOperation.WRITE, name):
        return False
    if ctx.services.audit_access is None:
        return True
    ctx.services.audit_access(ctx, "write", name)
    # A missing topic gets no event, so a cached permission would hide the writes after its creation.
    return name in ctx.image.topics_by_name


def _transactional(request: ProduceRequest) -> bool:
    """Return whether any batch in the request is transactional."""
    for topic in request.topic_data:
        for part in topic.partition_data:
            if part.records is not None and _is_transactional_batch(part.records):
                return True
    return False


def _is_transactional_batch(records: Any) -> bool:
    return len(records) > ATTRIBUTES_LOW_BYTE and bool(records[ATTRIBUTES_LOW_BYTE] & TRANSACTIONAL)


def create_topics(handler: Handler, ctx: RequestContext, request: CreateTopicsRequest, version: int) -> Any:
    """Require CREATE on the cluster or the topic. Seeing the new topic's configs needs DESCRIBE_CONFIGS."""
    ask = AccessCheck(ctx)
    refused = ask.uncreatable(topic.name for topic in request.topics)
    denied = set(refused)
    request.topics = [topic for topic in request.topics if topic.name not in denied]

    def add(answer: CreateTopicsResponse) -> CreateTopicsResponse:
        for row in answer.topics:
            if not row.error_code and not ask.topic(AclOperation.DESCRIBE_CONFIGS, row.name):
                row.topic_config_error_code = DENIED
                row.num_partitions = row.replication_factor = -1
                row.configs = []
        answer.topics += [
            CreatableTopicResult(name, error_code=DENIED, error_message="Authorization failed.", configs=[])
            for name in dict.fromkeys(refused)
        ]
        return answer

    if not request.topics:
        return add(CreateTopicsResponse())
    return map_pending(handler(ctx, request, version), add)


def delete_topics(handler: Handler, ctx: RequestContext, request: DeleteTopicsRequest, version: int) -> Any:
    """Require DELETE on the cluster or the topic.

    If a topic is given by id, the error reveals the name only to clients with DESCRIBE on the topic.
    """
    ask = AccessCheck(ctx)
    everywhere = ask.cluster(AclOperation.DELETE)
    if everywhere and ctx.tenant is None:
        return handler(ctx, request, version)
    rows: list[DeletableTopicResult] = []

    def passes(topic: DeleteTopicState) -> bool:
        name = topic.name
        by_id = topic.topic_id != ZERO_UUID and topic.name is None
        image = ctx.image.topics_by_id.get(topic.topic_id) if by_id else ctx.image.topics_by_name.get(name or "")
        if by_id and image is not None:
            name = image.name
        if name is None or (everywhere and ask.reaches(AclOperation.DELETE, AclResourceType.TOPIC, name)):
            return True
        described = ask.topic(AclOperation.DESCRIBE, name)
        # A client with DESCRIBE may learn that the topic does not exist. But a purge always needs DELETE, because it
        # also removes the remote data of topics that were already deleted.
        if described and ((image is None and not request.purge) or ask.topic(AclOperation.DELETE, name)):
            return True
        shown_name = None if by_id and not described else name
        rows.append(DeletableTopicResult(shown_name, topic.topic_id, DENIED, DENIED_TEXT))
        return False

    if version < IDS_SINCE:
        request.topic_names = [name for name in request.topic_names if passes(DeleteTopicState(name))]
    else:
        request.topics = [topic for topic in request.topics if passes(topic)]

    def add(answer: DeleteTopicsResponse) -> DeleteTopicsResponse:
        answer.responses += rows
        return answer

    if rows and not (request.topics or request.topic_names):
        return add(DeleteTopicsResponse())
    return map_pending(handler(ctx, request, version), add)
