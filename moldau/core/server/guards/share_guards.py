"""ACL guards for the fetch, offset and state APIs of share groups."""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.coordinators.pending_results import map_pending
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsResponseGroup,
)
from moldau.core.protocol.schema import schema_of
from moldau.core.server.authorization.access_check import AccessCheck, Guard
from moldau.core.server.authorization.handler_checks import DENIED
from moldau.core.server.dispatch.api_registry import Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.dispatch.error_responses import error_response
from moldau.core.server.guards.denied_topics import add_denied_topics, remove_denied_topics
from moldau.core.server.guards.topic_guards import serve_allowed_topics
from moldau.security.acl import AclOperation

TOPIC_DENIED = "Topic authorization failed."


def member(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
    """Require READ on the group. The handlers check READ on each topic, and reject a null group id."""
    if request.group_id is not None and not AccessCheck(ctx).group(AclOperation.READ, request.group_id):
        raise KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    return handler(ctx, request, version)


def state(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
    """Require CLUSTER_ACTION for the share group state APIs, and report a denial for each partition."""
    if AccessCheck(ctx).cluster(AclOperation.CLUSTER_ACTION):
        return handler(ctx, request, version)
    api = APIS[schema_of(type(request)).key]
    code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    return error_response(api, request, version, code, "Cluster authorization failed.") or api.response()


def change_offsets(operation: AclOperation) -> Guard:
    """Return a guard that requires `operation` on the group and READ on each topic."""

    def guard(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
        ask = AccessCheck(ctx)
        if not ask.group(operation, request.group_id):
            raise KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED, "Group authorization failed.")
        readable = partial(ask.topic, AclOperation.READ)
        return serve_allowed_topics(handler, ctx, request, version, readable, error_message=TOPIC_DENIED)

    return guard


def describe_offsets(
    handler: Handler, ctx: RequestContext, request: DescribeShareGroupOffsetsRequest, version: int
) -> Any:
    """Require DESCRIBE on each group and topic.

    A denied topic is left out of the response unless the client asked for it by name.
    """
    ask = AccessCheck(ctx)
    describable = partial(ask.topic, AclOperation.DESCRIBE)
    asked = [(group, ask.group(AclOperation.DESCRIBE, group.group_id)) for group in request.groups]
    request.groups = [group for group, is_allowed in asked if is_allowed]
    denied_topics = [remove_denied_topics(ctx, group, describable) for group in request.groups]

    def complete(response: DescribeShareGroupOffsetsResponse) -> DescribeShareGroupOffsetsResponse:
        served = zip(response.groups, denied_topics, strict=True)
        response.groups = []
        for group, is_allowed in asked:
            if is_allowed:
                result, rows = next(served)
                remove_denied_topics(ctx, result, describable)
                add_denied_topics(result, type(group), rows, DENIED, start_offset=-1, error_message=TOPIC_DENIED)
            else:
                result = DescribeShareGroupOffsetsResponseGroup(
                    group.group_id, [], ErrorCode.GROUP_AUTHORIZATION_FAILED
                )
            response.groups.append(result)
        return response

    return map_pending(handler(ctx, request, version), complete)
