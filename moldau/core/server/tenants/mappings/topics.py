"""Adds a tenant's prefix to the topic names in requests such as CreateTopics, and removes it from the responses.

Produce, Fetch and Metadata have their own modules.

A tenant may not change a topic that another tenant has shared with it. The authorizer enforces that. This module
rejects creating or deleting such a topic even earlier, so that the error can give the reason.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.log.config import RESTORE_ID
from moldau.core.protocol.messages.create_partitions import CreatePartitionsRequest
from moldau.core.protocol.messages.create_topics import CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_records import DeleteRecordsRequest
from moldau.core.protocol.messages.delete_topics import (
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from moldau.core.protocol.messages.describe_producers import DescribeProducersRequest
from moldau.core.protocol.messages.list_offsets import ListOffsetsRequest
from moldau.core.protocol.messages.offset_for_leader_epoch import OffsetForLeaderEpochRequest
from moldau.core.server.tenants.declarations import Serve, declare, then
from moldau.core.server.tenants.fields import changed
from moldau.core.server.tenants.in_place import topics_in_place
from moldau.core.server.tenants.scope import TenantScope

CONSUMER = -1  # the replica id that consumers send
READ_ONLY = "Topic '{}' is shared by another tenant and can only be read."


def _create_if_allowed(scope: TenantScope, request: CreateTopicsRequest, serve: Serve) -> Any:
    """Serve a tenant's CreateTopics. Reject a restore from remote storage, or a name that a shared topic has taken."""
    rejected: dict[str, tuple[ErrorCode, str]] = {}
    for topic in request.topics:
        if topic.name in scope.tenant.shares:
            rejected[topic.name] = ErrorCode.TOPIC_ALREADY_EXISTS, READ_ONLY.format(topic.name)
        elif any(config.name == RESTORE_ID for config in topic.configs):
            # Tenants may not restore topics from remote storage. If they restored only some partitions, the other
            # partitions' objects would stay in the bucket without counting towards any storage limit.
            rejected[topic.name] = ErrorCode.POLICY_VIOLATION, f"Only an operator can set {RESTORE_ID}: leave it out."
    if not rejected:
        return serve(request)
    rows = [CreatableTopicResult(name, error_code=code, error_message=text) for name, (code, text) in rejected.items()]
    allowed = [topic for topic in request.topics if topic.name not in rejected]
    answer = serve(changed(request, topics=allowed)) if allowed else CreateTopicsResponse()
    return then(scope, answer, lambda response: changed(response, topics=response.topics + rows))


def _delete_unless_shared(scope: TenantScope, request: DeleteTopicsRequest, serve: Serve) -> Any:
    """Serve a tenant's DeleteTopics, rejecting the topics that another tenant shares with it."""
    tenant = scope.tenant
    by_id = scope.ctx.image.topics_by_id
    rows: list[DeletableTopicResult] = []

    def passes(topic: DeleteTopicState) -> bool:
        """Return whether a topic's deletion may proceed. Add an error result for another tenant's shared topic."""
        name = topic.name
        known = by_id.get(topic.topic_id)
        if name is None and known is not None:
            name = tenant.aliases.get(known.name)
        if name is None or name not in tenant.shares:
            return True
        code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
        rows.append(DeletableTopicResult(name, topic.topic_id, code, READ_ONLY.format(name)))
        return False

    topics = [topic for topic in request.topics if passes(topic)]
    names = [name for name in request.topic_names if passes(DeleteTopicState(name, ZERO_UUID))]
    if not rows:
        return serve(request)
    answer = serve(changed(request, topics=topics, topic_names=names)) if topics or names else DeleteTopicsResponse()
    return then(scope, answer, lambda response: changed(response, responses=response.responses + rows))


def _as_consumer(_scope: TenantScope, request: Any, serve: Serve) -> Any:
    """Serve a request as if a consumer had sent it.

    With a broker's replica id in the request, the response would reveal uncommitted offsets.
    """
    return serve(changed(request, replica_id=CONSUMER) if request.replica_id >= 0 else request)


declare(CreateTopicsRequest, plain="configs.name configs.value", outside=_create_if_allowed)
declare(DeleteTopicsRequest, outside=_delete_unless_shared)
declare(CreatePartitionsRequest)
declare(DeleteRecordsRequest)
declare(DescribeProducersRequest)
declare(ListOffsetsRequest, outside=_as_consumer, tune=topics_in_place)
declare(OffsetForLeaderEpochRequest, outside=_as_consumer)
