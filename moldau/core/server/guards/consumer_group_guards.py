"""ACL guards for the heartbeat and describe APIs of consumer groups (KIP-848) and share groups."""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.coordinators.pending_results import map_pending
from moldau.core.protocol.messages import consumer_group_describe, share_group_describe
from moldau.core.server.authorization.access_check import AccessCheck
from moldau.core.server.dispatch.api_registry import Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.security.acl import AclOperation, AclResourceType

HIDDEN_TOPICS = "The group has described topic(s) that the client is not authorized to describe."


def heartbeat(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
    """Require READ on the group, and DESCRIBE on each topic that is subscribed by name."""
    ask = AccessCheck(ctx)
    if not ask.group(AclOperation.READ, request.group_id):
        raise KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    if not all(ask.topic(AclOperation.DESCRIBE, name) for name in request.subscribed_topic_names or ()):
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    return handler(ctx, request, version)


def _describe(row: type[Any], handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
    """Require DESCRIBE on each group and on all topics assigned to its members."""
    ask = AccessCheck(ctx)
    refused = {name for name in request.group_ids if not ask.group(AclOperation.DESCRIBE, name)}
    rows = [row(ErrorCode.GROUP_AUTHORIZATION_FAILED, group_id=name) for name in request.group_ids if name in refused]
    request.group_ids = [name for name in request.group_ids if name not in refused]

    def look(answer: Any) -> Any:
        answer.groups = rows + [_described(ask, group) for group in answer.groups]
        if request.include_authorized_operations:
            for group in answer.groups:
                if not group.error_code:
                    group.authorized_operations = ask.operations(AclResourceType.GROUP, group.group_id)
        return answer

    return map_pending(handler(ctx, request, version), look)


def _described(ask: AccessCheck, group: Any) -> Any:
    """Return the group's description, or an error entry if the client may not describe all its topics."""
    topics = {
        topic.topic_name
        for member in group.members
        for assignment in (member.assignment, getattr(member, "target_assignment", member.assignment))
        for topic in assignment.topic_partitions
    }
    if all(ask.topic(AclOperation.DESCRIBE, name) for name in topics):
        return group
    return type(group)(ErrorCode.TOPIC_AUTHORIZATION_FAILED, HIDDEN_TOPICS, group.group_id)


describe_consumer_groups = partial(_describe, consumer_group_describe.DescribedGroup)
describe_share_groups = partial(_describe, share_group_describe.DescribedGroup)
